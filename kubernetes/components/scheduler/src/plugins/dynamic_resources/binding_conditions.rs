//! Binding conditions: a driver reports in the claim's status when an allocated device is ready for the pod.

use std::time::Duration;

use api_types::{Condition, Str, resource::ResourceClaim};
use time::OffsetDateTime;

#[derive(Debug, thiserror::Error)]
pub enum DeviceBindingError {
    #[error("device binding failed: claim={claim}, reason={reason}, message={message:?}")]
    Failed { claim: Str, reason: Str, message: Str },
    #[error("device binding timeout: claim={0}")]
    Timeout(Str),
}

/// Whether all binding conditions of the claim's devices are true. An error means that they never will be, or that
/// `timeout` has passed since the allocation.
pub fn is_ready_for_binding(claim: &ResourceClaim, timeout: Duration) -> Result<bool, DeviceBindingError> {
    let Some(allocation) = &claim.status.allocation else { return Ok(true) };
    let name = || claim.metadata.name.clone();
    let mut is_ready = true;
    for result in allocation.devices.results.iter().filter(|result| !result.binding_conditions.is_empty()) {
        let statuses = claim.status.devices.iter().filter(|status| {
            (&status.driver, &status.pool, &status.device) == (&result.driver, &result.pool, &result.device)
        });
        let holding: Vec<_> = statuses.flat_map(|status| &status.conditions).filter(|own| own.is_true()).collect();
        if let Some(failed) = holding.iter().find(|own| result.binding_failure_conditions.contains(&own.type_)) {
            let reason = failed.reason.clone();
            let message = failed.message.clone();
            return Err(DeviceBindingError::Failed { claim: name(), reason, message });
        }
        is_ready &= result.binding_conditions.iter().all(|wanted| holding.iter().any(|own| own.type_ == *wanted));
    }
    let has_expired = |since: api_types::Time| OffsetDateTime::now_utc() - since.datetime() > timeout;
    if !is_ready && allocation.allocation_timestamp.is_some_and(has_expired) {
        return Err(DeviceBindingError::Timeout(name()));
    }
    Ok(is_ready)
}
