//! The proxy's sync loop: it applies changes of Services to the table, and restores what other programs remove.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{Client, Delta, EventRecorder, Informer, Key, Kind, Selection};
use api_types::{
    ApiObject,
    core::{Node, NodeAddressType, Service},
    discovery::EndpointSlice,
};
use futures::future::OptionFuture;
use host::failures::Tracker;
use ipnet::IpNet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{
    PART,
    applied::{AppliedServices, Update},
    endpoint::NodeInfo,
    health::{self, Health, HealthCheck},
    kube_proxy::remove_kube_proxy,
    options::{NodePorts, Options},
    port::{self, ServicePort},
    reserved::{self, Reserved},
    stale,
    table::{TABLE, TableSettings},
};
use crate::{
    Error,
    budget::{self, Budget},
    kernel::{self, Family, RouteEvents, Table, exec},
    objects,
    reachability::{self, Machines},
    retry::Retry,
};

/// The whole table is rewritten at this interval, in case another program changed a set that is too large to check.
const FULL_SYNC_EVERY: Duration = Duration::from_secs(3600);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The protocol number that marks the route to the Service range as ours. No routing daemon uses it.
pub const ROUTE_PROTOCOL: &str = "178";
/// After a backlog of this many deltas, all Services are compared with the table. A subscription that is so far behind
/// omits objects that were created and deleted meanwhile, although a sync may have read them from the cache.
const LONG_BACKLOG: usize = 4096;
/// The most that the Services of one namespace may cost, as [`port::cost`] counts.
const NAMESPACE_LIMIT: usize = 500_000;

/// A Service, unless it is deleted, and its EndpointSlices.
type Objects = (Option<Arc<Service>>, Vec<Arc<EndpointSlice>>);

/// Removes the proxy's table and the route to the Service range.
pub async fn remove_services() -> Result<(), Error> {
    for family in Family::available() {
        exec::run("ip", &[family.ip_option(), "route", "flush", "proto", ROUTE_PROTOCOL], "").await?;
    }
    kernel::delete_table(TABLE).await
}

pub struct Proxier {
    options: Options,
    families: Vec<Family>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    /// This informer has only this node's Node, so that a proxy in a process of its own does not cache all Nodes.
    node: Informer<Node>,
    node_info: NodeInfo,
    /// All Nodes, if ports are reserved.
    nodes: Option<Informer<Node>>,
    reserved: Reserved,
    avoided: Machines,
    applied: AppliedServices,
    budget: Budget<NAMESPACE_LIMIT>,
    events: EventRecorder,
    health_checks: BTreeMap<Key, HealthCheck>,
    health_checks_changed: bool,
    health: Arc<Health>,
    table: Table,
    route_events: RouteEvents,
    conntrack_retry: Retry,
    cleanup: stale::Cleanup,
}

impl Proxier {
    pub fn new(client: Client, options: Options, health: Arc<Health>, route_events: RouteEvents) -> Self {
        let own_node = Selection::all().fields(format!("metadata.name={}", options.node));
        Self {
            families: Family::available().collect(),
            services: client.informer(),
            slices: client.informer(),
            events: EventRecorder::new(client.clone(), "kube-proxy", &options.node),
            nodes: options.reserves_ports.then(|| client.informer()),
            reserved: Reserved::default(),
            avoided: Machines::new(),
            node: Informer::start(client, own_node),
            node_info: NodeInfo { name: options.node.clone(), ..NodeInfo::default() },
            applied: AppliedServices::default(),
            budget: Budget::default(),
            health_checks: BTreeMap::new(),
            health_checks_changed: false,
            health,
            table: Table::new(TABLE),
            route_events,
            conntrack_retry: Retry::new(PART),
            cleanup: stale::Cleanup::default(),
            options,
        }
    }

