//! The MTU of pods against that of the node's interface, and of the path to each server.

use cluster_config::built_ins::BuiltIn;
use network::inspect::{self, BRIDGE};

use super::{Outcome, setup::Setup};
use crate::findings::Finding;

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let uplinks = setup.addresses.iter().filter_map(|address| setup.uplink(*address));
    let Some(uplink) = uplinks.min_by_key(|link| link.mtu) else {
        return Ok(Outcome::skipped("the node's interface is not known"));
    };
    let overhead_at = |address: &std::net::IpAddr| match (setup.has_wireguard, setup.uses_vxlan()) {
        (true, _) => inspect::wireguard_overhead(*address),
        (false, true) => inspect::vxlan_overhead(*address),
        (false, false) => 0,
    };
    let overhead = setup.addresses.iter().map(overhead_at).max().unwrap_or(0);
    let name = &uplink.name;
    let fitting = uplink.mtu.saturating_sub(overhead);
    let in_use = setup.link(BRIDGE).filter(|_| setup.process.is_some()).map(|bridge| bridge.mtu);
    let pods = setup.options.node.mtu.or(in_use).unwrap_or(fitting);
    let tunnel = if overhead == 0 { String::new() } else { format!(", and the tunnel adds {overhead} bytes") };
    let mut findings = Vec::new();
    if pods > fitting && setup.runs(BuiltIn::PodNetwork) {
        findings.push(Finding::error(
            format!("pods have the MTU {pods}, but {name} has {}{tunnel}: large packets are lost", uplink.mtu),
            format!("leave --mtu out, or set it to at most {fitting}"),
        ));
    }
    for server in &setup.servers {
        if server.loses_large_packets {
            findings.push(Finding::error(
                format!("small requests reach {}, and full packets of {} bytes do not", server.name, uplink.mtu),
                format!("the network between has a smaller MTU: set it on all nodes with `ip link set {name} mtu MTU`"),
            ));
        } else if let Some(path) = server.path_mtu.filter(|path| *path < uplink.mtu.min(pods + overhead)) {
            findings.push(Finding::warning(
                format!("{name} has the MTU {}, but the path to {} only {path}", uplink.mtu, server.name),
                format!("give all nodes the same MTU, or set --mtu {}", path.saturating_sub(overhead)),
            ));
        }
    }
    Ok(Outcome::new(format!("{} on {name}, {pods} for pods{tunnel}", uplink.mtu), findings))
}
