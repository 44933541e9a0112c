//! Keeps the limits of the cgroups above pods, and takes over the cgroups of pods that were running before the start.

use std::{fs, io, sync::Arc, time::Duration};

use tracing::warn;

use super::Limits;
use crate::{
    Options,
    host::Host,
    node::machine::Machine,
    pod::{resources, spec},
};

const INTERVAL: Duration = Duration::from_secs(5);

/// The limits of all pods together. What must stay free is enforced by eviction, before the kernel would.
pub fn of_all_pods(options: &Options, machine: &Machine) -> Limits {
    let (reserved, pids) =
        if options.enforce_allocatable { (options.reserved, options.reserved_pids) } else { Default::default() };
    let pid_max = fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(|text| text.trim().parse::<i64>().ok());
    Limits {
        shares: Some(resources::shares(machine.cpus * 1000 - reserved.cpu)),
        memory: Some((machine.memory - reserved.memory).max(0)),
        processes: pid_max.filter(|_| pids > 0).map(|most| (most - pids).max(1)),
        quota: None,
    }
}

/// Runs until the caller drops it.
pub async fn keep(host: Arc<Host>) {
    let mut logged = String::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let host = host.clone();
        let done = tokio::task::spawn_blocking(move || restore(&host)).await.map_err(io::Error::other);
        let error = done.and_then(|done| done).err().map(|error| error.to_string()).unwrap_or_default();
        if !error.is_empty() && error != logged {
            warn!(error, "cgroup limits are not set, trying again");
        }
        logged = error;
    }
}

fn restore(host: &Host) -> io::Result<()> {
    if !host.cgroups.is_prepared() {
        host.cgroups.prepare(&of_all_pods(&host.options, &host.machine))?;
    }
    host.share_processors();
    let pods = host.shown.list();
    let running = pods.iter().filter(|pod| !spec::is_finished(pod));
    // One failure does not keep the others from being adopted.
    let results: Vec<_> = running.map(|pod| host.cgroups.adopt(pod, host.options.max_pod_processes)).collect();
    results.into_iter().collect()
}
