//! Keeps a node's proxy process running and up to date while the node is chosen, and an Ingress or a Gateway of
//! ours needs a port.

mod backends;
pub(crate) mod claims;
mod link;
mod policies;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{
    Client, Delta, Key, Patch, Selection,
    metrics::{Pages, Registration},
};
use api_types::{
    ApiObject as _, Str,
    core::{Namespace, Node, Pod, Service},
    discovery::EndpointSlice,
    networking::NetworkPolicy,
};
use futures::future::BoxFuture;
use ipnet::IpNet;
use network::reachability::{self, Machines};
use serde_json::json;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};
use tracing::{info, warn};

pub use self::state::ProxyState;
use self::{
    backends::{Backends, Read},
    link::{Link, State},
    policies::LocalPolicies,
};
use crate::{
    config::Update,
    objects::{
        NODE_PORTS, NODE_STATE, NODE_VIRTUAL_IP, NODE_YIELDS_TO, Objects, SERVING, Sources, Watched, is_chosen,
        node_port_addresses,
    },
    plan::settings::NAMESPACE,
    process,
};

/// No event says that a port has become free or that the API is back, so both are polled.
const RETRY: Duration = Duration::from_secs(1);
/// The state's patch must not hold up changes of endpoints for long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// What the proxy needs to know of its node and of the cluster.
#[derive(Clone)]
pub struct Options {
    /// They get the page `ingress` while a proxy is needed.
    pub pages: Pages,
    /// The ranges of pods and Services, to which no external name may lead.
    pub ranges: Vec<IpNet>,
    /// The domain of the Services' names. One that ends in `.local` is recognized without it.
    pub cluster_domain: String,
    /// The address that this server may hold for all of them.
    pub virtual_ip: Option<IpAddr>,
    /// The machines whose endpoints get requests only if a Service has no others.
    pub avoided: watch::Receiver<Machines>,
}

/// Runs until it is dropped, which leaves the process running. `client` has the node's identity. On a server, `reader`
/// may read all Secrets; a worker has none, and reads the controller's copies.
pub fn run(
    client: Client,
    reader: Option<Client>,
    name: String,
    options: Options,
) -> BoxFuture<'static, io::Result<Infallible>> {
    Box::pin(async move {
        let mut own = OwnNode::new(client, name).await;
        own.virtual_ip = options.virtual_ip.map(|address| address.to_string());
        loop {
            let mut is_chosen = Watched::new(own.node.cache.clone()).await;
            if own.is_chosen() {
                // A worker's informers may never sync once it has lost its permissions.
                tokio::select! {
                    Err(error) = serve_when_needed(&mut own, reader.as_ref(), &options) => return Err(error),
                    () = until_chosen(&mut is_chosen, false) => {}
                }
            }
            tokio::select! {
                Err(error) = own.stay_off() => return Err(error),
                () = until_chosen(&mut is_chosen, true) => {}
            }
        }
    })
}

/// Ends the proxy process of this machine.
pub async fn remove() -> io::Result<()> {
    process::kill(&process::socket_path()?).await
}

/// Like [`remove`], and deletes the access log.
pub async fn reset() -> io::Result<()> {
    remove().await?;
    process::log::remove(process::log::DIRECTORY.as_ref())
}

/// Like [`remove`], and withdraws the Node's state: while that says `serving`, no new Service gets ports 80 and 443.
/// The controller's removal is not enough, since a node restores its state until it learns of the change.
pub fn disable(client: Client, name: String) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        remove().await?;
        OwnNode::new(client, name).await.withdraw().await;
        Ok(())
    })
}

async fn until_chosen(node: &mut Watched<Node>, wanted: bool) {
    while node.cache.list("").iter().any(|node| is_chosen(node)) != wanted {
        node.changed().await;
    }
}

struct OwnNode {
    client: Client,
    name: String,
    node: Watched<Node>,
    virtual_ip: Option<String>,
}

impl OwnNode {
    async fn new(client: Client, name: String) -> Self {
        let node = Watched::selected(&client, Selection::all().fields(format!("metadata.name={name}"))).await;
        Self { client, name, node, virtual_ip: None }
    }

