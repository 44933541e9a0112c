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
