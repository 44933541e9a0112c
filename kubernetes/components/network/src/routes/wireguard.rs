//! This node's end of the encrypted tunnel, which replaces both direct routes and VXLAN.
//!
//! The cluster's whole pod range is routed to the device, which drops packets for a node whose key it does not have.
//! The rules of [`definition`] keep pod traffic off all other interfaces, also while the device or its route is gone.

use std::io;

use api_types::{ApiObject, core::Node};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ipnet::IpNet;

use super::plan::Plan;
use crate::{
    Error,
    kernel::{
        Commands, Family, Field, Hook, Rule,
        links::{self, Link},
        wireguard::{Key, WireGuard},
    },
    pod_network::{BRIDGE, LINKS},
};

pub const NAME: &str = "rudder-wg";
/// It is not WireGuard's usual port, which a VPN of the machine or a Service may have.
pub const PORT: u16 = 8473;
/// The annotation in which a node publishes its key. A node may change only its own Node.
pub const PUBLIC_KEY: &str = "rudder.io/wireguard-public-key";

/// A node's private WireGuard key. It is neither `Debug` nor `Display`, so that it cannot end up in a log.
#[derive(Clone)]
pub struct WireGuardKey(Key);

impl WireGuardKey {
    pub fn generate() -> Self {
        Self::clamped(rand::random())
    }

    /// Parses the form that `wg genkey` prints.
    pub fn from_base64(text: &str) -> Option<Self> {
        decode(text.trim()).map(Self::clamped)
    }

    pub fn to_base64(&self) -> String {
        BASE64_STANDARD.encode(self.0)
    }

    /// The kernel clamps a key (RFC 7748, 5), and reports it in that form.
    fn clamped(mut key: Key) -> Self {
        key[0] &= 248;
        key[31] = key[31] & 127 | 64;
        Self(key)
    }
}

fn decode(text: &str) -> Option<Key> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}

pub fn announced_key(node: &Node) -> Option<Key> {
    decode(node.annotation(PUBLIC_KEY)?)
}

/// The bytes that WireGuard adds to a packet.
pub fn overhead(family: Family) -> u32 {
    match family {
        Family::V4 => 60,
        Family::V6 => 80,
    }
}

/// Fails if this machine's kernel has no WireGuard.
pub fn check_wireguard() -> Result<(), Error> {
    connect().map(drop)
}

fn connect() -> Result<WireGuard, Error> {
    WireGuard::connect().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::NoWireGuard,
        _ => Error::Netlink(error),
    })
}

/// Creates or corrects the device. Returns the public key, as it is announced.
pub async fn open(key: &WireGuardKey, links: &[Link], plan: &Plan, mtu: u32) -> Result<String, Error> {
    check_wireguard()?;
    let link = links::named(links, NAME);
    if link.is_none() {
        links::batch("ip", &[format!("link add {NAME} mtu {mtu} type wireguard")]).await?;
    }
    let public_key = configure(key, plan)?;
    let link = link.cloned().unwrap_or(Link { mtu, ..Link::default() });
    let mut commands = Vec::new();
    if link.mtu != mtu {
        commands.push(format!("link set {NAME} mtu {mtu}"));
    }
    // As with VXLAN, the node's address in the tunnel is the first of its range.
    let ends: Vec<IpNet> = plan.own_ranges.iter().map(|range| range.network().into()).collect();
    let stale = link.addresses.iter().filter(|address| !ends.contains(address));
    commands.extend(stale.map(|old| format!("address delete {old} dev {NAME}")));
    let missing = ends.iter().filter(|end| !link.addresses.contains(end));
    commands.extend(missing.map(|end| format!("address replace {end} dev {NAME}")));
    if !link.is_up {
        commands.push(format!("link set {NAME} up"));
    }
    links::batch("ip", &commands).await?;
    Ok(BASE64_STANDARD.encode(public_key))
}

/// Gives the device its key, its port and exactly the plan's peers. Returns the public key.
pub fn configure(key: &WireGuardKey, plan: &Plan) -> Result<Key, Error> {
    let kernel = connect()?;
    let configure = || {
        let mut state = kernel.read(NAME)?;
        if state.private_key != key.0 || state.port != PORT {
            kernel.set_identity(NAME, &key.0, PORT)?;
            state = kernel.read(NAME)?;
        }
        for stale in state.peers.keys().filter(|key| !plan.encrypted_peers.contains_key(*key)) {
            kernel.set_peer(NAME, stale, None)?;
        }
        for (key, peer) in plan.encrypted_peers.iter().filter(|(key, peer)| state.peers.get(*key) != Some(peer)) {
            kernel.set_peer(NAME, key, Some(peer))?;
        }
        io::Result::Ok(state.public_key)
    };
    configure().map_err(Error::Netlink)
}

pub async fn remove(links: &[Link]) -> Result<(), Error> {
    let commands = Vec::from_iter(links::named(links, NAME).map(|_| format!("link delete {NAME}")));
    links::batch("ip", &commands).await
}

/// Returns the chains that let packets of pods enter and leave this node only through the tunnel.
///
/// A peer accepts only sources in this node's range, so others, such as the node's own address, are masqueraded.
pub fn definition(cluster_ranges: &[IpNet]) -> Commands {
    let mut commands = Commands::default();
    for family in Family::available().filter(|family| !family.ranges(cluster_ranges).is_empty()) {
        let pods = |side| Rule::new(family).address(side, cluster_ranges.iter().copied());
        let elsewhere = |side, interface| {
            let exclude = |rule: Rule, name| rule.interface(interface, name).negated();
            [[NAME, BRIDGE, "lo", LINKS].into_iter().fold(pods(side), exclude).drop()]
        };
        commands.base_chain(family, "plain-in", Hook::Prerouting.filter(-300), elsewhere(Field::Source, Field::Input));
        let plain_out = elsewhere(Field::Destination, Field::Output);
        commands.base_chain(family, "plain-out", Hook::Postrouting.filter(0), plain_out);
        let other_sources = pods(Field::Source).negated().interface(Field::Output, NAME).masquerade();
        commands.base_chain(family, "other-sources", Hook::Postrouting.nat(102), [other_sources]);
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_back_and_other_text_is_refused() {
        let key = WireGuardKey::generate();
        assert!(WireGuardKey::from_base64(&format!("{}\r\n", key.to_base64())).is_some_and(|read| read.0 == key.0));
        assert!(key.0 != WireGuardKey::generate().0);
        assert!(["", "AAAA", "not base64"].iter().all(|text| WireGuardKey::from_base64(text).is_none()));
    }
}
