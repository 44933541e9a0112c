//! Enforces NetworkPolicies for the pods of this node. The rules have their own table, so they hold with any proxy.
//!
//! Connections that exist when a policy is created continue. The node itself always reaches its pods. While any policy
//! exists, the pods' bridge carries only the addresses of known pods.
//!
//! `plan` computes the rules from a snapshot of the informers, `applied` writes them to the kernel, and `gate` makes
//! the kubelet wait for that.

mod applied;
mod gate;
mod peers;
mod plan;
mod ports;
mod ruleset;

use std::{net::IpAddr, sync::Arc, time::Duration};

use api_client::{Caches, Client, Informer, Subscription};
use api_types::{
    ApiObject,
    core::{Namespace, Pod},
    networking::NetworkPolicy,
};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tracing::info;

pub use self::gate::Gate;
use self::{applied::AppliedRules, plan::Snapshot};
pub use crate::objects::PodSource;
use crate::{Error, kernel, retry::Retry};

/// The name of the nftables table.
pub const TABLE: &str = "rudder-policies";
/// Changes within this time are applied in one sync, unless a pod is waiting at the gate.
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

#[deprecated(note = "use `policies::run`, which needs no `Caches`")]
pub fn policies(
    caches: Arc<Caches>,
    options: Options,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    run(caches.client().clone(), options, Gate::default(), PodSource::PodNetworks, stop)
}

#[deprecated(note = "use `policies::run`, which needs no `Caches`")]
pub fn gated(
    caches: Arc<Caches>,
    options: Options,
    gate: Gate,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    run(caches.client().clone(), options, gate, PodSource::PodNetworks, stop)
}

/// The sync loop. The gate opens only after rules that were computed from the caches have reached the kernel.
///
/// A delta only wakes the loop and is never read, so it does not matter that a subscription merges or omits deltas. The
/// queues are emptied before the caches are read: a change is either in the snapshot or causes another pass.
async fn enforce(client: &Client, options: &Options, gate: &Gate, pod_source: PodSource) {
    let policies = client.informer::<NetworkPolicy>();
    let mut subscriptions = vec![policies.erase().subscribe()];
    policies.synced().await;
    // Most clusters have no policy, so pods and namespaces are watched only from the first one on.
    let mut informers: Option<(Informer<Pod>, Informer<Namespace>)> = None;
    let mut applied = AppliedRules::new();
    let (mut checks, mut retry) = (kernel::checks(), Retry::default());
    loop {
        if informers.is_none() && !policies.list("").is_empty() {
            info!("enforcing network policies");
            let (pods, namespaces) = (pod_source.informer(client), client.informer::<Namespace>());
            subscriptions.extend([pods.erase().subscribe(), namespaces.erase().subscribe()]);
            tokio::join!(pods.synced(), namespaces.synced());
            informers = Some((pods, namespaces));
        }
        subscriptions.iter_mut().for_each(|subscription| while subscription.try_recv().is_some() {});
        let (pods, namespaces) =
            informers.as_ref().map(|(pods, namespaces)| (pods.list(""), namespaces.list(""))).unwrap_or_default();
        let claims = gate.claims(&pods);
        let snapshot = Snapshot {
            node: options.node.clone(),
            dns: options.dns.clone(),
            // Policies are read after the claims, so a waiting pod gets every policy that was cached when it arrived.
            policies: policies.list(""),
            pods,
            claimed: claims.pods,
            namespaces: namespaces.into_iter().map(|namespace| (namespace.metadata.name.clone(), namespace)).collect(),
        };
        if informers.is_none() && !snapshot.policies.is_empty() {
            continue;
        }
        let is_enforced = retry.run("network policies are not enforced", applied.sync(&snapshot)).await.is_some();
        drop(snapshot);
        if is_enforced {
            applied.delete_connections(&claims.new).await;
            gate.open(claims.request);
        }
        loop {
            tokio::select! {
                () = gate.requested() => break,
                () = any_change(&mut subscriptions) => {
                    let _ = tokio::time::timeout(DEBOUNCE, gate.requested()).await;
                    break;
                }
                _ = checks.tick() => if !is_enforced || applied.needs_full_sync().await { break },
            }
        }
    }
}

async fn any_change(subscriptions: &mut [Subscription<dyn ApiObject>]) {
    futures::future::select_all(subscriptions.iter_mut().map(|subscription| Box::pin(subscription.recv()))).await;
}
