//! Routes to the pods of other nodes: a direct route if the other node is on the same link, otherwise a VXLAN tunnel.
//! The tunnel uses flannel's format, so nodes that run flannel are reachable too. With a key, all pod
//! traffic between nodes goes through WireGuard instead.

mod plan;
pub mod table;
pub mod tunnel;
pub mod wireguard;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use api_client::{Client, Informer, Patch, Subscription};
use api_types::{ApiObject, core::Node};
use ipnet::IpNet;
use schema::ObjectExt;
use serde_json::{Map, Value, json};

use self::{
    plan::{DIRECT_NETWORKS, OTHER_ADDRESSES, first_of_family, plan},
    table::Hop,
};
pub use self::{
    plan::{Plan, ranges as pod_ranges},
    tunnel::PORT as VXLAN_PORT,
    wireguard::{PORT as WIREGUARD_PORT, PUBLIC_KEY as WIREGUARD_KEY, WireGuardKey, check_wireguard},
};
use crate::{
    Error,
    kernel::{
        self, Commands, Family, RouteEvents, Table, exec,
        links::{self, Link},
    },
    objects,
    retry::Warnings,
};

const DEFAULT_MTU: u32 = 1500;
/// The kernel takes IPv6 off an interface with a smaller MTU.
const IPV6_MIN_MTU: u32 = 1280;
const LARGE_CLUSTER: usize = 250;
/// Restoring kernel state must not wait for an unreachable API server.
const PATCH_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
pub struct Settings {
    /// Pod ranges outside these get no route. An empty list allows all.
    pub cluster_ranges: Vec<IpNet>,
    pub force_vxlan: bool,
    pub mtu: Option<u32>,
    pub key: Option<WireGuardKey>,
}

/// Keeps the kernel's routes and the tunnel in line with the cluster's Nodes.
pub struct Router {
    client: Client,
    node: String,
    settings: Settings,
    nodes: Informer<Node>,
    node_changes: Subscription<Node>,
    events: RouteEvents,
    links_are_stale: bool,
    plan_is_stale: bool,
    /// The argument of the last `sync` that succeeded, unless something has changed since.
    synced: Option<bool>,
    /// The last known state of this node's Node, so that its pods keep their network if it is deleted.
    own: Option<Arc<Node>>,
    pub links: Vec<Link>,
    pub plan: Plan,
    uplink_mtu: u32,
    table: Table,
    table_definition: Commands,
    warnings: Warnings,
}

impl Router {
    pub fn new(client: Client, node: String, settings: Settings) -> Result<Self, Error> {
        let nodes = client.informer::<Node>();
        Ok(Self {
            client,
            node,
            settings,
            node_changes: nodes.subscribe(),
            nodes,
            events: RouteEvents::subscribe()?,
            links_are_stale: true,
            plan_is_stale: true,
            synced: None,
            own: None,
            links: Vec::new(),
            plan: Plan::default(),
            uplink_mtu: DEFAULT_MTU,
            table: Table::protected(tunnel::TABLE),
            table_definition: Commands::default(),
            warnings: Warnings::default(),
        })
    }

    /// Waits for a change that needs a new plan. In a large cluster it never returns, and changes are left to the next
    /// check of the kernel: a plan reads all nodes, so nodes that join together must share one.
    pub async fn node_changed(&mut self) {
        if self.plan.peers.len() > LARGE_CLUSTER {
            return std::future::pending().await;
        }
        while !objects::affects_network(&self.node_changes.recv().await) {}
        self.plan_is_stale = true;
    }

    /// The MTU of pods and of the tunnel.
    pub fn mtu(&self) -> u32 {
        let plan = &self.plan;
        let encrypted = plan.own_addresses.iter().filter(|_| !plan.encrypted_ranges.is_empty());
        let encrypted = encrypted.map(|address| wireguard::overhead(Family::of(*address)));
        let overhead = plan.tunnels.iter().map(|family| tunnel::overhead(*family)).chain(encrypted).max().unwrap_or(0);
        let minimum = if plan.own_ranges.iter().any(|range| range.addr().is_ipv6()) { IPV6_MIN_MTU } else { 0 };
        self.settings.mtu.unwrap_or(self.uplink_mtu.saturating_sub(overhead).max(minimum))
    }

