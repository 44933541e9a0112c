//! The service proxy: who sends to a service's address reaches one of its endpoints.
//!
//! ```text
//! Service, EndpointSlices, Node ──ports──> ServicePort ──elements──> elements of the table ──Applied──> commands for nft
//! ```
//!
//! All but the last arrow and this file are pure functions.

mod applied;
mod command;
mod conntrack;
mod element;
mod endpoint;
mod health;
mod kube_proxy;
mod options;
mod port;
mod stale;
mod table;

use futures::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{Cache, Caches, Change, Client, Index, Key, Selection, resource};
use ipnet::IpNet;
use schema::{Object, ObjectExt};
use tokio::{sync::mpsc::UnboundedReceiver, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub(crate) use self::table::CONNECTION_MARK;
use self::{
    applied::{AppliedServices, Update},
    endpoint::NodeInfo,
    health::{Health, HealthCheck},
    table::{TABLE, TableSettings},
};
pub use self::{
    command::{Command, FLAGS},
    conntrack::Conntrack,
    kube_proxy::remove_kube_proxy,
    options::{NodePorts, Options},
};
use crate::{
    Error,
    kernel::{self, Family, RouteEvents, Table, exec, nft},
    retry::Retry,
};

/// The whole table is written anew so often, in case someone changed a set that is too large to be checked.
const WHOLE_EVERY: Duration = Duration::from_secs(3600);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// What marks the route to services as ours; a number that no routing daemon uses.
const ROUTE: &str = "178";

/// Serves until `stop`. The table stays: services work on while this is exchanged.
pub fn services(
    client: Client,
    caches: Arc<Caches>,
    options: Options,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        if let Some(score) = options.oom_score_adj
            && let Err(error) = std::fs::write("/proc/self/oom_score_adj", score.to_string())
        {
            warn!(%error, "cannot set oom-score-adj");
        }
        if options.init_only {
            if !kernel::sysctl::exists("net/netfilter/nf_conntrack_max") {
                exec::run("modprobe", &["nf_conntrack"], "").await?;
            }
            return options.conntrack.apply();
        }
        let health = Arc::new(Health::default());
        // As with kube-proxy, services matter more than who watches them.
        let _servers = match health.listen(options.healthz, options.metrics).await {
            Ok(servers) => servers,
            Err(error) if options.must_listen => return Err(error),
            Err(error) => {
                warn!(%error, "the service proxy's health is not served");
                JoinSet::new()
            }
        };
        let proxy = Proxy::new(client, &caches, options, health, RouteEvents::subscribe()?);
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            done = proxy.run() => done,
        }
    })
}

/// Takes the table away, and the route to services.
pub async fn remove_services() -> Result<(), Error> {
    for family in Family::available() {
        exec::run("ip", &[family.ip_option(), "route", "flush", "proto", ROUTE], "").await?;
    }
    nft::apply(&nft::delete_table(TABLE)).await
}

struct Proxy {
    options: Options,
    families: Vec<Family>,
    services: Arc<Cache>,
    slices: Arc<Cache>,
    slices_of: Index,
    /// This node alone.
    node: Cache,
    view: NodeInfo,
    applied: AppliedServices,
    checks: BTreeMap<Key, HealthCheck>,
    health: Arc<Health>,
    table: Table,
    events: RouteEvents,
    tuning: Retry,
}

impl Proxy {
    fn new(client: Client, caches: &Caches, options: Options, health: Arc<Health>, events: RouteEvents) -> Self {
        let slices = caches.of(&resource::ENDPOINT_SLICES);
        let own_node = Selection::all().fields(format!("metadata.name={}", options.node));
        Self {
            families: Family::ALL.into_iter().filter(|family| family.is_available()).collect(),
            services: caches.of(&resource::SERVICES),
            slices_of: slices.index(|slice| service_of(slice).map(|key| key.to_string()).into_iter().collect()),
            slices,
            node: Cache::start(client, resource::NODES, own_node),
            view: NodeInfo::default(),
            applied: AppliedServices::default(),
            checks: BTreeMap::new(),
            health,
            table: Table::new(TABLE),
            events,
            tuning: Retry::default(),
            options,
        }
    }

