//! Keeps a node's proxy process running and up to date while the node is chosen, an Ingress of ours exists, and nothing
//! else has the ports.

pub(crate) mod claims;
mod link;

use std::{collections::HashSet, convert::Infallible, io, sync::Arc, time::Duration};

use api_client::{Client, Key, Patch, Selection};
use api_types::{
    ApiObject as _, Str,
    core::{Node, Pod, Service},
    discovery::EndpointSlice,
};
use futures::future::BoxFuture;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::link::Link;
use crate::{
    config::Update,
    objects::{Ingresses, NODE_STATE, SERVING, Sources, Watched, is_chosen},
    plan::{Plan, backends},
    process,
};

/// No event says that a port has become free or that the API is back, so both are polled.
const RETRY: Duration = Duration::from_secs(1);
/// How long the ports must stay free after another program had them. It may only be restarting.
const FREE_FOR: Duration = Duration::from_secs(10);
/// The same if it had them before this start. After a reboot it may start much later than we do.
const FREE_FOR_AFTER_START: Duration = Duration::from_secs(300);
/// The state's patch must not hold up changes of endpoints for long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until it is dropped, which leaves the process running. `client` has the node's identity. On a server, `reader`
/// may read all Secrets; a worker has none, and reads the controller's copies.
pub fn run(client: Client, reader: Option<Client>, name: String) -> BoxFuture<'static, io::Result<Infallible>> {
    Box::pin(async move {
        let mut own = OwnNode::new(client, name).await;
        loop {
            let mut is_chosen = Watched::new(own.node.cache.clone()).await;
            if own.is_chosen() {
                // A worker's informers may never sync once it has lost its permissions.
                tokio::select! {
                    Err(error) = serve_when_needed(&mut own, reader.as_ref()) => return Err(error),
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
}

impl OwnNode {
    async fn new(client: Client, name: String) -> Self {
        let node = Watched::selected(&client, Selection::all().fields(format!("metadata.name={name}"))).await;
        Self { client, name, node }
    }

    fn get(&self) -> Option<Arc<Node>> {
        self.node.cache.get("", &self.name)
    }

    fn is_chosen(&self) -> bool {
        self.get().is_some_and(|node| is_chosen(&node))
    }

    /// Returns whether the Node has this state now.
    async fn report(&self, state: Option<&str>) -> bool {
        if self.get().is_none_or(|node| node.annotation(NODE_STATE) == state) {
            return true;
        }
        let patch = Patch::Merge(json!({"metadata": {"annotations": {NODE_STATE: state}}}));
        let report = async {
            let node = self.client.api::<Node>().patch("", &self.name, &patch).await.ok()?;
            self.node.cache.reached(node.resource_version()).await;
            Some(())
        };
        let is_reported = matches!(timeout(REPORT_TIMEOUT, report).await, Ok(Some(())));
        match state {
            Some(SERVING) if is_reported => info!("serving Ingresses on ports 80 and 443"),
            Some(cause) if is_reported => warn!("cannot serve Ingresses: {cause}"),
            _ => {}
        }
        is_reported
    }

    async fn withdraw(&self) {
        while !self.report(None).await {
            sleep(RETRY).await;
        }
    }

    async fn stay_off(&self) -> io::Result<Infallible> {
        remove().await?;
        self.withdraw().await;
        std::future::pending().await
    }
}

async fn serve_when_needed(own: &mut OwnNode, reader: Option<&Client>) -> io::Result<Infallible> {
    let mut ingresses = Ingresses::new(&own.client).await;
    loop {
        if ingresses.ours().is_empty() {
            tokio::select! {
                Err(error) = own.stay_off() => return Err(error),
                () = ingresses.changed() => {}
            }
        } else {
            let sources = Sources::new(reader.unwrap_or(&own.client), reader.is_none()).await;
            serve(own, &mut ingresses, sources).await?;
        }
    }
}

/// Returns when no Ingress is left.
async fn serve(own: &mut OwnNode, ingresses: &mut Ingresses, mut sources: Sources) -> io::Result<()> {
    let (mut services, mut slices, mut pods) = tokio::join!(
        Watched::<Service>::new(own.client.informer()),
        Watched::<EndpointSlice>::new(own.client.informer()),
        Watched::<Pod>::selected(&own.client, Selection::all().fields(format!("spec.nodeName={}", own.name))),
    );
    let earlier = own.get().and_then(|node| node.annotation(NODE_STATE).map(str::to_owned));
    let taken = earlier.filter(|state| state.starts_with(process::IN_USE));
    let mut proxy = Proxy { link: None, taken: taken.map(|cause| (Instant::now() + FREE_FOR_AFTER_START, cause)) };
    while !ingresses.ours().is_empty() {
        let mut plan = sources.plan(ingresses);
        let mut config = Update { routing: Some(std::mem::take(&mut plan.routing)), backends: None };
        let used: HashSet<&Key> = plan.ports.values().map(|port| &port.service).collect();
        let is_used = |slice: &EndpointSlice| service_of(slice).is_some_and(|service| used.contains(&service));
        loop {
            resolve(&plan, &services, &slices, &mut config);
            let claim = pods.cache.list("").iter().find_map(|pod| claims::by_pod(pod)).or_else(|| {
                let node = own.get()?;
                services.cache.list("").iter().find_map(|service| claims::by_service(service, &node))
            });
            let state = match claim {
                Some(claim) => proxy.stop().await.map(|()| claim)?,
                None => proxy.apply(&config).await.map_or_else(|error| error.to_string(), |()| SERVING.to_owned()),
            };
            let is_settled = own.report(Some(&state)).await && state == SERVING;
            tokio::select! {
                () = ingresses.changed() => break,
                () = sources.changed() => break,
                () = slices.changed_where(is_used) => {}
                () = services.changed() => {}
                () = pods.changed_where(|pod| claims::by_pod(pod).is_some()) => {}
                () = own.node.changed() => {}
                () = proxy.ended() => {}
                () = sleep(RETRY), if !is_settled => {}
            }
        }
    }
    Ok(())
}

fn service_of(slice: &EndpointSlice) -> Option<Key> {
    Some(Key::new(slice.namespace(), slice.label("kubernetes.io/service-name")?))
}

fn resolve(plan: &Plan, services: &Watched<Service>, slices: &Watched<EndpointSlice>, config: &mut Update) {
    fn by_service(slice: &EndpointSlice) -> Vec<Str> {
        service_of(slice).iter().map(|service| service.to_string().into()).collect()
    }
    let read = |key: &Key| Some((services.cache.by_key(key)?, slices.cache.by_index(by_service, &key.to_string())));
    config.backends = Some(backends::resolve(&plan.ports, read));
}

struct Proxy {
    link: Option<Link>,
    /// Until when the ports are left to another program, and the error that said that it had them.
    taken: Option<(Instant, String)>,
}

impl Proxy {
    async fn apply(&mut self, config: &Update) -> io::Result<()> {
        let mut link = match self.link.take() {
            Some(link) => link,
            None => {
                if !Link::has_process().await? {
                    self.check_ports()?;
                }
                Link::open(config).await?
            }
        };
        link.send(config).await?;
        self.link = Some(link);
        Ok(())
    }

    fn check_ports(&mut self) -> io::Result<()> {
        if let Err(error) = process::check_ports() {
            self.taken = Some((Instant::now() + FREE_FOR, error.to_string()));
        }
        match &self.taken {
            Some((until, cause)) if Instant::now() < *until => Err(io::Error::other(cause.clone())),
            _ => Ok(()),
        }
    }

    async fn stop(&mut self) -> io::Result<()> {
        self.link = None;
        remove().await
    }

    /// Waits for the end of a running process, and a moment longer, in which the kernel closes its ports.
    async fn ended(&mut self) {
        let Some(link) = &mut self.link else { return std::future::pending().await };
        link.closed().await;
        sleep(Duration::from_millis(200)).await;
        self.link = None;
    }
}
