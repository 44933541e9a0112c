//! What `rudder doctor` reads of a machine, as the kubelet would see it. Nothing here changes the machine.

use std::path::{Path, PathBuf};

use tonic::{Code, Status};

use crate::{
    Error, Options, RuntimeSettings,
    cgroup::Cgroups,
    node::{RuntimeState, preflight, resolver},
    options::eviction::Signal,
    runtime::{Runtime, crio},
};
pub use crate::{
    disk::{Disk, disk},
    eviction::claims::{ClaimDisks, PART as CLAIM_DISK_PART, claim_disks},
};

/// A container runtime that answers.
#[derive(Clone, Debug)]
pub struct RuntimeReport {
    pub name: String,
    pub version: String,
    pub settings: RuntimeSettings,
    /// Why it cannot run containers.
    pub not_ready: Option<String>,
    /// Where it keeps images and the containers' writable layers.
    pub image_dir: Option<PathBuf>,
}

impl RuntimeReport {
    pub fn is_crio(&self) -> bool {
        self.name == crio::NAME
    }
}

/// Asks the runtime once, without waiting for it to start.
pub async fn runtime(endpoint: &str) -> Result<RuntimeReport, Error> {
    let refused = |status: Status| refusal(endpoint, &status);
    let runtime = client(endpoint)?;
    let version = runtime.version().await.map_err(refused)?;
    let filesystems = runtime.image_filesystems().await.unwrap_or_default();
    let mut settings = runtime.settings().await.map_err(refused)?;
    if version.runtime_name == crio::NAME {
        settings = crio::with_cni_directories(settings, endpoint).await;
    }
    Ok(RuntimeReport {
        name: version.runtime_name,
        version: version.runtime_version,
        settings,
        not_ready: RuntimeState::of(&runtime).await.runtime,
        image_dir: filesystems.into_iter().find_map(|usage| Some(usage.fs_id?.mountpoint.into())),
    })
}

/// Whether a pod would find an image of this name without a pull.
pub async fn has_image(endpoint: &str, name: &str) -> Result<bool, Error> {
    Ok(client(endpoint)?.image(name).await.map_err(|status| refusal(endpoint, &status))?.is_some())
}

/// Whether containerd keeps the OOM scores of containers at or above its own. It is `None` for other runtimes.
pub async fn restricts_oom_scores(endpoint: &str) -> Result<Option<bool>, Error> {
    client(endpoint)?.restricts_oom_scores().await.map_err(|status| refusal(endpoint, &status))
}

fn client(endpoint: &str) -> Result<Runtime, Error> {
    Runtime::new(endpoint).map_err(|error| Error::Runtime { endpoint: endpoint.to_owned(), error: error.to_string() })
}

fn refusal(endpoint: &str, status: &Status) -> Error {
    let endpoint = endpoint.to_owned();
    match status.code() {
        Code::Unimplemented => Error::CriUnavailable { endpoint },
        _ => Error::Runtime { endpoint, error: status.message().to_owned() },
    }
}

/// Whether any pod runs on the machine, in any runtime and with either cgroup driver.
pub fn pods_have_processes() -> bool {
    let has_processes = |cgroups: &Cgroups| cgroups.usage(&cgroups.pods_path()).is_ok_and(|usage| usage.processes > 0);
    [false, true].map(Cgroups::new).iter().any(has_processes)
}

/// Fails if the kubelet's settings forbid it to start on this machine.
pub fn check_machine(options: &Options) -> Result<(), Error> {
    preflight::check(options, Path::new("/"))
}

/// The text of the resolv.conf that a pod with its own network inherits, or `None` if it inherits none.
pub fn pod_resolv_conf(options: &Options) -> Result<Option<String>, Error> {
    resolver::for_pod(options, false).map_err(|error| Error::Preflight(error.to_string()))
}

/// The free bytes and inodes below which pods are evicted, for the kubelet's file system or that of the images.
pub fn eviction_thresholds(options: &Options, disk: &Disk, holds_images: bool) -> (i64, i64) {
    let least = |signal: Signal, capacity: i64| {
        let thresholds = options.pressure.list.iter().filter(|threshold| threshold.signal == signal);
        thresholds.map(|threshold| threshold.least.of(capacity)).max().unwrap_or(0)
    };
    let (bytes, inodes) = match holds_images {
        true => (Signal::ImageFsAvailable, Signal::ImageFsInodesFree),
        false => (Signal::NodeFsAvailable, Signal::NodeFsInodesFree),
    };
    (least(bytes, disk.capacity), least(inodes, disk.inodes))
}
