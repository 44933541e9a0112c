//! The authentication and authorization reviews. No policy sees them, and no webhook does
//! (`ExcludeAdmissionWebhookVirtualResources`), because one that fails would lock everybody out.

use schema::{Object, ObjectExt};

use super::matching::texts;
use crate::api::{Attributes, qualified};

pub const GATE: &str = "ExcludeAdmissionWebhookVirtualResources";

const REVIEWS: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

pub fn is_review(attributes: &Attributes) -> bool {
    REVIEWS.contains(&(&attributes.group, &attributes.resource))
}

/// A warning for each review that a rule of a webhook configuration names. A wildcard names none.
pub fn warnings(configuration: &Object) -> Vec<String> {
    let mut warnings = Vec::new();
    for (hook_index, hook) in configuration.items("/webhooks").iter().enumerate() {
        for (rule_index, rule) in hook.items("/rules").iter().enumerate() {
            warnings.extend(named_by(rule).into_iter().map(|review| {
                let path = format!("webhooks[{hook_index}].rules[{rule_index}]");
                format!("{path}: {review} is excluded from admission webhooks; this rule will have no effect")
            }));
        }
    }
    warnings
}

fn named_by(rule: &Object) -> Vec<String> {
    let groups = texts(rule, "/apiGroups");
    let resources = texts(rule, "/resources");
    let has = |names: &[String], wanted: &str| names.iter().any(|name| name == wanted);
    if has(&groups, "*") || has(&resources, "*") {
        return Vec::new();
    }
    let named = REVIEWS.into_iter().filter(|(group, resource)| has(&groups, group) && has(&resources, resource));
    named.map(|(group, resource)| qualified(group, resource)).collect()
}
