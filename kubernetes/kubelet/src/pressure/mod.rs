//! What gets short on the node, and who has to go for it.
//!
//! Every ten seconds, and at once when memory is nearly gone: [`observe`] what is left, compare with the [`Thresholds`],
//! first remove what nobody uses, then end one pod.

mod images;
mod plan;
mod threshold;

use std::{collections::HashMap, sync::Arc, time::Duration};

use api_client::Kind;
use schema::ObjectExt;
use tokio::{sync::watch, time::Instant};
use tracing::{info, warn};

use crate::{
    host::Host,
    node::{
        self,
        machine::{disk, memory},
    },
    pod::{garbage, spec},
    runtime::labels,
    stats::{PodUsage, Snapshot},
    time::Time,
};
use images::Images;
use plan::{Dead, Left, Observed, State};
pub use threshold::{Signal, Thresholds};

const LOOK: Duration = Duration::from_secs(10);
/// Memory may be gone before the next look.
const GLANCE: Duration = Duration::from_secs(1);
const IMAGES: Duration = Duration::from_secs(300);
/// How long an evicted pod is waited for before the next one goes.
const LEAVING: Duration = Duration::from_secs(30);

/// Tells the conditions that hold, and evicts. Runs until the caller drops it.
pub async fn relieve(host: Arc<Host>, conditions: watch::Sender<Vec<&'static str>>) {
    let (mut state, mut images) = (State::default(), Images::default());
    let mut images_at = Instant::now() + IMAGES;
    let mut disk_short_since = None;
    loop {
        pause(&host.options.pressure).await;
        if Instant::now() >= images_at {
            images.keep_room(&host).await;
            images_at = Instant::now() + IMAGES;
        }
        let measured = Instant::now();
        let snapshot = Snapshot::take(&host).await;
        let left = observe(&host, &snapshot).await;
        let (now, first) = state.next(&host.options.pressure, &left, snapshot.time);
        conditions.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        for usage in snapshot.pods.iter().filter(|usage| !spec::is_finished(&usage.pod)) {
            if let Some(verdict) = plan::beyond_limit(usage) {
                evict(&host, usage, verdict, "ephemeralpodfs.limit").await;
            }
        }
        let on_disk = first.is_some_and(|threshold| threshold.signal.condition() == "DiskPressure");
        if !on_disk {
            disk_short_since = None;
        }
        let Some(threshold) = first else { continue };
        let resource = threshold.signal.resource();
        warn!(resource, "the node is short of it");
        let text = format!("Attempting to reclaim {resource}");
        host.events.event(&node::reference(&host.options.node_name), Kind::Warning, "EvictionThresholdMet", text);
        let mut dead = HashMap::new();
        if on_disk {
            garbage::reclaim(&host).await;
            if let Err(status) = images.remove(&host, i64::MAX).await {
                warn!(error = status.message(), "unused images stay");
            }
            // The runtime frees space in the background and measures containers every ten seconds. Figures from before the
            // disk filled up would point at the wrong pod.
            host.meter.forget_volumes();
            if measured < *disk_short_since.get_or_insert_with(Instant::now) + LOOK {
                continue;
            }
            let left = observe(&host, &snapshot).await;
            if state.next(&host.options.pressure, &left, Time::now()).1.is_none() {
                continue;
            }
            dead = dead_layers(&host, &snapshot).await;
        }
        match plan::victim(threshold.signal, &snapshot.pods, &dead) {
            Some(usage) => {
                let verdict =
                    plan::verdict(&threshold, left[&threshold.signal], usage, host.options.pressure.pod_grace);
                evict(&host, usage, verdict, resource).await;
            }
            None => warn!(resource, "no pod can be evicted for it"),
        }
    }
}

async fn pause(thresholds: &Thresholds) {
    let end = Instant::now() + LOOK;
    while Instant::now() < end {
        tokio::time::sleep(GLANCE).await;
        let (total, available) = (memory("MemTotal").unwrap_or(0), memory("MemAvailable").unwrap_or(i64::MAX));
        if available < thresholds.hard(Signal::Memory, total) {
            return;
        }
    }
}

async fn observe(host: &Host, snapshot: &Snapshot) -> Observed {
    let used = i64::try_from(snapshot.node.usage.working_set).unwrap_or(i64::MAX);
    let total = host.machine.memory;
    let own = disk(&host.options.root_dir).unwrap_or_default();
    let images = host.image_disk().await;
    let whole = |path: &str| std::fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<i64>().ok());
    let most = whole("/proc/sys/kernel/pid_max").into_iter().chain(whole("/proc/sys/kernel/threads-max")).min();
    let processes = i64::try_from(snapshot.node.usage.processes).unwrap_or(0);
    let mut left = Observed::from([
        (Signal::Memory, Left { available: total - used, capacity: total }),
        (Signal::NodeDisk, Left { available: own.available, capacity: own.capacity }),
        (Signal::ImageDisk, Left { available: images.available, capacity: images.capacity }),
    ]);
    // Some file systems have no limit of files.
    for (signal, disk) in [(Signal::NodeInodes, own), (Signal::ImageInodes, images)] {
        if disk.inodes > 0 {
            left.insert(signal, Left { available: disk.inodes_free, capacity: disk.inodes });
        }
    }
    if let Some(most) = most {
        left.insert(Signal::Processes, Left { available: most - processes, capacity: most });
    }
    left
}

/// By pod uid: the writable layers of exited containers. A pod that crashed on a full disk has its data there.
async fn dead_layers(host: &Host, snapshot: &Snapshot) -> HashMap<String, Dead> {
    let mut dead: HashMap<String, Dead> = HashMap::new();
    for stats in host.runtime.container_stats().await.unwrap_or_default() {
        let Some((mut container, layer)) = stats.attributes.zip(stats.writable_layer) else { continue };
        let counted = snapshot.pods.iter().flat_map(|pod| &pod.containers).any(|running| running.id == container.id);
        if let Some(uid) = container.labels.remove(labels::POD_UID).filter(|_| !counted) {
            let sum = dead.entry(uid).or_default();
            sum.bytes += layer.used_bytes.map_or(0, |bytes| bytes.value);
            sum.files += layer.inodes_used.map_or(0, |files| files.value);
        }
    }
    dead
}

async fn evict(host: &Host, usage: &PodUsage, verdict: crate::pod::Verdict, signal: &str) {
    let pod = &usage.pod;
    info!(pod = pod.name(), namespace = pod.namespace(), why = verdict.message, "evicting a pod");
    host.events.event(pod, Kind::Warning, "Evicted", verdict.message.clone());
    host.metrics.evicted(signal);
    if host.orders.send((pod.uid().to_owned(), verdict)).await.is_ok() {
        // The sandbox is the last thing that an evicted pod gives up, after its volumes, logs and containers.
        let freed = async {
            while !host.runtime.sandboxes(Some(pod.uid())).await.is_ok_and(|left| left.is_empty()) {
                tokio::time::sleep(GLANCE).await;
            }
        };
        let _ = tokio::time::timeout(LEAVING, freed).await;
    }
}
