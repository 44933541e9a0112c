//! Our routes in the kernel's routing table.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use schema::ObjectExt;
use serde_json::Value;
use tracing::info;

use super::{plan::Route, tunnel, wireguard};
use crate::{
    Error,
    kernel::{Family, links},
};

/// The protocol number that marks routes as ours. No routing daemon uses it.
pub const PROTOCOL: &str = "177";
/// The route to the cluster's range must not replace the bridge's, where this node has the whole range.
const CLUSTER_METRIC: u32 = 2048;

/// Where a route leads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Hop {
    Direct(IpAddr),
    /// The address is the [gateway](tunnel::gateway) that stands for the tunnel's other end.
    Vxlan(IpAddr),
    WireGuard,
    /// It stands in for a WireGuard device that cannot be opened, so that the default route is not used.
    Unreachable,
}

impl Hop {
    pub fn of(route: &Route) -> Self {
        match &route.mac {
            Some(mac) => Self::Vxlan(tunnel::gateway(route.range, mac)),
            None => Self::Direct(route.node),
        }
    }

    fn parse(route: &Value) -> Option<Self> {
        match (route.text("/gateway").parse(), route.text("/dev")) {
            (Ok(end), device) if tunnel::NAMES.contains(&device) => Some(Self::Vxlan(end)),
            (Ok(node), _) => Some(Self::Direct(node)),
            (_, wireguard::NAME) => Some(Self::WireGuard),
            _ => (route["type"] == "unreachable").then_some(Self::Unreachable),
        }
    }

    /// The route in the syntax of `ip`.
    fn route(self, range: IpNet) -> String {
        match self {
            Self::Direct(node) => format!("{range} via {node}"),
            Self::Vxlan(end) => format!("{range} via {end} dev {} onlink", tunnel::name(Family::of(end))),
            Self::WireGuard => format!("{range} dev {} metric {CLUSTER_METRIC}", wireguard::NAME),
            Self::Unreachable => format!("unreachable {range} metric {CLUSTER_METRIC}"),
        }
    }
}

pub fn destination(route: &Value, family: Family) -> Option<IpNet> {
    match (route.text("/dst"), family) {
        ("default", Family::V4) => "0.0.0.0/0".parse().ok(),
        ("default", Family::V6) => "::/0".parse().ok(),
        (range, _) => range.parse().ok().or_else(|| range.parse::<IpAddr>().ok().map(IpNet::from)),
    }
}

/// The destinations inside these ranges that another program has a route for.
pub async fn foreign_routes(ranges: &[IpNet]) -> Result<BTreeSet<IpNet>, Error> {
    let mut foreign = BTreeSet::new();
    for range in ranges {
        let family = Family::of(range.addr());
        let routes = links::listing("ip", &[family.ip_option(), "route", "show", "root", &range.to_string()]).await?;
        foreign.extend(routes.iter().filter(|it| it["protocol"] != PROTOCOL).filter_map(|it| destination(it, family)));
    }
    Ok(foreign)
}

/// Makes these the only routes with our protocol number.
pub async fn apply(routes: &BTreeMap<IpNet, Hop>) -> Result<(), Error> {
    let mut present = BTreeMap::new();
    for family in Family::available() {
        for route in links::listing("ip", &[family.ip_option(), "route", "show", "proto", PROTOCOL]).await? {
            present.extend(destination(&route, family).map(|range| (range, Hop::parse(&route))));
        }
    }
    let missing = routes.iter().filter(|(range, hop)| present.get(*range) != Some(&Some(**hop)));
    let mut commands: Vec<String> =
        missing.map(|(range, hop)| format!("route replace {} proto {PROTOCOL}", hop.route(*range))).collect();
    let stale = present.keys().filter(|range| !routes.contains_key(*range));
    commands.extend(stale.map(|range| format!("route delete {range} proto {PROTOCOL}")));
    links::batch("ip", &commands).await?;
    if !commands.is_empty() {
        info!(routes = routes.len(), changed = commands.len(), "routes to other nodes' pods");
    }
    Ok(())
}
