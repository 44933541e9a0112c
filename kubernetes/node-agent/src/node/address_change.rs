//! Notices that the machine has another address.

use std::{net::IpAddr, time::Duration};

use host::{
    address::{find, is_local},
    families::HasFamily as _,
};
use ipnet::IpNet;

/// How often the machine's address is checked.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the machine's new address once it has lost one of `current` and has another, as after a new DHCP lease.
pub async fn address_changed(current: &[IpAddr], cluster: &[IpNet]) -> IpAddr {
    let mut checks = tokio::time::interval(ADDRESS_CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let virtual_ips = network::floating::held();
        for old in current {
            if is_local(*old, &virtual_ips).is_ok_and(|is_local| !is_local)
                && let Ok(new) = find(old.family(), cluster, &virtual_ips)
                && new != *old
            {
                return new;
            }
        }
    }
}
