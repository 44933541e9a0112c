//! Moves running containers when CPUs leave the shared pool or return to it.

use std::collections::HashMap;

use tracing::warn;

use crate::{
    devices::Devices,
    runtime::{Runtime, cri, labels, list_all},
};

/// Runs until the caller drops the future. Without the static policy it returns at once.
pub async fn reconcile(devices: &Devices, runtime: &Runtime, pod_uids: impl Fn() -> Vec<String>) {
    let Some(manager) = &devices.managers.cpu else { return };
    let mut changed = devices.changed.subscribe();
    // The cpuset that this task last gave to each container, by its id.
    let mut applied = HashMap::<String, String>::new();
    loop {
        let list = |uid: Option<String>| async move { runtime.containers(uid.as_deref()).await };
        // The node's health check logs that the runtime is down.
        let mut containers = list_all(pod_uids(), list).await.unwrap_or_default();
        containers.retain(|container| container.state() == cri::ContainerState::ContainerRunning);
        applied.retain(|id, _| containers.iter().any(|container| container.id == *id));
        for container in containers {
            let uid = container.labels.get(labels::POD_UID);
            let name = container.labels.get(labels::CONTAINER_NAME);
            let (Some(uid), Some(name)) = (uid, name) else { continue };
            let cpus = devices.pinning(uid, name).cpus;
            if applied.get(&container.id) == Some(&cpus) {
                continue;
            }
            let only_cpus = cri::LinuxContainerResources { cpuset_cpus: cpus.clone(), ..Default::default() };
            match runtime.update_resources(&container.id, only_cpus).await {
                Ok(()) => drop(applied.insert(container.id, cpus)),
                Err(status) => {
                    warn!(error = status.message(), uid, container = name, "cannot set the cpuset, retrying")
                }
            }
        }
        let _ = tokio::time::timeout(manager.options.reconcile_period, changed.changed()).await;
    }
}