    /// Turns encryption on or off. Returns whether that is a change, after which `observe` must run again.
    pub fn set_key(&mut self, key: Option<&WireGuardKey>) -> bool {
        let is_change = key.is_some() != self.settings.key.is_some();
        self.settings.key = key.cloned();
        self.plan_is_stale |= is_change;
        is_change
    }

    /// Keeps pod traffic on this node until `sync` has opened the encrypted tunnel.
    pub async fn forbid_plain_text(&mut self) -> Result<(), Error> {
        self.table.ensure(&wireguard::definition(&self.settings.cluster_ranges)).await
    }

    /// Brings `links` and `plan` up to date. Returns whether the kernel's state or the plan has changed.
    pub async fn observe(&mut self) -> Result<bool, Error> {
        self.nodes.synced().await;
        while let Some(delta) = self.node_changes.try_recv() {
            self.plan_is_stale |= objects::affects_network(&delta);
        }
        let tunnels = tunnel::NAMES.iter().filter_map(|name| links::named(&self.links, name));
        self.links_are_stale |= self.events.any(&tunnels.map(|link| link.index).collect::<Vec<_>>());
        let mut changed = self.links_are_stale;
        if self.links_are_stale {
            self.links = links::all().await?;
        }
        if changed || self.plan_is_stale {
            let own = self.nodes.get("", &self.node).or_else(|| self.own.clone());
            let annotations = |node: &Arc<Node>| node.metadata.annotations.clone();
            changed |= own.as_ref().map(annotations) != self.own.as_ref().map(annotations);
            let next = own.as_ref().map(|own| plan(own, &self.nodes.list(""), &self.links, &self.settings));
            let next = next.unwrap_or_default();
            if changed || next != self.plan {
                self.uplink_mtu = uplink_mtu(&self.links, &next.own_addresses).await?;
                self.warnings.set(next.warnings.clone());
                (self.plan, self.synced, changed) = (next, None, true);
            }
            self.own = own;
        }
        (self.links_are_stale, self.plan_is_stale) = (false, false);
        Ok(changed)
    }

    /// Applies the plan to the kernel and to the Node's annotations. `shared` means that another pod network may manage
    /// routes and the tunnel too. Its routes and devices are then neither replaced nor removed.
    pub async fn sync(&mut self, shared: bool) -> Result<(), Error> {
        let Some(own) = self.own.clone() else { return Ok(()) };
        if self.synced != Some(shared) {
            self.table_definition = tunnel::definition(&self.plan, &self.own_tunnels(shared).await?);
            self.table_definition.append(wireguard::definition(&self.plan.encrypted_ranges));
            self.synced = None;
        }
        let guarded = self.table.ensure(&self.table_definition).await;
        if self.synced == Some(shared) {
            // The kernel sends no notification when a key or a peer changes.
            let configured = self.settings.key.as_ref().map(|key| wireguard::configure(key, &self.plan));
            return guarded.and(configured.transpose().map(drop));
        }
        let mut annotations = Map::from_iter([(DIRECT_NETWORKS.to_owned(), self.plan.direct_networks.clone().into())]);
        let other_addresses = Some(self.plan.other_addresses.clone()).filter(|list| !list.is_empty());
        annotations.insert(OTHER_ADDRESSES.to_owned(), other_addresses.into());
        let mut routes = self.plan.routes.clone();
        // A failure in one step does not hold up the others.
        let mut result = guarded;
        for family in Family::available() {
            let opened = self.sync_tunnel(family, &own, shared, &mut annotations).await;
            if matches!(opened, Ok(false)) {
                routes.retain(|route| route.mac.is_none() || Family::of(route.node) != family);
            }
            result = result.and(opened.map(drop));
        }
        if shared {
            let foreign = table::foreign_routes(&self.settings.cluster_ranges).await?;
            routes.retain(|route| !foreign.contains(&route.range));
        }
        let opened = match &self.settings.key {
            Some(key) => wireguard::open(key, &self.links, &self.plan, self.mtu()).await.map(Some),
            None => wireguard::remove(&self.links).await.map(|()| None),
        };
        let is_open = matches!(opened, Ok(Some(_)));
        let opened = opened.map(|public_key| drop(annotations.insert(wireguard::PUBLIC_KEY.into(), public_key.into())));
        let mut hops: BTreeMap<IpNet, Hop> = routes.iter().map(|route| (route.range, Hop::of(route))).collect();
        let hop = if is_open { Hop::WireGuard } else { Hop::Unreachable };
        hops.extend(self.plan.encrypted_ranges.iter().map(|range| (*range, hop)));
        result.and(opened).and(table::apply(&hops).await).and(self.announce(&own, annotations).await)?;
        self.synced = Some(shared);
        Ok(())
    }

