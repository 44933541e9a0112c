//! Type-checks the expressions of each ValidatingAdmissionPolicy and writes the warnings into its status
//! (`validatingadmissionpolicystatus/controller.go`). Warnings do not change how a policy is enforced.

use std::{collections::BTreeMap, sync::Arc};

use api_client::{Key, Resource};
use api_types::{
    Json,
    admissionregistration::{ExpressionWarning, NamedRuleWithOperations, ValidatingAdmissionPolicy},
    meta::APIResourceList,
};
use cel_rules::{Type, type_warnings};
use time::OffsetDateTime;

use crate::{
    objects::discovery,
    runner::{Controller, Plan, Planned, Read, Response, Stop, View, Watch, Write},
};

/// At most this many of a policy's kinds are checked.
const KINDS_MAX: usize = 10;
/// At most this many group versions are looked up for one policy. Its rules can name the product of two long lists.
const VERSIONS_MAX: usize = 100;

pub struct PolicyStatus;

impl Controller for PolicyStatus {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<ValidatingAdmissionPolicy>()]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let policy = view.by_key::<ValidatingAdmissionPolicy>(key);
        let Some(policy) = policy.filter(|policy| policy.metadata.generation > policy.status.observed_generation)
        else {
            return Ok(Plan::none());
        };
        let rules = policy.spec.match_constraints.as_ref().map_or(&[][..], |matching| &matching.resource_rules);
        let mut objects = Vec::new();
        for resource in matched_resources(rules, view)? {
            let name = format!("{}/{}, Kind={}", resource.group, resource.version, resource.kind);
            objects.extend(type_of(&resource.api_version(), &resource.kind, view)?.map(|type_| (name, type_)));
        }
        let params = match &policy.spec.param_kind {
            Some(param) => type_of(&param.api_version, &param.kind, view)?,
            None => None,
        };
        let warnings = type_warnings(&policy.spec.to_json(), &objects, params.as_ref());
        let warnings = warnings.into_iter().map(|(field, warning)| ExpressionWarning {
            field_ref: field.into(),
            warning: warning.into(),
            ..ExpressionWarning::default()
        });

        let mut next = (*policy).clone();
        next.status.observed_generation = policy.metadata.generation;
        next.status.type_checking.get_or_insert_default().expression_warnings = warnings.collect();
        Ok(Write::update_status(next).into())
    }
}

/// The served resources that the rules name without wildcards, ordered by group, version and kind.
fn matched_resources(rules: &[NamedRuleWithOperations], view: &View) -> Result<Vec<Resource>, Stop> {
    let mut by_version: BTreeMap<String, Vec<&NamedRuleWithOperations>> = BTreeMap::new();
    for rule in rules {
        let pairs =
            rule.api_groups.iter().flat_map(|group| rule.api_versions.iter().map(move |version| (group, version)));
        for (group, version) in pairs.take(VERSIONS_MAX) {
            let api_version = if group.is_empty() { version.to_string() } else { format!("{group}/{version}") };
            if is_literal(&api_version) && (by_version.len() < VERSIONS_MAX || by_version.contains_key(&api_version)) {
                by_version.entry(api_version).or_default().push(rule);
            }
        }
    }
    let reads = by_version.keys().map(|version| Read::<APIResourceList>::path(discovery::path(version))).collect();
    let mut matched = Vec::new();
    for (rules, response) in by_version.values().zip(view.read_all(reads)?) {
        let Some(list) = if_served(response)? else { continue };
        let is_named =
            |resource: &Resource| rules.iter().flat_map(|rule| &rule.resources).any(|name| *name == *resource.plural);
        matched.extend(discovery::resources(&list).map(|served| served.resource).filter(is_named));
    }
    matched.sort_by(|a, b| (&a.group, &a.version, &a.kind).cmp(&(&b.group, &b.version, &b.kind)));
    matched.truncate(KINDS_MAX);
    Ok(matched)
}

/// Whether the text names one group version and is safe in a URL path. Validation of rules does not ensure that.
fn is_literal(api_version: &str) -> bool {
    let is_name = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
    };
    api_version.splitn(2, '/').all(is_name)
}

/// The type of a built-in, custom or aggregated kind, from the API server's OpenAPI document.
fn type_of(api_version: &str, kind: &str, view: &View) -> Result<Option<Type>, Stop> {
    if !is_literal(api_version) {
        return Ok(None);
    }
    let document = view.read(Read::json(format!("/openapi/v3{}", discovery::path(api_version))))?;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    Ok(if_served(document)?.and_then(|document| Type::of_kind(&document, group, version, kind)))
}

