//! The `--leader-elect*` flags.

use std::time::Duration;

use api_client::{Key, LeaseTimings};
use controllers::Options;
use flags::Flags;
use host::name;

flags::declare! {
    pub const FLAGS = {
        /// Runs the controllers only while this process holds the leader lease.
        LEADER_ELECT: bool = "leader-elect", default "true";
        /// How long other candidates wait after the last renewal before they take the lease.
        LEASE_DURATION: Duration = "leader-elect-lease-duration", default "15s";
        /// How long the leader tries to renew the lease before it stops leading.
        RENEW_DEADLINE: Duration = "leader-elect-renew-deadline", default "10s";
        /// The interval between attempts to acquire or renew the lease.
        RETRY_PERIOD: Duration = "leader-elect-retry-period", default "2s";
        /// The kind of lock. Only leases is supported.
        RESOURCE_LOCK: String = "leader-elect-resource-lock", default "leases";
        /// The name of the Lease.
        RESOURCE_NAME: String = "leader-elect-resource-name", default "kube-controller-manager";
        /// The namespace of the Lease.
        RESOURCE_NAMESPACE: String = "leader-elect-resource-namespace", default "kube-system";
    }
}

/// Sets the lease, its timings and an identity that no other process has, unless leader election is off.
pub fn apply(flags: &Flags, options: &mut Options) -> anyhow::Result<()> {
    if !flags.get(LEADER_ELECT)? {
        return Ok(());
    }
    let lock = flags.get(RESOURCE_LOCK)?;
    if lock != "leases" {
        return Err(RESOURCE_LOCK.invalid(&lock, "only \"leases\" is supported").into());
    }
    options.lease = Key::new(&flags.get(RESOURCE_NAMESPACE)?, &flags.get(RESOURCE_NAME)?);
    options.lease_timings =
        LeaseTimings::new(flags.get(LEASE_DURATION)?, flags.get(RENEW_DEADLINE)?, flags.get(RETRY_PERIOD)?)?;
    options.identity = Some(api_client::unique_identity(&name::node_name(None)?));
    Ok(())
}
