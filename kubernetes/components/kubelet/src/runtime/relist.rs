//! Finds the pods whose containers have changed, with two calls for the whole node (upstream's generic PLEG).

use std::{
    collections::{BTreeSet, HashSet},
    time::Duration,
};

use tokio::{sync::mpsc, time::Instant};
use tonic::Status;

use super::{PlegEvent, Runtime, is_too_large, labels};
use crate::metrics::operations::OPERATIONS;

/// How often all pods are synced, in case an event or a change was missed.
pub const RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// Upstream's `genericPlegRelistThreshold`.
const HEALTH_THRESHOLD: Duration = Duration::from_secs(180);

/// The pod's uid, the id of a sandbox or container, and its state.
type States = HashSet<(String, String, i32)>;

#[derive(Default)]
pub struct Relister {
    states: States,
    resynced: Option<Instant>,
}

impl Relister {
    /// Sends an event for each pod that has changed since the last call. Returns false if the runtime did not answer.
    pub async fn relist(&mut self, runtime: &Runtime, out: &mpsc::Sender<PlegEvent>) -> bool {
        let states = match states(runtime).await {
            Ok(states) => Some(states),
            Err(status) if is_too_large(&status) => None,
            Err(_) => return false,
        };
        match &states {
            Some(states) if self.resynced.is_some_and(|resynced| resynced.elapsed() < RESYNC_PERIOD) => {
                let changed: BTreeSet<&String> =
                    states.symmetric_difference(&self.states).map(|(uid, ..)| uid).collect();
                for uid in changed {
                    let _ = out.send(PlegEvent::Pod(uid.clone())).await;
                }
            }
            _ => {
                let _ = out.send(PlegEvent::Relist).await;
                self.resynced = Some(Instant::now());
            }
        }
        self.states = states.unwrap_or_default();
        if let Some(previous) = runtime.relisted.lock().replace(Instant::now()) {
            OPERATIONS.relist_interval.observe(previous.elapsed().as_secs_f64());
        }
        true
    }
}

async fn states(runtime: &Runtime) -> Result<States, Status> {
    let sandboxes = runtime.sandboxes(None).await?.into_iter().map(|one| (one.labels, one.id, one.state));
    let containers = runtime.containers(None).await?.into_iter().map(|one| (one.labels, one.id, one.state));
    let all = sandboxes.chain(containers);
    Ok(all.filter_map(|(mut labels, id, state)| Some((labels.remove(labels::POD_UID)?, id, state))).collect())
}

impl Runtime {
    /// Why the kubelet may not know what its containers do: the runtime lists nothing, or nobody takes the events.
    pub(crate) fn pleg_error(&self) -> Option<&'static str> {
        let is_stuck = self.relisted.lock().is_some_and(|relisted| relisted.elapsed() > HEALTH_THRESHOLD);
        is_stuck.then_some("PLEG is not healthy: no relist has succeeded for 3m0s")
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::ready, sync::Arc};

    use hyper::{body::Incoming, server::conn::http2, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use parking_lot::Mutex;
    use tonic::server::Grpc;
    use tonic_prost::ProstCodec;

    use super::*;
    use crate::runtime::cri::{self, ContainerState};

    type Listed = Arc<Mutex<Result<Vec<(&'static str, ContainerState)>, Status>>>;

    /// A runtime without sandboxes. Each container is named after its pod's uid.
    fn runtime(directory: &std::path::Path, listed: Listed) -> Runtime {
        let socket = directory.join("cri");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let service = service_fn(move |request: http::Request<Incoming>| {
            let listed =
                if request.uri().path().ends_with("/ListContainers") { listed.lock().clone() } else { Ok(Vec::new()) };
            let container = |(uid, state): (&str, ContainerState)| {
                let labels = [(labels::POD_UID.to_owned(), uid.to_owned())].into();
                cri::Container { id: uid.into(), state: state.into(), labels, ..Default::default() }
            };
            let response =
                listed.map(|all| cri::ListContainersResponse { containers: all.into_iter().map(container).collect() });
            let list =
                tower::service_fn(move |_: tonic::Request<()>| ready(response.clone().map(tonic::Response::new)));
            async move { Ok::<_, Infallible>(Grpc::new(ProstCodec::default()).unary(list, request).await) }
        });
        tokio::spawn(async move {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
        });
        Runtime::new(socket.to_str().unwrap()).unwrap()
    }

    #[tokio::test]
    async fn only_pods_that_have_changed_are_synced() {
        use ContainerState::{ContainerExited as Exited, ContainerRunning as Running};
        let directory = tempfile::tempdir().unwrap();
        let listed = Arc::new(Mutex::new(Ok(Vec::new())));
        let runtime = runtime(directory.path(), listed.clone());
        let mut relister = Relister::default();
        let (sender, mut receiver) = mpsc::channel(8);
        let mut events = async |now| {
            *listed.lock() = now;
            let answered = relister.relist(&runtime, &sender).await;
            // On a slow machine, no resync may come between the steps.
            relister.resynced = Some(Instant::now() + Duration::from_secs(3600));
            answered.then(|| std::iter::from_fn(|| receiver.try_recv().ok()).collect::<Vec<_>>())
        };
        let first = vec![("exits", Running), ("goes", Exited), ("stays", Running)];
        assert_eq!(events(Ok(first.clone())).await, Some(vec![PlegEvent::Relist]));
        assert_eq!(events(Ok(first)).await, Some(vec![]));
        assert_eq!(events(Err(Status::unavailable("restarting"))).await, None);
        let changed = events(Ok(vec![("exits", Exited), ("new", Running), ("stays", Running)])).await;
        assert_eq!(changed, Some(["exits", "goes", "new"].map(|uid| PlegEvent::Pod(uid.into())).into()));
        assert_eq!(events(Err(Status::resource_exhausted("too large"))).await, Some(vec![PlegEvent::Relist]));

        assert_eq!(runtime.pleg_error(), None);
        tokio::time::pause();
        tokio::time::advance(HEALTH_THRESHOLD + Duration::from_secs(1)).await;
        assert!(runtime.pleg_error().is_some());
    }
}