    /// Returns the families that have a tunnel device of ours after `sync`. With `shared`, an unused device stays.
    async fn own_tunnels(&self, shared: bool) -> Result<Vec<Family>, Error> {
        let mut families = Vec::new();
        for family in Family::available() {
            let device = if shared { tunnel::device(&self.links, family).await? } else { None };
            if device.map_or(self.plan.tunnels.contains(&family), |device| device.is_ours) {
                families.push(family);
            }
        }
        Ok(families)
    }

    /// Returns whether our end of the tunnel is open.
    async fn sync_tunnel(
        &self,
        family: Family,
        own: &Node,
        shared: bool,
        annotations: &mut Map<String, Value>,
    ) -> Result<bool, Error> {
        let device = tunnel::device(&self.links, family).await?;
        let is_foreign = device.as_ref().is_some_and(|device| !device.is_ours);
        if !self.plan.tunnels.contains(&family) {
            if !shared && !is_foreign {
                if device.is_some() {
                    exec::run("ip", &["link", "delete", tunnel::name(family)], "").await?;
                }
                tunnel::annotate(annotations, family, None);
            }
            return Ok(false);
        }
        if shared && is_foreign {
            return Ok(false);
        }
        let mac = tunnel::open(family, device, own, &self.plan, self.mtu()).await?;
        let address = first_of_family(&self.plan.own_addresses, family);
        tunnel::annotate(annotations, family, address.map(|address| (mac.as_str(), address)));
        tunnel::sync_entries(family, &self.plan, !shared).await?;
        Ok(true)
    }

    async fn announce(&self, own: &Node, mut annotations: Map<String, Value>) -> Result<(), Error> {
        annotations.retain(|name, value| own.annotation(name) != value.as_str());
        if annotations.is_empty() {
            return Ok(());
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let written =
            tokio::time::timeout(PATCH_TIMEOUT, self.client.api::<Node>().patch("", own.name(), &patch)).await;
        let written = written.map_err(|elapsed| Error::AnnotateNode(elapsed.into()))?;
        written.map(drop).map_err(|error| Error::AnnotateNode(error.into()))
    }
}

/// The MTU of the interface with the node's address, or else of the default route's.
async fn uplink_mtu(links: &[Link], addresses: &[IpAddr]) -> Result<u32, Error> {
    let uplinks = links.iter().filter(|link| link.name != "lo" && addresses.iter().any(|address| link.has(*address)));
    if let Some(mtu) = uplinks.map(|link| link.mtu).min() {
        return Ok(mtu);
    }
    let family = addresses.first().map_or(Family::V4, |address| Family::of(*address));
    let default = links::listing("ip", &[family.ip_option(), "route", "show", "default"]).await?;
    let link =
        default.iter().filter_map(|route| links::named(links, route.text("/dev"))).find(|link| link.name != "lo");
    Ok(link.map_or(DEFAULT_MTU, |link| link.mtu))
}

/// Removes our routes and the tunnel.
pub async fn remove(links: &[Link]) -> Result<(), Error> {
    table::apply(&BTreeMap::new()).await?;
    wireguard::remove(links).await?;
    for family in Family::ALL {
        if tunnel::device(links, family).await?.is_some_and(|device| device.is_ours) {
            exec::run("ip", &["link", "delete", tunnel::name(family)], "").await?;
        }
    }
    kernel::delete_table(tunnel::TABLE).await
}
