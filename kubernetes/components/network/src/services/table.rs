//! The fixed part of the proxy's table. Services are elements of sets and maps, so the rules do not grow with them.
//!
//! A new connection to `10.96.0.1 . tcp . 80` finds the chain for its number of endpoints, `tcp-up-to-16`, in the map
//! `services`. That chain draws a random index and looks up `10.96.0.1 . 80 . 2` in `tcp-endpoints`, which gives
//! `10.1.0.7 . 8080`. If there is no endpoint at the index, it draws again.
//!
//! A chain for each exact number would need no second draw. But then most changes of endpoints would change `services`,
//! and whenever a verdict map gets a chain, the kernel walks all verdict maps of the table.

use std::fmt;

use ipnet::IpNet;

use super::{
    element::{FRONTEND, Set},
    port::Frontend,
};
use crate::kernel::{
    CONNECTION_MARK, Commands, Family, Field, Hook, Protocol, Rule,
    command::{SetType, Values},
    rule::Statement,
};

pub const TABLE: &str = "rudder-services";
/// The most sessions that a node remembers for session affinity, in each family.
pub const SESSIONS_MAX: u32 = 1 << 20;
/// The map from a client and a frontend to the client's endpoint.
const AFFINITY: &str = "affinity";
const SESSION: &[Field] = &[Field::Source, Field::Destination, Field::Protocol, Field::Port];
const ORIGINAL_FRONTEND: &[Field] = &[Field::OriginalDestination, Field::Protocol, Field::OriginalPort];

/// The number of endpoints up to which ports share the first chain. Each further chain is for twice as many.
pub const SMALLEST_CAPACITY: usize = 16;
/// The draws with each modulus. One connection in 2^DRAWS at most is left to a smaller modulus than its port needs.
const DRAWS: usize = 10;

/// The chains that map elements refer to. Those with a number are created on first use and never deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Chain {
    Pick {
        protocol: Protocol,
        capacity: usize,
        sticky: bool,
        local: bool,
    },
    RecordAffinity(u32),
    /// The chain of one IPv6 Service port with session affinity. `sticky` writes and deletes it.
    Sticky {
        cluster: Frontend,
        local: bool,
    },
    Reject,
    Masquerade,
    MasqueradeOwn,
}

impl Chain {
    pub fn pick(protocol: Protocol, count: usize, sticky: bool, local: bool) -> Self {
        Self::Pick { protocol, capacity: count.next_power_of_two().max(SMALLEST_CAPACITY), sticky, local }
    }

    /// Adds the command that creates the chain or replaces its rules.
    pub fn create(self, family: Family, commands: &mut Commands) {
        let rule = || Rule::new(family);
        let rules = match self {
            Self::Pick { protocol, capacity, sticky, local } => {
                let map = if local { Set::LocalEndpoints(protocol) } else { Set::Endpoints(protocol) }.name();
                let remembered = rule().with(Statement::DnatByMap { key: SESSION.to_vec(), map: AFFINITY });
                let draw = |modulus: usize| {
                    let key = vec![Field::Destination, Field::Port, Field::Random(modulus as u32)];
                    rule().protocol(protocol).with(Statement::DnatByMap { key, map })
                };
                let mark = rule().mark(CONNECTION_MARK);
                [mark].into_iter().chain(sticky.then_some(remembered)).chain(moduli(capacity).map(draw)).collect()
            }
            Self::RecordAffinity(seconds) => {
                let key = [&[Field::OriginalSource], ORIGINAL_FRONTEND].concat();
                let value = vec![Field::Destination, Field::Port];
                let remember = Statement::Remember { set: AFFINITY, key, value, seconds };
                for_each_protocol(&rule().with(remember)).to_vec()
            }
            Self::Sticky { .. } => return,
            Self::Reject => vec![rule().reject()],
            Self::Masquerade => vec![rule().masquerade()],
            // The node's own traffic may have the Service's address as its source.
            Self::MasqueradeOwn => vec![rule().local(Field::SourceType).masquerade()],
        };
        commands.chain(family, &self.to_string(), rules);
    }
}

/// `nft` can read a rule with a connection's original port only if that rule has matched the protocol.
fn for_each_protocol(rule: &Rule) -> [Rule; 3] {
    Protocol::ALL.map(|protocol| Rule::new(rule.family).protocol(protocol).and(rule))
}

/// The modulus of each draw of a chain. The last one always finds an endpoint.
fn moduli(capacity: usize) -> impl Iterator<Item = usize> {
    let last = if capacity == SMALLEST_CAPACITY { 1 } else { capacity / 2 };
    let halved =
        std::iter::successors(Some(capacity), |modulus| Some(modulus / 2)).take_while(move |modulus| *modulus > last);
    halved.flat_map(|modulus| std::iter::repeat_n(modulus, DRAWS)).chain([last])
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pick { protocol, capacity, sticky, local } => {
                let protocol = protocol.name();
                let local = if *local { "local-" } else { "" };
                let sticky = if *sticky { "sticky-" } else { "" };
                write!(f, "{local}{sticky}{protocol}-up-to-{capacity}")
            }
            Self::RecordAffinity(seconds) => write!(f, "remember-{seconds}"),
            Self::Sticky { cluster: Frontend { address, protocol, port }, local } => {
                let local = if *local { "local-" } else { "" };
                write!(f, "{local}sticky-{}-{}-{port}", address.to_string().replace(':', "."), protocol.name())
            }
            Self::Reject => f.write_str("refuse"),
            Self::Masquerade => f.write_str("masquerade-all"),
            Self::MasqueradeOwn => f.write_str("masquerade-own"),
        }
    }
}

