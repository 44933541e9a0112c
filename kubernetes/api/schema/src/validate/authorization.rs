//! Validation of RBAC roles and bindings, access reviews and token requests.

use serde_json::Value;

use super::at::At;
use super::{formats, internal, meta};

const GROUP: &str = "rbac.authorization.k8s.io";

fn rule(at: At<'_>, is_namespaced: bool) {
    let urls = at.at("nonResourceURLs");
    if at.at("verbs").is_empty() {
        at.at("verbs").required("verbs must contain at least one value");
    }
    if !urls.is_empty() {
        if is_namespaced {
            urls.invalid("namespaced rules cannot apply to non-resource URLs");
        }
        if ["apiGroups", "resources", "resourceNames"].into_iter().any(|name| !at.at(name).is_empty()) {
            urls.invalid("rules cannot apply to both regular resources and non-resource URLs");
        }
        return;
    }
    for (name, what) in [("apiGroups", "api group"), ("resources", "resource")] {
        if at.at(name).is_empty() {
            at.at(name).required(&format!("resource rules must supply at least one {what}"));
        }
    }
}

pub fn role(role: At<'_>, old: Option<At<'_>>, is_namespaced: bool) {
    meta::create(role.at("metadata"), is_namespaced, formats::path_segment);
    role.at("rules").items().for_each(|at| rule(at, is_namespaced));
    let aggregation = role.at_unchecked("aggregationRule");
    if aggregation.is_set() {
        let selectors = aggregation.at("clusterRoleSelectors");
        if selectors.is_empty() {
            selectors.required("at least one clusterRoleSelector required if aggregationRule is non-nil");
        }
        for selector in selectors.items() {
            let before = selector.count();
            meta::label_selector(selector, meta::Options::default());
            if selector.count() > before {
                selector.invalid_text("null", "invalid label selector.");
            }
        }
    }
    if let Some(old) = old {
        meta::update(role.at("metadata"), old.at("metadata"));
    }
}

pub fn binding(binding: At<'_>, old: Option<At<'_>>, is_namespaced: bool) {
    meta::create(binding.at("metadata"), is_namespaced, formats::path_segment);
    let role = binding.at("roleRef");
    role.at("apiGroup").one_of(&[GROUP]);
    role.at("kind").one_of(if is_namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] });
    if role.at("name").require() {
        role.at("name").check_format(formats::path_segment);
    }
    for subject in binding.at("subjects").items() {
        let name = subject.at("name");
        let group = subject.at("apiGroup");
        name.require();
        match subject.at("kind").text() {
            "ServiceAccount" => {
                name.check_format_if_set(formats::dns_subdomain);
                if !group.is_empty() {
                    group.unsupported(&[""]);
                }
                if !is_namespaced {
                    subject.at("namespace").require();
                }
            }
            "User" | "Group" => {
                group.one_of(&[GROUP]);
            }
            _ => subject.at("kind").unsupported(&["ServiceAccount", "User", "Group"]),
        }
    }
    if let Some(old) = old {
        meta::update(binding.at("metadata"), old.at("metadata"));
        if role.value != old.at("roleRef").value {
            let rendered = internal::rendered(role.value, "rbac.authorization.k8s.io/v1.RoleRef");
            role.invalid_text(&rendered, "cannot change roleRef");
        }
    }
}

/// Validates a SubjectAccessReview. `is_self` selects SelfSubjectAccessReview, `is_local` LocalSubjectAccessReview.
pub fn review(review: At<'_>, is_self: bool, is_local: bool) {
    let spec = review.at("spec");
    let resource = spec.at("resourceAttributes");
    let other = spec.at("nonResourceAttributes");
    let rendered = |at: At<'_>| internal::rendered(at.value, "authorization.k8s.io/v1.NonResourceAttributes");
    if resource.is_set() && other.is_set() {
        other.invalid_text(&rendered(other), "cannot be specified in combination with resourceAttributes");
    }
    if !resource.is_set() && !other.is_set() {
        let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        resource.invalid_as(Value::Null, detail);
    }
    if !is_self && spec.at("user").is_empty() && spec.at("groups").is_empty() {
        spec.at("user").invalid("at least one of user or group must be specified");
    }
    for kind in ["fieldSelector", "labelSelector"] {
        selector(resource.at(kind));
    }
    let metadata = review.at("metadata");
    let is_extra = |(name, value): (&String, &Value)| {
        !value.is_null() && name != "managedFields" && !(is_local && name == "namespace")
    };
    if metadata.value.as_object().is_some_and(|fields| fields.iter().any(is_extra)) {
        metadata.invalid(if is_local { "must be empty except for namespace" } else { "must be empty" });
    }
    if !is_local {
        return;
    }
    if resource.is_set() && resource.at("namespace").text() != metadata.at("namespace").text() {
        resource.at("namespace").invalid("must match metadata.namespace");
    }
    if other.is_set() {
        other.invalid_text(&rendered(other), "disallowed on this kind of request");
    }
}

fn selector(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let raw = at.at("rawSelector");
    let requirements = at.at("requirements");
    if !raw.is_empty() && !requirements.is_empty() {
        raw.invalid("may not specified at the same time as requirements");
    }
    if raw.is_empty() && requirements.is_empty() {
        let field_path = at.path();
        requirements.required(&format!("when {field_path} is specified, requirements or rawSelector is required"));
    }
    for requirement in requirements.items() {
        let key = requirement.at("key");
        let values = requirement.at("values");
        if key.is_empty() {
            key.required("must be specified");
        }
        match requirement.at("operator").text() {
            "In" | "NotIn" if values.is_empty() => {
                values.required("must be specified when `operator` is 'In' or 'NotIn'");
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                values.forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
            }
            _ => {}
        }
    }
}

pub fn token_request(request: At<'_>) {
    let seconds = request.at("spec").at("expirationSeconds");
    if seconds.int() < 600 {
        seconds.invalid_as(seconds.int(), "may not specify a duration less than 10 minutes");
    }
    if seconds.int() > 1 << 32 {
        seconds.invalid("may not specify a duration larger than 2^32 seconds");
    }
}
