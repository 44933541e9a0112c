//! Orphaned pods: those with a sandbox, a directory or a cgroup that no source has. A worker terminates them like any
//! other pod, with a spec that is restored from the runtime's labels and annotations.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::Arc,
    time::Duration,
};

use api_types::{
    Json,
    core::{Container, Lifecycle, Pod, PodSpec},
    meta::ObjectMeta,
};
use host::task::SpawnInSet as _;
use tokio::task::JoinSet;
use tracing::{debug, warn};

use super::{gc, volumes::PodVolumes};
use crate::{
    blocking,
    host::Host,
    runtime::{Observer, cri, labels, list_all},
    volume::{self, manager::Owner},
};

pub const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the orphaned pods that have a sandbox, and starts to clean up after those that have none. `None` if the
/// runtime fails or hangs.
pub async fn find(host: &Arc<Host>, known: &HashSet<String>, clean_ups: &mut JoinSet<()>) -> Option<Vec<Pod>> {
    let mut found: HashMap<String, Pod> = HashMap::new();
    let unknown: Vec<String> = (&on_disk(host).await | &host.cgroups.pod_uids()).difference(known).cloned().collect();
    let runtime = &host.runtime;
    let list = |uid: Option<String>| async move { runtime.sandboxes(uid.as_deref()).await };
    let listed = tokio::time::timeout(LIST_TIMEOUT, list_all(unknown.clone(), list)).await.ok()?;
    let sandboxes =
        listed.inspect_err(|status| debug!(error = status.message(), "cannot list the runtime's sandboxes")).ok()?;
    for sandbox in sandboxes {
        let uid = sandbox.labels.get(labels::POD_UID).cloned().unwrap_or_default();
        if !uid.is_empty() && !known.contains(&uid) {
            let containers = host.runtime.containers(Some(&uid)).await.unwrap_or_default();
            found.insert(uid, restore_pod(&sandbox, &containers));
        }
    }
    while clean_ups.try_join_next().is_some() {}
    for uid in unknown {
        // The clean-up of an earlier round may still wait for a driver or a file server.
        if !found.contains_key(&uid)
            && let Some(owner) = host.volumes.try_own(&uid)
        {
            clean_ups.spawn_boxed(clean_up(host.clone(), uid, owner));
        }
    }
    Some(found.into_values().collect())
}

/// The uids of the pods that have a directory on the node.
async fn on_disk(host: &Host) -> HashSet<String> {
    let options = host.options.clone();
    let list = move || io::Result::Ok(volume::pod_uids_on_disk(&options));
    blocking::on_path(&host.options.root_dir, list).await.unwrap_or_default()
}

/// The next housekeeping retries what fails.
async fn clean_up(host: Arc<Host>, uid: String, _owner: Owner) {
    let host = &*host;
    let uid = uid.as_str();
    if let Err(error) = PodVolumes::default().tear_down(host, uid).await {
        return warn!(%error, uid, "cannot tear down the volumes of an orphaned pod");
    }
    let pod = Pod { metadata: ObjectMeta { uid: uid.into(), ..ObjectMeta::default() }, ..Pod::default() };
    host.cgroups.kill_pod(uid).await;
    if let Err(error) = host.cgroups.remove_pod(&pod) {
        warn!(%error, uid, "cannot remove the cgroup of an orphaned pod");
    }
    if let Ok(observed) = Observer::new(host.runtime.clone(), &host.runtime_name, uid).observe().await {
        gc::remove_pod(host, uid, &observed).await;
    }
}

fn restore_pod(sandbox: &cri::PodSandbox, containers: &[cri::Container]) -> Pod {
    let label = |key: &str| sandbox.labels.get(key).map_or("", String::as_str);
    let grace_period = |container: &cri::Container| container.annotations.get(labels::GRACE_PERIOD)?.parse().ok();
    Pod {
        metadata: ObjectMeta {
            uid: label(labels::POD_UID).into(),
            ..ObjectMeta::named(label(labels::POD_NAMESPACE), label(labels::POD_NAME))
        },
        spec: PodSpec {
            containers: containers.iter().map(restore_container).collect(),
            termination_grace_period_seconds: containers.iter().find_map(grace_period),
            ..PodSpec::default()
        },
        ..Pod::default()
    }
}

fn restore_container(container: &cri::Container) -> Container {
    fn annotation<T: Json + Default>(container: &cri::Container, key: &str) -> Option<T> {
        T::from_slice(container.annotations.get(key)?.as_bytes()).ok()
    }
    let lifecycle = Lifecycle { pre_stop: annotation(container, labels::PRE_STOP), ..Lifecycle::default() };
    Container {
        name: container.labels.get(labels::CONTAINER_NAME).map(Into::into).unwrap_or_default(),
        lifecycle: Some(lifecycle.into()),
        ports: annotation(container, labels::PORTS).unwrap_or_default(),
        ..Container::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn what_a_graceful_stop_needs_is_restored_from_the_runtime() {
        let container = json!({
            "name": "c",
            "ports": [{"name": "http", "containerPort": 80}],
            "lifecycle": {"preStop": {"httpGet": {"port": "http"}}},
        });
        let pod: Pod = fixture(json!({
            "metadata": {"namespace": "n", "name": "p", "uid": "u"},
            "spec": {"terminationGracePeriodSeconds": 7, "containers": [container]},
        }));
        let sandbox = cri::PodSandbox { labels: labels::of_sandbox(&pod), ..Default::default() };
        let container = cri::Container {
            labels: labels::of_container(&pod, &pod.spec.containers[0]),
            annotations: labels::container_annotations(&pod, &pod.spec.containers[0], 0),
            ..Default::default()
        };
        assert_eq!(restore_pod(&sandbox, &[container]), pod);
    }
}
