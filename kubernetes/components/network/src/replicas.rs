//! The connections between the two copies of replicated volumes, which the kernel makes.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use api_types::{
    ApiObject as _,
    core::{Node, NodeAddressType},
};

use crate::{
    Error,
    kernel::{Commands, Family, Field, Hook, Protocol, Rule, Table, delete_table},
    objects,
    routes::{WIREGUARD_KEY, pod_ranges},
};

/// Each volume has one of these TCP ports.
pub const PORTS: RangeInclusive<u16> = 21000..=21999;
const TABLE: &str = "rudder-replicas";

/// The addresses by which two nodes replicate, `own`'s first. Both nodes get the same pair. With WireGuard on either, they
/// are the ends of the tunnel, so nothing is sent until that is open.
pub fn addresses(own: &Node, peer: &Node) -> Option<(IpAddr, IpAddr)> {
    let is_encrypted = [own, peer].iter().any(|node| node.annotation(WIREGUARD_KEY).is_some());
    let address = |node: &Node, family: Family| {
        let is_wanted = |address: &IpAddr| Family::of(*address) == family;
        if is_encrypted {
            pod_ranges(node).iter().map(|range| range.network()).find(is_wanted)
        } else {
            objects::node_addresses(node, NodeAddressType::InternalIP).find(is_wanted)
        }
    };
    [Family::V4, Family::V6].into_iter().find_map(|family| address(own, family).zip(address(peer, family)))
}

/// Lets only a volume's other node reach its port.
pub struct Guard {
    table: Table,
    /// By volume.
    peers: BTreeMap<String, SocketAddr>,
}

impl Default for Guard {
    fn default() -> Self {
        Self { table: Table::protected(TABLE), peers: BTreeMap::new() }
    }
}

impl Guard {
    /// Call it before the volume's port is opened.
    pub async fn set_peer(&mut self, volume: &str, peer: Option<SocketAddr>) -> Result<(), Error> {
        match peer {
            Some(peer) => self.peers.insert(volume.to_owned(), peer),
            None => self.peers.remove(volume),
        };
        self.restore().await
    }

    /// Writes the rules unless the kernel has them.
    pub async fn restore(&mut self) -> Result<(), Error> {
        self.table.ensure(&definition(&self.peers)).await
    }

    /// Call it when the node has no volume left.
    pub async fn remove(&mut self) -> Result<(), Error> {
        self.peers.clear();
        self.table.ensure(&Commands::default()).await
    }
}

pub(crate) async fn remove() -> Result<(), Error> {
    delete_table(TABLE).await
}

fn definition(peers: &BTreeMap<String, SocketAddr>) -> Commands {
    let mut commands = Commands::default();
    for family in Family::available() {
        let own = || peers.values().filter(move |peer| Family::of(peer.ip()) == family);
        let with =
            |side, peer: &SocketAddr| Rule::new(family).port(Protocol::Tcp, peer.port()).address(side, [peer.ip()]);
        let ports = [((*PORTS.start()).into(), (*PORTS.end()).into())];
        let to_ports = || Rule::new(family).protocol(Protocol::Tcp).within(Field::Port, ports);
        // The whole range is closed, since a restarted process learns the volumes one by one.
        let mut input: Vec<Rule> = own().map(|peer| with(Field::Source, peer).accept()).collect();
        input.push(to_ports().new_connection().drop());
        commands.base_chain(family, "input", Hook::Input.filter(-5), input);
        // This node's pods and users would reach the peer from this node's address. The kernel's sockets have no user.
        let to_peers = || to_ports().address(Field::Destination, own().map(SocketAddr::ip));
        commands.base_chain(family, "forward", Hook::Forward.filter(-5), [to_peers().drop()]);
        commands.base_chain(family, "output", Hook::Output.filter(-5), [to_peers().by_root().negated().drop()]);
    }
    commands
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn both_nodes_choose_the_same_addresses_and_the_tunnel_if_either_has_one() {
        let node = |number: u8, addresses: &[&str], has_key: bool| {
            let annotations = if has_key { json!({WIREGUARD_KEY: "key"}) } else { json!({}) };
            let addresses = Vec::from_iter(addresses.iter().map(|it| json!({"type": "InternalIP", "address": it})));
            let spec = json!({"podCIDRs": [format!("10.244.{number}.0/24")]});
            objects::fixture::<Node>(
                json!({"metadata": {"annotations": annotations}, "spec": spec, "status": {"addresses": addresses}}),
            )
        };
        for (one, other, expected) in [
            (node(1, &["fd::1", "10.0.0.1"], false), node(2, &["10.0.0.2", "fd::2"], false), "10.0.0.1 10.0.0.2"),
            (node(1, &["fd::1", "10.0.0.1"], false), node(2, &["fd::2"], false), "fd::1 fd::2"),
            (node(1, &["10.0.0.1"], false), node(2, &["10.0.0.2"], true), "10.244.1.0 10.244.2.0"),
        ] {
            let (own, peer) = addresses(&one, &other).unwrap();
            assert_eq!(format!("{own} {peer}"), expected);
            assert_eq!(addresses(&other, &one), Some((peer, own)));
        }
        assert_eq!(addresses(&node(1, &["10.0.0.1"], false), &node(2, &["fd::2"], false)), None);
    }
}
