//! Session affinity for IPv6, with one chain for each Service port.
//!
//! For IPv4 a map leads from client and frontend to the endpoint. nft 1.0.6 aborts on a rule that writes a key or a
//! value of more than 16 bytes into a map, so for IPv6 a set has pairs of client and endpoint number. The chain tries
//! each endpoint's number, as kube-proxy does. Entries of a removed endpoint are not looked up again, and expire.

use std::{collections::BTreeMap, net::SocketAddr};

use super::{
    port::ServicePort,
    table::{CONNECTION_MARK, Chain, TABLE},
};

/// The rules of each chain.
pub type Chains = BTreeMap<Chain, Vec<String>>;

/// The chain that picks one of the port's endpoints, or of its local ones, if the port needs one of its own.
pub fn chain(port: &ServicePort, local: bool) -> Option<Chain> {
    (port.affinity.is_some() && port.cluster.address.is_ipv6())
        .then_some(Chain::Sticky { cluster: port.cluster, local })
}

pub fn chains(ports: &[ServicePort]) -> Chains {
    let mut chains = Chains::new();
    for port in ports {
        let has_local_policy = port.internal_policy_local || port.external_policy_local;
        chains.extend(chain(port, false).map(|chain| (chain, rules(port, &port.cluster_endpoints))));
        chains
            .extend(chain(port, true).filter(|_| has_local_policy).map(|it| (it, rules(port, &port.local_endpoints))));
    }
    chains
}

fn rules(port: &ServicePort, endpoints: &[SocketAddr]) -> Vec<String> {
    let protocol = port.cluster.protocol.name();
    let seconds = port.affinity.unwrap_or_default();
    // A key cannot have a constant, but a counter modulo 1 is one.
    let session = |endpoint: &SocketAddr| format!("ip6 saddr . numgen inc mod 1 offset {}", number(port, endpoint));
    let translate = |endpoint: &SocketAddr| format!("meta l4proto {protocol} dnat to {endpoint}");
    let choose =
        |it: &SocketAddr| format!("update @sessions {{ {} timeout {seconds}s }} {}", session(it), translate(it));
    let mut rules = vec![format!("ct mark set ct mark | {CONNECTION_MARK:#x}")];
    rules.extend(endpoints.iter().map(|endpoint| format!("{} @sessions {}", session(endpoint), choose(endpoint))));
    for (index, endpoint) in endpoints.iter().enumerate() {
        rules.push(format!("numgen random mod {} == 0 {}", endpoints.len() - index, choose(endpoint)));
    }
    // `update` fails while the set is full.
    rules.extend(endpoints.first().map(translate));
    rules
}

/// A hash (FNV-1a), so that sessions outlast a restart. A collision can only prefer another of the port's endpoints.
fn number(port: &ServicePort, endpoint: &SocketAddr) -> u32 {
    let name = format!("{} {endpoint}", port.cluster);
    name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)) >> 1
}

/// Returns the commands that create these chains or replace their rules.
pub fn write(chains: &Chains) -> String {
    let mut text = String::new();
    if !chains.is_empty() {
        let kind = "typeof ip6 saddr . numgen inc mod 1; flags dynamic,timeout; size 1048576";
        text += &format!("add set ip6 {TABLE} sessions {{ {kind}; }}\n");
    }
    for (chain, rules) in chains {
        text += &format!("add chain ip6 {TABLE} {chain}\nflush chain ip6 {TABLE} {chain}\n");
        text.extend(rules.iter().map(|rule| format!("add rule ip6 {TABLE} {chain} {rule}\n")));
    }
    text
}

/// Returns the commands that delete chains to which no element has referred since an earlier transaction.
pub fn delete(chains: impl IntoIterator<Item = Chain>) -> String {
    let commands = |chain| ["add", "flush", "delete"].map(|verb| format!("{verb} chain ip6 {TABLE} {chain}\n"));
    chains.into_iter().flat_map(commands).collect()
}
