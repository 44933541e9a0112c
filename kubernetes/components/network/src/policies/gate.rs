//! Holds back a pod's containers until the kernel has the rules for the pod's addresses.
//!
//! A pod's address reaches the API server only after its containers may have started, and another pod may have had the
//! address a moment ago. So the kubelet reports the address directly, as a claim that overrides the API's view.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use api_types::{
    ApiObject,
    core::{Pod, PodPhase, PodStatus},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use super::cluster::Cluster;
use crate::{kernel::Family, objects::pod_address};

/// A claim that the API never confirms, as for a pod that was deleted at once, ends after this time.
const CLAIM_TTL: Duration = Duration::from_secs(300);
/// Static pods must start without an API server. After the process starts they wait this long for the policies.
const STATIC_PODS_WAIT: Duration = Duration::from_secs(10);

/// Connects the kubelet with [`run`](super::run). Clones share one gate.
#[derive(Clone)]
pub struct Gate(Arc<Shared>);

struct Shared {
    created: Instant,
    state: Mutex<State>,
    requested: Notify,
    /// The last request whose rules are in the kernel. It is `None` until rules have been written once.
    served: watch::Sender<Option<u64>>,
}

#[derive(Default)]
struct State {
    requests: u64,
    claims: BTreeMap<IpAddr, Claim>,
}

struct Claim {
    /// The kubelet's copy of the pod, with the claimed address as its status.
    pod: Arc<Pod>,
    /// The request that made the claim.
    request: u64,
    renewed: Instant,
}

/// The claims that the API has not confirmed yet.
#[derive(Default)]
pub struct Claims {
    /// To be passed to [`Gate::open`] once the rules for these claims are written.
    pub request: u64,
    pub pods: Vec<Arc<Pod>>,
    /// The addresses that belong to a new sandbox since the gate last opened.
    pub new: Vec<IpAddr>,
}

impl Default for Gate {
    fn default() -> Self {
        let (state, requested, served) = Default::default();
        Self(Arc::new(Shared { created: Instant::now(), state, requested, served }))
    }
}

impl Gate {
    /// Completes when the NetworkPolicies of this pod hold for these addresses of its sandbox.
    pub fn wait_for_pod(&self, pod: &Pod, addresses: &[String]) -> impl Future<Output = ()> + Send + use<> {
        let mut state = self.0.state.lock();
        state.requests += 1;
        let request = state.requests;
        for address in addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()) {
            let status = PodStatus { phase: PodPhase::Running, pod_ip: address.into(), ..PodStatus::default() };
            let claimed = Arc::new(Pod { status, ..pod.clone() });
            let earlier = state.claims.get(&address).filter(|claim| claim.pod.uid() == pod.uid());
            let request = earlier.map_or(request, |claim| claim.request);
            state.claims.insert(address, Claim { pod: claimed, request, renewed: Instant::now() });
        }
        drop(state);
        self.0.requested.notify_one();
        let shared = self.0.clone();
        let is_static = is_static(pod);
        async move {
            let mut served = shared.served.subscribe();
            let deadline = shared.created + STATIC_PODS_WAIT;
            if is_static && tokio::time::timeout_at(deadline, served.wait_for(Option::is_some)).await.is_err() {
                return;
            }
            // `shared` keeps the sender alive.
            let _ = served.wait_for(|served| *served >= Some(request)).await;
        }
    }

    pub(super) async fn requested(&self) {
        self.0.requested.notified().await;
    }

    /// Drops the claims that the API has confirmed or that have ended, and returns the others.
    pub(super) fn claims(&self, cluster: &Cluster) -> Claims {
        let served = *self.0.served.borrow();
        let mut state = self.0.state.lock();
        let mut claims = Claims { request: state.requests, ..Claims::default() };
        state.claims.retain(|address, claim| {
            let known = cluster.pod(claim.pod.namespace(), claim.pod.name()).filter(|pod| is_same(pod, &claim.pod));
            let holds = known.is_some_and(|pod| pod_address(pod, Family::of(*address)) == Some(*address));
            let confirmed = holds && cluster.holder_count(*address) == 1;
            let ended = !is_static(&claim.pod) && known.is_some_and(|pod| pod.is_terminal());
            if confirmed || ended || claim.renewed.elapsed() > CLAIM_TTL {
                return false;
            }
            if let Some(known) = known.filter(|known| known.labels() != claim.pod.labels()) {
                Arc::make_mut(&mut claim.pod).metadata.labels = known.metadata.labels.clone();
            }
            if !holds && served < Some(claim.request) {
                claims.new.push(*address);
            }
            claims.pods.push(claim.pod.clone());
            true
        });
        claims
    }

    pub(super) fn open(&self, request: u64) {
        self.0.served.send_replace(Some(request));
    }
}

/// A pod from the API server always has a resource version. An annotation could be forged.
fn is_static(pod: &Pod) -> bool {
    pod.resource_version().is_empty()
}

/// Whether two pods with the same name are the same. A static pod's mirror has a UID of its own.
fn is_same(known: &Pod, claimed: &Pod) -> bool {
    known.uid() == claimed.uid() || is_static(claimed)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;
    use crate::objects::fixture;

    fn pod(name: &str, address: &str) -> Arc<Pod> {
        fixture(json!({"metadata": {"name": name, "uid": name, "resourceVersion": "1"}, "status": {"podIP": address}}))
    }

    fn cluster(pods: impl IntoIterator<Item = Arc<Pod>>) -> Cluster {
        let mut cluster = Cluster::default();
        pods.into_iter().for_each(|pod| cluster.update_pod(api_client::Delta { old: None, new: Some(pod) }));
        cluster
    }

    #[tokio::test(start_paused = true)]
    async fn a_claim_lasts_until_the_api_agrees() {
        let gate = Gate::default();
        let mut waiting = Box::pin(gate.wait_for_pod(&pod("new", ""), &["10.1.0.2".into()]));
        let claims = gate.claims(&cluster([pod("old", "10.1.0.2"), pod("new", "")]));
        assert_eq!((claims.pods[0].name(), claims.new.len()), ("new", 1));
        assert!((&mut waiting).now_or_never().is_none());
        gate.open(claims.request);
        waiting.await;

        let claims = gate.claims(&cluster([pod("old", "10.1.0.2"), pod("new", "10.1.0.2")]));
        assert_eq!((claims.pods.len(), claims.new.len()), (1, 0));
        assert!(gate.claims(&cluster([pod("new", "10.1.0.2")])).pods.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn only_static_pods_start_without_the_api_server() {
        let gate = Gate::default();
        let limit = 2 * STATIC_PODS_WAIT;
        assert!(
            tokio::time::timeout(limit, gate.wait_for_pod(&fixture(json!({"metadata": {"name": "static"}})), &[]))
                .await
                .is_ok()
        );
        assert!(tokio::time::timeout(limit, gate.wait_for_pod(&pod("other", ""), &[])).await.is_err());
    }
}
