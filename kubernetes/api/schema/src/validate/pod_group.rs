//! Validation of PodGroup and Workload in `v1alpha3` and `v1beta1`.
//!
//! `v1alpha2` accepts any spec, so an update is checked only for what it changes.

use std::collections::HashSet;

use super::at::At;
use super::{formats, meta};

const TEMPLATES_MAX: usize = 8;
const CLAIMS_MAX: usize = 4;
const PRIORITY_MAX: i64 = 1_000_000_000;
/// The immutable fields that a PodGroup and a template have in common.
const IMMUTABLE: [&str; 5] =
    ["schedulingConstraints", "resourceClaims", "disruptionMode", "priorityClassName", "priority"];

pub fn pod_group(group: At<'_>, old: Option<At<'_>>) {
    let spec = group.at("spec");
    let reference = spec.at("workloadRef");
    if let Some(old) = old {
        meta::update(group.at("metadata"), old.at("metadata"));
        immutable(reference, old.at("spec").at("workloadRef"));
        return group_update(spec, old.at("spec"));
    }
    meta::create(group.at("metadata"), true, formats::dns_subdomain);
    if reference.is_set() {
        required(reference.at("workloadName"), formats::long_name);
        required(reference.at("templateName"), formats::dns_label);
    }
    group_fields(spec);
}

pub fn status(group: At<'_>, old: At<'_>) {
    meta::update(group.at("metadata"), old.at("metadata"));
    meta::conditions(group.at("status").at("conditions"));
    let claims = group.at("spec").at("resourceClaims").texts_of("name");
    for status in group.at("status").at("resourceClaimStatuses").items() {
        if !claims.contains(status.at("name").text()) {
            status.at("name").invalid("must match the name of an entry in `spec.resourceClaims`");
        }
    }
}

pub fn workload(workload: At<'_>, old: Option<At<'_>>) {
    let spec = workload.at("spec");
    let owner = spec.at("controllerRef");
    let templates = spec.at("podGroupTemplates");
    if let Some(old) = old {
        meta::update(workload.at("metadata"), old.at("metadata"));
        immutable(owner, old.at("spec").at("controllerRef"));
        return templates_update(templates, old.at("spec").at("podGroupTemplates"));
    }
    meta::create(workload.at("metadata"), true, formats::dns_subdomain);
    if templates.is_empty() {
        spec.invalid_as("", "must specify one of: `podGroupTemplates`, `compositePodGroupTemplates`");
    }
    if owner.is_set() {
        owner.at("apiGroup").check_format_if_set(formats::long_name);
        required(owner.at("kind"), formats::path_segment);
        required(owner.at("name"), formats::path_segment);
    }
    named_items(templates, TEMPLATES_MAX, group_fields);
}

fn templates_update(templates: At<'_>, old: At<'_>) {
    if templates.value == old.value {
        return;
    }
    let old_by_name = old.by_name();
    let mut names = HashSet::new();
    for template in templates.items() {
        let name = template.at("name").text();
        match old_by_name.get(name) {
            _ if !names.insert(name) => template.duplicate(),
            Some(old) => group_update(template, *old),
            None => template.forbidden("item may not be added"),
        }
    }
    if old_by_name.keys().any(|name| !names.contains(name)) {
        templates.forbidden("item may not be removed");
    }
}

/// The fields that a PodGroup and a template have in common.
fn group_fields(group: At<'_>) {
    let policy = group.at("schedulingPolicy");
    exactly_one(policy, ["basic", "gang"]);
    if policy.at("gang").is_set() {
        min_count(policy.at("gang").at("minCount"));
    }
    let topology = group.at("schedulingConstraints").at("topology");
    if topology.len() > 1 {
        topology.too_many(1);
    }
    for constraint in topology.items() {
        required(constraint.at("key"), formats::qualified_name);
    }
    named_items(group.at("resourceClaims"), CLAIMS_MAX, resource_claim);
    if group.at("disruptionMode").is_set() {
        exactly_one(group.at("disruptionMode"), ["single", "all"]);
    }
    group.at("priorityClassName").check_format_if_set(formats::long_name);
    if group.at("priority").int() > PRIORITY_MAX {
        group.at("priority").invalid(&format!("must be less than or equal to {PRIORITY_MAX}"));
    }
}

/// Only `minCount` may change.
fn group_update(group: At<'_>, old: At<'_>) {
    let policy = group.at("schedulingPolicy");
    let old_policy = old.at("schedulingPolicy");
    immutable(policy.at("basic"), old_policy.at("basic"));
    let gang = policy.at("gang");
    match (old_policy.at("gang").is_set(), gang.is_set()) {
        (false, true) => gang.invalid_text("null", "field cannot be set once created"),
        (true, false) => gang.invalid_text("null", "field cannot be cleared once set"),
        _ if gang.value != old_policy.at("gang").value => min_count(gang.at("minCount")),
        _ => {}
    }
    for name in IMMUTABLE {
        immutable(group.at(name), old.at(name));
    }
}

fn min_count(count: At<'_>) {
    match count.int() {
        0 => count.required(""),
        ..0 => count.invalid("must be greater than or equal to 1"),
        _ => {}
    }
}

fn resource_claim(claim: At<'_>) {
    let sources = ["resourceClaimName", "resourceClaimTemplateName"];
    exactly_one(claim, sources);
    for source in sources.into_iter().filter(|source| claim.at(source).is_set()) {
        claim.at(source).check_format(formats::long_name);
    }
}

/// Validates a list whose items have unique names.
fn named_items(list: At<'_>, max: usize, check: fn(At<'_>)) {
    if list.len() > max {
        return list.too_many(max);
    }
    let mut names = HashSet::new();
    for item in list.items() {
        if !names.insert(item.at("name").text()) {
            item.duplicate();
        }
        required(item.at("name"), formats::dns_label);
        check(item);
    }
}

fn exactly_one(union: At<'_>, [first, second]: [&'static str; 2]) {
    match (union.at(first).is_set(), union.at(second).is_set()) {
        (false, false) => union.invalid_as("", &format!("must specify one of: `{first}`, `{second}`")),
        (true, true) => {
            let detail = format!("must specify exactly one of: `{first}`, `{second}`");
            union.invalid_as(format!("{{{first}, {second}}}"), &detail);
        }
        _ => {}
    }
}

fn required(text: At<'_>, format: meta::Name) {
    if text.require() {
        text.check_format(format);
    }
}

fn immutable(field: At<'_>, old: At<'_>) {
    if field.value != old.value {
        field.invalid_text("null", "field is immutable");
    }
}
