//! The eviction manager, and the image garbage collection that it uses.
//!
//! Every ten seconds, and at once when memory is nearly exhausted, it observes the signals and compares them with the
//! thresholds. Under pressure it first reclaims unused containers and images and the trash of volumes, and then evicts
//! one pod. The space of claims is not freed that way, so [`claims`] stops those that fill a disk.

pub mod claims;
mod file_systems;
mod image_gc;
mod observe;
mod plan;

use std::{
    collections::{BTreeMap, HashSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use api_client::Kind;
use api_types::{
    ApiObject, Map, Str,
    core::{NodeConditionType, Pod},
};
use futures::future::join_all;
use procfs::{Current, Meminfo};
use tokio::{sync::watch, time::Instant};
use tracing::{info, warn};

use crate::{
    disk::{Disk, disk, saturate},
    host::Host,
    node,
    options::eviction::{Signal, Threshold, Thresholds},
    pod::gc,
    stats::{PodUsage, Snapshot, StatsProvider},
    termination::Termination,
    time::Time,
    volume::{ledger::Resource, trash},
};
use claims::{Blame, Guard};
use file_systems::Directories;
use image_gc::ImageGc;
use observe::{allocatable_memory, exited_containers, observe};
use plan::{FullDisk, Observations, State};

const MONITORING_PERIOD: Duration = Duration::from_secs(10);
/// Memory can run out within one monitoring period, so it is polled more often.
const POLL_PERIOD: Duration = Duration::from_secs(1);
const IMAGE_GC_PERIOD: Duration = Duration::from_secs(300);
/// How long an evicted pod may take to free its resources before the next one is evicted.
const POD_CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one round waits for the trash. A removal that has begun continues, and memory is watched meanwhile.
const TRASH_ROUND: Duration = Duration::from_secs(10);
/// How long a large trash or a hung disk delays evictions, from the start of a shortage.
const TRASH_WAIT_MAX: Duration = Duration::from_secs(300);

/// Publishes the pressure conditions and evicts pods, until the caller drops the future.
pub async fn run(host: Arc<Host>, stats: Arc<StatsProvider>, conditions: watch::Sender<Vec<NodeConditionType>>) {
    let guard = Guard::new(&host);
    tokio::join!(guard.run(), relieve_pressure(host.clone(), stats, &guard, conditions));
}

async fn relieve_pressure(
    host: Arc<Host>,
    stats: Arc<StatsProvider>,
    guard: &Guard<'_>,
    conditions: watch::Sender<Vec<NodeConditionType>>,
) {
    let split_thresholds = host.options.pressure.for_split_image_fs();
    let mut state = State::default();
    // The conditions have a state of their own, because a shortage that the trash can end is not published.
    let mut published = State::default();
    let publish = |current: Vec<NodeConditionType>| {
        conditions.send_if_modified(|known| std::mem::replace(known, current.clone()) != current);
    };
    let mut images = ImageGc::default();
    let mut next_image_gc = Instant::now() + IMAGE_GC_PERIOD;
    let mut disk_pressure_since: Option<Instant> = None;
    let mut were_claims_short = false;
    let mut over_limit = HashSet::new();
    loop {
        tokio::join!(images.detect(&host.runtime), wait_for_next_round(&host));
        if Instant::now() >= next_image_gc {
            images.garbage_collect(&host).await;
            next_image_gc = Instant::now() + IMAGE_GC_PERIOD;
        }
        let measured = Instant::now();
        let snapshot = stats.snapshot().await;
        let directories = Directories::of(&host).await;
        let thresholds = if directories.is_split() { &split_thresholds } else { &host.options.pressure };
        let observations = observe(&host, &directories, &snapshot);
        let blames = blames(guard, &directories, &observations).await;
        if !blames.is_empty() {
            stats.invalidate_volumes();
        }
        if !std::mem::replace(&mut were_claims_short, !blames.is_empty()) && were_claims_short {
            // Unused images may be all that keeps a claim stopped.
            next_image_gc = Instant::now();
        }
        let mut excused = without_claims(&host, &directories, &snapshot, &observations, &blames).await;
        let (_, met) = state.next(thresholds, &excused, snapshot.time);
        if disk_pressure_since.is_none_or(|since| since.elapsed() < TRASH_WAIT_MAX) {
            excuse_trash(thresholds, &directories, &mut excused).await;
        }
        let (mut current, _) = published.next(thresholds, &excused, snapshot.time);
        // This has no transition period: a server frees its reserve at once, and new pods can start then.
        let is_exhausted = |(signal, blame): (&Signal, &Blame)| {
            blame.is_exhausted
                && observations[signal].available < thresholds.hard(*signal, observations[signal].capacity)
        };
        if blames.iter().any(is_exhausted) && !current.contains(&NodeConditionType::DiskPressure) {
            current.push(NodeConditionType::DiskPressure);
        }
        publish(current);
        if enforce_storage_limits(&host, &snapshot.pods, &mut over_limit).await {
            // What those pods have freed may end the pressure.
            continue;
        }
        let on_disk = met.is_some_and(|threshold| threshold.signal.condition() == NodeConditionType::DiskPressure);
        if !on_disk {
            disk_pressure_since = None;
        }
        let Some(threshold) = met else { continue };
        let resource = threshold.signal.resource();
        warn!(resource, "an eviction threshold is met");
        let message = format!("Attempting to reclaim {resource}");
        host.events.record_for(
            node::reference(&host.options.node_name),
            Kind::Warning,
            "EvictionThresholdMet",
            message,
        );
        let least_gain = blames.get(&threshold.signal).map(|blame| blame.least_gain);
        let mut disk = FullDisk { contents: directories.contents(threshold.signal), least_gain, ..FullDisk::default() };
        if on_disk {
            if disk.contents.layers || disk.contents.logs {
                gc::reclaim(&host).await;
            }
            if disk.contents.images
                && let Err(status) = images.free_space(&host, i64::MAX).await
            {
                warn!(error = status.message(), "failed to remove unused images");
            }
            // The runtime frees space in the background and measures containers every ten seconds. Figures from before
            // the disk filled up would select the wrong pod.
            stats.invalidate_volumes();
            let since = *disk_pressure_since.get_or_insert_with(Instant::now);
            if measured < since + MONITORING_PERIOD {
                continue;
            }
            if let Some(full) = directories.of_signal(threshold.signal)
                && tokio::time::timeout(TRASH_ROUND, reclaim_trash(&host.options.node_name, full, threshold))
                    .await
                    .is_err()
                && since.elapsed() < TRASH_WAIT_MAX
            {
                continue;
            }
            let remaining = observe(&host, &directories, &snapshot);
            let (_, still_met) = state.next(thresholds, &remaining, Time::now());
            if still_met != Some(threshold) {
                continue;
            }
            // The replacement of an evicted pod must not be scheduled here.
            publish(published.next(thresholds, &remaining, Time::now()).0);
            disk.exited = exited_containers(&host, &snapshot).await;
        }
        match plan::select_victim(threshold.signal, &snapshot.pods, &disk) {
            Some(usage) => {
                let observation = observations[&threshold.signal];
                let (termination, annotations) =
                    plan::pressure_eviction(&threshold, observation, usage, thresholds.pod_grace);
                evict(&host, usage, termination, annotations, threshold.signal.name()).await;
            }
            None => warn!(resource, "no pod can be evicted"),
        }
    }
}

/// For each signal whose file system is short and has claims, what those have to do with it.
async fn blames(guard: &Guard<'_>, directories: &Directories, observations: &Observations) -> BTreeMap<Signal, Blame> {
    let (shortages, _) = guard.round().await;
    let mut blames = BTreeMap::new();
    for &signal in observations.keys() {
        if let Some((directory, resource)) = directories.of_signal(signal).zip(Resource::of(signal)) {
            blames.extend(claims::blame(&shortages, directory, resource).await.map(|blame| (signal, blame)));
        }
    }
    blames
}

/// Counts what claims have beyond their requests as available, unless a pod's eviction would help. Those claims cannot
/// take more, and pressure for their sake would keep new pods off the node without an end.
async fn without_claims(
    host: &Host,
    directories: &Directories,
    snapshot: &Snapshot,
    observations: &Observations,
    blames: &BTreeMap<Signal, Blame>,
) -> Observations {
    let mut observations = observations.clone();
    for (&signal, blame) in blames {
        let exited = exited_containers(host, snapshot).await;
        let disk = FullDisk { contents: directories.contents(signal), exited, least_gain: Some(blame.least_gain) };
        if plan::select_victim(signal, &snapshot.pods, &disk).is_none() {
            observations
                .entry(signal)
                .and_modify(|found| found.available = found.available.saturating_add(blame.excess));
        }
    }
    observations
}

/// Drops the observations of short file systems that have a trash to empty. Without the trash, that space would be
/// free, and DiskPressure would keep new pods off the node for its whole transition period.
async fn excuse_trash(thresholds: &Thresholds, directories: &Directories, observations: &mut Observations) {
    for threshold in &thresholds.list {
        if let Some(found) = observations.get(&threshold.signal)
            && found.available < threshold.least.of(found.capacity)
            && let Some(full) = directories.of_signal(threshold.signal)
            && trash::has_entries(file_systems::shares_space_with(full)).await
        {
            observations.remove(&threshold.signal);
        }
    }
}

/// Empties the trash on the file system of `full` until the threshold and its minimum reclaim are cleared.
async fn reclaim_trash(node: &str, full: &Path, threshold: Threshold) {
    let is_on_it = file_systems::shares_space_with(full);
    let full = full.to_owned();
    let is_short = move |disk: Disk| {
        let (free, all) = match threshold.signal {
            Signal::NodeFsInodesFree | Signal::ImageFsInodesFree | Signal::ContainerFsInodesFree => {
                (disk.inodes_free, disk.inodes)
            }
            _ => (disk.available, disk.capacity),
        };
        free < threshold.least.of(all).saturating_add(threshold.reclaim.of(all))
    };
    trash::reclaim(node, move |trash| is_on_it(trash) && disk(&full).is_ok_and(is_short)).await;
}

/// Evicts the pods that exceed their own limits, and returns whether there were any. `evicted` has the uids of those
/// that are still stopping, so that one that hangs does not hold up evictions for pressure.
async fn enforce_storage_limits(host: &Host, pods: &[PodUsage], evicted: &mut HashSet<Str>) -> bool {
    evicted.retain(|uid| pods.iter().any(|usage| usage.pod.metadata.uid == *uid));
    let evictions = pods.iter().filter(|usage| !usage.pod.is_terminal()).filter_map(|usage| {
        let (signal, termination) = plan::local_storage_eviction(usage)?;
        evicted.insert(usage.pod.metadata.uid.clone()).then(|| evict(host, usage, termination, Map::new(), signal))
    });
    !join_all(evictions).await.is_empty()
}

/// Waits for one monitoring period, or until a hard memory threshold is met.
async fn wait_for_next_round(host: &Host) {
    let thresholds = &host.options.pressure;
    let memory = node::regular_memory(&host.options, &host.machine);
    let end = Instant::now() + MONITORING_PERIOD;
    while Instant::now() < end {
        // Poll, because /proc/meminfo has no notification of changes.
        tokio::time::sleep(POLL_PERIOD).await;
        if let Ok(Meminfo { mem_available: Some(available), .. }) = Meminfo::current()
            && saturate(available) < thresholds.hard(Signal::MemoryAvailable, memory)
        {
            return;
        }
        if let Some(pods) = allocatable_memory(host)
            && pods.available < thresholds.hard(Signal::AllocatableMemoryAvailable, pods.capacity)
        {
            return;
        }
    }
}

/// Returns whether the pod manager has the request.
async fn request_eviction(
    host: &Host,
    pod: &Pod,
    termination: Termination,
    annotations: Map<Str>,
    signal: &str,
) -> bool {
    info!(pod = pod.name(), namespace = pod.namespace(), why = termination.message, "evicting a pod");
    host.events.record_annotated(
        pod.object_reference(),
        annotations,
        Kind::Warning,
        "Evicted",
        termination.message.clone(),
    );
    host.metrics.record_eviction(signal);
    host.terminations.send((pod.uid().to_owned(), termination)).await.is_ok()
}

async fn evict(host: &Host, usage: &PodUsage, termination: Termination, annotations: Map<Str>, signal: &str) {
    let pod = &*usage.pod;
    if request_eviction(host, pod, termination, annotations, signal).await {
        // The sandbox of an evicted pod is removed last, after its volumes, logs and containers.
        let cleaned_up = async {
            while !host.runtime.sandboxes(Some(pod.uid())).await.is_ok_and(|sandboxes| sandboxes.is_empty()) {
                tokio::time::sleep(POLL_PERIOD).await;
            }
        };
        let _ = tokio::time::timeout(POD_CLEANUP_TIMEOUT, cleaned_up).await;
    }
}
