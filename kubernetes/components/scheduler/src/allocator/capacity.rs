//! How much of a device's capacity a request takes.

use api_types::{
    ResourceList,
    resource::{CapacityRequestPolicy, CapacityRequirements, Device},
};
use schema::{Format, Quantity};

/// The amount of each of the device's capacities. `None` if the device could not give it even if it were unused.
pub fn consumed(device: &Device, wanted: Option<&CapacityRequirements>) -> Option<ResourceList> {
    if wanted.is_some_and(|wanted| wanted.requests.keys().any(|name| !device.capacity.contains_key(name))) {
        return None;
    }
    let amounts = device.capacity.iter().map(|(name, capacity)| {
        let policy = capacity.request_policy.as_deref();
        let amount = match (wanted.and_then(|wanted| wanted.requests.get(name)), policy) {
            (Some(requested), Some(policy)) => round_up(**requested, policy)?,
            (Some(requested), None) => **requested,
            (None, _) => **policy.and_then(|policy| policy.default.as_ref()).unwrap_or(&capacity.value),
        };
        // A negative amount would make room for other claims.
        (!amount.is_negative() && amount <= *capacity.value).then_some((name, amount))
    });
    amounts.collect()
}

/// The smallest amount that the policy allows and that covers the request.
fn round_up(requested: Quantity, policy: &CapacityRequestPolicy) -> Option<Quantity> {
    let Some(range) = &policy.valid_range else {
        let mut values = policy.valid_values.iter().map(|value| **value);
        return if policy.valid_values.is_empty() { Some(requested) } else { values.find(|value| *value >= requested) };
    };
    let min = range.min.as_deref().copied().unwrap_or_default();
    let amount = match range.step.as_ref().map(|step| step.value()) {
        _ if requested <= min => min,
        Some(step @ 1..) => {
            let steps = requested.value().checked_sub(min.value())?.checked_add(step - 1)? / step;
            Quantity::new(min.value().checked_add(steps.checked_mul(step)?)?, Format::Binary)
        }
        _ => requested,
    };
    // Counting in steps caps a request that exceeds 64 bits.
    (amount >= requested && range.max.as_ref().is_none_or(|max| amount <= **max)).then_some(amount)
}
