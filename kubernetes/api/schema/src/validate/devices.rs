//! Validation of Dynamic Resource Allocation: DeviceClass and ResourceClaim (`pkg/apis/resource/validation`).

mod slice;
mod status;

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::{formats, internal, meta, pod, resources};
pub use slice::{slice, taint_rule, taint_rule_status};
pub use status::claim_status;

const REQUESTS_MAX: usize = 32;
const SELECTORS_MAX: usize = 32;
const CONFIGURATIONS_MAX: usize = 32;
const SUBREQUESTS_MAX: usize = 8;
const EXPRESSION_BYTES_MAX: usize = 10 << 10;
const PARAMETERS_BYTES_MAX: usize = 10 << 10;

/// Checks each item unless the list is too long. Returns whether the items were checked.
fn each(list: At<'_>, max: usize, mut check: impl FnMut(At<'_>)) -> bool {
    if list.len() > max {
        list.too_many(max);
        return false;
    }
    list.items().for_each(&mut check);
    true
}

/// Like [`each`], and also rejects items with duplicate keys.
fn distinct<'a>(list: At<'a>, max: usize, key: impl Fn(At<'a>) -> At<'a>, check: impl FnMut(At<'_>)) {
    if !each(list, max, check) {
        return;
    }
    let mut seen: HashSet<&Value> = HashSet::new();
    for item in list.items() {
        let key = key(item);
        if seen.contains(&key.value) {
            item.duplicate_as(key.value.clone(), "");
        } else {
            seen.insert(key.value);
        }
    }
}

pub fn class(class: At<'_>, old: Option<At<'_>>) {
    meta::create(class.at("metadata"), false, formats::long_name);
    if let Some(old) = old {
        meta::update(class.at("metadata"), old.at("metadata"));
    }
    let spec = class.at("spec");
    each(spec.at("selectors"), SELECTORS_MAX, selector);
    let is_stored = old.is_some_and(|old| old.at("spec").at("config").value == spec.at("config").value);
    each(spec.at("config"), CONFIGURATIONS_MAX, |config| configuration(config, is_stored));
    let name = spec.at("extendedResourceName");
    if name.is_set() && !resources::is_extended(name.text()) {
        name.invalid("must be a valid extended resource name");
    }
}

pub fn claim(claim: At<'_>, old: Option<At<'_>>) {
    meta::create(claim.at("metadata"), true, formats::dns_subdomain);
    match old {
        Some(old) => {
            meta::update(claim.at("metadata"), old.at("metadata"));
            internal::immutable(claim.at("spec"), old.at("spec"), "resource.k8s.io/v1.ResourceClaimSpec");
        }
        None => devices(claim.at("spec").at("devices")),
    }
}

pub fn claim_template(template: At<'_>, old: Option<At<'_>>) {
    let spec = template.at("spec");
    match old {
        Some(old) => {
            meta::update(template.at("metadata"), old.at("metadata"));
            internal::immutable(spec, old.at("spec"), "resource.k8s.io/v1.ResourceClaimTemplateSpec");
        }
        None => {
            meta::create(template.at("metadata"), true, formats::dns_subdomain);
            meta::template_metadata(spec.at("metadata"));
            devices(spec.at("spec").at("devices"));
        }
    }
}

/// Validates a claim's device requests, constraints and configuration.
fn devices(devices: At<'_>) {
    let requests = devices.at("requests");
    distinct(requests, REQUESTS_MAX, |request| request.at("name"), request);
    each(devices.at("constraints"), 32, |constraint| {
        distinct(constraint.at("requests"), REQUESTS_MAX, |name| name, |name| request_reference(name, requests));
        let same = constraint.at("matchAttribute");
        let distinct = constraint.at("distinctAttribute");
        if same.is_set() {
            full_name(same);
        } else if distinct.is_set() {
            full_name(distinct);
        } else {
            constraint.required(
                "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set",
            );
        }
    });
    each(devices.at("config"), CONFIGURATIONS_MAX, |config| {
        distinct(config.at("requests"), REQUESTS_MAX, |name| name, |name| request_reference(name, requests));
        configuration(config, false);
    });
}

fn request(request: At<'_>) {
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    let exactly = request.at("exactly");
    let alternatives = request.at("firstAvailable");
    request.at("name").check_format(formats::dns_label);
    match (exactly.is_set(), !alternatives.is_empty()) {
        (false, false) => request.required(ONE),
        (true, true) => request.invalid_text("null", &format!("{ONE}, but multiple fields are set")),
        (true, false) => device_request(exactly),
        (false, true) => distinct(
            alternatives,
            SUBREQUESTS_MAX,
            |part| part.at("name"),
            |part| {
                part.at("name").check_format(formats::dns_label);
                device_request(part);
            },
        ),
    }
}

/// Validates the device class, selectors, count and tolerations of a request or subrequest.
fn device_request(at: At<'_>) {
    let class = at.at("deviceClassName");
    let mode = at.at("allocationMode");
    let count = at.at("count");
    if class.require() {
        class.check_format(formats::dns_subdomain);
    }
    each(at.at("selectors"), SELECTORS_MAX, selector);
    match mode.text() {
        "All" if count.int() != 0 => {
            count.invalid_as(count.int(), "must not be specified when allocationMode is 'All'");
        }
        "All" => {}
        "ExactCount" => count.positive(),
        _ => mode.unsupported(&["All", "ExactCount"]),
    }
    at.at("tolerations").items().for_each(toleration);
}

fn selector(selector: At<'_>) {
    let cel = selector.at("cel");
    if !cel.is_set() {
        cel.required("");
    } else if cel.at("expression").len() > EXPRESSION_BYTES_MAX {
        cel.at("expression").too_long(EXPRESSION_BYTES_MAX);
    }
}

fn toleration(toleration: At<'_>) {
    let key = toleration.at("key");
    let value = toleration.at("value");
    let operator = toleration.at("operator");
    if !key.is_empty() {
        meta::label_name(key);
    }
    match operator.text() {
        "Exists" if !value.is_empty() => value.invalid("must be empty for operator `Exists`"),
        "Exists" => {}
        "Equal" => value.check_format(formats::label_value),
        "" => operator.required(""),
        _ => operator.unsupported(&["Equal", "Exists"]),
    }
    if !toleration.at("effect").is_empty() {
        effect(toleration.at("effect"));
    }
}

fn effect(at: At<'_>) {
    at.one_of(&["NoExecute", "NoSchedule", "None"]);
}

/// Validates a reference of the form `request` or `request/subrequest`.
fn request_reference(name: At<'_>, requests: At<'_>) {
    const UNKNOWN: &str =
        "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
    let parts: Vec<&str> = name.text().split('/').collect();
    if parts.len() > 2 {
        return name.invalid(UNKNOWN);
    }
    for part in &parts {
        formats::dns_label(part).iter().for_each(|error| name.invalid_as(*part, error));
    }
    let named = |list: At<'_>, wanted: &str| list.items().any(|item| item.at("name").text() == wanted);
    let is_known = match parts.as_slice() {
        [request, part] => {
            requests.items().any(|item| item.at("name").text() == *request && named(item.at("firstAvailable"), part))
        }
        _ => named(requests, name.text()),
    };
    if !is_known {
        name.invalid(UNKNOWN);
    }
}

fn configuration(config: At<'_>, is_stored: bool) {
    let opaque = config.at("opaque");
    if !opaque.is_set() {
        return opaque.required("");
    }
    pod::driver_name(opaque.at("driver"));
    parameters(opaque.at("parameters"), if is_stored { usize::MAX } else { PARAMETERS_BYTES_MAX });
}

/// Validates opaque driver parameters.
fn parameters(at: At<'_>, bytes_max: usize) {
    if !at.is_set() {
        at.required("");
    } else if bytes_max < usize::MAX && at.value.to_string().len() > bytes_max {
        at.too_long(bytes_max);
    } else if !at.value.is_object() {
        at.invalid_as("<value omitted>", "must be a valid JSON object");
    }
}

fn pool_name(at: At<'_>) {
    if !at.require() {
        return;
    }
    if at.len() > 253 {
        at.too_long(253);
    }
    for part in at.text().split('/') {
        formats::dns_subdomain(part).iter().for_each(|error| at.invalid_as(part, error));
    }
}

/// Validates a qualified attribute name: `model` or `example.com/model`.
fn attribute_name(at: At<'_>, name: &str) {
    let identifier = |name: &str| {
        if name.len() > 32 {
            at.too_long(32);
        }
        formats::c_identifier(name).iter().for_each(|error| at.invalid_as(name, error));
    };
    match name.split('/').collect::<Vec<&str>>().as_slice() {
        [name] => identifier(name),
        [domain, name] => {
            if domain.is_empty() {
                at.invalid_as("", "the domain must not be empty");
            } else {
                if domain.len() > 63 {
                    at.too_long(63);
                }
                formats::dns_subdomain(&domain.to_lowercase()).iter().for_each(|error| at.invalid_as(*domain, error));
            }
            if name.is_empty() { at.invalid_as("", "the name must not be empty") } else { identifier(name) }
        }
        _ => {}
    }
}

fn full_name(at: At<'_>) {
    attribute_name(at, at.text());
    if !at.text().contains('/') {
        at.invalid("a fully qualified name must be a domain and a name separated by a slash");
    }
}

/// Validates a device's `bindingConditions` and `bindingFailureConditions`.
fn binding_conditions(device: At<'_>) {
    let ready = device.at("bindingConditions");
    let failed = device.at("bindingFailureConditions");
    for list in [ready, failed] {
        each(list, 4, meta::label_name);
    }
    for (list, other) in [(ready, None), (failed, Some(ready))] {
        let mut seen: HashSet<&str> = HashSet::new();
        let other: HashSet<&str> = other.into_iter().flat_map(At::texts).collect();
        for condition in list.items() {
            if !seen.insert(condition.text()) {
                condition.duplicate();
            }
            if other.contains(condition.text()) {
                condition.invalid("bindingFailureConditions must not overlap with bindingConditions");
            }
        }
    }
    let rendered = |list: At<'_>| if list.is_set() { list.value.to_string() } else { "null".to_owned() };
    if ready.is_empty() && !failed.is_empty() {
        ready.invalid_text(&rendered(ready), "bindingConditions are required to use bindingFailureConditions");
    }
    if failed.is_empty() && !ready.is_empty() {
        failed.invalid_text(&rendered(failed), "bindingFailureConditions are required to use bindingConditions");
    }
}
