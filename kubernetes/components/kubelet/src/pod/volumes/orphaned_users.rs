//! Keeps a new pod off a volume that an orphaned or force-deleted pod still runs on. The API server has no such pod, so
//! neither the scheduler nor a StatefulSet waits for it. A restore of the cluster orphans all pods that were created
//! after its moment, and brings back their predecessors.

use std::{io, time::Duration};

use api_types::{
    ApiObject,
    core::{PersistentVolumeAccessMode, Pod},
};
use tokio::time::Instant;

use super::SetUpError;
use crate::{
    blocking,
    host::Host,
    runtime::{cri, labels},
    volume::{claim::Persistent, in_use},
};

/// How long after its grace period a container counts as one that cannot be killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

/// Fails while such a pod has a running container. A volume for many nodes is meant to be shared. `found` is when this
/// first failed for the pod.
pub async fn check(host: &Host, pod: &Pod, volume: &Persistent, found: &mut Option<Instant>) -> Result<(), SetUpError> {
    use PersistentVolumeAccessMode::{ReadOnlyMany, ReadWriteMany};
    if volume.spec.access_modes.iter().any(|mode| matches!(mode, ReadWriteMany | ReadOnlyMany)) {
        return Ok(());
    }
    let options = host.options.clone();
    let name = volume.name.clone();
    let list = move || io::Result::Ok(in_use::users(&options, &name));
    let users = blocking::on_path(&host.options.root_dir, list).await?;
    // The informer lacks an orphan before the pod manager has found it, or has handled its deletion.
    let known = host.pods.list("");
    for uid in users.into_iter().filter(|uid| uid != pod.uid() && known.iter().all(|other| other.uid() != uid)) {
        let containers = host.runtime.containers(Some(&uid)).await.map_err(io::Error::other)?;
        let Some(running) = containers.iter().find(|one| one.state() == cri::ContainerState::ContainerRunning) else {
            continue;
        };
        // Forced deletion is the cure for a pod that cannot be killed, so only ReadWriteOncePod waits without end.
        if volume.is_read_write_once_pod() || !is_stuck(running, found.get_or_insert_with(Instant::now).elapsed()) {
            return Err(SetUpError::OrphanedUser(running.labels.get(labels::POD_NAME).cloned().unwrap_or(uid)));
        }
    }
    Ok(())
}

fn is_stuck(container: &cri::Container, waited: Duration) -> bool {
    let seconds = container.annotations.get(labels::GRACE_PERIOD).and_then(|seconds| seconds.parse().ok());
    waited.saturating_sub(KILL_TIMEOUT) > Duration::from_secs(seconds.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn an_orphan_is_stuck_a_minute_after_its_own_grace_period() {
        let pod: Pod = fixture(json!({"spec": {"terminationGracePeriodSeconds": 600, "containers": [{"name": "c"}]}}));
        let annotations = labels::container_annotations(&pod, &pod.spec.containers[0], 0);
        let container = cri::Container { annotations, ..Default::default() };
        assert_eq!([660, 661].map(|seconds| is_stuck(&container, Duration::from_secs(seconds))), [false, true]);
    }
}
