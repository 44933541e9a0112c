//! The pods' bridge and the running pods on it, which the CNI plugin configures only when a pod starts.

use ipnet::IpNet;
use schema::ObjectExt;
use tracing::info;

use super::BRIDGE;
use crate::{
    Error,
    kernel::{
        exec,
        links::{self, Link},
        sysctl,
    },
};

/// The name that container runtimes give a pod's interface.
const POD_INTERFACE: &str = "eth0";

/// Gives the bridge the gateway address of each range and no other, and gives it and its pods this MTU.
pub async fn sync(links: &[Link], ranges: &[IpNet], mtu: u32) -> Result<(), Error> {
    let Some(bridge) = links::named(links, BRIDGE) else { return Ok(()) };
    let gateways: Vec<IpNet> = ranges.iter().filter_map(gateway).collect();
    let mut commands = Vec::new();
    for old in bridge.addresses.iter().filter(|address| !gateways.contains(address)) {
        commands.push(format!("address delete {old} dev {BRIDGE}"));
    }
    for new in gateways.iter().filter(|gateway| !bridge.addresses.contains(gateway)) {
        let usable_at_once = if new.addr().is_ipv6() { " nodad" } else { "" };
        commands.push(format!("address replace {new} dev {BRIDGE}{usable_at_once}"));
    }
    if !bridge.is_up {
        commands.push(format!("link set {BRIDGE} up"));
    }

    // A bridge silently drops a frame that is too large for a port, so all its pods need the same MTU.
    let ports: Vec<&Link> = links.iter().filter(|link| link.master == BRIDGE && link.mtu != mtu).collect();
    let namespaces = if ports.is_empty() { Vec::new() } else { links::listing("ip", &["netns", "list"]).await? };
    let mut result = Ok(());
    for port in ports {
        let namespace = namespaces.iter().find(|it| port.peer_namespace.is_some_and(|id| it["id"] == id));
        let Some(namespace) = namespace.map(|namespace| namespace.text("/name")) else { continue };
        info!(interface = port.name, from = port.mtu, to = mtu, "changing the MTU of a running pod");
        match exec::run("ip", &["-netns", namespace, "link", "set", POD_INTERFACE, "mtu", &mtu.to_string()], "").await {
            Ok(_) => commands.push(format!("link set {} mtu {mtu}", port.name)),
            Err(error) => result = Err(error),
        }
    }
    if bridge.mtu != mtu {
        commands.push(format!("link set {BRIDGE} mtu {mtu}"));
    }
    links::batch("ip", &commands).await.and(result)
}

pub async fn load_netfilter() -> Result<(), Error> {
    if !sysctl::exists("net/bridge") {
        exec::run("modprobe", &["br_netfilter"], "").await?;
    }
    Ok(())
}

/// Makes this bridge's packets of both families pass through netfilter, whatever the sysctls say.
pub async fn filter() -> Result<(), Error> {
    let command = format!("link set {BRIDGE} type bridge nf_call_iptables 1 nf_call_ip6tables 1");
    links::batch("ip", &[command]).await
}

/// The first address after the network's, as `host-local` chooses it.
fn gateway(range: &IpNet) -> Option<IpNet> {
    IpNet::new(range.hosts().find(|host| *host != range.network())?, range.prefix_len()).ok()
}
