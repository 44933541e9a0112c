//! Enforces NetworkPolicies for the pods of this node. The rules have their own table, so they hold with any proxy.
//!
//! Connections that exist when a policy is created continue. The node itself always reaches its pods. While any policy
//! exists, the pods' bridge carries only the addresses of known pods, and `sources` ties each to its pod.
//!
//! ```text
//! deltas ──cluster──> changed addresses and policies ──plan──> transaction ──applied──> kernel
//! ```
//!
//! `rules` translates one policy, `selector` finds the policies and sets that concern a pod, and `gate` makes the
//! kubelet wait until a pod's rules are in the kernel. `verdict` says what the rules do with one packet, for
//! `rudder why`. `proxy` makes the built-in Ingress proxy count as a pod.

mod applied;
mod blocks;
mod cluster;
mod counted;
mod gate;
mod plan;
mod ports;
mod proxy;
mod rules;
mod selector;
mod sources;
#[cfg(test)]
mod tests;
mod verdict;

use std::{net::IpAddr, time::Duration};

use api_client::{Client, Delta, EventRecorder, Kind, Subscription};
use api_types::{
    ApiObject,
    core::{Namespace, Node},
    networking::NetworkPolicy,
};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::{
    applied::AppliedRules,
    cluster::{Cluster, NAMESPACE_LIMIT},
};
pub use self::{
    gate::Gate,
    proxy::{INGRESS_PROXY_TTL, ingress_proxy_addresses, ingress_proxy_pod},
    rules::{Direction, dns_server_pod},
    verdict::{Packet, Peer, Verdict},
};
pub use crate::objects::PodSource;
use crate::{Error, budget, kernel, retry::Retry};

/// The name of the nftables table.
pub(crate) const TABLE: &str = "rudder-policies";
/// Changes of policies within this time are applied in one sync, unless a pod is waiting at the gate.
const DEBOUNCE: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Options {
    /// The node's name.
    pub node: String,
    /// The addresses of the cluster's DNS server. Policies see it as a pod in `kube-system` with `k8s-app=kube-dns`.
    pub dns: Vec<IpAddr>,
}

impl Options {
    pub fn new(node: impl Into<String>) -> Self {
        Self { node: node.into(), dns: Vec::new() }
    }
}

/// Enforces policies until `stop`, and leaves the rules in place.
///
/// If the kubelet waits at `gate` before it starts a container, a pod has its rules and its network from its first
/// packet. Otherwise a new pod has no network until its status shows its address.
pub fn run(
    client: Client,
    options: Options,
    gate: Gate,
    pods: PodSource,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        stop.run_until_cancelled(enforce(&client, &options, &gate, pods)).await;
        Ok(())
    })
}

pub(crate) async fn remove_tables() -> Result<(), Error> {
    sources::Sources::default().remove().await?;
    kernel::delete_table(TABLE).await
}

/// The sync loop. The gate opens only after rules for everything that the informers had cached have reached the kernel.
///
/// An informer queues a delta in the same step in which it changes its cache, so the emptied queues add up to the cache.
async fn enforce(client: &Client, options: &Options, gate: &Gate, pod_source: PodSource) {
    let informer = client.informer::<NetworkPolicy>();
    let mut policies = informer.subscribe();
    informer.synced().await;
    // Most clusters have no policy, so pods, namespaces and nodes are watched only from the first one on.
    let mut pods = None;
    let mut namespaces = None;
    let mut nodes = None;
    let mut cluster = Cluster::default();
    let mut applied = AppliedRules::new(options.clone());
    let events = EventRecorder::new(client.clone(), "network-policies", &options.node);
    let mut checks = kernel::checks();
    let mut retry = Retry::new("network policies");
    loop {
        if pods.is_none() && cluster.has_policies() {
            info!("enforcing network policies");
            let informers = (pod_source.informer(client), client.informer::<Namespace>(), client.informer::<Node>());
            tokio::join!(informers.0.synced(), informers.1.synced(), informers.2.synced());
            nodes = Some(informers.2.subscribe());
            (pods, namespaces) = (Some(informers.0.subscribe()), Some(informers.1.subscribe()));
        }
        drain(namespaces.as_mut(), |delta| cluster.update_namespace(delta)).await;
        drain(nodes.as_mut(), |delta| cluster.update_node(delta)).await;
        drain(pods.as_mut(), |delta| cluster.update_pod(delta)).await;
        let claims = gate.claims(&cluster);
        cluster.set_claims(&claims.pods);
        // Policies are read after the claims, so a waiting pod gets every policy that was cached when it arrived.
        loop {
            // A relist queues its deltas one by one while it locks the cache, and half of them may leave a pod without
            // its policy. Reading the cache waits for the rest.
            drop(informer.get("", ""));
            let Some(delta) = policies.try_recv() else { break };
            cluster.update_policy(delta);
            tokio::task::consume_budget().await;
        }
        if pods.is_none() && cluster.has_policies() {
            continue;
        }
        for policy in cluster.newly_refused() {
            let message = format!(
                "it isolates its pods but allows nothing: its namespace's policies cost more than {NAMESPACE_LIMIT}"
            );
            events.record(policy, Kind::Warning, budget::REASON, message);
        }
        let sync = applied.sync(&mut cluster, claims.request);
        let is_enforced = retry.run("network policies are not enforced", sync).await.is_some();
        if is_enforced {
            applied.delete_connections(&claims.new).await;
            gate.open(claims.request);
        }
        loop {
            tokio::select! {
                () = gate.requested() => {}
                delta = next(pods.as_mut()) => cluster.update_pod(delta),
                delta = next(namespaces.as_mut()) => cluster.update_namespace(delta),
                delta = next(nodes.as_mut()) => {
                    cluster.update_node(delta);
                    if !cluster.have_proxies_changed() {
                        continue;
                    }
                }
                delta = policies.recv() => {
                    cluster.update_policy(delta);
                    let _ = tokio::time::timeout(DEBOUNCE, gate.requested()).await;
                }
                _ = checks.tick() => if is_enforced && !applied.is_stale().await { continue },
            }
            break;
        }
    }
}

async fn drain<K: ApiObject>(subscription: Option<&mut Subscription<K>>, mut update: impl FnMut(Delta<K>)) {
    let Some(subscription) = subscription else { return };
    while let Some(delta) = subscription.try_recv() {
        update(delta);
        tokio::task::consume_budget().await;
    }
}

async fn next<K: ApiObject>(subscription: Option<&mut Subscription<K>>) -> Delta<K> {
    match subscription {
        Some(subscription) => subscription.recv().await,
        None => std::future::pending().await,
    }
}
