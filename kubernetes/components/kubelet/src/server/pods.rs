//! `/pods` and `/runningpods/`.

use api_types::{
    Json, Str,
    core::{Container, Pod},
};
use serde_json::{Value, json};

use super::HttpError;
use crate::{
    host::Host,
    runtime::{cri, labels},
};

fn pod_list(items: impl Iterator<Item = Value>) -> Value {
    json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items.collect::<Vec<_>>()})
}

/// The pods that should run on this node, with their latest status.
pub fn pods(host: &Host) -> Value {
    pod_list(host.status_cache.list().iter().map(|pod| pod.to_json()))
}

/// The pods that the runtime is running, whether or not they should run.
pub async fn running_pods(host: &Host) -> Result<Value, HttpError> {
    let failed = |status: tonic::Status| HttpError::internal(status.message());
    let sandboxes = host.runtime.sandboxes(None).await.map_err(failed)?;
    let containers = host.runtime.containers(None).await.map_err(failed)?;
    let ready = sandboxes.iter().filter(|sandbox| sandbox.state() == cri::PodSandboxState::SandboxReady);
    Ok(pod_list(ready.map(|sandbox| running_pod(sandbox, &containers).to_json())))
}

fn running_pod(sandbox: &cri::PodSandbox, containers: &[cri::Container]) -> Pod {
    let text = |value: Option<&String>| Str::from(value.map_or("", String::as_str));
    let mut pod = Pod::default();
    pod.metadata.name = text(sandbox.labels.get(labels::POD_NAME));
    pod.metadata.namespace = text(sandbox.labels.get(labels::POD_NAMESPACE));
    pod.metadata.uid = text(sandbox.labels.get(labels::POD_UID));
    for container in containers.iter().filter(|container| container.pod_sandbox_id == sandbox.id) {
        pod.spec.containers.push(Container {
            name: text(container.labels.get(labels::CONTAINER_NAME)),
            image: text(container.image.as_ref().map(|image| &image.image)),
            ..Container::default()
        });
    }
    pod
}
