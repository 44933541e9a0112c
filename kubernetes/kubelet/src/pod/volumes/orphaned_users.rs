//! Keeps a new pod off a volume that an orphaned or force-deleted pod still runs on. The API server has no such pod, so
//! neither the scheduler nor a StatefulSet waits for it. A restore of the cluster orphans all pods that were created
//! after its moment, and brings back their predecessors.

use std::io;

use api_types::{
    ApiObject,
    core::{PersistentVolumeAccessMode, Pod},
};

use super::SetUpError;
use crate::{
    blocking,
    host::Host,
    runtime::{cri, labels},
    volume::{claim::Persistent, in_use},
};

/// Fails while such a pod has a running container. A volume for many nodes is meant to be shared.
pub async fn check(host: &Host, pod: &Pod, volume: &Persistent) -> Result<(), SetUpError> {
    use PersistentVolumeAccessMode::{ReadOnlyMany, ReadWriteMany};
    if volume.spec.access_modes.iter().any(|mode| matches!(mode, ReadWriteMany | ReadOnlyMany)) {
        return Ok(());
    }
    let (options, name) = (host.options.clone(), volume.name.clone());
    let list = move || io::Result::Ok(in_use::users(&options, &name));
    // An orphan is never admitted, also before the pod manager has found it.
    for uid in blocking::on_path(&host.options.root_dir, list).await? {
        if uid == pod.uid() || host.admitted.contains(&uid) {
            continue;
        }
        let containers = host.runtime.containers(Some(&uid)).await.map_err(io::Error::other)?;
        if let Some(running) = containers.iter().find(|one| one.state() == cri::ContainerState::ContainerRunning) {
            return Err(SetUpError::OrphanedUser(running.labels.get(labels::POD_NAME).cloned().unwrap_or(uid)));
        }
    }
    Ok(())
}
