//! Device taints and tolerations.

use api_types::{
    Str,
    resource::{DeviceTaint, DeviceTaintEffect, DeviceTaintRule, DeviceToleration, DeviceTolerationOperator},
};

pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let matches_value = match toleration.operator {
        DeviceTolerationOperator::Unset | DeviceTolerationOperator::Equal => toleration.value == taint.value,
        DeviceTolerationOperator::Exists => true,
        _ => false,
    };
    matches_value
        && (toleration.effect == DeviceTaintEffect::Unset || toleration.effect == taint.effect)
        && (toleration.key.is_empty() || toleration.key == taint.key)
}

/// Whether the rule's taint applies to a device. A rule without a selector selects no device, and one with an empty
/// selector selects all.
pub fn rule_selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    let Some(selector) = &rule.spec.device_selector else { return false };
    let matches = |wanted: &Option<Str>, name: &str| wanted.as_deref().is_none_or(|wanted| wanted == name);
    matches(&selector.driver, driver) && matches(&selector.pool, pool) && matches(&selector.device, device)
}