/// A group version that is not served stays unchecked. Other errors are retried: a transient one would otherwise hide
/// the warnings until the policy changes.
fn if_served<T>(response: Response<T>) -> Result<Option<Arc<T>>, Stop> {
    match response {
        Err(error) if matches!(error.code(), Some(404 | 503)) => Ok(None),
        response => Ok(Some(response?)),
    }
}

#[cfg(test)]
mod tests {
    use api_client::Error;
    use schema::{ObjectExt, openapi};
    use serde_json::{Value, json};

    use super::*;
    use crate::runner::{Action, Step};

    /// The status of a policy for this resource, in a cluster with Deployments and CronTabs.
    fn status(group: &str, plural: &str, validations: &Value) -> Value {
        let spec = json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
        let version =
            json!({"name": "v1", "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}});
        let names = json!({"plural": "crontabs", "kind": "CronTab"});
        let definition =
            json!({"spec": {"group": "a.test", "names": names, "scope": "Namespaced", "versions": [version]}});
        let deployments = schema::resource("apps", "v1", "deployments").unwrap();
        let rules = json!([{"apiGroups": [group], "apiVersions": ["v1"], "resources": [plural]}]);
        let spec = json!({
            "matchConstraints": {"resourceRules": rules},
            "paramKind": {"apiVersion": "a.test/v1", "kind": "CronTab"},
            "variables": [{"name": "n", "expression": "object.spec.replicas"}],
            "validations": validations,
        });
        let policy = json!({"metadata": {"name": "p", "generation": 1}, "spec": spec});
        let not_found = Error::from_status(404, json!({"kind": "Status", "code": 404}));
        let mut view = View::fixed()
            .with(ValidatingAdmissionPolicy::from_json(&policy).unwrap())
            .with_response(Read::<APIResourceList>::path("/apis/b.test/v1".into()), Err(not_found));
        for (version, plural, kind, document) in [
            ("apps/v1", "deployments", "Deployment", json!(openapi::of_version("apps", "v1", &[deployments]))),
            ("a.test/v1", "crontabs", "CronTab", json!(openapi::of_custom(&definition, "v1"))),
        ] {
            let list = json!({"groupVersion": version, "resources": [{"name": plural, "kind": kind}]});
            view = view
                .with_response(Read::path(format!("/apis/{version}")), Ok(APIResourceList::from_json(&list).unwrap()))
                .with_response(Read::json(format!("/openapi/v3/apis/{version}")), Ok(document));
        }
        let plan = PolicyStatus.plan(&Key::new("", "p"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        let [Step::One(Write { action: Action::Update { object, .. }, .. })] = &plan.steps[..] else { panic!() };
        serde_json::from_slice::<Value>(&object.to_json_bytes()).unwrap()["status"].take()
    }

    #[test]
    fn policies_are_type_checked_against_built_in_and_custom_kinds() {
        let right = "variables.n < params.spec.replicas && object.metadata.labels['a'] == params.metadata.name && \
                     object.spec.strategy.rollingUpdate.maxSurge == 1 && (oldObject == null || \
                     oldObject.spec.template.spec.containers.all(c, quantity(c.resources.limits.cpu).isInteger()))";
        let wrong = json!([
            {"expression": "variables.n > '1'", "messageExpression": "'got ' + object.spec.replicas"},
            {"expression": "object.spec.maxRetries < 10"},
        ]);
        let checked = json!({"observedGeneration": 1, "typeChecking": {}});
        assert_eq!(status("apps", "deployments", &json!([{"expression": right}])), checked);
        assert_eq!(status("*", "deployments", &wrong), checked);
        assert_eq!(status("b.test", "things", &wrong), checked);
        for (group, plural, kind) in
            [("apps", "deployments", "apps/v1, Kind=Deployment: "), ("a.test", "crontabs", "a.test/v1, Kind=CronTab: ")]
        {
            let status = status(group, plural, &wrong);
            let warnings = status.items("/typeChecking/expressionWarnings");
            let expected = [
                ("spec.validations[0].expression", "found no matching overload for '_>_' applied to '(int, string)'"),
                ("spec.validations[0].messageExpression", "for '_+_' applied to '(string, int)'"),
                ("spec.validations[1].expression", "undefined field 'maxRetries'"),
            ];
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            for (warning, (field, text)) in warnings.iter().zip(expected) {
                assert_eq!(warning["fieldRef"], field);
                assert!(
                    warning.text("/warning").starts_with(kind) && warning.text("/warning").contains(text),
                    "{warning}"
                );
            }
        }
    }
}
