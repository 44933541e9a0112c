//! Notices that the machine has another address.

use std::{net::IpAddr, time::Duration};

use host::{
    address::{default_source, find, is_local},
    families::HasFamily as _,
};
use ipnet::IpNet;

/// How often the machine's address is checked.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the machine's new address once one of `current` is to be given up, as after a new DHCP lease.
pub async fn address_changed(current: &[IpAddr], cluster: &[IpNet]) -> IpAddr {
    let mut histories = vec![History::default(); current.len()];
    let mut checks = tokio::time::interval(ADDRESS_CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let virtual_ips = network::floating::held();
        let Ok(interfaces) = if_addrs::get_if_addrs() else { continue };
        let interface_of = |address| interfaces.iter().find(|found| found.ip() == address).map(|found| &*found.name);
        for (old, history) in current.iter().zip(&mut histories) {
            let Ok(is_kept) = is_local(*old, &virtual_ips) else { continue };
            let new = find(old.family(), cluster, &virtual_ips).ok().filter(|new| new != old);
            let now = Interfaces {
                old: interface_of(*old).filter(|_| is_kept),
                new: new.and_then(interface_of),
                uplink: default_source(old.family()).ok().and_then(interface_of),
            };
            let should_move = history.should_move(now);
            if let Some(new) = new.filter(|_| should_move) {
                return new;
            }
        }
    }
}

/// The names of interfaces at one moment.
#[derive(Clone, Copy)]
struct Interfaces<'a> {
    /// The one that has the node's address.
    old: Option<&'a str>,
    /// The one that has the address which a start would choose instead.
    new: Option<&'a str>,
    /// The one of the default route.
    uplink: Option<&'a str>,
}

/// What has been seen while the node had its address.
#[derive(Clone, Default)]
struct History {
    interface: Option<String>,
    had_uplink: bool,
}

impl History {
    /// While the uplink is down, a start would choose any other interface, such as a local bridge. So a running node
    /// waits for its own interface or a default route, and one that started without a default route follows the first.
    fn should_move(&mut self, Interfaces { old, new, uplink }: Interfaces<'_>) -> bool {
        let is_on_uplink = new.is_some() && new == uplink;
        let Some(old) = old else {
            return is_on_uplink || new.is_some() && self.interface.as_deref().is_none_or(|own| new == Some(own));
        };
        let is_first_uplink = self.interface.is_some() && !self.had_uplink;
        self.interface = Some(old.to_owned());
        self.had_uplink |= uplink.is_some();
        is_first_uplink && is_on_uplink && new != Some(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_moves_only_on_its_own_interface_or_to_the_uplink() {
        // Each moment has the interfaces of the old address, the new one and the default route.
        for (what, moments, expected) in [
            ("a new lease", "eth - eth, - - -, - eth eth", Some(2)),
            ("a new lease without a gateway", "eth - -, - bridge -, - eth -", Some(2)),
            ("an outage", "eth - eth, - bridge -, - bridge -, eth - eth", None),
            ("an outage that leaves a virtual IP", "eth - eth, - bridge eth, eth - eth", None),
            ("another uplink", "eth - eth, - wlan wlan", Some(1)),
            ("a tunnel takes the default route", "eth - eth, eth - -, eth tun tun", None),
            ("a start during an outage", "bridge - -, bridge eth -, bridge eth eth", Some(2)),
            ("a gateway for the interface in use", "eth - -, eth eth eth, eth tun tun", None),
        ] {
            let mut history = History::default();
            let moved = moments.split(", ").position(|moment| {
                let names: Vec<_> = moment.split(' ').map(|name| (name != "-").then_some(name)).collect();
                history.should_move(Interfaces { old: names[0], new: names[1], uplink: names[2] })
            });
            assert_eq!(moved, expected, "{what}");
        }
    }
}
