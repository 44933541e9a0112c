//! Keeps local-path claims, whose size nothing enforces, from filling their disk.
//!
//! ```text
//! survey ─> rule ─> a claim is stopped ─> its writers are killed and evicted; new ones wait for their volume
//! ```
//!
//! | file | job |
//! |---|---|
//! | `survey` | measures the disks, and the claims on a short one |
//! | `rule` | decides which claims are stopped |
//!
//! All state is in the [`Ledger`], so a round needs neither the API server nor the container runtime.

mod rule;
mod survey;

use std::{
    collections::{BTreeMap, HashSet},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use api_types::{ApiObject, Map};
use futures::future::join_all;
use host::failures::Tracker;
use tokio::{
    sync::{Mutex, watch},
    time::{sleep, timeout},
};
use tracing::{debug, warn};

use super::{file_systems::shares_space_with, request_eviction};
use crate::{
    blocking,
    cgroup::Cgroups,
    host::Host,
    pod::source,
    spec,
    termination::Termination,
    volume::{
        gate,
        ledger::{self, Claim, Ledger, Record, Resource, Space},
    },
};
use rule::Level;
use survey::{ClaimDisk, Survey};

/// The name under which a short disk is listed among the node's failures.
pub const PART: &str = "disk of volumes";
/// What a fast disk takes in a millisecond. The next round comes before that could fill a disk.
const FILL_RATE: Space = Space { bytes: 2 << 20, inodes: 200 };
const PERIOD_MIN: Duration = Duration::from_millis(200);
const PERIOD_MAX: Duration = Duration::from_secs(10);
/// How often pods are checked for the end of their eviction, and a failed deletion is repeated.
const DELETE_PERIOD: Duration = Duration::from_secs(1);
/// How long eviction waits to learn which disk a claim is on.
const LOCATE_WAIT: Duration = Duration::from_secs(1);

/// A disk that is short of a resource, or that has not recovered from it.
pub struct Shortage {
    /// The directory of one of its claims.
    directory: PathBuf,
    resource: Resource,
    level: Level,
    /// The sum of what its claims have beyond their requests. One that has not been counted yet may have anything.
    excess: i64,
    /// They name the stopped claims or, if there is none, the one that is furthest over its request.
    messages: Vec<String>,
}

/// What a disk's claims mean for the eviction of pods from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blame {
    /// What the claims have beyond their requests, if the disk would not be short without that.
    pub excess: i64,
    /// Evicting a pod that frees no more than this would not help.
    pub least_gain: i64,
    /// Whether too little is left for new pods to start.
    pub is_exhausted: bool,
}

impl Shortage {
    fn blame(&self) -> Blame {
        let available = self.level.available.of(self.resource);
        let trifle = self.level.trifle(self.resource);
        let is_cause = available.saturating_add(self.excess) >= self.level.floor.of(self.resource);
        let (excess, least_gain) = if is_cause { (self.excess, trifle.max(available)) } else { (0, trifle) };
        Blame { excess, least_gain, is_exhausted: available < trifle }
    }
}

/// The blame of the claims that share the file system of `directory`, if that is short of the resource.
pub async fn blame(shortages: &[Shortage], directory: &Path, resource: Resource) -> Option<Blame> {
    for shortage in shortages.iter().filter(|shortage| shortage.resource == resource) {
        let is_on_it = shares_space_with(directory);
        let own = shortage.directory.clone();
        let located = blocking::on_path(&shortage.directory, move || io::Result::Ok(is_on_it(&own)));
        if matches!(timeout(LOCATE_WAIT, located).await, Ok(Ok(true))) {
            return Some(shortage.blame());
        }
    }
    None
}

/// Runs the rounds within a kubelet. They take turns, since eviction needs one of its own with each observation.
pub struct Guard<'a> {
    host: &'a Host,
    /// With the uids of the pods whose eviction has been requested.
    state: Mutex<(Survey, HashSet<String>)>,
    tracker: Tracker,
    /// The record after the latest round.
    record: watch::Sender<Record>,
}

impl<'a> Guard<'a> {
    pub fn new(host: &'a Host) -> Self {
        let state = Mutex::new((Survey::new(host.client.clone()), HashSet::new()));
        Self { host, state, tracker: Tracker::new(PART), record: watch::Sender::new(host.ledger.record.lock().clone()) }
    }

