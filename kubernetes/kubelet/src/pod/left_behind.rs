//! Pods in the runtime or on disk that nobody wants any more. They end like others, made up from what the runtime knows.

use std::collections::{HashMap, HashSet};

use schema::{Object, ObjectExt};
use serde_json::json;
use tracing::{debug, warn};

use super::{deleted, worker};
use crate::{
    host::Host,
    runtime::{Observer, cri, labels},
    volume,
};

/// All but the known ones. What has left only files is removed here.
pub async fn find(host: &Host, known: &HashSet<String>) -> Vec<Object> {
    let mut found: HashMap<String, Object> = HashMap::new();
    let sandboxes = loop {
        match host.runtime.sandboxes(None).await {
            Ok(sandboxes) => break sandboxes,
            Err(status) => debug!(error = status.message(), "the runtime does not list its pods"),
        }
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    };
    for sandbox in sandboxes {
        let uid = sandbox.labels.get(labels::POD_UID).cloned().unwrap_or_default();
        if !uid.is_empty() && !known.contains(&uid) {
            found.insert(uid, restored(host, &sandbox).await);
        }
    }
    for uid in volume::left_behind(&host.options) {
        if !known.contains(&uid) && !found.contains_key(&uid) {
            if let Err(error) = volume::tear_down(&host.options, &host.runtime, &uid).await {
                warn!(%error, uid, "the volumes of a pod that is gone stay");
                continue;
            }
            if let Err(error) = host.cgroups.remove_pod(&json!({"metadata": {"uid": uid}})) {
                warn!(%error, uid, "the cgroup of a pod that is gone stays");
            }
            let mut observer = Observer::new(host.runtime.clone(), &host.runtime_name, &uid);
            if let Ok(observed) = observer.observe().await {
                worker::remove(host, &uid, &observed).await;
            }
        }
    }
    found.into_values().collect()
}

async fn restored(host: &Host, sandbox: &cri::PodSandbox) -> Object {
    let label = |key: &str| sandbox.labels.get(key).cloned().unwrap_or_default();
    let uid = label(labels::POD_UID);
    let containers = host.runtime.containers(Some(&uid)).await.unwrap_or_default();
    let grace =
        containers.iter().find_map(|container| container.annotations.get(labels::GRACE_PERIOD)?.parse::<i64>().ok());
    let specs: Vec<Object> = containers.iter().map(restored_container).collect();
    deleted(json!({
        "kind": "Pod",
        "apiVersion": "v1",
        "metadata": {"name": label(labels::POD_NAME), "namespace": label(labels::POD_NAMESPACE), "uid": uid},
        "spec": {"containers": specs, "terminationGracePeriodSeconds": grace.unwrap_or(30)},
    }))
}

fn restored_container(container: &cri::Container) -> Object {
    let annotation = |key: &str| container.annotations.get(key);
    let pre_stop = annotation(labels::PRE_STOP).and_then(|text| serde_json::from_str::<Object>(text).ok());
    let ports = annotation(labels::PORTS).and_then(|text| serde_json::from_str::<Object>(text).ok());
    let mut spec = json!({"name": container.labels.get(labels::CONTAINER_NAME)});
    if let Some(pre_stop) = pre_stop {
        spec["lifecycle"]["preStop"] = pre_stop;
    }
    if let Some(ports) = ports {
        spec["ports"] = ports;
    }
    spec
}

/// Uids of the pods that somebody wants.
pub fn wanted<'a>(pods: impl Iterator<Item = &'a Object>) -> HashSet<String> {
    pods.map(|pod| pod.uid().to_owned()).collect()
}