    async fn run(mut self) -> Result<(), Error> {
        let mut services = self.services.subscribe();
        let mut slices = self.slices.subscribe();
        let mut node = self.node.subscribe();
        tokio::join!(self.services.synced(), self.slices.synced(), self.node.synced());
        info!("proxying services");
        let mut changed = BTreeSet::new();
        // When the whole table is due.
        let mut whole = Instant::now();
        let mut kernel_checks = kernel::checks();
        loop {
            drain(&mut services, |change| changed.insert(change.key()));
            drain(&mut slices, |change| {
                changed.extend(service_of(change.object()));
                true
            });
            if drain(&mut node, |_| true) && self.look_around() {
                whole = Instant::now();
            }
            let (start, anew) = (Instant::now(), whole <= Instant::now() || !self.table.is_intact().await);
            self.health.queued(&self.families);
            let checks = self.checks.clone();
            let done = if anew {
                whole = start + WHOLE_EVERY;
                changed.clear();
                self.whole().await
            } else {
                self.apply(std::mem::take(&mut changed)).await.map(|requeue| changed.extend(requeue))
            };
            if let Err(error) = done {
                self.health.failed(&self.families);
                warn!(%error, "services not proxied as they should be, trying again");
                whole = Instant::now() + RETRY_AFTER;
                tokio::time::sleep_until(whole).await;
                continue;
            }
            if !changed.is_empty() {
                continue;
            }
            self.health.synced(&self.families, start.elapsed(), anew);
            for family in &self.families {
                let (internal, external) = self.applied.no_local_endpoints(*family);
                self.health.without_endpoints(*family, internal, external);
            }
            if anew || checks != self.checks {
                self.health.set_checks(&self.checks, &self.view.node_port_addresses).await;
            }
            tokio::time::sleep(self.options.pause).await;
            loop {
                tokio::select! {
                    Some(change) = services.recv() => drop(changed.insert(change.key())),
                    Some(change) = slices.recv() => changed.extend(service_of(change.object())),
                    Some(_) = node.recv() => if self.look_around() { whole = Instant::now(); },
                    () = tokio::time::sleep_until(whole) => {}
                    _ = kernel_checks.tick() => {
                        if self.check_kernel().await {
                            continue;
                        }
                        whole = Instant::now();
                    }
                }
                break;
            }
        }
    }

    /// Restores the settings and the route. Returns whether the table can stay as it is.
    async fn check_kernel(&mut self) -> bool {
        if !self.table.is_intact().await {
            return false;
        }
        self.tune().await;
        if !self.events.any(&[]) {
            return true;
        }
        self.lead_to_services().await;
        !self.look_around()
    }

    /// After the table is written, since that loads the kernel's module.
    async fn tune(&mut self) {
        self.tuning.run("connection tracking is not tuned", async { self.options.conntrack.apply() }).await;
    }

    /// Whether what services depend on beyond themselves is another than before.
    fn look_around(&mut self) -> bool {
        let node = self.node.get("", &self.options.node);
        self.health.node(node.as_deref());
        let Some(node) = node else { return false };
        let node_port_addresses = match &self.options.node_ports {
            NodePorts::Primary => node_addresses(&node),
            NodePorts::Within(ranges) => own_addresses(ranges),
        };
        let zone = node.label("topology.kubernetes.io/zone").unwrap_or_default().to_owned();
        let view = NodeInfo { name: self.options.node.clone(), zone, node_port_addresses };
        let changed = view != self.view;
        self.view = view;
        changed
    }

    async fn whole(&mut self) -> Result<(), Error> {
        self.view.name.clone_from(&self.options.node);
        self.applied = AppliedServices::default();
        self.checks.clear();
        let all = self.services.list("").iter().map(|service| Key::of(service)).collect();
        let mut requeue = self.plan(all).requeue;
        while !requeue.is_empty() {
            requeue = self.plan(requeue.into_iter().collect()).requeue;
        }
        let settings = TableSettings {
            pods: self.options.pod_ranges.clone(),
            services: self.options.service_ranges.clone(),
            masquerade_all: self.options.masquerade_all,
        };
        let update = self.applied.full_sync(&self.families, &settings);
        if let Err(error) = self.table.apply(&update.commands).await {
            let Error::Refused { program: "nft", message } = error else { return Err(error) };
            // Left by another version, whose sets look different.
            info!(message, "replacing the table of services");
            remove_services().await?;
            self.table.apply(&update.commands).await?;
        }
        self.tune().await;
        // Only now that our table has taken over.
        if std::mem::take(&mut self.options.replaces_kube_proxy)
            && let Err(error) = remove_kube_proxy().await
        {
            warn!(%error, "kube-proxy's rules are still there and may send traffic to old endpoints");
        }
        forget(&update).await;
        self.lead_to_services().await;
        Ok(())
    }

