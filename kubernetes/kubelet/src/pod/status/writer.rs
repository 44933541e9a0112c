//! Writes one pod's status to the API server. While the server is unavailable, only the newest status is kept.

use std::{sync::Arc, time::Duration};

use api_client::{Client, Error};
use api_types::{
    ApiObject,
    core::{Node, Pod, PodPhase, PodStatus, RestartPolicy},
};
use schema::ObjectExt;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::patch::status_patch;
use crate::{host::Host, pod::source::mirror, runtime::observed::Observed, spec, time::Time};

const RETRY: Duration = Duration::from_millis(500);
/// See [`StatusWriter::delay_until`].
const RUNNING_DELAY: Duration = Duration::from_secs(1);

pub struct StatusWriter {
    newest: watch::Sender<Option<PodStatus>>,
    written: watch::Receiver<Written>,
    _task: AbortOnDropHandle<()>,
}

#[derive(PartialEq, Eq)]
enum Written {
    Status(Option<Box<PodStatus>>),
    /// The API server does not have this pod.
    PodGone,
}

impl Written {
    fn of(status: Option<PodStatus>) -> Self {
        Self::Status(status.map(Box::new))
    }
}

impl StatusWriter {
    /// The status of a static pod is written to its mirror pod, and again after each `mirror_changed`.
    pub fn new(host: &Host, pod: &Pod, mirror_changed: Arc<Notify>) -> Self {
        let (newest, newest_receiver) = watch::channel(None);
        let (written_sender, written) = watch::channel(Written::Status(None));
        let task = Task { client: host.client.clone(), newest: newest_receiver, written: written_sender };
        let task = if spec::is_static(pod) {
            tokio::spawn(task.write_to_mirror(pod.clone(), host.node.clone(), mirror_changed))
        } else {
            tokio::spawn(task.write_to_pod(pod.clone()))
        };
        Self { newest, written, _task: AbortOnDropHandle::new(task) }
    }

    /// The time until which the first `Running` status of a pod that runs to completion is delayed. If the pod is done
    /// by then, one write is saved, and `kubectl run --attach` shows the log instead of attaching too late.
    pub fn delay_until(&self, pod: &Pod, observed: &Observed, status: &PodStatus, now: Time) -> Option<Time> {
        let reported = self.newest.borrow().as_ref().is_some_and(|newest| newest.phase == PodPhase::Running);
        let completes = matches!(pod.spec.restart_policy, RestartPolicy::Never | RestartPolicy::OnFailure);
        if reported || status.phase != PodPhase::Running || !completes {
            return None;
        }
        let is_regular = |name: &str| pod.spec.containers.iter().any(|container| container.name == name);
        let regular = observed.containers.iter().filter(|container| is_regular(&container.name));
        let until = regular.map(|container| container.started).min()? + RUNNING_DELAY;
        // A time further ahead means that the clock was set back.
        (now < until && until <= now + RUNNING_DELAY).then_some(until)
    }

    pub fn set(&self, status: PodStatus) {
        self.newest.send_if_modified(|newest| {
            let changed = newest.as_ref() != Some(&status);
            *newest = Some(status);
            changed
        });
    }

    /// Waits until the newest status is written. Returns false if the pod no longer exists.
    pub async fn flush(&mut self) -> bool {
        let newest = Written::of(self.newest.borrow().clone());
        let written = self.written.wait_for(|written| *written == newest || *written == Written::PodGone).await;
        written.is_ok_and(|written| *written != Written::PodGone)
    }
}

struct Task {
    client: Client,
    newest: watch::Receiver<Option<PodStatus>>,
    written: watch::Sender<Written>,
}

impl Task {
    async fn write_to_pod(mut self, mut pod: Pod) {
        while self.newest.changed().await.is_ok() {
            loop {
                let status = self.newest.borrow_and_update().clone();
                match self.write(&mut pod, status.as_ref()).await {
                    Ok(()) => break drop(self.written.send_replace(Written::of(status))),
                    Err(error) if is_pod_gone(&error) => return drop(self.written.send_replace(Written::PodGone)),
                    Err(error) => {
                        debug!(%error, namespace = pod.namespace(), name = pod.name(), "cannot write the status");
                        tokio::time::sleep(RETRY).await;
                    }
                }
            }
        }
    }

    async fn write_to_mirror(mut self, pod: Pod, mut node: watch::Receiver<Option<Arc<Node>>>, changed: Arc<Notify>) {
        loop {
            let status = self.newest.borrow_and_update().clone();
            let result = match mirror::ensure(&self.client, &mut node, &pod).await {
                Ok(Some(mut mirror)) => self.write(&mut mirror, status.as_ref()).await,
                other => other.map(drop),
            };
            if let Err(error) = result {
                debug!(%error, pod = pod.name(), "cannot write the mirror pod");
                tokio::time::sleep(RETRY).await;
                continue;
            }
            self.written.send_replace(Written::of(status));
            tokio::select! {
                result = self.newest.changed() => if result.is_err() { return },
                () = changed.notified() => {}
            }
        }
    }

    /// Patches the status if it differs, and updates `pod` with the server's response.
    async fn write(&self, pod: &mut Pod, status: Option<&PodStatus>) -> Result<(), Error> {
        if let Some(patch) = status.and_then(|status| status_patch(pod, status)) {
            pod.status = self.client.api::<Pod>().patch_status(pod.namespace(), pod.name(), &patch).await?.status;
        }
        Ok(())
    }
}

/// Whether the pod was deleted, or another pod has its name. In that case validation refuses the patch's uid.
fn is_pod_gone(error: &Error) -> bool {
    let refuses_uid =
        |status: &Value| status.items("/details/causes").iter().any(|cause| cause["field"] == "metadata.uid");
    error.is_not_found()
        || error.is_conflict()
        || matches!(error, Error::Status { status, .. } if error.is_invalid() && refuses_uid(status))
}
