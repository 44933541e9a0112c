//! Writes one pod's status to the API server. While the server is unavailable, only the newest status is kept.

use std::{sync::Arc, time::Duration};

use api_client::{Client, Error};
use api_types::{
    ApiObject,
    core::{Node, Pod, PodConditionType, PodPhase, PodStatus, RestartPolicy},
};
use schema::ObjectExt;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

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
    pub fn new(host: &Host, desired: watch::Receiver<Arc<Pod>>, mirror_changed: Arc<Notify>) -> Self {
        let pod = Pod::clone(&desired.borrow());
        let (newest, newest_receiver) = watch::channel(None);
        let (written_sender, written) = watch::channel(Written::Status(None));
        let task = Task { client: host.client.clone(), newest: newest_receiver, written: written_sender };
        let task = if spec::is_static(&pod) {
            host::task::spawn(task.write_to_mirror(pod, host.node.clone(), mirror_changed))
        } else {
            host::task::spawn(task.write_to_pod(pod, desired))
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
    async fn write_to_pod(mut self, mut pod: Pod, mut from_api: watch::Receiver<Arc<Pod>>) {
        while self.wait_for_difference(&mut pod, &mut from_api).await {
            loop {
                let status = self.newest.borrow_and_update().clone();
                match self.write(&mut pod, status.as_ref()).await {
                    Ok(()) => break drop(self.written.send_replace(Written::of(status))),
                    Err(error) if is_pod_gone(&error) => return drop(self.written.send_replace(Written::PodGone)),
                    // The pod's deletion waits for its last status, and must not wait for one that cannot be stored.
                    Err(error) if is_too_large(&error) => {
                        warn!(%error, namespace = pod.namespace(), name = pod.name(), "the pod is too large for its status");
                        break drop(self.written.send_replace(Written::of(status)));
                    }
                    Err(error) => {
                        debug!(%error, namespace = pod.namespace(), name = pod.name(), "cannot write the status");
                        tokio::time::sleep(RETRY).await;
                    }
                }
            }
        }
    }

    /// Waits for a new status, or until the API server's `Ready` condition contradicts the newest one (upstream's
    /// `needsReconcile`). The node lifecycle controller sets that condition to false while the node is unreachable, and
    /// only the kubelet sets it back. Returns false when the [`StatusWriter`] is gone.
    async fn wait_for_difference(&mut self, pod: &mut Pod, from_api: &mut watch::Receiver<Arc<Pod>>) -> bool {
        let version = |pod: &Pod| pod.resource_version().parse::<u64>().ok();
        loop {
            tokio::select! {
                result = self.newest.changed() => return result.is_ok(),
                Ok(()) = from_api.changed() => {}
            }
            let event = from_api.borrow_and_update().clone();
            // The worker generates a new status for a terminal pod. The old one must not make it ready again.
            if event.is_terminal() || pod.is_terminal() {
                continue;
            }
            // The informer can lag behind the response to the last write.
            if version(&event) > version(pod) {
                pod.status.conditions = event.status.conditions.clone();
            }
            let ready = self.newest.borrow().as_ref().map(|status| status.conditions.is_true(PodConditionType::Ready));
            if ready.is_some_and(|ready| ready != pod.is_ready()) {
                return true;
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
            let written = self.client.api::<Pod>().patch_status(pod.namespace(), pod.name(), &patch).await?;
            (pod.metadata.resource_version, pod.status) = (written.metadata.resource_version, written.status);
        }
        Ok(())
    }
}

/// kube-apiserver passes some of etcd's and gRPC's refusals on as internal errors.
fn is_too_large(error: &Error) -> bool {
    let text = error.to_string();
    error.code() == Some(413) || text.contains("request is too large") || text.contains("message larger than max")
}

/// Whether the pod was deleted, or another pod has its name. In that case validation refuses the patch's uid.
fn is_pod_gone(error: &Error) -> bool {
    let refuses_uid =
        |status: &Value| status.items("/details/causes").iter().any(|cause| cause["field"] == "metadata.uid");
    error.is_not_found()
        || error.is_conflict()
        || matches!(error, Error::Status { status, .. } if error.is_invalid() && refuses_uid(status))
}

#[cfg(test)]
mod tests {
    use api_client::{Body, BoxError, Service, body};
    use http::{Method, Request, Response};
    use http_body_util::BodyExt;
    use parking_lot::Mutex;
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    type Requests = Arc<Mutex<Vec<(Method, Value)>>>;

    /// A task that has one status to write, against a server that gives these responses in order.
    fn task(responses: Vec<(u16, Value)>) -> (Task, StatusWriter, Requests) {
        let requests = Requests::default();
        let seen = requests.clone();
        let responses = Arc::new(responses);
        let client = Client::over(Service::new(tower::service_fn(move |request: Request<Body>| {
            let seen = seen.clone();
            let responses = responses.clone();
            async move {
                let (head, sent) = request.into_parts();
                let sent = serde_json::from_slice(&sent.collect().await?.to_bytes()).unwrap_or_default();
                let mut seen = seen.lock();
                let (code, response) = &responses[seen.len()];
                seen.push((head.method, sent));
                Ok::<_, BoxError>(Response::builder().status(*code).body(body(response.to_string()))?)
            }
        })));
        let (newest, newest_receiver) = watch::channel(None);
        let (written_sender, written) = watch::channel(Written::Status(None));
        let writer = StatusWriter { newest, written, _task: AbortOnDropHandle::new(tokio::spawn(async {})) };
        writer.set(PodStatus { phase: PodPhase::Running, ..PodStatus::default() });
        (Task { client, newest: newest_receiver, written: written_sender }, writer, requests)
    }

    fn pod(uid: &str, annotation: &str, hash: &str) -> Value {
        json!({"metadata": {"namespace": "n", "name": "p", "uid": uid, "annotations": {annotation: hash}}})
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_retried_until_another_pod_has_the_name() {
        let invalid = |field: &str| {
            (
                422,
                json!({"kind": "Status", "code": 422, "reason": "Invalid", "details": {"causes": [{"field": field}]}}),
            )
        };
        let (task, mut writer, requests) = task(vec![invalid("status.podIPs"), invalid("metadata.uid")]);
        task.write_to_pod(fixture(pod("u", "a", "b")), watch::channel(Arc::default()).1).await;
        assert!(!writer.flush().await);
        let patch = (Method::PATCH, json!({"metadata": {"uid": "u"}, "status": {"phase": "Running"}}));
        assert_eq!(*requests.lock(), [patch.clone(), patch]);
    }

    #[tokio::test(start_paused = true)]
    async fn readiness_is_restored_after_another_component_has_changed_it() {
        let stored = |version: &str, phase: &str, ready: &str| {
            let status = json!({"phase": phase, "conditions": [{"type": "Ready", "status": ready}]});
            let metadata = json!({"namespace": "n", "name": "p", "uid": "u", "resourceVersion": version});
            json!({"metadata": metadata, "status": status})
        };
        let response = |version| (200, stored(version, "Running", "True"));
        let (task, writer, requests) = task(vec![response("9"), response("11"), response("13")]);
        writer.set(fixture(stored("", "Running", "True")["status"].take()));
        let first: Pod = fixture(stored("7", "Pending", "False"));
        let from_api = watch::Sender::new(Arc::new(first.clone()));
        let _task = AbortOnDropHandle::new(tokio::spawn(task.write_to_pod(first, from_api.subscribe())));
        for (case, event, writes) in [
            ("the first status", stored("7", "Pending", "False"), 1),
            ("an event from before the last write", stored("8", "Pending", "False"), 1),
            ("the event of the last write", stored("9", "Running", "True"), 1),
            ("the node was unreachable", stored("10", "Running", "False"), 2),
            ("the event of the correction", stored("11", "Running", "True"), 2),
            ("another component has failed the pod", stored("12", "Failed", "False"), 2),
        ] {
            from_api.send_replace(Arc::new(fixture(event)));
            // The paused clock advances only when the task is idle.
            tokio::time::sleep(RETRY).await;
            assert_eq!(requests.lock().len(), writes, "{case}");
        }
        assert_eq!(requests.lock()[1].1["status"]["conditions"], json!([{"type": "Ready", "status": "True"}]));
    }

    #[tokio::test]
    async fn an_outdated_mirror_pod_is_replaced_and_gets_the_status() {
        let mirror = |uid, hash| (200, pod(uid, spec::CONFIG_MIRROR, hash));
        let not_found = (404, json!({"kind": "Status", "code": 404, "reason": "NotFound"}));
        let responses =
            vec![mirror("m1", "old"), mirror("m1", "old"), not_found, mirror("m2", "new"), mirror("m2", "new")];
        let (task, mut writer, requests) = task(responses);
        let node = watch::Sender::new(Some(Arc::new(Node::default())));
        let static_pod = fixture(pod("u", spec::CONFIG_HASH, "new"));
        tokio::select! {
            () = task.write_to_mirror(static_pod, node.subscribe(), Arc::default()) => panic!("the task ended"),
            exists = writer.flush() => assert!(exists),
        }
        let (methods, bodies): (Vec<_>, Vec<_>) = requests.lock().iter().cloned().unzip();
        assert_eq!(methods, [Method::GET, Method::DELETE, Method::GET, Method::POST, Method::PATCH]);
        assert_eq!(bodies[1]["preconditions"]["uid"], "m1");
        assert_eq!(bodies[3]["metadata"]["annotations"][spec::CONFIG_MIRROR], "new");
        assert_eq!(bodies[4], json!({"metadata": {"uid": "m2"}, "status": {"phase": "Running"}}));
    }
}
