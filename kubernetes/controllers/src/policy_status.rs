//! Type-checks the expressions of each ValidatingAdmissionPolicy and writes the warnings into its status
//! (`validatingadmissionpolicystatus/controller.go`). Warnings do not change how a policy is enforced.

use std::{borrow::Cow, collections::BTreeMap};

use api_client::{Key, Resource};
use cel_rules::{Type, type_warnings};
use schema::ObjectExt;
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::{Answer, Controller, Plan, Planned, Question, Stop, View, Watch, Write, discovery};

const POLICIES: Resource = Resource {
    group: Cow::Borrowed("admissionregistration.k8s.io"),
    version: Cow::Borrowed("v1"),
    plural: Cow::Borrowed("validatingadmissionpolicies"),
    kind: Cow::Borrowed("ValidatingAdmissionPolicy"),
    namespaced: false,
};
/// Of a policy's kinds, only so many are checked.
const KINDS_MAX: usize = 10;
/// Group versions that are looked up for one policy. Its rules can name the product of two long lists.
const VERSIONS_MAX: usize = 100;

pub struct PolicyStatus;

impl Controller for PolicyStatus {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&POLICIES)]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let Some(policy) = view.get(&POLICIES, "", &key.name) else { return Ok(Plan::none()) };
        let generation = policy.int("/metadata/generation").unwrap_or(0);
        if generation <= policy.int("/status/observedGeneration").unwrap_or(0) {
            return Ok(Plan::none());
        }
        let spec = &policy["spec"];
        let mut objects = Vec::new();
        for resource in matched(spec, view)? {
            let name = format!("{}/{}, Kind={}", resource.group, resource.version, resource.kind);
            objects.extend(type_of(&resource.api_version(), &resource.kind, view)?.map(|of| (name, of)));
        }
        let params = match spec.get("paramKind") {
            Some(kind) => type_of(kind.text("/apiVersion"), kind.text("/kind"), view)?,
            None => None,
        };
        let warnings = type_warnings(spec, &objects, params.as_ref()).into_iter();
        let warnings: Vec<_> = warnings.map(|(field, text)| json!({"fieldRef": field, "warning": text})).collect();

        let mut next = (*policy).clone();
        next["status"]["observedGeneration"] = generation.into();
        next["status"]["typeChecking"] =
            if warnings.is_empty() { json!({}) } else { json!({"expressionWarnings": warnings}) };
        Ok(Write::update_status(&POLICIES, next).into())
    }
}

/// The served resources that the policy's rules name without wildcards, by group, version and kind.
fn matched(spec: &Value, view: &dyn View) -> Result<Vec<Resource>, Stop> {
    let mut named: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for rule in spec.items("/matchConstraints/resourceRules") {
        let texts = |field: &'static str| rule.items(field).iter().filter_map(Value::as_str);
        let pairs = texts("/apiGroups").flat_map(|group| texts("/apiVersions").map(move |version| (group, version)));
        for (group, version) in pairs.take(VERSIONS_MAX) {
            let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
            if is_plain(&api_version) && (named.len() < VERSIONS_MAX || named.contains_key(&api_version)) {
                named.entry(api_version).or_default().push(rule);
            }
        }
    }
    let lists = view.ask_all(named.keys().map(|version| Question::Get(discovery::path(version))).collect())?;
    let mut matched = Vec::new();
    for (rules, list) in named.values().zip(&lists) {
        let Some(list) = served(list)? else { continue };
        let is_named = |resource: &Resource| {
            rules.iter().flat_map(|rule| rule.items("/resources")).any(|plural| *plural == *resource.plural)
        };
        matched.extend(discovery::resources(list).map(|found| found.resource).filter(is_named));
    }
    matched.sort_by(|a, b| (&a.group, &a.version, &a.kind).cmp(&(&b.group, &b.version, &b.kind)));
    matched.truncate(KINDS_MAX);
    Ok(matched)
}

/// Whether it names one group version and is safe in a path. Rules are not validated that strictly.
fn is_plain(api_version: &str) -> bool {
    let is_name = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
    };
    api_version.splitn(2, '/').all(is_name)
}

/// The type of a built-in, custom or aggregated kind, from the API server's OpenAPI document.
fn type_of(api_version: &str, kind: &str, view: &dyn View) -> Result<Option<Type>, Stop> {
    if !is_plain(api_version) {
        return Ok(None);
    }
    let document = view.ask(Question::Get(format!("/openapi/v3{}", discovery::path(api_version))))?;
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    Ok(served(&document)?.and_then(|document| Type::of_kind(document, group, version, kind)))
}

/// What is not served is left unchecked. Other failures are retried, or a passing one would hide warnings for good.
fn served(answer: &Answer) -> Result<Option<&Value>, Stop> {
    match &**answer {
        Ok(document) => Ok(Some(document)),
        Err(error) if matches!(error.code(), Some(404 | 503)) => Ok(None),
        Err(error) => Err(Stop::Retry(error.to_string())),
    }
}