    /// Runs until the caller drops the future.
    pub async fn run(&self) {
        let rounds = async {
            loop {
                let (_, period) = self.round().await;
                // Poll, because there is no event for a disk that fills up.
                sleep(PERIOD_MIN).await;
                let _ = timeout(period.saturating_sub(PERIOD_MIN), self.host.ledger.entered.notified()).await;
            }
        };
        let file = self.host.options.root_dir.join(ledger::FILE);
        let run_file = Path::new(ledger::RUN_FILE);
        tokio::join!(rounds, self.keep_saved(&file), self.keep_saved(run_file), self.delete_owners());
    }

    /// Deletes the evicted pods whose ephemeral volume is stopped, which frees that as it would an emptyDir. Each
    /// replacement gets a new claim, so the disk would otherwise fill pod by pod.
    async fn delete_owners(&self) {
        let owners = |record: &Record| -> Vec<String> {
            let stopped = record.claims.values().filter(|claim| claim.stop.is_some());
            stopped.filter_map(|claim| claim.owner.clone()).collect()
        };
        let mut records = self.record.subscribe();
        while let Ok(uids) = records.wait_for(|record| !owners(record).is_empty()).await.map(|record| owners(&record)) {
            for pod in self.host.pods.list("") {
                if uids.iter().any(|uid| uid == pod.uid())
                    && spec::is_evicted(&pod)
                    && !pod.is_deleted()
                    && let Err(error) = source::force_delete(&self.host.client, &pod).await
                {
                    debug!(%error, pod = pod.name(), "cannot delete an evicted pod");
                }
            }
            sleep(DELETE_PERIOD).await;
        }
    }

    /// Also returns the time until the next round is due.
    pub async fn round(&self) -> (Vec<Shortage>, Duration) {
        let host = self.host;
        let (survey, evicted) = &mut *self.state.lock().await;
        self.forget_ended_writers();
        let stopped = || host.ledger.record.lock().claims.values().filter(|claim| claim.stop.is_some()).count();
        let disks = survey.update(&host.ledger).await;
        let stopped_before = stopped();
        decide(&host.ledger, &disks);
        if stopped() < stopped_before {
            gate::announce_arrival();
        }
        let writers = stopped_writers(&host.ledger);
        evicted.retain(|uid| writers.contains_key(uid));
        for pod in host.status_cache.list() {
            if let Some(reason) = writers.get(pod.uid()).filter(|_| evicted.insert(pod.uid().to_owned())) {
                let termination = Termination {
                    reason: "Evicted".into(),
                    message: format!("The node was low on disk space: {reason}."),
                    grace_period: Some(1),
                    disrupted: true,
                    rejected: false,
                };
                request_eviction(host, &pod, termination, Map::new(), "claim.request").await;
            }
        }
        // Even the shortest grace period lets a pod write gigabytes.
        join_all(writers.keys().map(|uid| host.cgroups.kill_pod(uid))).await;

        let shortages = shortages(&host.ledger, &disks);
        self.tracker.set(shortages.iter().flat_map(|shortage| shortage.messages.clone()).collect());
        let record = host.ledger.record.lock().clone();
        // A claim's directory is created after its entry, and an unknown disk may be about to fill.
        let located: usize = disks.iter().map(|disk| disk.volumes.len()).sum();
        let longest = if located < record.claims.len() { PERIOD_MIN } else { PERIOD_MAX };
        self.record.send_if_modified(|known| std::mem::replace(known, record.clone()) != record);
        (shortages, disks.iter().map(|disk| period(&disk.level)).fold(longest, Duration::min))
    }

    fn forget_ended_writers(&self) {
        if !self.host.pods.has_synced() {
            return;
        }
        // The record is locked first, so that the lists have every pod that has entered a claim.
        let mut record = self.host.ledger.record.lock();
        let pods = [self.host.pods.list(""), self.host.status_cache.list()].concat();
        let active: HashSet<&str> = pods.iter().filter(|pod| !pod.is_terminal()).map(|pod| pod.uid()).collect();
        record.claims.values_mut().for_each(|claim| claim.writers.retain(|uid| active.contains(uid.as_str())));
    }

    /// A node that has never had a claim gets no file.
    async fn keep_saved(&self, path: &Path) {
        let mut records = self.record.subscribe();
        if !records.borrow().claims.is_empty() {
            records.mark_changed();
        }
        while records.changed().await.is_ok() {
            let record = records.borrow_and_update().clone();
            if let Err(error) = record.write(path).await {
                debug!(%error, "cannot save the record of local-path claims");
                // A backoff: no event says that the disk has room again.
                sleep(PERIOD_MAX).await;
                records.mark_changed();
            }
        }
    }
}

