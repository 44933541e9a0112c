//! Session affinity for IPv6, with one chain for each Service port.
//!
//! For IPv4 a map leads from client and frontend to the endpoint. `nft` 1.0.6 cannot load a ruleset that writes more
//! than 16 bytes into a map, such as one that was saved from this node. So for IPv6 a set has pairs of client and
//! endpoint number. The chain tries each endpoint's number, as kube-proxy does. Entries of a removed endpoint are not
//! looked up again, and expire.

use std::{collections::BTreeMap, net::SocketAddr};

use super::{
    port::ServicePort,
    table::{Chain, SESSIONS_MAX},
};
use crate::kernel::{
    CONNECTION_MARK, Commands, Family, Field, Rule,
    command::{SetType, Values},
    rule::Statement,
};

const SESSIONS: &str = "sessions";

/// The rules of each chain.
pub type Chains = BTreeMap<Chain, Vec<Rule>>;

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

fn rules(port: &ServicePort, endpoints: &[SocketAddr]) -> Vec<Rule> {
    let rule = || Rule::new(Family::V6);
    let seconds = port.affinity.unwrap_or_default();
    let session = |endpoint: &SocketAddr| vec![Field::Source, Field::Constant(number(port, endpoint))];
    let translate = |endpoint: &SocketAddr| rule().protocol(port.cluster.protocol).dnat(*endpoint);
    let choose = |endpoint: &SocketAddr| {
        let remember = Statement::Remember { set: SESSIONS, key: session(endpoint), value: Vec::new(), seconds };
        rule().with(remember).and(&translate(endpoint))
    };
    let mut rules = vec![rule().mark(CONNECTION_MARK)];
    rules.extend(endpoints.iter().map(|endpoint| rule().in_set(&session(endpoint), SESSIONS).and(&choose(endpoint))));
    for (index, endpoint) in endpoints.iter().enumerate() {
        rules.push(rule().one_in(endpoints.len() - index).and(&choose(endpoint)));
    }
    // A session cannot be remembered while the set is full.
    rules.extend(endpoints.first().map(translate));
    rules
}

/// A hash (FNV-1a), so that sessions outlast a restart. A collision can only prefer another of the port's endpoints.
fn number(port: &ServicePort, endpoint: &SocketAddr) -> u32 {
    let name = format!("{} {endpoint}", port.cluster);
    name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)) >> 1
}

/// Adds the commands that create these chains or replace their rules.
pub fn write(chains: Chains, commands: &mut Commands) {
    if !chains.is_empty() {
        let kind = SetType::new(&[Field::Source, Field::Constant(0)], Values::None);
        commands.add_set(Family::V6, SESSIONS, SetType { capacity: Some(SESSIONS_MAX), ..kind });
    }
    for (chain, rules) in chains {
        commands.chain(Family::V6, &chain.to_string(), rules);
    }
}
