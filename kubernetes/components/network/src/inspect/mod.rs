//! What `rudder doctor` reads of a machine's network. Nothing here changes it.

pub mod firewall;

use std::net::IpAddr;

use ipnet::IpNet;
use schema::ObjectExt as _;

use crate::{
    Error, PodNetwork,
    kernel::links,
    pod_network::cni,
    routes::{table, tunnel, wireguard},
    services::ROUTE_PROTOCOL,
};
pub use crate::{
    dns::{forwarding_servers, name_servers},
    kernel::{
        Family,
        links::{Link, all as links},
    },
    pod_network::{BRIDGE, cni::missing_chained_plugin, plugins::installed_plugin},
    routes::{VXLAN_PORT, WIREGUARD_PORT},
};

pub const VXLAN_DEVICES: [&str; 2] = tunnel::NAMES;
pub const WIREGUARD_DEVICE: &str = wireguard::NAME;

/// A route that Rudder has not added itself.
#[derive(Clone, Debug)]
pub struct Route {
    pub destination: IpNet,
    /// Empty for a route without a device, such as a blackhole.
    pub device: String,
    /// Whether the kernel added it for an interface's own subnet.
    pub is_connected: bool,
}

/// The routes of all routing tables but `local`, since VPNs often keep theirs in a table of their own.
pub async fn foreign_routes() -> Result<Vec<Route>, Error> {
    let mut routes = Vec::new();
    for family in Family::available() {
        for route in links::listing("ip", &[family.ip_option(), "route", "show", "table", "all"]).await? {
            let protocol = route.text("/protocol");
            if route["table"] == "local" || [table::PROTOCOL, ROUTE_PROTOCOL].contains(&protocol) {
                continue;
            }
            routes.extend(table::destination(&route, family).map(|destination| Route {
                destination,
                device: route.text("/dev").into(),
                is_connected: protocol == "kernel",
            }));
        }
    }
    Ok(routes)
}

/// The bytes that VXLAN adds to a packet that is sent from this address.
pub fn vxlan_overhead(address: IpAddr) -> u32 {
    tunnel::overhead(Family::of(address))
}

/// The bytes that WireGuard adds to a packet that is sent from this address.
pub fn wireguard_overhead(address: IpAddr) -> u32 {
    wireguard::overhead(Family::of(address))
}

/// The content of the container runtime's CNI directories.
pub struct Cni {
    /// The configuration of another pod network, which takes the place of the built-in one.
    pub foreign: Option<std::path::PathBuf>,
    /// The plugins that the built-in pod network needs and the runtime would not find.
    pub missing_plugins: Vec<&'static str>,
}

pub fn cni(network: &PodNetwork) -> Result<Cni, Error> {
    Ok(Cni { foreign: cni::scan(network)?.foreign, missing_plugins: cni::missing_plugins(network, true) })
}