fn period(level: &Level) -> Duration {
    let time_to_fill = |resource| {
        let available = level.available.of(resource);
        let headroom = (available - level.floor.of(resource)).max(available / 8);
        Duration::from_millis((headroom / FILL_RATE.of(resource)).unsigned_abs())
    };
    let limited = Resource::ALL.into_iter().filter(|resource| level.capacity.of(*resource) > 0);
    limited.map(time_to_fill).min().unwrap_or(PERIOD_MAX)
}

fn decide(ledger: &Ledger, disks: &[ClaimDisk]) {
    let claims = &mut ledger.record.lock().claims;
    for disk in disks {
        let own = claims.iter_mut().filter(|(volume, _)| disk.volumes.contains(volume));
        rule::apply(&disk.level, &mut own.map(|(_, claim)| claim).collect::<Vec<_>>());
    }
}

/// The uids of the pods that write to a stopped claim, with the reason.
fn stopped_writers(ledger: &Ledger) -> BTreeMap<String, String> {
    let mut writers = BTreeMap::new();
    for claim in ledger.record.lock().claims.values() {
        let Some(stop) = &claim.stop else { continue };
        writers.extend(claim.writers.iter().map(|uid| (uid.clone(), stop.message.clone())));
    }
    writers
}

fn shortages(ledger: &Ledger, disks: &[ClaimDisk]) -> Vec<Shortage> {
    let record = ledger.record.lock();
    let shortage = |disk: &ClaimDisk, resource: Resource| {
        let level = disk.level;
        let claims: Vec<&Claim> = disk.volumes.iter().filter_map(|volume| record.claims.get(volume)).collect();
        let furthest = claims.iter().max_by_key(|claim| level.excess(claim, resource))?;
        let stops = claims.iter().filter_map(|claim| claim.stop.as_ref()).filter(|stop| stop.resource == resource);
        let mut messages: Vec<String> = stops.map(|stop| stop.message.clone()).collect();
        if messages.is_empty() {
            messages.push(level.is_short(resource).then(|| rule::describe_shortage(&level, furthest, resource))?);
        }
        let excesses = claims.iter().map(|claim| level.excess(claim, resource).unwrap_or(i64::MAX).max(0));
        let excess = excesses.fold(0, i64::saturating_add);
        Some(Shortage { directory: furthest.directory.clone(), resource, level, excess, messages })
    };
    disks.iter().flat_map(|disk| Resource::ALL.map(|resource| shortage(disk, resource))).flatten().collect()
}

/// One round without a kubelet, which kills the pods of the claims that it stops. A server whose disk is full needs it
/// before its store can start: those pods would take whatever space is freed for that.
pub async fn stop_overfull_claims() {
    let round = async {
        let Some(record) = Record::of_machine().await? else { return io::Result::Ok(()) };
        let ledger = Ledger::new(record);
        decide(&ledger, &Survey::default().update(&ledger).await);
        // The kubelet may have used either cgroup driver.
        for cgroups in [false, true].map(Cgroups::new) {
            join_all(stopped_writers(&ledger).keys().map(|uid| cgroups.kill_pod(uid))).await;
        }
        ledger.record.into_inner().write(Path::new(ledger::RUN_FILE)).await
    };
    if let Err(error) = round.await {
        warn!(%error, "cannot check whether claims fill the disk");
    }
}

/// The disks of this machine's local-path claims, whether or not a kubelet runs.
#[derive(Debug, Default)]
pub struct ClaimDisks {
    /// The parents of the claims' directories.
    pub roots: Vec<PathBuf>,
    /// Each names a short disk, and a claim on it.
    pub shortages: Vec<String>,
}

/// Measures the disks of the claims. It changes nothing.
pub async fn claim_disks() -> io::Result<ClaimDisks> {
    let record = Record::of_machine().await?.unwrap_or_default();
    let mut roots: Vec<PathBuf> =
        record.claims.values().filter_map(|claim| Some(claim.directory.parent()?.to_owned())).collect();
    roots.sort();
    roots.dedup();
    let ledger = Ledger::new(record);
    let mut disks = Survey::default().update(&ledger).await;
    // The saved stops are outdated if no kubelet has run since space was freed.
    disks.retain(|disk| Resource::ALL.into_iter().any(|resource| !disk.level.has_recovered(resource)));
    let shortages = shortages(&ledger, &disks).into_iter().flat_map(|shortage| shortage.messages).collect();
    Ok(ClaimDisks { roots, shortages })
}
