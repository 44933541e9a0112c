//! Addresses for LoadBalancer Services, in clusters without a cloud provider.
//!
//! The controller in this file writes them into the Services' status: the nodes' own (`nodes`), or one from the `pool`
//! (`allocate`), by the Service's `request` and the rules for `sharing`. On every node, the `announcer` holds the pool
//! addresses that it wins in the link's election among the `candidates`. The service proxy forwards the traffic in both cases.

mod allocate;
mod announcer;
mod candidates;
mod changes;
mod nodes;
mod pool;
mod request;
mod sharing;

use std::{net::IpAddr, sync::Arc, time::Duration};

use api_client::{Client, EventRecorder, Informer, Patch, Selection};
use api_types::{
    ApiObject,
    core::{LoadBalancerIngress, Node, NodeAddressType, Service, ServiceType},
    discovery::EndpointSlice,
};
use ipnet::IpNet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use self::{
    announcer::announce,
    pool::{POOL_CONDITION, POOL_CONFIG_MAP},
};
use self::{changes::Changes, pool::Pool};
use crate::{
    Error, kernel, objects,
    services::{CLUSTER_PORTS, SSH_PORT},
    settings::{self, WARN_EVERY, WarningEvents},
};

const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The reason of the event for a Service that has addresses, but not the kind that it requests.
const IGNORED: &str = "AddressRequestIgnored";

#[derive(Clone, Debug)]
pub struct Options {
    /// Ports that the nodes need themselves.
    pub reserved: Vec<u16>,
}

impl Default for Options {
    fn default() -> Self {
        Self { reserved: [&[SSH_PORT][..], &CLUSTER_PORTS].concat() }
    }
}

/// Runs the controller until `stop`. Only one process in the cluster may run it at a time, and its client must be
/// allowed to watch [`POOL_CONFIG_MAP`]. No address in `reserved` is given to a Service.
pub async fn run(client: Client, options: Options, reserved: Vec<IpNet>, stop: CancellationToken) {
    stop.run_until_cancelled(reconcile(&client, &options, &reserved)).await;
}

/// Removes the rules of [`announce`]. Its addresses expire.
pub async fn remove() -> Result<(), Error> {
    kernel::delete_table(announcer::TABLE).await
}

async fn reconcile(client: &Client, options: &Options, reserved: &[IpNet]) {
    let pools = settings::watch(client, POOL_CONFIG_MAP);
    let mut changes = Changes::new(client);
    let mut pool_changes = pools.subscribe();
    tokio::join!(changes.synced(), pools.synced());
    let mut warnings = WarningEvents::new(EventRecorder::new(client.clone(), "service-controller", ""));
    loop {
        changes.any();
        let map = pools.get(settings::NAMESPACE, POOL_CONFIG_MAP);
        let pool = map.as_deref().map(Pool::parse).unwrap_or_default();
        let plan_for = |all: &[Arc<Service>]| {
            plan(all, &changes.nodes.list(""), |service| changes.slices(service), options, (&pool, reserved))
        };
        let mut plan = plan_for(&changes.exposed_services());
        if plan.grants_more {
            // The cache may lack the last writes of an earlier leader, or one of ours that timed out.
            match client.api::<Service>().list_matching(&Selection::all(), changes::is_exposed).await {
                Ok(current) => plan = plan_for(&current.into_iter().map(Arc::new).collect::<Vec<_>>()),
                Err(error) => {
                    warn!(%error, "cannot list the load balancer addresses in use, trying again");
                    tokio::time::sleep(RETRY_AFTER).await;
                    continue;
                }
            }
        }
        let errors = map.iter().flat_map(|map| pool.errors.iter().map(move |error| (map, error)));
        let errors = errors.map(|(map, error)| (&**map as &dyn ApiObject, settings::INVALID, error.as_str()));
        let refused =
            plan.refused.iter().map(|(service, reason, message)| (&**service as _, *reason, message.as_str()));
        warnings.set(errors.chain(refused));
        if !write(client, &changes.services, &plan).await {
            tokio::time::sleep(RETRY_AFTER).await;
            continue;
        }
        tokio::select! {
            () = changes.next() => {}
            _ = pool_changes.recv() => {}
            () = tokio::time::sleep(WARN_EVERY) => {}
        }
    }
}

