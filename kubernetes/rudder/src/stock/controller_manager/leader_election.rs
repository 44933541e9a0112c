//! The `--leader-elect-*` flags.

use api_client::{Key, LeaseTimings};
use flags::{Flag, Flags};

pub const FLAGS: &[Flag] = &[
    Flag::value("leader-elect-lease-duration"),
    Flag::value("leader-elect-renew-deadline"),
    Flag::value("leader-elect-resource-lock"),
    Flag::value("leader-elect-resource-name"),
    Flag::value("leader-elect-resource-namespace"),
    Flag::value("leader-elect-retry-period"),
];

/// Changes the lease and its timings as the flags say, and returns an identity that no other process has.
pub fn configure(flags: &Flags, lease: &mut Key, timings: &mut LeaseTimings) -> anyhow::Result<String> {
    if let Some(lock) = flags.text("leader-elect-resource-lock").filter(|lock| *lock != "leases") {
        return Err(flags::invalid("leader-elect-resource-lock", lock, "only \"leases\" is supported").into());
    }
    if let Some(name) = flags.text("leader-elect-resource-name") {
        lease.name = name.to_owned();
    }
    if let Some(namespace) = flags.text("leader-elect-resource-namespace") {
        lease.namespace = namespace.to_owned();
    }
    *timings = LeaseTimings::new(
        flags.duration("leader-elect-lease-duration")?.unwrap_or(timings.lease_duration()),
        flags.duration("leader-elect-renew-deadline")?.unwrap_or(timings.renew_deadline()),
        flags.duration("leader-elect-retry-period")?.unwrap_or(timings.retry_period()),
    )?;
    Ok(api_client::unique_identity(&crate::node::name(None)?))
}