/// The settings that the fixed part of the table depends on.
#[derive(Clone, Debug, Default)]
pub struct TableSettings {
    /// The pod CIDRs. Traffic from them is not masqueraded for cluster IPs and ignores `externalTrafficPolicy`.
    pub pods: Vec<IpNet>,
    /// The Service CIDRs.
    pub services: Vec<IpNet>,
    pub masquerade_all: bool,
}

/// Adds the commands that create the table's fixed part or reset its rules, and that empty each [`Set`].
pub fn base_table(family: Family, settings: &TableSettings, commands: &mut Commands) {
    let sessions = SetType { capacity: Some(SESSIONS_MAX), ..SetType::new(SESSION, Values::Endpoints) };
    commands.add_set(family, AFFINITY, sessions);
    for set in Set::ALL {
        commands.add_set(family, set.name(), set.kind());
        commands.flush_set(family, set.name());
    }
    for chain in [Chain::Reject, Chain::Masquerade, Chain::MasqueradeOwn] {
        chain.create(family, commands);
    }
    commands.chain(family, "check-source", source_check(family));

    let rule = || Rule::new(family);
    let from_outside = || rule().address(Field::Source, settings.pods.iter().copied()).negated();
    let by_original_frontend = |set: Set| for_each_protocol(&rule().dispatch(ORIGINAL_FRONTEND, set.name()));
    let dispatch = rule().dispatch(FRONTEND, Set::Services.name());
    // The external traffic policy applies only to clients outside the pod CIDRs.
    let dispatch_outside = from_outside().dispatch(FRONTEND, Set::LocalServices.name());
    let firewall = rule().new_connection().in_set(FRONTEND, Set::Firewalled.name()).goto("check-source");
    let no_endpoints = rule().new_connection().dispatch(FRONTEND, Set::NoEndpoints.name());
    let wrong_port = rule().new_connection().in_set(&[Field::Destination], Set::ClusterIps.name()).reject();
    let in_service_range = rule().new_connection().address(Field::Destination, settings.services.iter().copied());
    let unassigned = in_service_range.local(Field::DestinationType).negated().drop();
    let untranslated = rule().translated().negated().accept();
    let mut masquerade = vec![
        // Only connections that were translated and do not stay on the loopback interface may need masquerading.
        untranslated.clone(),
        rule().interface(Field::Output, "lo").accept(),
        rule().in_set(&[Field::Source, Field::Destination], Set::Hairpins.name()).masquerade(),
    ];
    masquerade.extend(by_original_frontend(Set::External));
    let to_cluster_ip = rule().in_set(&[Field::OriginalDestination], Set::ClusterIps.name());
    if settings.masquerade_all {
        masquerade.push(to_cluster_ip.masquerade());
    } else if !family.ranges(&settings.pods).is_empty() {
        masquerade.push(to_cluster_ip.and(&from_outside()).masquerade());
    }
    let mut record_affinity = vec![rule().new_connection().negated().accept(), untranslated];
    record_affinity.extend(by_original_frontend(Set::Affinity));

    let rejections = vec![no_endpoints.clone(), wrong_port, unassigned];
    let chains = [
        ("guard-prerouting", Hook::Prerouting.filter(-110), vec![firewall.clone()]),
        ("guard-output", Hook::Output.filter(-110), vec![firewall]),
        ("nat-prerouting", Hook::Prerouting.nat(-100), vec![dispatch_outside, dispatch.clone()]),
        ("nat-output", Hook::Output.nat(-100), vec![dispatch]),
        ("remember-prerouting", Hook::Prerouting.filter(-90), record_affinity.clone()),
        ("remember-output", Hook::Output.filter(-90), record_affinity),
        ("filter-input", Hook::Input.filter(0), vec![no_endpoints]),
        ("filter-forward", Hook::Forward.filter(0), rejections.clone()),
        ("filter-output", Hook::Output.filter(0), rejections),
        ("nat-postrouting", Hook::Postrouting.nat(100), masquerade),
    ];
    for (name, attachment, rules) in chains {
        commands.base_chain(family, name, attachment, rules);
    }
}

/// Returns the rules that drop a client outside the frontend's source ranges.
///
/// They look up the client's network for each prefix length. A set of intervals would need one lookup, but the kernel
/// takes quadratic time to change it, and blocks all other changes of nftables meanwhile.
fn source_check(family: Family) -> Vec<Rule> {
    let allow = |prefix: u8| {
        let key = [FRONTEND, &[Field::SourceNetwork(prefix), Field::SourceBroadcast(prefix)]].concat();
        Rule::new(family).in_set(&key, Set::Allowed.name()).accept()
    };
    let longest = IpNet::from(family.unspecified()).prefix_len();
    (0..=longest).rev().map(allow).chain([Rule::new(family).drop()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_connection_gets_an_endpoint_and_each_endpoint_its_share() {
        for count in 1..=1100 {
            let Chain::Pick { capacity, .. } = Chain::pick(Protocol::Tcp, count, false, false) else { panic!() };
            // The probabilities of the first and the last index, and that all draws so far have missed.
            let mut first = 0.0;
            let mut last = 0.0;
            let mut missed = 1.0;
            for modulus in moduli(capacity) {
                first += missed / modulus as f64;
                last += if count <= modulus { missed / modulus as f64 } else { 0.0 };
                missed *= 1.0 - count.min(modulus) as f64 / modulus as f64;
            }
            assert_eq!(missed, 0.0, "{count}");
            assert!(first / last < 1.002, "{count}: {first} and {last}");
        }
    }
}
