//! Runs the hooks of a backup. A post hook is noted in the pod's directory before the pre hook runs, so that it undoes
//! that one even if the kubelet is killed in between.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{collections::HashMap, fs, io, path::PathBuf};

use api_client::Kind;
use api_types::ApiObject;
use host::tree::at;
use tracing::warn;

use super::{VolumeError, policy::Hook};
use crate::{
    blocking,
    host::Host,
    paths::pod_directory,
    runtime::{cri, labels},
    volume::{self, directories, gate},
};

/// The file in the pod's directory.
const NOTE: &str = "backup-post-hook";
/// The most characters of a hook's output in an error, which ends up in an annotation.
const OUTPUT_MAX: usize = 200;

/// A pod with a running container.
pub struct RunningPod {
    pub uid: String,
    pub name: String,
    /// The ids of its running containers, by name.
    containers: HashMap<String, String>,
}

impl RunningPod {
    pub async fn find(host: &Host, uid: &str) -> Result<Option<Self>, VolumeError> {
        use cri::ContainerState::{ContainerRunning, ContainerUnknown};
        let mut all = host.runtime.containers(Some(uid)).await.map_err(|status| VolumeError::Runtime(status.into()))?;
        all.retain(|container| matches!(container.state(), ContainerRunning | ContainerUnknown));
        let label = |container: &cri::Container, key: &str| container.labels.get(key).cloned().unwrap_or_default();
        Ok(all.first().map(|first| Self {
            uid: uid.to_owned(),
            name: label(first, labels::POD_NAME),
            containers: all.iter().map(|one| (label(one, labels::CONTAINER_NAME), one.id.clone())).collect(),
        }))
    }

    pub fn runs(&self, container: &str) -> bool {
        self.containers.contains_key(container)
    }

    /// Returns false if the hook has failed and may do so.
    pub async fn run(&self, host: &Host, phase: &'static str, hook: &Hook) -> Result<bool, VolumeError> {
        let Some(id) = self.containers.get(&hook.container) else { return Ok(false) };
        let cause = match host.runtime.exec_sync(id, hook.command.clone(), hook.timeout).await {
            Ok(result) if result.exit_code == 0 => return Ok(true),
            Ok(result) => format!("exit code {}: {}", result.exit_code, String::from_utf8_lossy(&result.stderr).trim()),
            Err(status) => status.message().to_owned(),
        };
        let error =
            VolumeError::Hook { pod: self.name.clone(), phase, cause: cause.chars().take(OUTPUT_MAX).collect() };
        if let Some(pod) = host.pods.list("").iter().find(|pod| pod.uid() == self.uid) {
            host.events.record(&**pod, Kind::Warning, "FailedBackupHook", error.to_string());
        }
        if hook.may_fail { Ok(false) } else { Err(error) }
    }
}

fn note(host: &Host, uid: &str) -> PathBuf {
    pod_directory(&host.options, uid).join(NOTE)
}

/// Notes the post hook for [`finish`].
pub async fn defer(host: &Host, uid: &str, hook: &Hook) -> io::Result<()> {
    let file = note(host, uid);
    let text = serde_json::to_vec(hook)?;
    // It is not synced, because no container outlives a crash of the machine.
    blocking::on_path(&note(host, uid), move || fs::write(&file, &text).map_err(at(&file))).await
}

/// Runs the pod's noted post hook, if it has one.
pub async fn finish(host: &Host, uid: &str) -> Result<(), VolumeError> {
    let key = note(host, uid);
    let file = note(host, uid);
    let text = match blocking::on_path(&key, move || fs::read(&file).map_err(at(&file))).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    // A note that is cut short was written before any hook ran.
    let result = match serde_json::from_slice(&text).ok().zip(RunningPod::find(host, uid).await?) {
        Some((hook, pod)) => pod.run(host, "post", &hook).await.map(drop),
        None => Ok(()),
    };
    let file = key.clone();
    blocking::on_path(&key, move || directories::remove_entry(&file)).await?;
    result
}

/// Runs the post hooks that an earlier process has left undone.
pub async fn finish_interrupted(host: &Host) {
    let options = host.options.clone();
    let list = move || {
        let has_note = |uid: &String| pod_directory(&options, uid).join(NOTE).exists();
        io::Result::Ok(volume::pod_uids_on_disk(&options).into_iter().filter(has_note).collect::<Vec<_>>())
    };
    let uids = blocking::on_path(&host.options.root_dir, list).await.unwrap_or_default();
    let all = uids.iter().map(|uid| async move {
        let _paused = gate::pause(std::slice::from_ref(uid)).await;
        if let Err(error) = finish(host, uid).await {
            warn!(%error, uid, "cannot complete the hooks of an interrupted backup");
        }
    });
    futures::future::join_all(all).await;
}
