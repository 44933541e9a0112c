//! Validation of ResourceSlice and DeviceTaintRule.

use regex::Regex;
use serde_json::Value;
use std::sync::LazyLock;

use super::{attribute_name, binding_conditions, distinct, each, effect, pool_name};
use crate::Quantity;
use crate::validate::at::{At, quantity};
use crate::validate::{formats, meta, pod};

const DEVICES_MAX: usize = 128;
/// The limit if any device has taints or consumes shared counters.
const ADVANCED_DEVICES_MAX: usize = 64;
const ATTRIBUTES_MAX: usize = 32;
const ATTRIBUTE_VALUES_MAX: usize = 48;
const TEXT_BYTES_MAX: usize = 64;

static VERSION: LazyLock<Regex> = LazyLock::new(|| {
    let number = r"(0|[1-9]\d*)";
    let part = r"(0|[1-9]\d*|\d*[a-zA-Z-][0-9a-zA-Z-]*)";
    let build = "[0-9a-zA-Z-]+";
    let text = format!(r"^{number}\.{number}\.{number}(-{part}(\.{part})*)?(\+{build}(\.{build})*)?$");
    Regex::new(&text).expect("a version's pattern is one")
});

pub fn slice(slice: At<'_>, old: Option<At<'_>>) {
    let spec = slice.at("spec");
    let pool = slice.at("spec").at("pool");
    match old {
        Some(old) => meta::update(slice.at("metadata"), old.at("metadata")),
        None => meta::create(slice.at("metadata"), false, formats::dns_subdomain),
    }
    pod::driver_name(spec.at("driver"));
    pool_name(pool.at("name"));
    pool.at("resourceSliceCount").positive();
    if pool.at("generation").int() < 0 {
        pool.at("generation").invalid("must be greater than or equal to zero");
    }
    if let Some(old) = old.map(|old| old.at("spec")) {
        pool.at("name").immutable_string(old.at("pool").at("name"));
        spec.at("driver").immutable_string(old.at("driver"));
        spec.at("nodeName").immutable_string(old.at("nodeName"));
    }
    const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let set = node_selection(spec, "must be either unset or set to a non-empty string", "perDeviceNodeSelection");
    let terms = spec.at("nodeSelector").at("nodeSelectorTerms");
    if spec.at("nodeSelector").is_set() && terms.len() != 1 {
        terms.invalid_as(terms.value.clone(), "must have exactly one node selector term");
    }
    match set.len() {
        0 => spec.required(ONE),
        1 => {}
        _ => spec.invalid_as(format!("{{{}}}", set.join(", ")), &format!("{ONE}, but multiple fields are set")),
    }
    let devices = spec.at("devices");
    let counters = spec.at("sharedCounters");
    if devices.is_set() && counters.is_set() {
        spec.invalid_as("", "only one of `sharedCounters` or `devices` is allowed");
    }
    let is_advanced =
        devices.items().any(|device| !device.at("taints").is_empty() || !device.at("consumesCounters").is_empty());
    let before = old.map(|old| old.at("spec").at("devices"));
    let is_by_device = spec.at("perDeviceNodeSelection").flag();
    distinct(
        devices,
        if is_advanced { ADVANCED_DEVICES_MAX } else { DEVICES_MAX },
        |device| device.at("name"),
        |device| {
            let name = device.at("name").text();
            let old = before.and_then(|list| list.items().find(|old| old.at("name").text() == name));
            self::device(device, old.map(|old| old.value), is_by_device);
        },
    );
    distinct(counters, 8, |set| set.at("name"), |set| counter_set(set, "name"));
}

/// Validates the node selection fields and returns the names of those that are set.
fn node_selection(at: At<'_>, no_name: &str, last: &'static str) -> Vec<String> {
    let name = at.at("nodeName");
    let selector = at.at("nodeSelector");
    let mut set = Vec::new();
    if name.is_set() && name.is_empty() {
        name.invalid(no_name);
    } else if name.is_set() {
        set.push("`nodeName`".to_owned());
        name.check_format(formats::dns_subdomain);
    }
    if selector.is_set() {
        set.push("`nodeSelector`".to_owned());
        pod::node_selector(selector, false);
    }
    for name in std::collections::BTreeSet::from(["allNodes", last]) {
        if at.at(name).flag() {
            set.push(format!("`{name}`"));
        } else if at.at(name).is_set() {
            at.at(name).invalid("must be either unset or set to true");
        }
    }
    set.dedup();
    set
}

