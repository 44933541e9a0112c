//! The pod lifecycle event generator (PLEG): reports which pod to sync as soon as one of its containers starts or
//! exits.

use std::time::{Duration, Instant};

use ::host::backoff::Backoff;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use tracing::{debug, info};

use super::{
    Runtime,
    containerd::{Envelope, SubscribeRequest, TaskExit, events_client::EventsClient},
    cri, labels,
    relist::{RESYNC_PERIOD, Relister},
};

/// The most events that wait for the receiver.
const CHANNEL_CAPACITY: usize = 1024;
/// The relist period with a runtime that has no events.
const RELIST_PERIOD: Duration = Duration::from_secs(1);

/// The longest pause between two polls for an exit to appear in CRI, and then the time limit for it.
const MAX_EXIT_POLL: Duration = Duration::from_millis(250);
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// What the pod manager has to sync.
#[derive(Debug, PartialEq, Eq)]
pub enum PlegEvent {
    Pod(String),
    /// All pods, because events may have been missed.
    Relist,
}

impl Runtime {
    /// Follows the runtime until the receiver is dropped.
    ///
    /// containerd has always had events of its own, CRI's came later, and other runtimes may have neither. They are
    /// tried in this order.
    pub fn events(&self) -> mpsc::Receiver<PlegEvent> {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let runtime = self.clone();
        *self.relisted.lock() = Some(tokio::time::Instant::now());
        host::task::spawn(async move {
            let follow = runtime.follow(&sender);
            tokio::select! {
                () = follow => {}
                () = sender.closed() => {}
            }
        });
        receiver
    }

    async fn follow(&self, sender: &mpsc::Sender<PlegEvent>) {
        let mut logged = false;
        let mut relister = Relister::default();
        loop {
            match self.follow_once(sender, &mut relister).await {
                Ok(()) => {}
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    if !std::mem::replace(&mut logged, true) {
                        info!("the runtime has no events: relisting every second");
                    }
                }
                Err(status) => debug!(error = %status.message(), "the runtime's events ended"),
            }
            // A delay: the runtime is down or has no events, so it can only be polled.
            tokio::time::sleep(RELIST_PERIOD).await;
            relister.relist(self, sender).await;
        }
    }

    async fn follow_once(&self, sender: &mpsc::Sender<PlegEvent>, relister: &mut Relister) -> Result<(), Status> {
        let filters = vec!["namespace==k8s.io,topic==\"/tasks/exit\"".into()];
        let follow = async {
            match EventsClient::new(self.channel.clone()).subscribe(SubscribeRequest { filters }).await {
                Ok(events) => self.forward_containerd_events(events.into_inner(), sender).await,
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    let events = self.runtime.clone().get_container_events(cri::GetEventsRequest {}).await?;
                    forward_cri_events(events.into_inner(), sender).await
                }
                Err(status) => Err(status),
            }
        };
        // The response to a subscription arrives only with its first event, so relisting cannot wait for it. The first
        // relist finds what exited while the runtime was restarting.
        let relist = async {
            // A delay: nothing confirms the subscription, and an exit between the relist and it would be missed.
            tokio::time::sleep(RELIST_PERIOD).await;
            loop {
                let answered = relister.relist(self, sender).await;
                // A delay: this relist is for lost events, which nothing announces.
                tokio::time::sleep(if answered { RESYNC_PERIOD } else { RELIST_PERIOD }).await;
            }
        };
        tokio::select! {
            ended = follow => ended,
            never = relist => never,
        }
    }

    async fn forward_containerd_events(
        &self,
        mut events: Streaming<Envelope>,
        out: &mpsc::Sender<PlegEvent>,
    ) -> Result<(), Status> {
        while let Some(event) = events.message().await? {
            let exit = event.event.and_then(|event| {
                let exit: Result<TaskExit, _> = prost::Message::decode(event.value.as_slice());
                exit.ok()
            });
            let Some(exit) = exit.filter(|exit| exit.id == exit.container_id) else { continue };
            let runtime = self.clone();
            let out = out.clone();
            host::task::spawn(async move {
                if let Some(uid) = runtime.wait_for_exit(&exit.container_id).await {
                    let _ = out.send(PlegEvent::Pod(uid)).await;
                }
            });
        }
        Ok(())
    }

    /// Waits until CRI shows the exit of a container or sandbox, and returns its pod's uid. That takes some
    /// milliseconds after the event, and longer on a busy machine.
    async fn wait_for_exit(&self, id: &str) -> Option<String> {
        let begun = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(2), MAX_EXIT_POLL);
        loop {
            let (running, mut labels) = match self.container(id).await.ok()? {
                Some(container) => (precedes_exit(container.state()), container.labels),
                None => {
                    let filter = cri::PodSandboxFilter { id: id.to_owned(), ..Default::default() };
                    let request = super::with_default_timeout(cri::ListPodSandboxRequest { filter: Some(filter) });
                    let sandbox =
                        self.runtime.clone().list_pod_sandbox(request).await.ok()?.into_inner().items.pop()?;
                    (sandbox.state() == cri::PodSandboxState::SandboxReady, sandbox.labels)
                }
            };
            if !running || begun.elapsed() > EXIT_TIMEOUT {
                return labels.remove(labels::POD_UID);
            }
            // A delay: containerd has no event for the moment at which CRI shows the exit.
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

/// A very short process can exit before containerd has recorded its start.
fn precedes_exit(state: cri::ContainerState) -> bool {
    matches!(state, cri::ContainerState::ContainerCreated | cri::ContainerState::ContainerRunning)
}

async fn forward_cri_events(
    mut events: Streaming<cri::ContainerEventResponse>,
    out: &mpsc::Sender<PlegEvent>,
) -> Result<(), Status> {
    while let Some(event) = events.message().await? {
        let metadata = event.pod_sandbox_status.and_then(|sandbox| sandbox.metadata);
        let _ = out.send(metadata.map_or(PlegEvent::Relist, |metadata| PlegEvent::Pod(metadata.uid))).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, future::ready};

    use cri::ContainerState::{ContainerCreated, ContainerExited, ContainerRunning};
    use hyper::{body::Incoming, server::conn::http2, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use parking_lot::Mutex;
    use tokio::net::UnixListener;
    use tonic::server::Grpc;
    use tonic_prost::ProstCodec;

    use super::*;

    #[tokio::test]
    async fn an_exit_is_reported_only_once_cri_shows_it() {
        static STATES: Mutex<&[cri::ContainerState]> =
            Mutex::new(&[ContainerCreated, ContainerRunning, ContainerExited]);
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("cri");
        let listener = UnixListener::bind(&socket).unwrap();
        let list = tower::service_fn(|_: tonic::Request<cri::ListContainersRequest>| {
            let state = *STATES.lock().split_off_first().unwrap();
            let labels = [(labels::POD_UID.to_owned(), "uid".to_owned())].into();
            let containers = vec![cri::Container { state: state.into(), labels, ..Default::default() }];
            ready(Ok::<_, Status>(tonic::Response::new(cri::ListContainersResponse { containers })))
        });
        let service = service_fn(move |request: http::Request<Incoming>| async move {
            Ok::<_, Infallible>(Grpc::new(ProstCodec::default()).unary(list, request).await)
        });
        tokio::spawn(async move {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await
        });
        let runtime = Runtime::new(socket.to_str().unwrap()).unwrap();
        assert_eq!(runtime.wait_for_exit("c").await.as_deref(), Some("uid"));
        assert_eq!(*STATES.lock(), []);
    }
}
