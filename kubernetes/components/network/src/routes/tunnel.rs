//! This node's end of the VXLAN tunnel, with flannel's device names and annotations.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv6Addr},
};

use api_types::{ApiObject, core::Node};
use ipnet::IpNet;
use schema::ObjectExt;
use serde_json::{Map, Value, json};

use super::plan::{Plan, first_of_family};
use crate::{
    Error,
    kernel::{
        Commands, Family, Field, Hook, Protocol, Rule, exec,
        links::{self, Link},
    },
    pod_network::{BRIDGE, LINKS},
};

pub const NAMES: [&str; 2] = ["flannel.1", "flannel-v6.1"];
pub const PORT: u16 = 8472;
pub const TABLE: &str = "rudder-tunnel";
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);
const BACKEND: &str = "flannel.alpha.coreos.com/backend-type";
const MANAGED: &str = "flannel.alpha.coreos.com/kube-subnet-manager";
const DATA: [&str; 2] = ["flannel.alpha.coreos.com/backend-data", "flannel.alpha.coreos.com/backend-v6-data"];
const PUBLIC: [&str; 2] = ["flannel.alpha.coreos.com/public-ip", "flannel.alpha.coreos.com/public-ipv6"];

pub fn name(family: Family) -> &'static str {
    NAMES[family as usize]
}

/// The bytes that VXLAN adds to a packet.
pub fn overhead(family: Family) -> u32 {
    match family {
        Family::V4 => 50,
        Family::V6 => 70,
    }
}

pub fn announced_mac(node: &Node, family: Family) -> Option<String> {
    let data: Value = serde_json::from_str(node.annotation(DATA[family as usize])?).ok()?;
    let mac = data["VtepMAC"].as_str()?.to_ascii_lowercase();
    // An annotation is arbitrary text, and this one becomes an argument of a command.
    let is_byte = |byte: &str| byte.len() == 2 && byte.bytes().all(|digit| digit.is_ascii_hexdigit());
    let is_unicast = || u8::from_str_radix(&mac[..2], 16).is_ok_and(|first| first & 1 == 0);
    (mac.len() == 17 && mac.split(':').all(is_byte) && is_unicast() && mac != "00:00:00:00:00:00").then_some(mac)
}

/// The gateway of the route to `range`. It never appears in a packet: it only selects the neighbour entry with `mac`.
///
/// The IPv6 gateway is link-local, because Linux rejects a global one while a route on another device covers it.
pub fn gateway(range: IpNet, mac: &str) -> IpAddr {
    match range {
        IpNet::V4(_) => range.network(),
        IpNet::V6(_) => {
            let digits = mac.chars().filter_map(|digit| digit.to_digit(16));
            let interface_id = digits.fold(0, |id, digit| (id << 4) | u128::from(digit));
            Ipv6Addr::from_bits(LINK_LOCAL.to_bits() | interface_id).into()
        }
    }
}

/// An existing tunnel device.
pub struct Device<'a> {
    link: &'a Link,
    local: Option<IpAddr>,
    /// Flannel binds its device to an interface, which this crate never does.
    pub is_ours: bool,
}

pub async fn device(links: &[Link], family: Family) -> Result<Option<Device<'_>>, Error> {
    let Some(link) = links::named(links, name(family)) else { return Ok(None) };
    // The text format is parsed, because some versions of `ip` print invalid JSON for VXLAN.
    let details = exec::run("ip", &["-details", "link", "show", &link.name], "").await?;
    let vxlan = details.lines().map(str::trim).find(|line| line.starts_with("vxlan ")).unwrap_or_default();
    let after = |key: &str| vxlan.split(' ').skip_while(|word| *word != key).nth(1);
    let local = after("local").and_then(|local| local.parse().ok());
    Ok(Some(Device { link, local, is_ours: after("id") == Some("1") && after("dev").is_none() }))
}

/// Creates or corrects the device. Returns its MAC address.
pub async fn open(
    family: Family,
    device: Option<Device<'_>>,
    own: &Node,
    plan: &Plan,
    mtu: u32,
) -> Result<String, Error> {
    let name = name(family);
    let missing = |field| Error::IncompleteNode { field, tunnel: name };
    let local = first_of_family(&plan.own_addresses, family).ok_or_else(|| missing("InternalIP"))?;
    let range = family.ranges(&plan.own_ranges).first().copied().ok_or_else(|| missing("podCIDR"))?;
    let mut commands = Vec::new();
    let link = match device {
        Some(device) if device.is_ours && device.local == Some(local) => device.link.clone(),
        device => {
            commands.extend(device.map(|_| format!("link delete {name}")));
            // udev replaces a MAC address that the kernel chose. With the announced one, peers need no update.
            let mac = announced_mac(own, family).unwrap_or_else(|| {
                rand::random::<[u8; 5]>().iter().fold("02".to_owned(), |mac, byte| format!("{mac}:{byte:02x}"))
            });
            let vxlan = format!("vxlan id 1 dstport {PORT} local {local} nolearning");
            commands.push(format!("link add {name} address {mac} mtu {mtu} type {vxlan}"));
            Link { mac, mtu, ..Link::default() }
        }
    };
    if link.mtu != mtu {
        commands.push(format!("link set {name} mtu {mtu}"));
    }
    let end = IpNet::from(range.network());
    commands
        .extend(link.addresses.iter().filter(|it| **it != end).map(|old| format!("address delete {old} dev {name}")));
    if !link.addresses.contains(&end) {
        commands.push(format!("address replace {end} dev {name}{}", if family == Family::V6 { " nodad" } else { "" }));
    }
    if !link.is_up {
        commands.push(format!("link set {name} up"));
    }
    links::batch("ip", &commands).await?;
    Ok(link.mac)
}