    /// Without a route the kernel refuses the node's own connections before the table sees them. Any will do, as the
    /// endpoint's address decides anew; only the address that the node speaks from must be right.
    async fn lead_to_services(&self) {
        for range in &self.options.service_ranges {
            let family = if range.addr().is_ipv4() { "-4" } else { "-6" };
            let some = range.hosts().next().unwrap_or(range.addr()).to_string();
            if exec::run("ip", &[family, "route", "get", &some], "").await.is_ok() {
                continue;
            }
            let own = self.node.get("", &self.options.node).map_or_else(Vec::new, |node| node_addresses(&node));
            let Some(own) = own.into_iter().find(|own| own.is_ipv4() == range.addr().is_ipv4()) else { continue };
            let (range, own) = (range.trunc().to_string(), own.to_string());
            let route = [family, "route", "replace", &range, "dev", "lo", "src", &own, "proto", ROUTE];
            if let Err(error) = exec::run("ip", &route, "").await {
                warn!(%error, "the node itself cannot reach services");
            }
        }
    }

    /// Returns what to look at again.
    async fn apply(&mut self, changed: BTreeSet<Key>) -> Result<Vec<Key>, Error> {
        if changed.is_empty() {
            return Ok(Vec::new());
        }
        let update = self.plan(changed);
        if !update.commands.is_empty() {
            self.table.apply(&update.commands).await?;
        }
        forget(&update).await;
        Ok(update.requeue)
    }

    fn plan(&mut self, changed: BTreeSet<Key>) -> Update {
        let mut ports = |key: Key| {
            let slices = self.slices_of.get(&key.to_string());
            let service = self.services.by_key(&key);
            match service.as_ref().and_then(|service| health::check(service, &slices, &self.view.name)) {
                Some(check) => drop(self.checks.insert(key.clone(), check)),
                None => drop(self.checks.remove(&key)),
            }
            let mut ports = service.map_or_else(Vec::new, |service| port::ports(&service, &slices, &self.view));
            ports.retain(|port| self.families.contains(&Family::of(port.cluster.address)));
            (key, ports)
        };
        let changes: BTreeMap<_, _> = changed.into_iter().map(&mut ports).collect();
        self.applied.change(changes)
    }
}

async fn forget(update: &Update) {
    if !update.stale_flows.is_empty()
        && let Err(error) = stale::delete_flows(&update.stale_flows).await
    {
        warn!(%error, "UDP clients of services may wait for endpoints that are gone");
    }
    if !update.stale_sessions.is_empty()
        && let Err(error) = stale::delete_sessions(&update.stale_sessions).await
    {
        warn!(%error, "clients may stay with endpoints that are gone");
    }
}

/// Whether any of what is there already matters to `take`.
fn drain(changes: &mut UnboundedReceiver<Change>, mut take: impl FnMut(Change) -> bool) -> bool {
    let mut any = false;
    while let Ok(change) = changes.try_recv() {
        any |= take(change);
    }
    any
}

/// Of which service an EndpointSlice is.
pub fn service_of(slice: &Object) -> Option<Key> {
    Some(Key::new(slice.namespace(), slice.label("kubernetes.io/service-name")?))
}

fn node_addresses(node: &Object) -> Vec<IpAddr> {
    let addresses = node.items("/status/addresses").iter().filter(|address| address["type"] == "InternalIP");
    addresses.filter_map(|address| address.text("/address").parse().ok()).collect()
}

fn own_addresses(ranges: &[IpNet]) -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_else(|error| {
        warn!(%error, "node ports do not answer: the node's addresses cannot be read");
        Vec::new()
    });
    let addresses = interfaces.into_iter().filter(|interface| !interface.is_loopback()).map(|interface| interface.ip());
    let mut addresses: Vec<IpAddr> =
        addresses.filter(|address| ranges.iter().any(|range| range.contains(address))).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}