    fn get(&self) -> Option<Arc<Node>> {
        self.node.cache.get("", &self.name)
    }

    fn is_chosen(&self) -> bool {
        self.get().is_some_and(|node| is_chosen(&node))
    }

    /// Returns whether the Node has this state now.
    async fn report(&self, state: &State) -> bool {
        let ports = Vec::from_iter(state.ports.iter().map(u16::to_string)).join(",");
        let state = state.summary.as_deref();
        let ports = Some(&*ports).filter(|ports| !ports.is_empty());
        let Some(node) = self.get() else { return true };
        let is_new = node.annotation(NODE_STATE) != state;
        let virtual_ip = ports.and(self.virtual_ip.as_deref());
        let mut wanted = BTreeMap::from([(NODE_STATE, state), (NODE_PORTS, ports), (NODE_VIRTUAL_IP, virtual_ip)]);
        wanted.extend(state.and_then(claims::namespace_of_pod).map(|namespace| (NODE_YIELDS_TO, Some(namespace))));
        if wanted.iter().all(|(name, value)| node.annotation(name) == *value) {
            return true;
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": wanted}}));
        let report = async {
            let node = self.client.api::<Node>().patch("", &self.name, &patch).await.ok()?;
            self.node.cache.reached(node.resource_version()).await;
            Some(())
        };
        let is_reported = matches!(timeout(REPORT_TIMEOUT, report).await, Ok(Some(())));
        match state.filter(|_| is_new) {
            Some(SERVING) if is_reported => info!("serving Ingresses on ports 80 and 443"),
            Some(cause) if is_reported => warn!("cannot serve Ingresses: {cause}"),
            _ => {}
        }
        is_reported
    }

    async fn withdraw(&self) {
        while !self.report(&State::default()).await {
            // No event says that the API server is back.
            sleep(RETRY).await;
        }
    }

    async fn stay_off(&self) -> io::Result<Infallible> {
        remove().await?;
        self.withdraw().await;
        std::future::pending().await
    }
}

async fn serve_when_needed(own: &mut OwnNode, reader: Option<&Client>, options: &Options) -> io::Result<Infallible> {
    let has_copies = reader.is_none();
    let reader = reader.unwrap_or(&own.client).clone();
    let mut objects = Objects::new(&own.client, &reader).await;
    loop {
        if objects.is_used() {
            let mut sources = Sources::new(&reader, own.client.informer(), has_copies).await;
            // An empty domain would match the aliases of any domain.
            let domain = options.cluster_domain.as_str();
            sources.cluster_domain = if domain.is_empty() { "cluster.local" } else { domain }.to_owned();
            serve(own, &mut objects, sources, options).await;
        } else {
            tokio::select! {
                Err(error) = own.stay_off() => return Err(error),
                () = objects.changed(false) => {}
            }
        }
    }
}

/// Returns when no Ingress and no Gateway is left.
async fn serve(own: &mut OwnNode, objects: &mut Objects, mut sources: Sources, options: &Options) {
    let (mut services, mut slices, mut nodes, mut pods, mut policies, mut namespace) = tokio::join!(
        Watched::<Service>::new(own.client.informer()),
        Watched::<EndpointSlice>::new(own.client.informer()),
        Watched::<Node>::new(own.client.informer()),
        Watched::<Pod>::selected(&own.client, Selection::all().fields(format!("spec.nodeName={}", own.name))),
        Watched::<NetworkPolicy>::new(own.client.informer()),
        Watched::<Namespace>::selected(&own.client, Selection::all().fields(format!("metadata.name={NAMESPACE}"))),
    );
    let service_cache = services.cache.clone();
    let slice_cache = slices.cache.clone();
    let read_service = |key: &Key| {
        let slices = slice_cache.by_index(by_service, &key.to_string());
        (service_cache.by_key(key), reachability::avoid(slices, &options.avoided.borrow()))
    };
    let mut avoided = options.avoided.clone();
    let (_page, mut scrapes) = register(&options.pages);
    let mut link = Link::new(own.get().as_ref().and_then(|node| node.annotation(NODE_STATE)));
    let mut backends = Backends::default();
    let mut needs_plan = true;
    let mut has_plan = false;
    let mut changed = BTreeSet::new();
    loop {
        let read_policies = || {
            Some(LocalPolicies {
                node: own.get()?,
                pods: pods.cache.list(""),
                policies: policies.cache.list(""),
                proxy_namespace: namespace.cache.get("", NAMESPACE),
            })
        };
        let read = || Read { service: &read_service, policies: &read_policies };
        let mut update = Update::default();
        if std::mem::take(&mut needs_plan) {
            let changes = objects.take_changes();
            if !objects.is_used() {
                return;
            }
            // Without a plan the last one stays, also one that the process has from before this start.
            if let Some(mut change) = sources.plan(objects, changes) {
                let settings = &mut change.written.config.settings;
                settings.reach.cluster.clone_from(&options.ranges);
                settings.reach.nodes = addresses(&nodes.cache.list(""));
                let node = nodes.cache.get("", &own.name);
                settings.node_port_addresses = node.iter().flat_map(|it| node_port_addresses(it)).collect();
                update = link.follow(&mut change);
                update.backends = backends.follow(change.removed_backends(), change.written.backends, read());
                has_plan = true;
            }
        }
        update.backends.extend(backends.refresh(std::mem::take(&mut changed), read()));
        let mut needs_retry = false;
        if has_plan {
            let claim = own.get().and_then(|node| claims::first(&node, &pods.cache, &service_cache));
            let state = link.apply(update, &backends, claim).await;
            needs_retry = !own.report(&state).await || state.needs_retry;
        }
        let used_slices = async {
            loop {
                let deltas = slices.changes().await;
                let owners = deltas.iter().flat_map(Delta::states).filter_map(service_of);
                let used: Vec<Key> = owners.filter(|service| backends.uses(service)).collect();
                if !used.is_empty() {
                    return used;
                }
            }
        };
        let has_aliases = !backends.aliased.is_empty();
        tokio::select! {
            () = objects.changed(false) => needs_plan = true,
            () = sources.changed() => needs_plan = true,
            used = used_slices => changed.extend(used),
            deltas = services.changes() => changed.extend(deltas.iter().map(Delta::key).filter(|key| backends.uses(key))),
            () = pods.changed_where(|pod| claims::by_pod(pod).is_some() || has_aliases) => {
                changed.extend(backends.aliased.clone());
            }
            () = policies.changed_where(|_| has_aliases) => changed.extend(backends.aliased.clone()),
            () = namespace.changed() => changed.extend(backends.aliased.clone()),
            () = nodes.changed_unless(|a, b| a.status.addresses == b.status.addresses) => needs_plan = true,
            () = own.node.changed() => changed.extend(backends.aliased.clone()),
            Ok(()) = avoided.changed() => changed.extend(backends.services().cloned()),
            () = link.ended() => {}
            Some(scrape) = scrapes.recv() => drop(scrape.send(link.metrics().await)),
            // No event says that a port has become free, or that the API server is back.
            () = sleep(RETRY), if needs_retry => {}
        }
    }
}

type Scrape = oneshot::Sender<io::Result<String>>;

/// Registers the metrics page. Scrapes wait their turn, since they use the connection that carries the updates.
fn register(pages: &Pages) -> (Registration, mpsc::Receiver<Scrape>) {
    let (scrapes, receiver) = mpsc::channel(1);
    let page = pages.register("ingress", move || {
        let scrapes = scrapes.clone();
        let (scrape, text) = oneshot::channel();
        async move {
            scrapes.send(scrape).await.map_err(|_| "no proxy process is running")?;
            Ok(text.await??)
        }
    });
    (page, receiver)
}

fn addresses(nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
    nodes.iter().flat_map(|node| &node.status.addresses).filter_map(|it| it.address.parse().ok()).collect()
}

fn service_of(slice: &EndpointSlice) -> Option<Key> {
    Some(Key::new(slice.namespace(), slice.label("kubernetes.io/service-name")?))
}

fn by_service(slice: &EndpointSlice) -> Vec<Str> {
    service_of(slice).iter().map(|service| service.to_string().into()).collect()
}