/// Sets the neighbour and forwarding entries that lead to the other ends. `prune` removes all others.
pub async fn sync_entries(family: Family, plan: &Plan, prune: bool) -> Result<(), Error> {
    let name = name(family);
    let routes = plan.routes.iter().filter(|route| Family::of(route.node) == family);
    let ends: Vec<_> = routes.filter_map(|route| Some((route.mac.as_deref()?, route))).collect();
    let pairs = |entries: Vec<Value>, mac: &str| -> BTreeSet<(String, IpAddr)> {
        entries
            .iter()
            .filter_map(|entry| Some((entry.text(mac).to_owned(), entry.text("/dst").parse().ok()?)))
            .collect()
    };

    let present =
        pairs(links::listing("ip", &["neighbour", "show", "dev", name, "nud", "permanent"]).await?, "/lladdr");
    let wanted: BTreeSet<_> = ends.iter().map(|(mac, route)| ((*mac).to_owned(), gateway(route.range, mac))).collect();
    let mut neighbours = Vec::new();
    for (_, end) in present.iter().filter(|entry| prune && !wanted.contains(entry)) {
        neighbours.push(format!("neighbour delete {end} dev {name}"));
    }
    for (mac, end) in wanted.iter().filter(|entry| !present.contains(entry)) {
        neighbours.push(format!("neighbour replace {end} lladdr {mac} dev {name} nud permanent"));
    }

    let present = pairs(links::listing("bridge", &["fdb", "show", "dev", name]).await?, "/mac");
    let wanted: BTreeSet<_> = ends.iter().map(|(mac, route)| ((*mac).to_owned(), route.node)).collect();
    let mut forwarding = Vec::new();
    for (mac, node) in present.iter().filter(|entry| prune && !wanted.contains(entry)) {
        forwarding.push(format!("fdb delete {mac} dev {name} dst {node} self"));
    }
    for (mac, node) in wanted.iter().filter(|entry| !present.contains(entry)) {
        forwarding.push(format!("fdb replace {mac} dev {name} dst {node} self permanent"));
    }
    links::batch("bridge", &forwarding).await.and(links::batch("ip", &neighbours).await)
}

/// Adds the annotations that announce this end to a merge patch. With `None`, it adds those that withdraw it.
pub fn annotate(annotations: &mut Map<String, Value>, family: Family, end: Option<(&str, IpAddr)>) {
    let data = end.map(|(mac, _)| json!({"VNI": 1, "VtepMAC": mac}).to_string());
    annotations.insert(DATA[family as usize].into(), data.into());
    annotations.insert(PUBLIC[family as usize].into(), end.map(|(_, address)| address.to_string()).into());
    if end.is_some() {
        annotations.insert(BACKEND.into(), "vxlan".into());
        annotations.insert(MANAGED.into(), "true".into());
    }
}

/// Returns the table that admits tunnel packets only from nodes. VXLAN has no authentication, and the sender chooses
/// the inner source address, which NetworkPolicies rely on. Pods are blocked separately, because their packets to
/// another node would be masqueraded as this node's.
pub fn definition(plan: &Plan, families: &[Family]) -> Commands {
    let mut commands = Commands::default();
    for family in families.iter().copied() {
        let tunnel = || Rule::new(family).port(Protocol::Udp, PORT).equals(Field::VxlanId, 1_u8);
        let peer = |side| tunnel().address(side, plan.peers.iter().copied());
        let input = [tunnel().interface(Field::Input, BRIDGE).drop(), peer(Field::Source).negated().drop()];
        commands.base_chain(family, "input", Hook::Input.filter(-2), input);
        let forward = [
            peer(Field::Destination).interface(Field::Input, BRIDGE).drop(),
            peer(Field::Destination).interface(Field::Input, LINKS).drop(),
            peer(Field::Destination).translated().drop(),
        ];
        commands.base_chain(family, "forward", Hook::Forward.filter(-2), forward);
    }
    commands
}