    /// Never returns.
    pub async fn run(mut self) {
        let mut services = self.services.subscribe();
        let mut slices = self.slices.subscribe();
        let mut node = self.node.subscribe();
        tokio::join!(self.services.synced(), self.slices.synced(), self.node.synced());
        OptionFuture::from(self.nodes.as_ref().map(Informer::synced)).await;
        info!("proxying services");
        let mut changed = BTreeSet::new();
        let mut next_full_sync = Instant::now();
        let mut kernel_checks = kernel::checks();
        let tracker = Tracker::new(PART);
        loop {
            let mut backlog = 0;
            while let Some(delta) = services.try_recv() {
                changed.insert(delta.key());
                backlog += 1;
            }
            while let Some(delta) = slices.try_recv() {
                self.health.metrics.slice_changed(&delta);
                changed.extend(affected_services(&delta));
                backlog += 1;
            }
            if backlog >= LONG_BACKLOG {
                changed.extend(self.all_services().into_iter().chain(self.applied.keys().cloned()));
            }
            if std::iter::from_fn(|| node.try_recv()).count() > 0 && self.refresh_node_info() {
                next_full_sync = Instant::now();
            }
            changed.extend(self.refresh_avoided());
            let start = Instant::now();
            self.health.queued(&self.families);
            let mut is_full_sync = next_full_sync <= start;
            let mut result = Ok(());
            if !is_full_sync {
                result = self.partial_sync(&mut changed).await.map(|is_applied| is_full_sync = !is_applied);
            }
            if is_full_sync {
                next_full_sync = start + FULL_SYNC_EVERY;
                changed.clear();
                result = self.full_sync().await;
            }
            if let Err(error) = result {
                self.health.metrics.failed(&self.families);
                warn!(%error, "cannot sync the proxy's rules, trying again");
                tracker.failed(format!("the rules for Services are not up to date: {error}"));
                next_full_sync = Instant::now() + RETRY_AFTER;
                tokio::time::sleep_until(next_full_sync).await;
                continue;
            }
            tracker.succeeded();
            if let Some(pause) = self.cleanup.retry_after {
                next_full_sync = next_full_sync.min(Instant::now() + pause);
            }
            if !changed.is_empty() {
                continue;
            }
            self.health.synced(&self.families, start.elapsed(), is_full_sync);
            for family in &self.families {
                let (internal, external) = self.applied.no_local_endpoints(*family);
                self.health.metrics.without_endpoints(*family, internal, external);
            }
            if std::mem::take(&mut self.health_checks_changed) || is_full_sync {
                self.health.set_checks(&self.health_checks, &self.node_info.node_port_addresses);
            }
            // Even an empty sleep lasts until the timer's next millisecond.
            if !self.options.pause.is_zero() {
                tokio::time::sleep(self.options.pause).await;
            }
            loop {
                tokio::select! {
                    delta = services.recv() => drop(changed.insert(delta.key())),
                    delta = slices.recv() => {
                        self.health.metrics.slice_changed(&delta);
                        changed.extend(affected_services(&delta));
                    }
                    _ = node.recv() => if self.refresh_node_info() { next_full_sync = Instant::now(); },
                    () = tokio::time::sleep_until(next_full_sync) => {}
                    Ok(()) = self.options.has_balancer.changed() => {
                        self.refresh_node_info();
                        next_full_sync = Instant::now();
                    }
                    Ok(()) = self.options.avoided.changed() => {}
                    _ = kernel_checks.tick() => {
                        changed.extend(self.refresh_reserved());
                        if !self.check_kernel().await {
                            next_full_sync = Instant::now();
                        } else if changed.is_empty() {
                            continue;
                        }
                    }
                }
                break;
            }
        }
    }

    fn all_services(&self) -> Vec<Key> {
        self.services.list("").iter().map(|service| Key::from_object(&**service)).collect()
    }

    /// Restores the conntrack settings and the route. Returns whether the table can stay as it is.
    async fn check_kernel(&mut self) -> bool {
        if !self.table.is_intact().await {
            return false;
        }
        self.tune_conntrack().await;
        if !self.route_events.any(&[]) {
            return true;
        }
        self.ensure_service_routes().await;
        !self.refresh_node_info()
    }

    /// The settings exist only once the table has been written, which loads the kernel module.
    async fn tune_conntrack(&mut self) {
        self.conntrack_retry.run("connection tracking is not tuned", async { self.options.conntrack.apply() }).await;
    }

    /// Returns whether the node's properties have changed, which may affect every Service.
    fn refresh_node_info(&mut self) -> bool {
        let node = self.node.get("", &self.options.node);
        self.health.node(node.as_deref());
        let Some(node) = node else { return false };
        let node_port_addresses = match &self.options.node_ports {
            NodePorts::Primary => objects::node_addresses(&node, NodeAddressType::InternalIP).collect(),
            NodePorts::Within(ranges) => interface_addresses(ranges),
        };
        let zone = node.label("topology.kubernetes.io/zone").unwrap_or_default().to_owned();
        let has_balancer = *self.options.has_balancer.borrow();
        let node_info = NodeInfo { name: self.options.node.clone(), zone, node_port_addresses, has_balancer };
        let has_changed = node_info != self.node_info;
        self.node_info = node_info;
        has_changed
    }

