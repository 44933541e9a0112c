//! The fixed part of the proxy's table. Services are elements of sets and maps, so the rules do not grow with them.
//!
//! A new connection to `10.96.0.1 . tcp . 80` finds the chain for its number of endpoints, `tcp-up-to-16`, in the map
//! `services`. That chain draws a random index and looks up `10.96.0.1 . 80 . 2` in `tcp-endpoints`, which gives
//! `10.1.0.7 . 8080`. If there is no endpoint at the index, it draws again.
//!
//! A chain for each exact number would need no second draw. But then most changes of endpoints would change `services`,
//! and whenever a verdict map gets a chain, the kernel walks all verdict maps of the table.

use std::{
    fmt::{self, Write as _},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::IpNet;

use super::{element::Set, port::Frontend};
use crate::kernel::{Family, Protocol};

pub const TABLE: &str = "rudder-services";
/// The bit of the connection mark by which the host firewall's rules recognize a connection to a Service.
pub const CONNECTION_MARK: u32 = 0x4000;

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

    /// Returns the commands that create the chain or replace its rules.
    pub fn create(self, family: Family) -> String {
        let ip = family.name();
        let rules = match self {
            Self::Pick { protocol, capacity, sticky, local } => {
                let endpoints = if local { Set::LocalEndpoints(protocol) } else { Set::Endpoints(protocol) }.name();
                let protocol = protocol.name();
                let remembered = format!("dnat to {ip} saddr . {ip} daddr . meta l4proto . th dport map @affinity");
                let draw = |modulus| {
                    format!("dnat to {ip} daddr . {protocol} dport . numgen random mod {modulus} map @{endpoints}")
                };
                let mark = format!("ct mark set ct mark | {CONNECTION_MARK:#x}");
                [mark].into_iter().chain(sticky.then_some(remembered)).chain(moduli(capacity).map(draw)).collect()
            }
            // nftables can match a connection's original port only after it has matched the protocol.
            Self::RecordAffinity(seconds) => Protocol::ALL
                .iter()
                .map(|protocol| {
                    format!(
                        "meta l4proto {} update @affinity {{ ct original {ip} saddr . ct original {ip} daddr . \
                         meta l4proto . ct original proto-dst timeout {seconds}s : {ip} daddr . th dport }}",
                        protocol.name()
                    )
                })
                .collect(),
            Self::Sticky { .. } => return String::new(),
            Self::Reject => vec!["reject".into()],
            Self::Masquerade => vec!["masquerade fully-random".into()],
            // The node's own traffic may have the Service's address as its source.
            Self::MasqueradeOwn => vec!["fib saddr type local masquerade fully-random".into()],
        };
        let mut commands = format!("add chain {ip} {TABLE} {self}\nflush chain {ip} {TABLE} {self}\n");
        for rule in rules {
            let _ = writeln!(commands, "add rule {ip} {TABLE} {self} {rule}");
        }
        commands
    }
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

fn allowed_type(family: Family) -> String {
    let address = family.address_type();
    format!("type {address} . inet_proto . inet_service . {address} . {address}")
}

/// Returns the commands that create the set of source ranges, without the rules that read it.
pub fn allowed_set(family: Family) -> String {
    let ip = family.name();
    let name = Set::Allowed.name();
    let kind = allowed_type(family);
    format!("add table {ip} {TABLE}\nadd set {ip} {TABLE} {name} {{ {kind}; }}\n")
}

/// Returns the commands that create the table or reset its rules. It leaves the elements of each [`Set`].
pub fn base_table(family: Family, settings: &TableSettings) -> String {
    let ip = family.name();
    let address = family.address_type();
    let frontend = format!("{address} . inet_proto . inet_service");
    // Only `typeof` can put a random number into a key, and it ties the map to one protocol.
    let numbered = |protocol: Protocol| {
        let port = protocol.name();
        format!("typeof {ip} daddr . {port} dport . numgen random mod 2 : {ip} daddr . {port} dport")
    };
    let mut text = format!(
        "add table {ip} {TABLE}
add map {ip} {TABLE} affinity {{ type {address} . {frontend} : {address} . inet_service; \
    flags dynamic,timeout; size 1048576; }}
add set {ip} {TABLE} pods {{ type {address}; flags interval; }}
flush set {ip} {TABLE} pods
add set {ip} {TABLE} service-ranges {{ type {address}; flags interval; }}
flush set {ip} {TABLE} service-ranges
"
    );
    for set in Set::ALL {
        let (what, kind) = match set {
            Set::Endpoints(protocol) | Set::LocalEndpoints(protocol) => ("map", numbered(protocol)),
            Set::Services | Set::LocalServices | Set::NoEndpoints | Set::External | Set::Affinity => {
                ("map", format!("type {frontend} : verdict"))
            }
            Set::ClusterIps => ("set", format!("type {address}")),
            Set::Hairpins => ("set", format!("type {address} . {address}")),
            Set::Firewalled => ("set", format!("type {frontend}")),
            Set::Allowed => ("set", allowed_type(family)),
        };
        let name = set.name();
        let _ = writeln!(text, "add {what} {ip} {TABLE} {name} {{ {kind}; }}");
    }
    let ranges = |ranges: &[IpNet]| {
        let ranges: Vec<IpNet> = ranges.iter().filter(|range| Family::of(range.addr()) == family).copied().collect();
        IpNet::aggregate(&ranges).iter().map(IpNet::to_string).collect::<Vec<_>>().join(", ")
    };
    let pods = ranges(&settings.pods);
    for (set, ranges) in [("pods", &pods), ("service-ranges", &ranges(&settings.services))] {
        if !ranges.is_empty() {
            let _ = writeln!(text, "add element {ip} {TABLE} {set} {{ {ranges} }}");
        }
    }
    for chain in [Chain::Reject, Chain::Masquerade, Chain::MasqueradeOwn] {
        text += &chain.create(family);
    }
    text += &source_check(family);

    let to = format!("{ip} daddr . meta l4proto . th dport");
    let original = |set: &str| {
        Protocol::ALL.map(|protocol| {
            let protocol = protocol.name();
            format!("meta l4proto {protocol} ct original {ip} daddr . meta l4proto . ct original proto-dst vmap @{set}")
        })
    };
    let dispatch = format!("{to} vmap @services");
    // The external traffic policy applies only to clients outside the pod CIDRs.
    let dispatch_outside = format!("{ip} saddr != @pods {to} vmap @local-services");
    let firewall = format!("ct state new {to} @guarded goto check-source");
    let no_endpoints = format!("ct state new {to} vmap @unserved");
    let wrong_port = format!("ct state new {ip} daddr @cluster-ips reject");
    let unassigned = format!("ct state new {ip} daddr @service-ranges fib daddr type != local drop");
    let mut masquerade = vec![
        // Only connections that were translated and do not stay on the loopback interface may need masquerading.
        "ct status & dnat == 0 accept".to_owned(),
        "oif \"lo\" accept".to_owned(),
        format!("{ip} saddr . {ip} daddr @hairpins masquerade fully-random"),
    ];
    masquerade.extend(original("external"));
    if settings.masquerade_all {
        masquerade.push(format!("ct original {ip} daddr @cluster-ips masquerade fully-random"));
    } else if !pods.is_empty() {
        masquerade.push(format!("ct original {ip} daddr @cluster-ips {ip} saddr != @pods masquerade fully-random"));
    }
    let mut record_affinity = vec!["ct state != new accept".to_owned(), "ct status & dnat == 0 accept".to_owned()];
    record_affinity.extend(original("remembered"));

    let rejections = vec![no_endpoints.clone(), wrong_port, unassigned];
    let hooks: [(&str, &str, &str, i32, Vec<String>); 10] = [
        ("guard-prerouting", "filter", "prerouting", -110, vec![firewall.clone()]),
        ("guard-output", "filter", "output", -110, vec![firewall]),
        ("nat-prerouting", "nat", "prerouting", -100, vec![dispatch_outside, dispatch.clone()]),
        ("nat-output", "nat", "output", -100, vec![dispatch]),
        ("remember-prerouting", "filter", "prerouting", -90, record_affinity.clone()),
        ("remember-output", "filter", "output", -90, record_affinity),
        ("filter-input", "filter", "input", 0, vec![no_endpoints]),
        ("filter-forward", "filter", "forward", 0, rejections.clone()),
        ("filter-output", "filter", "output", 0, rejections),
        ("nat-postrouting", "nat", "postrouting", 100, masquerade),
    ];
    for (name, kind, hook, priority, rules) in hooks {
        let _ = writeln!(
            text,
            "add chain {ip} {TABLE} {name} {{ type {kind} hook {hook} priority {priority}; }}\n\
             flush chain {ip} {TABLE} {name}"
        );
        for rule in rules {
            let _ = writeln!(text, "add rule {ip} {TABLE} {name} {rule}");
        }
    }
    text
}

/// Returns the commands for the chain that drops a client outside the frontend's source ranges.
///
/// It looks up the client's network for each prefix length. A set of intervals would need one lookup, but the kernel
/// takes quadratic time to change it, and blocks all other changes of nftables meanwhile.
fn source_check(family: Family) -> String {
    let ip = family.name();
    let allowed = Set::Allowed.name();
    let host = match family {
        Family::V4 => IpNet::from(IpAddr::from(Ipv4Addr::UNSPECIFIED)),
        Family::V6 => IpNet::from(IpAddr::from(Ipv6Addr::UNSPECIFIED)),
    };
    let chain = format!("{ip} {TABLE} check-source");
    let mut text = format!("add chain {chain}\nflush chain {chain}\n");
    for net in std::iter::successors(Some(host), IpNet::supernet) {
        let client = format!("{ip} saddr & {} . {ip} saddr | {}", net.netmask(), net.hostmask());
        let _ = writeln!(text, "add rule {chain} {ip} daddr . meta l4proto . th dport . {client} @{allowed} accept");
    }
    text + &format!("add rule {chain} drop\n")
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