fn counter_set(set: At<'_>, name: &'static str) {
    if set.at(name).require() {
        set.at(name).check_format(formats::dns_label);
    }
    let counters = set.at("counters");
    if counters.require() {
        if counters.len() > 32 {
            return counters.too_many(32);
        }
        for (name, _) in counters.entries() {
            formats::dns_label(name).iter().for_each(|error| counters.invalid_as(name, error));
        }
    }
}

fn device(device: At<'_>, old: Option<&Value>, is_by_device: bool) {
    let attributes = device.at("attributes");
    let capacity = device.at("capacity");
    let taints = device.at("taints");
    device.at("name").check_format(formats::dns_label);
    let count = attributes.len() + capacity.len();
    if count > ATTRIBUTES_MAX {
        let detail = format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}");
        device.invalid_as(count, &detail);
    }
    if attributes.len() > ATTRIBUTE_VALUES_MAX {
        let detail = format!("the total number of attribute values must not exceed {ATTRIBUTE_VALUES_MAX}");
        device.invalid_as(attributes.len(), &detail);
    }
    for (name, value) in attributes.entries() {
        attribute_name(attributes, name);
        attribute(value);
    }
    for (name, amount) in capacity.entries() {
        attribute_name(capacity, name);
        let policy = amount.at("requestPolicy");
        if !policy.is_set() {
        } else if device.at("allowMultipleAllocations").flag() {
            request_policy(policy, amount.at("value").quantity());
        } else {
            policy.forbidden("allowMultipleAllocations must be true");
        }
    }
    if old.is_none_or(|old| old.get("taints") != device.value.get("taints")) {
        each(taints, 16, |at| taint(at, None));
    }
    distinct(device.at("consumesCounters"), 2, |set| set.at("counterSet"), |set| counter_set(set, "counterSet"));
    if is_by_device {
        const ONE: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when `perDeviceNodeSelection` is set to true in the ResourceSlice spec";
        let set = node_selection(device, "must not be empty", "allNodes");
        match set.len() {
            0 => device.required(ONE),
            1 => {}
            _ => device.invalid_as(format!("{{{}}}", set.join(", ")), ONE),
        }
    } else if ["nodeName", "nodeSelector", "allNodes"].iter().any(|name| device.at(name).is_set()) {
        device.invalid_text("null", "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec");
    }
    binding_conditions(device);
}

fn attribute(at: At<'_>) {
    let text = at.at("string");
    let version = at.at("version");
    if text.len() > TEXT_BYTES_MAX {
        text.too_long(TEXT_BYTES_MAX);
    }
    if version.is_set() && !VERSION.is_match(version.text()) {
        version.invalid("must be a string compatible with semver.org spec 2.0.0");
    }
    if version.len() > TEXT_BYTES_MAX {
        version.too_long(TEXT_BYTES_MAX);
    }
    match ["bool", "int", "string", "version"].iter().filter(|name| at.at(name).is_set()).count() {
        0 => at.invalid_as("", "exactly one value must be specified"),
        1 => {}
        _ => at.invalid("exactly one value must be specified"),
    }
}

/// Validates the policy for requests of a device's consumable capacity.
fn request_policy(policy: At<'_>, capacity: Quantity) {
    let values = policy.at("validValues");
    let range = policy.at("validRange");
    let default = policy.at("default");
    if !values.is_empty() && range.is_set() {
        return policy.forbidden(
            "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the same time",
        );
    }
    if !values.is_empty() {
        if !default.is_set() {
            return default.required("required when validValues is defined");
        }
        let amounts: Vec<Quantity> = values.items().map(At::quantity).collect();
        for (at, _) in amounts.windows(2).enumerate().filter(|(_, pair)| pair[0] > pair[1]) {
            values.item(at + 1).invalid("values must be sorted in ascending order");
        }
        distinct(
            values,
            10,
            |value| value,
            |value| {
                if value.quantity() > capacity {
                    value.invalid(&format!("option is larger than capacity value: {capacity}"));
                }
            },
        );
        if !amounts.contains(&default.quantity()) {
            values.invalid_as(default.text(), "default value is not valid according to the requestPolicy");
        }
    } else if range.is_set() {
        if !default.is_set() {
            return default.required("required when validRange is defined");
        }
        request_range(range, default, capacity);
    }
}