    /// Returns the Services that have endpoints on the machines whose state has changed.
    fn refresh_avoided(&mut self) -> Vec<Key> {
        let avoided = self.options.avoided.borrow_and_update().clone();
        let changed = &std::mem::replace(&mut self.avoided, avoided) ^ &self.avoided;
        if changed.is_empty() {
            return Vec::new();
        }
        let slices = self.slices.list("");
        let affected = slices.iter().filter(|slice| reachability::has_endpoint_on(slice, &changed));
        affected.filter_map(|slice| objects::service_key(slice)).collect()
    }

    /// Returns the Services that a change of the reserved ports may affect.
    fn refresh_reserved(&mut self) -> Vec<Key> {
        let Some(nodes) = &self.nodes else { return Vec::new() };
        let services = reserved::services_with_external_ips(&self.services);
        if services.is_empty() {
            return Vec::new();
        }
        let everywhere = Family::ALL.map(|family| IpNet::new_assert(family.unspecified(), 0));
        let api_servers = objects::service_slices(&self.slices, "default", "kubernetes");
        let reserved = Reserved::new(&nodes.list(""), interface_addresses(&everywhere), &api_servers);
        let has_changed = std::mem::replace(&mut self.reserved, reserved) != self.reserved;
        services.iter().filter(|_| has_changed).map(|service| Key::from_object(&**service)).collect()
    }

    async fn full_sync(&mut self) -> Result<(), Error> {
        self.applied = AppliedServices::default();
        self.health_checks.clear();
        let mut update = Update::default();
        self.budget = Budget::default();
        let mut plans = BTreeMap::new();
        for (key, objects) in self.read(self.all_services().into_iter().collect()).await {
            let ports = self.plan(&key, objects);
            plans.insert(key, ports);
            tokio::task::consume_budget().await;
        }
        self.applied.claim_frontends(&plans);
        for (key, ports) in plans {
            self.applied.load(key, ports, &mut update);
            tokio::task::consume_budget().await;
        }
        self.rewrite_table().await?;
        self.tune_conntrack().await;
        // kube-proxy's rules are removed only after ours have taken over, so that no traffic is lost.
        if std::mem::take(&mut self.options.replaces_kube_proxy)
            && let Err(error) = remove_kube_proxy().await
        {
            warn!(%error, "kube-proxy's rules are still there and may send traffic to old endpoints");
        }
        self.cleanup.after_full_sync(stale::delete(update.stale_flows, update.stale_sessions).await);
        self.ensure_service_routes().await;
        Ok(())
    }

    /// The old elements serve until the new ones replace them in one transaction, so a restart loses no packet.
    async fn rewrite_table(&mut self) -> Result<(), Error> {
        let settings = TableSettings {
            pods: self.options.pod_ranges.clone(),
            services: self.options.service_ranges.clone(),
            masquerade_all: self.options.masquerade_all,
        };
        let commands = self.applied.rules(&self.families, &settings);
        let elements = || self.applied.elements();
        match self.table.rewrite(&commands, elements).await {
            // The table may be that of another version, whose sets have other types. Its sessions go with it.
            Err(error @ Error::Nftables { .. }) => {
                info!(%error, "replacing the table of services");
                self.table.replace(&commands, elements).await
            }
            written => written,
        }
    }

    /// Leaves in `changed` the Services that need another sync. Returns false if a full sync is needed instead.
    async fn partial_sync(&mut self, changed: &mut BTreeSet<Key>) -> Result<bool, Error> {
        let mut changes = BTreeMap::new();
        for (key, objects) in self.read(std::mem::take(changed)).await {
            let ports = self.plan(&key, objects);
            changes.insert(key, ports);
        }
        let update = self.applied.change(changes);
        if !self.table.update(&update.transaction).await? {
            return Ok(false);
        }
        self.cleanup.after_partial_sync(stale::delete(update.stale_flows, update.stale_sessions).await);
        changed.extend(update.requeue);
        Ok(true)
    }

