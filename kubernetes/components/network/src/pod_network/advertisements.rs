//! Keeps a machine's IPv6 router advertisements while it forwards packets.
//!
//! With forwarding on, `accept_ra=1` ignores advertisements, and the kernel deletes the default route that it had from
//! them. `accept_ra=2` accepts them regardless.

use super::BRIDGE;
use crate::{
    Error,
    kernel::{links, sysctl},
};

pub const FORWARDING: &str = "net/ipv6/conf/all/forwarding";
/// The kernel does not use this setting. The value 2 records that forwarding was off before, so that a machine which
/// was a router already goes on ignoring advertisements.
const MARKER: &str = "net/ipv6/conf/all/accept_ra";

/// Makes the interfaces that accept router advertisements go on doing so once IPv6 forwarding is on. Call it before
/// anything turns forwarding on, and again for interfaces that appear later.
pub fn keep_router_advertisements() -> Result<(), Error> {
    if sysctl::get(FORWARDING)? == 0 {
        sysctl::set(MARKER, 2)?;
    } else if sysctl::get(MARKER)? != 2 {
        return Ok(());
    }
    for interface in sysctl::list("net/ipv6/conf").iter().filter(|interface| is_the_hosts(interface)) {
        let setting = format!("net/ipv6/conf/{interface}/accept_ra");
        if matches!(sysctl::get(&setting), Ok(1)) {
            sysctl::set(&setting, 2)?;
        }
    }
    Ok(())
}

/// Interfaces of containers are left out: a pod must not become the host's router.
fn is_the_hosts(interface: &str) -> bool {
    let prefixes = [BRIDGE, "veth", "flannel", "docker", "cali", "lxc"];
    !prefixes.iter().any(|prefix| interface.starts_with(prefix))
        && !links::is_docker_bridge(interface)
        && !matches!(interface, "all" | "default" | "lo")
}
