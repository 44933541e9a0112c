//! Validation of admission webhooks and policies, except their CEL expressions
//! (`pkg/apis/admissionregistration/validation`).

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::{formats, meta};

const FAILURE_POLICIES: [&str; 2] = ["Fail", "Ignore"];
const MATCH_POLICIES: [&str; 2] = ["Equivalent", "Exact"];
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const EXPRESSION_BYTES_MAX: usize = 5 * 1024;
const CONDITIONS_MAX: usize = 64;

pub fn webhooks(configuration: At<'_>, old: Option<At<'_>>, is_mutating: bool) {
    meta::generic_create(configuration.at("metadata"), false, formats::dns_subdomain);
    // A rule that the old object already violates is not enforced.
    let all_had = |check: &dyn Fn(At<'_>) -> bool| old.is_none_or(|old| old.at("webhooks").items().all(check));
    let has_no_effects = |hook: At<'_>| ["None", "NoneOnDryRun"].contains(&hook.at("sideEffects").text());
    let needs_no_effects = all_had(&has_no_effects);
    let needs_known_version = all_had(&|hook| {
        let versions = hook.at("admissionReviewVersions");
        versions.is_empty() || versions.texts().any(|version| REVIEW_VERSIONS.contains(&version))
    });
    let mut names: HashSet<&str> = HashSet::new();
    for hook in configuration.at("webhooks").items() {
        name(hook.at("name"));
        hook.at("rules").items().for_each(rule);
        policy(hook.at("failurePolicy"), &FAILURE_POLICIES);
        policy(hook.at("matchPolicy"), &MATCH_POLICIES);
        let effects = hook.at("sideEffects");
        let allowed: &[&str] =
            if needs_no_effects { &["None", "NoneOnDryRun"] } else { &["None", "NoneOnDryRun", "Some", "Unknown"] };
        if effects.is_set() {
            effects.one_of(allowed);
        } else {
            effects.required(&format!("must specify one of {}", allowed.join(", ")));
        }
        let timeout = hook.at("timeoutSeconds");
        if timeout.is_set() && !(1..=30).contains(&timeout.int()) {
            timeout.invalid("the timeout value must be between 1 and 30 seconds");
        }
        meta::label_selector(hook.at("namespaceSelector"), meta::Options::default());
        meta::label_selector(hook.at("objectSelector"), meta::Options::default());
        if is_mutating {
            policy(hook.at("reinvocationPolicy"), &["IfNeeded", "Never"]);
        }
        client_config(hook.at("clientConfig"));
        match_conditions(hook.at("matchConditions"));
        review_versions(
            hook.at("admissionReviewVersions"),
            needs_known_version,
            &format!("must specify one of {}", REVIEW_VERSIONS.join(", ")),
        );
        let name = hook.at("name");
        if names.contains(&name.text()) && !name.is_empty() {
            name.duplicate();
        }
        names.insert(name.text());
    }
}

fn policy(at: At<'_>, supported: &[&str]) {
    if at.is_set() {
        at.one_of(supported);
    }
}

/// Validates the review versions that a webhook accepts. `missing` is the error detail for an empty list.
pub fn review_versions(at: At<'_>, needs_known: bool, missing: &str) {
    if at.is_empty() {
        return at.required(missing);
    }
    let mut seen: HashSet<&str> = HashSet::new();
    for version in at.items() {
        if !seen.insert(version.text()) {
            version.invalid("duplicate version");
            continue;
        }
        version.check_format(formats::dns1035_label);
    }
    if needs_known && !seen.iter().any(|version| REVIEW_VERSIONS.contains(version)) {
        at.invalid(&format!("must include at least one of {}", REVIEW_VERSIONS.join(", ")));
    }
}

/// Validates a webhook's `clientConfig`, which has either a URL or a service reference.
pub fn client_config(at: At<'_>) {
    let url = at.at("url");
    let service = at.at("service");
    if url.is_set() == service.is_set() {
        at.required("exactly one of url or service is required");
    } else if url.is_set() {
        self::url(url);
    } else {
        self::service(service);
    }
}

fn url(at: At<'_>) {
    const FORM: &str = "; desired format: https://host[/path]";
    let text = at.text();
    let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let authority = if scheme.is_empty() { "" } else { rest.split('/').next().unwrap_or("") };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if scheme != "https" {
        at.invalid_as(scheme, &format!("'https' is the only allowed URL scheme{FORM}"));
    }
    if host.is_empty() {
        at.invalid_as("", &format!("host must be specified{FORM}"));
    }
    for (part, what) in [
        (user, "user information is not permitted in the URL"),
        (fragment, "fragments are not permitted in the URL"),
        (query, "query parameters are not permitted in the URL"),
    ] {
        if !part.is_empty() {
            at.invalid_as(part, what);
        }
    }
}

fn service(at: At<'_>) {
    // Upstream reports each of these two fields under the other's name.
    for (checked, reported) in [("namespace", "name"), ("name", "namespace")] {
        if at.at(checked).is_empty() {
            at.at(checked).renamed(reported).required("");
        }
    }
    let port = at.at("port");
    let errors = formats::port(port.int());
    if port.is_set() && !errors.is_empty() {
        port.invalid(&format!("port is not valid: {}", errors.join(", ")));
    }
    let path = at.at("path");
    let text = path.text();
    if ["", "/"].contains(&text) {
        return;
    }
    if text == "//" {
        return path.invalid("segment[0] may not be empty");
    }
    if !text.starts_with('/') {
        path.invalid("must start with a '/'");
    }
    let rest = text.get(1..).unwrap_or("");
    for (number, step) in rest.strip_suffix('/').unwrap_or(rest).split('/').enumerate() {
        if step.is_empty() {
            path.invalid(&format!("segment[{number}] may not be empty"));
            continue;
        }
        for error in formats::dns_subdomain(step) {
            path.invalid(&format!("segment[{number}]: {error}"));
        }
    }
}

fn wildcard_alone(list: At<'_>, what: &str) {
    if list.len() > 1 && list.texts().any(|text| text == "*") {
        list.invalid(&format!("if '*' is present, must not specify other {what}"));
    }
}

fn rule(rule: At<'_>) {
    let operations = rule.at("operations");
    operations.require();
    wildcard_alone(operations, "operations");
    for operation in operations.items() {
        operation.one_of(&["*", "CONNECT", "CREATE", "DELETE", "UPDATE"]);
    }
    rule.at("apiGroups").require();
    wildcard_alone(rule.at("apiGroups"), "API groups");
    rule.at("apiVersions").require();
    wildcard_alone(rule.at("apiVersions"), "API versions");
    rule.at("apiVersions").items().for_each(|version| {
        version.require();
    });
    resources(rule.at("resources"));
    policy(rule.at("scope"), &["*", "Cluster", "Namespaced"]);
}

fn resources(list: At<'_>) {
    list.require();
    let mut with_all_subresources: HashSet<&str> = HashSet::new();
    let mut subresources_of_all: HashSet<&str> = HashSet::new();
    for field_path in list.items() {
        let text = field_path.text();
        if !field_path.require() {
            continue;
        }
        let Some((resource, part)) = text.split_once('/') else { continue };
        if with_all_subresources.contains(&resource) {
            field_path.invalid(&format!("if '{resource}/*' is present, must not specify {text}"));
        }
        if subresources_of_all.contains(&part) {
            field_path.invalid(&format!("if '*/{part}' is present, must not specify {text}"));
        }
        if part == "*" {
            with_all_subresources.insert(resource);
        }
        if resource == "*" {
            subresources_of_all.insert(part);
        }
    }
    let has = |wanted: &str| list.texts().any(|text| text == wanted);
    if list.len() > 1 && has("*/*") {
        list.invalid("if '*/*' is present, must not specify other resources");
    }
    if has("*") && list.texts().any(|text| text != "*" && !text.contains('/')) {
        list.invalid("if '*' is present, must not specify other resources without subresources");
    }
}

fn match_conditions(list: At<'_>) {
    if list.len() > CONDITIONS_MAX {
        list.too_many(CONDITIONS_MAX);
    }
    let mut names: HashSet<&str> = HashSet::new();
    for condition in list.items() {
        let expression = condition.at("expression");
        let name = condition.at("name");
        if expression.text().trim().is_empty() {
            expression.required("");
        }
        if name.require() {
            name.check_format(formats::qualified_name);
            if !names.insert(name.text()) {
                name.duplicate();
            }
        }
    }
}

fn name(at: At<'_>) {
    if !formats::dns_subdomain(at.text()).is_empty() {
        formats::fully_qualified_domain(at);
    } else if at.text().matches('.').count() < 2 {
        at.invalid("should be a domain with at least three segments separated by dots");
    }
}

pub fn policy_status(status: At<'_>) {
    status
        .at("typeChecking")
        .at("expressionWarnings")
        .items()
        .for_each(|one| one.require_all(&["warning", "fieldRef"]));
    meta::conditions(status.at("conditions"));
}

fn match_resources(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    if at.at("matchPolicy").is_set() || at.at("matchPolicy").require() {
        at.at("matchPolicy").one_of(&MATCH_POLICIES);
    }
    for selector in [at.at("namespaceSelector"), at.at("objectSelector")] {
        if !selector.is_set() {
            selector.required("");
        }
        meta::label_selector(selector, meta::Options::default());
    }
    for rules in ["resourceRules", "excludeResourceRules"] {
        for named in at.at(rules).items() {
            let mut names: HashSet<&str> = HashSet::new();
            for name in named.at("resourceNames").items() {
                name.check_format(formats::path_segment);
                if !names.insert(name.text()) {
                    name.duplicate();
                }
            }
            rule(named);
        }
    }
}

fn param_kind(at: At<'_>) {
    let version = at.at("apiVersion");
    let kind = at.at("kind");
    if version.require() {
        let (group, name) = version.text().split_once('/').unwrap_or(("", version.text()));
        if name.contains('/') {
            version.invalid(&format!("unexpected GroupVersion string: {}", version.text()));
        } else {
            let errors = formats::dns_subdomain(group);
            if !group.is_empty() && !errors.is_empty() {
                version.invalid_as(group, &errors.join(","));
            }
            let errors = formats::dns1035_label(name);
            if name.is_empty() {
                version.invalid("version must be specified");
            } else if !errors.is_empty() {
                version.invalid_as(name, &errors.join(","));
            }
        }
    }
    if kind.require() {
        let errors = formats::dns1035_label(&kind.text().to_lowercase());
        if !errors.is_empty() {
            kind.invalid(&format!("may have mixed case, but should otherwise match: {}", errors.join(",")));
        }
    }
}

pub fn admission_policy(policy: At<'_>, is_mutating: bool) {
    meta::generic_create(policy.at("metadata"), false, formats::dns_subdomain);
    let spec = policy.at("spec");
    if spec.at("failurePolicy").is_set() {
        spec.at("failurePolicy").one_of(&FAILURE_POLICIES);
    } else {
        spec.at("failurePolicy").required("");
    }
    if spec.at("paramKind").is_set() {
        param_kind(spec.at("paramKind"));
    }
    let constraints = spec.at("matchConstraints");
    if constraints.is_set() {
        match_resources(constraints);
        constraints.at("resourceRules").require();
        only_mutating(constraints, is_mutating);
    } else {
        constraints.required("");
    }
    match_conditions(spec.at("matchConditions"));
    for variable in spec.at("variables").items() {
        let name = variable.at("name");
        let expression = variable.at("expression");
        if name.text().trim().is_empty() {
            name.required("name is not specified");
        } else if !is_cel_identifier(name.text()) {
            name.invalid("must be a valid CEL identifier");
        }
        if expression.text().trim().is_empty() {
            expression.required("expression is not specified");
        }
    }
    if is_mutating {
        mutations(spec);
    } else {
        validations(spec, policy.at("metadata").at("name"));
    }
}

fn is_cel_identifier(name: &str) -> bool {
    const RESERVED: &str = "as break const continue else false for function if import in let loop namespace null \
                            package return true var void while";
    formats::c_identifier(name).is_empty() && !RESERVED.split(' ').any(|word| word == name)
}

/// Rejects operations that a mutating policy cannot match: a DELETE has no object to mutate.
fn only_mutating(at: At<'_>, is_mutating: bool) {
    let operations = at.at("resourceRules").items().flat_map(|rule| rule.at("operations").items());
    for operation in
        operations.filter(|operation| is_mutating && !["*", "CONNECT", "CREATE", "UPDATE"].contains(&operation.text()))
    {
        operation.under(at.at("resourceRules"), "operations").unsupported(&["*", "CONNECT", "CREATE", "UPDATE"]);
    }
}

fn validations(spec: At<'_>, policy: At<'_>) {
    let validations = spec.at("validations");
    let annotations = spec.at("auditAnnotations");
    if validations.is_empty() && annotations.is_empty() {
        const DETAIL: &str = "validations or auditAnnotations must contain at least one item";
        validations.required(DETAIL);
        return annotations.required(DETAIL);
    }
    for validation in validations.items() {
        let message = validation.at("message");
        if validation.at("expression").text().trim().is_empty() {
            validation.at("expression").required("expression is not specified");
        }
        for text in [validation.at("messageExpression"), message] {
            if !text.is_empty() && text.text().trim().is_empty() {
                text.invalid("must be non-empty if specified");
            }
        }
        if message.text().trim().contains(['\n', '\r']) {
            message.invalid("must not contain line breaks");
        }
        self::policy(validation.at("reason"), &["Forbidden", "Invalid", "RequestEntityTooLarge"]);
    }
    if annotations.len() > 20 {
        annotations.invalid("must not have more than 20 auditAnnotations");
    }
    let mut keys: HashSet<&str> = HashSet::new();
    for annotation in annotations.items() {
        let key = annotation.at("key");
        let value = annotation.at("valueExpression");
        if policy.is_empty() {
            key.invalid("requires metadata.name be non-empty");
        } else {
            let name = format!("{}/{}", policy.text(), key.text());
            formats::qualified_name(&name).iter().for_each(|error| key.invalid_as(name.as_str(), error));
        }
        if value.text().trim().is_empty() {
            value.required("valueExpression is not specified");
        } else if value.text().trim().len() > EXPRESSION_BYTES_MAX {
            value.required(&format!("must not exceed {EXPRESSION_BYTES_MAX} bytes in length"));
        }
        if !keys.insert(key.text()) {
            key.duplicate();
        }
    }
}

fn mutations(spec: At<'_>) {
    if spec.at("mutations").is_empty() {
        spec.at("mutations").required("mutations must contain at least one item");
    }
    for mutation in spec.at("mutations").items() {
        let kind = mutation.at("patchType");
        let (used, other) = match kind.text() {
            "" => {
                kind.required("");
                continue;
            }
            "JSONPatch" => ("jsonPatch", "applyConfiguration"),
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch"),
            _ => {
                kind.unsupported(&["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };
        if !mutation.at(used).is_set() {
            mutation.at(used).required(&format!("must be specified when patchType is {}", kind.text()));
        } else if mutation.at(used).at("expression").text().trim().is_empty() {
            mutation.at(used).at("expression").required("");
        }
        if mutation.at(other).is_set() {
            let detail = format!("must not be specified when patchType is {}", kind.text());
            mutation.at(other).invalid_as(format!("{{{other}}}"), &detail);
        }
    }
    if spec.at("reinvocationPolicy").require() {
        spec.at("reinvocationPolicy").one_of(&["IfNeeded", "Never"]);
    }
}

pub fn policy_binding(binding: At<'_>, is_mutating: bool) {
    meta::generic_create(binding.at("metadata"), false, formats::dns_subdomain);
    let spec = binding.at("spec");
    if spec.at("policyName").require() {
        spec.at("policyName").check_format(formats::dns_subdomain);
    }
    param_ref(spec.at("paramRef"));
    match_resources(spec.at("matchResources"));
    only_mutating(spec.at("matchResources"), is_mutating);
    if is_mutating {
        return;
    }
    let actions = spec.at("validationActions");
    let mut seen: HashSet<&Value> = HashSet::new();
    for action in actions.items() {
        action.one_of(&["Audit", "Deny", "Warn"]);
        if !seen.insert(action.value) {
            action.duplicate();
        }
    }
    let has = |wanted: &str| actions.texts().any(|action| action == wanted);
    if has("Deny") && has("Warn") {
        actions.invalid("must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)");
    }
    if actions.is_empty() {
        actions.required("at least one validation action is required");
    }
}

fn param_ref(at: At<'_>) {
    if !at.is_set() {
        return;
    }
    let name = at.at("name");
    let selector = at.at("selector");
    let action = at.at("parameterNotFoundAction");
    const BOTH: &str = "name and selector are mutually exclusive";
    name.check_format_if_set(formats::path_segment);
    if !name.is_empty() && selector.is_set() {
        name.forbidden(BOTH);
    }
    meta::label_selector(selector, meta::Options::default());
    if !name.is_empty() && selector.is_set() {
        selector.forbidden(BOTH);
    }
    if name.is_empty() && !selector.is_set() {
        at.required("one of name or selector must be specified");
    }
    if action.require() {
        action.one_of(&["Deny", "Allow"]);
    }
}