    /// Reads these Services, and those that their costs push over the namespace's limit or back under it.
    async fn read(&mut self, mut keys: BTreeSet<Key>) -> BTreeMap<Key, Objects> {
        let mut read = BTreeMap::new();
        let mut is_refreshed = false;
        while let Some(key) = keys.pop_first() {
            let mut slices = objects::service_slices(&self.slices, &key.namespace, &key.name);
            slices.retain(|slice| slice.label(objects::HEADLESS_LABEL).is_none());
            let service = self.services.by_key(&key);
            if service.as_ref().is_some_and(|service| !service.spec.external_ips.is_empty()) && !is_refreshed {
                is_refreshed = true;
                keys.extend(self.refresh_reserved().into_iter().filter(|other| *other != key));
            }
            let cost = service.as_ref().map_or(0, |service| port::cost(service, &slices));
            keys.extend(self.budget.set(&key, cost).into_iter().filter(|other| !read.contains_key(other)));
            read.insert(key, (service, slices));
            tokio::task::consume_budget().await;
        }
        read
    }

    /// Returns a Service's ports, and records its health check.
    fn plan(&mut self, key: &Key, (mut service, slices): Objects) -> Vec<ServicePort> {
        if let Some(refused) = service.take_if(|_| self.budget.refuses(key)) {
            let message = format!(
                "it is not proxied: a namespace may have {NAMESPACE_LIMIT} combinations of a port, an address and an endpoint"
            );
            self.events.record(&*refused, Kind::Warning, budget::REASON, message);
        }
        let check = service.as_ref().and_then(|service| health::check(service, &slices, &self.node_info.name));
        self.health_checks_changed |= self.health_checks.get(key) != check.as_ref();
        match check {
            Some(check) => drop(self.health_checks.insert(key.clone(), check)),
            None => drop(self.health_checks.remove(key)),
        }
        let Some(service) = service else { return Vec::new() };
        let mut ports = port::ports(&service, &reachability::avoid(slices, &self.avoided), &self.node_info);
        ports.retain(|port| self.families.contains(&Family::of(port.cluster.address)));
        for port in &mut ports {
            // Some cluster IPs are not proxied, so nothing else keeps them from being taken. The DNS server has one.
            port.remove_external_ips(|it| self.options.service_ranges.iter().any(|range| range.contains(&it.address)));
            port.remove_external_ips(|frontend| {
                let Some(message) = self.reserved.refusal(frontend) else { return false };
                self.events.record(&*service, Kind::Warning, "PortUnavailable", message);
                true
            });
        }
        ports
    }

    /// Without a route to the Service range, the kernel refuses the node's own connections before the table sees them.
    /// Any route will do, because the packet is routed again after DNAT. Only its source address must be right.
    async fn ensure_service_routes(&self) {
        for range in &self.options.service_ranges {
            let family = Family::of(range.addr());
            let probe = range.hosts().next().unwrap_or(range.addr()).to_string();
            if exec::run("ip", &[family.ip_option(), "route", "get", &probe], "").await.is_ok() {
                continue;
            }
            let Some(node) = self.node.get("", &self.options.node) else { continue };
            let mut addresses = objects::node_addresses(&node, NodeAddressType::InternalIP);
            let Some(source) = addresses.find(|address| Family::of(*address) == family) else { continue };
            // The kernel turns an IPv6 route through `lo` into one that refuses.
            let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
            let uplink = interfaces.iter().find(|interface| family == Family::V6 && interface.ip() == source);
            let device = uplink.map_or("lo", |interface| &interface.name);
            let range = range.trunc().to_string();
            let source = source.to_string();
            let route = [
                family.ip_option(),
                "route",
                "replace",
                &range,
                "dev",
                device,
                "src",
                &source,
                "proto",
                ROUTE_PROTOCOL,
            ];
            if let Err(error) = exec::run("ip", &route, "").await {
                warn!(%error, "the node itself cannot reach services");
            }
        }
    }
}

/// A slice whose label has changed affects the Service that it left, too.
fn affected_services(delta: &Delta<EndpointSlice>) -> impl Iterator<Item = Key> {
    delta.states().filter_map(objects::service_key)
}

/// Returns the addresses of the node's interfaces that are in these ranges, except those of the loopback interface.
fn interface_addresses(ranges: &[IpNet]) -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_else(|error| {
        warn!(%error, "cannot read the node's addresses, so node ports are not served");
        Vec::new()
    });
    let addresses = interfaces.into_iter().filter(|interface| !interface.is_loopback()).map(|interface| interface.ip());
    let mut addresses: Vec<IpAddr> =
        addresses.filter(|address| ranges.iter().any(|range| range.contains(address))).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
