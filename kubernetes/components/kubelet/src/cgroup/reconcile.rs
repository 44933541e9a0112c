//! Restores the limits of the cgroups above pods, and adopts the cgroups of pods that ran before the kubelet started.

use std::{io, sync::Arc, time::Duration};

use ::host::failures::Tracker;
use api_types::core::Pod;
use tracing::warn;

use super::Cgroups;
use crate::{
    Options,
    node::machine::Machine,
    spec::resources::{self, Limits},
    status_cache::StatusCache,
};

const INTERVAL: Duration = Duration::from_secs(5);

/// The limits of all pods together. The eviction thresholds are not subtracted, so that eviction acts before the kernel
/// does.
pub fn kubepods_limits(options: &Options, machine: &Machine) -> Limits {
    let (reserved, pids) =
        if options.enforce_allocatable { (options.reserved, options.reserved_pids) } else { Default::default() };
    let pid_max = procfs::sys::kernel::pid_max().ok().map(i64::from);
    Limits {
        shares: Some(resources::shares(machine.cpus * 1000 - reserved.cpu)),
        memory: Some((machine.memory - reserved.memory).max(0)),
        processes: pid_max.filter(|_| pids > 0).map(|pid_max| (pid_max - pids).max(1)),
        ..Limits::default()
    }
}

/// Runs until the caller drops the future.
pub async fn reconcile(cgroups: &Cgroups, options: &Options, machine: &Machine, pods: &StatusCache) {
    let mut logged = String::new();
    let tracker = Tracker::new("kubelet");
    loop {
        tokio::time::sleep(INTERVAL).await;
        let cgroups = cgroups.clone();
        let limits = kubepods_limits(options, machine);
        let pods = pods.list();
        let pod_pids = options.max_pod_processes;
        let done = tokio::task::spawn_blocking(move || restore(&cgroups, &limits, &pods, pod_pids));
        let done = done.await.map_err(io::Error::other);
        let error = done.and_then(|done| done).err().map(|error| error.to_string()).unwrap_or_default();
        if !error.is_empty() && error != logged {
            warn!(error, "failed to set cgroup limits, retrying");
        }
        match error.as_str() {
            "" => tracker.succeeded(),
            error => tracker.failed(format!("the limits of the pods' cgroups are not set: {error}")),
        }
        logged = error;
    }
}

fn restore(cgroups: &Cgroups, kubepods: &Limits, pods: &[Arc<Pod>], pod_pids: Option<i64>) -> io::Result<()> {
    if !cgroups.is_prepared() {
        cgroups.prepare(kubepods)?;
    }
    if let Err(error) = cgroups.update_qos(pods) {
        tracing::debug!(%error, "failed to update the QoS cgroups");
    }
    let running = pods.iter().filter(|pod| !pod.is_terminal());
    // One failure does not keep the others from being adopted.
    let results: Vec<_> = running.map(|pod| cgroups.adopt(pod, pod_pids)).collect();
    results.into_iter().collect()
}
