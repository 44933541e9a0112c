//! Removes everything that a kubelet has put on the node, and nothing else.

#![allow(clippy::disallowed_methods, reason = "nothing else runs during a reset")]

use std::{collections::HashSet, fs, io, path::Path, time::Duration};

use futures::future::BoxFuture;
use host::tree::remove_tree;
use tonic::{Code, Status};
use tracing::info;

use crate::{
    Error, Options,
    runtime::{Runtime, cri, labels},
    volume::{self, directories},
};

/// How long a runtime that is just starting may take to respond.
const RUNTIME_START: Duration = Duration::from_secs(30);

/// The name prefixes of the kubelet's own files in the root directory. The rest there is the user's, such as
/// `config.json` and `seccomp`, or another program's, such as `plugins`.
const OWN: [&str; 3] = ["image-pulls.json", volume::ledger::FILE, volume::trash::ROOTS_FILE];
/// The name prefixes of the kubelet's files in the certificate directory.
const CERTIFICATES: [&str; 2] = ["kubelet-client-", "kubelet-server-"];

#[derive(Debug, thiserror::Error)]
enum RuntimeError {
    #[error("{0}")]
    Endpoint(#[from] tonic::transport::Error),
    #[error("it does not serve CRI: {}", .0.message())]
    NoCri(Status),
    #[error("not ready after {} s: {}", RUNTIME_START.as_secs(), .0.as_ref().map_or("no response", Status::message))]
    NotReady(Option<Status>),
    #[error("{}", .0.iter().map(describe_failure).collect::<Vec<_>>().join("; "))]
    SandboxesRemain(Vec<(cri::PodSandboxMetadata, Status)>),
}

fn describe_failure((pod, status): &(cri::PodSandboxMetadata, Status)) -> String {
    format!("pod {}/{} stays: {}", pod.namespace, pod.name, status.message())
}

/// Thaws the pods and the volumes that a killed process has left frozen. No kubelet may run meanwhile.
pub fn thaw_pods() {
    crate::cgroup::Cgroups::new(false).thaw_all();
    volume::image_file::freeze::thaw_all();
}

/// Kills every process of the pods that have this PersistentVolume. No kubelet may run meanwhile.
pub async fn kill_users(options: &Options, volume: &str) -> io::Result<()> {
    for uid in volume::in_use::registered(options, volume)? {
        crate::cgroup::Cgroups::new(false).kill_pod(&uid).await;
    }
    Ok(())
}

/// Stops all pods at once, and removes their volumes, their logs and the kubelet's own files. Data behind a mount
/// stays, and so do the files of others in the same directories. If a sandbox or a pod's mount cannot be removed, that
/// is an error, and the certificates and logs are kept. No kubelet may run meanwhile.
pub fn remove_all(options: &Options) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let failed = |error: RuntimeError| Error::Runtime {
            endpoint: options.runtime_endpoint.clone(),
            error: error.to_string(),
        };
        let runtime = Runtime::new(&options.runtime_endpoint).map_err(|error| failed(error.into()))?;
        // A frozen process cannot be killed under cgroup v1.
        thaw_pods();
        let sandboxes = list_sandboxes(&runtime).await.map_err(failed)?;
        remove_sandboxes(&runtime, sandboxes).await.map_err(failed)?;

        let uids = volume::pod_uids_on_disk(options);
        let mut first_error = None;
        for uid in &uids {
            if let Err(error) = volume::csi::remove_published(&options.root_dir, uid) {
                first_error = first_error.or(Some(error));
                continue;
            }
            let removed = match volume::tear_down(options, &runtime, uid).await {
                Ok(()) => volume::remove_pod_directory(options, uid).await,
                Err(error) => Err(io::Error::other(error)),
            };
            first_error = first_error.or(removed.err());
        }
        first_error.map_or(Ok(()), Err)?;
        volume::csi::remove_all(&options.root_dir)?;
        volume::scsi::release_all(&options.root_dir)?;
        volume::image_file::close_all()?;
        // The kubelet may have used either cgroup driver.
        for systemd in [false, true] {
            if let Err(error) = crate::cgroup::Cgroups::new(systemd).remove_all() {
                tracing::warn!(%error, "the pods' cgroups stay until the next reboot");
            }
        }
        remove_logs(options, &uids)?;
        remove_files(&options.cert_dir, &CERTIFICATES)?;
        remove_files(&options.root_dir, &OWN)?;
        let _ = fs::remove_file(volume::ledger::RUN_FILE);
        crate::devices::remove_files(&options.root_dir);
        let _ = fs::remove_file(crate::paths::pods_api_socket(options));
        for directory in ["pods", "pods-api", "pki"].map(|name| options.root_dir.join(name)) {
            // This succeeds only for a directory that is empty and no mount point; any other is not the kubelet's
            // alone.
            let _ = fs::remove_dir(directory);
        }
        Ok(())
    })
}

async fn list_sandboxes(runtime: &Runtime) -> Result<Vec<cri::PodSandbox>, RuntimeError> {
    let mut last_error = None;
    let list = async {
        loop {
            match runtime.sandboxes(None).await {
                Ok(sandboxes) => return Ok(sandboxes),
                Err(status) if status.code() == Code::Unimplemented => {
                    return Err(RuntimeError::NoCri(status));
                }
                Err(status) => last_error = Some(status),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let listed = tokio::time::timeout(RUNTIME_START, list).await;
    listed.unwrap_or(Err(RuntimeError::NotReady(last_error)))
}

/// Removes the sandboxes that a kubelet made, with their containers.
async fn remove_sandboxes(runtime: &Runtime, sandboxes: Vec<cri::PodSandbox>) -> Result<(), RuntimeError> {
    let mut failures = Vec::new();
    for sandbox in sandboxes.into_iter().filter(|sandbox| sandbox.labels.contains_key(labels::POD_UID)) {
        let removed = async {
            runtime.stop_sandbox(&sandbox.id).await?;
            runtime.remove_sandbox(&sandbox.id).await
        };
        let removed = removed.await;
        let pod = sandbox.metadata.unwrap_or_default();
        match removed {
            Ok(()) => info!(pod = pod.name, namespace = pod.namespace, "removed"),
            Err(status) => failures.push((pod, status)),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(RuntimeError::SandboxesRemain(failures)) }
}

fn remove_logs(options: &Options, uids: &HashSet<String>) -> io::Result<()> {
    for entry in directories::entries(&options.pod_logs_dir) {
        let is_known = directories::log_directory_uid(&entry).is_some_and(|uid| uids.contains(&uid));
        if is_known || directories::is_pod_log_directory(&entry) {
            remove_tree(&entry.path())?;
        }
    }
    // The kubelet's links are those that pointed to the logs just removed.
    for link in directories::entries(&options.container_logs_dir).map(|entry| entry.path()) {
        if fs::read_link(&link).is_ok_and(|target| target.starts_with(&options.pod_logs_dir)) && !link.exists() {
            remove_tree(&link)?;
        }
    }
    Ok(())
}

fn remove_files(directory: &Path, prefixes: &[&str]) -> io::Result<()> {
    for entry in directories::entries(directory) {
        let name = entry.file_name();
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) && !entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}