fn request_range<'a>(range: At<'a>, default: At<'a>, capacity: Quantity) {
    let min = range.at("min");
    let max = range.at("max");
    let step = range.at("step");
    if !min.is_set() {
        return min.required("required when validRange is defined");
    }
    let amount = |at: At<'_>| quantity(at.value);
    if amount(min) > capacity {
        min.invalid(&format!("min is larger than capacity value: {capacity}"));
    }
    if amount(default) < amount(min) {
        min.invalid_as(default.text(), &format!("default is less than min: {}", min.text()));
    }
    if max.is_set() {
        if amount(min) > amount(max) {
            max.invalid_as(min.text(), &format!("min is larger than max: {}", max.text()));
        }
        if amount(max) > capacity {
            max.invalid(&format!("max is larger than capacity value: {capacity}"));
        }
        if amount(default) > amount(max) {
            max.invalid_as(default.text(), &format!("default is more than max: {}", max.text()));
        }
    }
    if step.is_set() {
        request_step(range, default, capacity);
    }
}

fn request_step<'a>(range: At<'a>, default: At<'a>, capacity: Quantity) {
    let min = range.at("min");
    let max = range.at("max");
    let step = range.at("step");
    if step.quantity() <= Quantity::default() {
        return step.invalid("must be greater than zero");
    }
    let whole = |at: At<'_>| at.quantity().value();
    let added = whole(min).saturating_add(whole(step));
    if Quantity::new(added, crate::Format::Decimal) > capacity {
        step.invalid(&format!("one step {added} is larger than capacity value: {capacity}"));
    }
    // Steps are counted in 64-bit integers.
    let errors_before = range.count();
    for value in [default, min, max, step].into_iter().filter(|value| value.is_set()) {
        if value.quantity().is_negative() {
            value.invalid("must be greater than or equal to 0");
        } else if value.quantity() > Quantity::new(i64::MAX, crate::Format::Decimal) {
            value.invalid(&format!("must not be larger than {}", i64::MAX));
        }
    }
    if range.count() > errors_before {
        return;
    }
    for value in [default, max].into_iter().filter(|value| value.is_set()) {
        if (whole(value) - whole(min)).checked_rem(whole(step)) != Some(0) {
            let detail = format!("value is not a multiple of a given step ({}) from ({})", step.text(), min.text());
            step.invalid_as(value.text(), &detail);
        }
    }
}

fn taint(taint: At<'_>, old: Option<At<'_>>) {
    meta::label_name(taint.at("key"));
    taint.at("value").check_format_if_set(formats::label_value);
    let new = taint.at("effect");
    if old.is_none_or(|old| old.at("effect").value != new.value) && new.require() {
        effect(new);
    }
}

pub fn taint_rule(rule: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::update(rule.at("metadata"), old.at("metadata")),
        None => meta::create(rule.at("metadata"), false, formats::dns_subdomain),
    }
    let spec = rule.at("spec");
    let chosen = rule.at("spec").at("deviceSelector");
    if chosen.at("driver").is_set() {
        pod::driver_name(chosen.at("driver"));
    }
    if chosen.at("pool").is_set() {
        pool_name(chosen.at("pool"));
    }
    if chosen.at("device").is_set() {
        chosen.at("device").check_format(formats::dns_label);
    }
    taint(spec.at("taint"), old.map(|old| old.at("spec").at("taint")));
}

pub fn taint_rule_status(rule: At<'_>, old: At<'_>) {
    meta::update(rule.at("metadata"), old.at("metadata"));
    let conditions = rule.at("status").at("conditions");
    meta::conditions(conditions);
    if conditions.len() > 8 {
        conditions.too_many(8);
    }
}