/// Writes the changed statuses. Returns false if the plan must be made again although no object may change.
async fn write(client: &Client, services: &Informer<Service>, plan: &Plan) -> bool {
    let mut is_done = true;
    for (old, new) in &plan.changes {
        let namespace = old.namespace();
        let name = old.name();
        let patch = Patch::merge_diff(&**old, new).with_resource_version(old.resource_version());
        match client.api::<Service>().patch_status(namespace, name, &patch).await {
            Ok(written) => {
                info!(namespace, name, addresses = ?Vec::from_iter(ingress(new)), "load balancer has addresses");
                services.reached(written.resource_version()).await;
            }
            Err(error) if error.is_not_found() || error.is_conflict() => {}
            Err(error) => {
                warn!(namespace, name, %error, "load balancer gets no address, trying again");
                is_done = false;
            }
        }
    }
    is_done
}

#[derive(Default)]
struct Plan {
    /// The Services whose status needs an update, before and after it.
    changes: Vec<(Arc<Service>, Service)>,
    /// The Services that do not get what they ask for, with the event's reason and message.
    refused: Vec<(Arc<Service>, &'static str, String)>,
    /// Whether a Service may get a pool address, or a port of a shared one, that it does not have yet.
    grants_more: bool,
}

impl Plan {
    fn assign(&mut self, service: &Arc<Service>, addresses: &[IpAddr], is_from_pool: bool) {
        let mut new = Service::clone(service);
        if !ingress(service).eq(addresses.iter().copied()) {
            let entry = |address: &IpAddr| LoadBalancerIngress { ip: (*address).into(), ..Default::default() };
            new.status.load_balancer.ingress = addresses.iter().map(entry).collect();
        }
        pool::set_mark(&mut new, is_from_pool.then(|| sharing::terms(service)));
        if new.status != service.status {
            self.changes.push((service.clone(), new));
        }
    }

    fn refuse(&mut self, service: &Arc<Service>, reason: &'static str, message: String) {
        let refusal = (service.clone(), reason, message);
        // The families of a Service come one after the other, and may fail alike.
        if self.refused.last() != Some(&refusal) {
            self.refused.push(refusal);
        }
    }
}

fn plan(
    services: &[Arc<Service>],
    nodes: &[Arc<Node>],
    slices: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
    options: &Options,
    (pool, reserved): (&Pool, &[IpNet]),
) -> Plan {
    let mut plan = Plan::default();
    for former in services.iter().filter(|service| pool::is_marked(service) && !is_ours(service)) {
        plan.assign(former, &Vec::from_iter(ingress(former)), false);
    }
    let mut ours: Vec<&Arc<Service>> = services.iter().filter(|service| is_ours(service)).collect();
    ours.sort_by_key(|service| age(service));
    let (pooled, others): (Vec<_>, Vec<_>) = ours.into_iter().partition(|service| request::uses_pool(service, pool));
    nodes::share(&mut plan, &others, nodes, slices, options);
    if !pooled.is_empty() {
        let of_nodes = nodes.iter().flat_map(|node| all_addresses(node)).map(IpNet::from);
        let reserved: Vec<IpNet> = of_nodes.chain(reserved.iter().copied()).collect();
        allocate::allocate(&mut plan, &pooled, services, pool, &reserved);
    }
    plan
}

/// Orders Services from the oldest to the youngest.
fn age(service: &Service) -> impl Ord {
    (service.metadata.creation_timestamp, service.namespace(), service.name())
}

/// A Service with a load balancer class belongs to another controller.
fn is_ours(service: &Service) -> bool {
    service.spec.type_ == ServiceType::LoadBalancer
        && service.spec.load_balancer_class.as_deref().is_none_or(str::is_empty)
        && !service.is_deleted()
}

fn ingress(service: &Service) -> impl Iterator<Item = IpAddr> {
    service.status.load_balancer.ingress.iter().filter_map(|ingress| ingress.ip.addr())
}

fn all_addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let types = [NodeAddressType::InternalIP, NodeAddressType::ExternalIP];
    types.into_iter().flat_map(|type_| objects::node_addresses(node, type_))
}
