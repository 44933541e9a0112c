//! Which pod to look at, as soon as one of its containers starts or ends.

use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use tracing::{debug, info};

use super::{
    Runtime,
    containerd::{Envelope, SubscribeRequest, TaskExit, events_client::EventsClient},
    cri, labels,
};

/// Uids that wait to be looked at.
const WAITING: usize = 1024;
/// How often a runtime without events is asked for everything, and how often another is, in case an event got lost.
const RELIST: Duration = Duration::from_secs(1);
const CHECK: Duration = Duration::from_secs(30);

/// How often it is asked at the least whether CRI shows an end, and for how long.
const LOOK: Duration = Duration::from_millis(250);
const SHOWN: Duration = Duration::from_secs(60);

/// What happened, for the one who has the pods.
#[derive(Debug, PartialEq, Eq)]
pub enum Events {
    Pod(String),
    /// Events may have been missed.
    All,
}

impl Runtime {
    /// Follows the runtime until the receiver is dropped.
    ///
    /// containerd has always had events of its own, CRI's came later, and other runtimes may have neither; what the
    /// runtime offers is found out by asking.
    pub fn events(&self) -> mpsc::Receiver<Events> {
        let (sender, receiver) = mpsc::channel(WAITING);
        let runtime = self.clone();
        tokio::spawn(async move {
            let follow = runtime.follow(&sender);
            tokio::select! {
                () = follow => {}
                () = sender.closed() => {}
            }
        });
        receiver
    }

    async fn follow(&self, sender: &mpsc::Sender<Events>) {
        let mut told = false;
        loop {
            let wait = match self.follow_once(sender).await {
                Ok(()) => RELIST,
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    if !std::mem::replace(&mut told, true) {
                        info!("the runtime has no events: asking it each second");
                    }
                    RELIST
                }
                Err(status) => {
                    debug!(error = %status.message(), "the runtime's events ended");
                    RELIST
                }
            };
            tokio::time::sleep(wait).await;
            let _ = sender.send(Events::All).await;
        }
    }

    async fn follow_once(&self, sender: &mpsc::Sender<Events>) -> Result<(), Status> {
        let filters = vec!["namespace==k8s.io,topic==\"/tasks/exit\"".into()];
        let follow = async {
            match EventsClient::new(self.channel.clone()).subscribe(SubscribeRequest { filters }).await {
                Ok(events) => self.of_containerd(events.into_inner(), sender).await,
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    let events = self.runtime.clone().get_container_events(cri::GetEventsRequest {}).await?;
                    of_cri(events.into_inner(), sender).await
                }
                Err(status) => Err(status),
            }
        };
        // A subscription is answered only with its first event, so the checks cannot wait for the answer. The first
        // check finds what ended while the runtime was restarting.
        let check = async {
            tokio::time::sleep(RELIST).await;
            while sender.send(Events::All).await.is_ok() {
                tokio::time::sleep(CHECK).await;
            }
        };
        tokio::select! {
            ended = follow => ended,
            () = check => Ok(()),
        }
    }

    async fn of_containerd(&self, mut events: Streaming<Envelope>, out: &mpsc::Sender<Events>) -> Result<(), Status> {
        while let Some(event) = events.message().await? {
            let exit = event.event.and_then(|event| {
                let exit: Result<TaskExit, _> = prost::Message::decode(event.value.as_slice());
                exit.ok()
            });
            let Some(exit) = exit.filter(|exit| exit.id == exit.container_id) else { continue };
            let (runtime, out) = (self.clone(), out.clone());
            tokio::spawn(async move {
                if let Some(uid) = runtime.ended(&exit.container_id).await {
                    let _ = out.send(Events::Pod(uid)).await;
                }
            });
        }
        Ok(())
    }

    /// The pod of a container or sandbox whose process has ended, once CRI shows that: some milliseconds after the event,
    /// more on a busy machine.
    async fn ended(&self, id: &str) -> Option<String> {
        let (begun, mut pause) = (Instant::now(), Duration::from_millis(2));
        loop {
            let (running, mut labels) = match self.container(id).await.ok()? {
                Some(container) => (container.state() == cri::ContainerState::ContainerRunning, container.labels),
                None => {
                    let filter = cri::PodSandboxFilter { id: id.to_owned(), ..Default::default() };
                    let request = super::quick(cri::ListPodSandboxRequest { filter: Some(filter) });
                    let sandbox =
                        self.runtime.clone().list_pod_sandbox(request).await.ok()?.into_inner().items.pop()?;
                    (sandbox.state() == cri::PodSandboxState::SandboxReady, sandbox.labels)
                }
            };
            if !running || begun.elapsed() > SHOWN {
                return labels.remove(labels::POD_UID);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LOOK);
        }
    }
}

async fn of_cri(mut events: Streaming<cri::ContainerEventResponse>, out: &mpsc::Sender<Events>) -> Result<(), Status> {
    while let Some(event) = events.message().await? {
        let metadata = event.pod_sandbox_status.and_then(|sandbox| sandbox.metadata);
        let _ = out.send(metadata.map_or(Events::All, |metadata| Events::Pod(metadata.uid))).await;
    }
    Ok(())
}
