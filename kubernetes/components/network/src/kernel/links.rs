//! The node's network interfaces, and other listings and batches of `ip` and `bridge`.

use std::{net::IpAddr, os::unix::net::UnixDatagram};

use ipnet::IpNet;
use schema::ObjectExt;
use serde_json::Value;

use super::{addresses::FLOATING_METRIC, exec};
use crate::Error;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    pub name: String,
    pub index: u32,
    pub mtu: u32,
    pub mac: String,
    pub is_up: bool,
    /// The bridge that this link is a port of.
    pub master: String,
    /// The id of the network namespace that the other end of a veth is in.
    pub peer_namespace: Option<i64>,
    /// Addresses of global scope, with their prefix lengths. Floating addresses are left out.
    pub addresses: Vec<IpNet>,
}

impl Link {
    pub fn has(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|own| own.addr() == address)
    }
}

pub async fn all() -> Result<Vec<Link>, Error> {
    let number = |link: &Value, field| link.int(field).and_then(|number| u32::try_from(number).ok()).unwrap_or(0);
    let is_own = |info: &&Value| info["scope"] == "global" && info["metric"] != FLOATING_METRIC;
    let link = |link: &Value| Link {
        name: link.text("/ifname").into(),
        index: number(link, "/ifindex"),
        mtu: number(link, "/mtu"),
        mac: link.text("/address").into(),
        is_up: link.items("/flags").iter().any(|flag| flag == "UP"),
        master: link.text("/master").into(),
        peer_namespace: link.int("/link_netnsid"),
        addresses: link.items("/addr_info").iter().filter(is_own).filter_map(address).collect(),
    };
    Ok(listing("ip", &["address", "show"]).await?.iter().map(link).collect())
}

/// Parses an entry of `addr_info`.
pub fn address(info: &Value) -> Option<IpNet> {
    IpNet::new(info.text("/local").parse().ok()?, info.int("/prefixlen")?.try_into().ok()?).ok()
}

pub fn named<'a>(links: &'a [Link], name: &str) -> Option<&'a Link> {
    links.iter().find(|link| link.name == name)
}

/// The index of an interface, without starting a process. One that is created again gets a new index.
pub fn index(name: &str) -> Option<u32> {
    rustix::net::netdevice::name_to_index(UnixDatagram::unbound().ok()?, name).ok()
}

/// Runs a `show` command, and returns the entries of its JSON output.
pub async fn listing(program: &'static str, arguments: &[&str]) -> Result<Vec<Value>, Error> {
    let output = exec::run(program, &[&["-json"], arguments].concat(), "").await?;
    if output.trim().is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_str(&output).map_err(|cause| Error::InvalidOutput { program, cause })
}

/// Runs all commands, also those after one that fails.
pub async fn batch(program: &'static str, commands: &[String]) -> Result<(), Error> {
    if commands.is_empty() {
        return Ok(());
    }
    exec::run(program, &["-force", "-batch", "-"], &(commands.join("\n") + "\n")).await.map(drop)
}

/// Whether an interface with this name is one of Docker's bridges.
pub fn is_docker_bridge(name: &str) -> bool {
    let is_network_id = |id: &str| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    name == "docker0" || name.strip_prefix("br-").is_some_and(is_network_id)
}
