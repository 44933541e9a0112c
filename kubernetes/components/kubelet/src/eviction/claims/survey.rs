//! Measures the disks of the local-path claims, and the claims on those that are short.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    collections::{BTreeMap, HashMap},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use api_client::Client;
use api_types::core::PersistentVolumeClaim;
use futures::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::rule::Level;
use crate::{
    blocking,
    disk::{Disk, disk, saturate},
    stats::{claims::PAUSE_FACTOR, disk_usage},
    volume::ledger::{self, Claim, Ledger, Resource, Space},
};

/// How long a survey waits for a disk, and for the counts that it starts. A later survey takes their results.
const WAIT: Duration = Duration::from_secs(1);
/// How long a count waits for the claim's current request.
const REQUEST_WAIT: Duration = Duration::from_millis(500);
/// The least time between two counts of a claim whose disk does not change.
const COUNT_PERIOD: Duration = Duration::from_secs(5);

/// A disk that has answered.
pub struct ClaimDisk {
    pub level: Level,
    /// The names of the PersistentVolumes on it.
    pub volumes: Vec<String>,
}

/// The counts of the claims' files, by the name of the PersistentVolume.
#[derive(Default)]
pub struct Survey {
    /// Reads the requests again, which may have been raised since the pods started.
    client: Option<Client>,
    counts: HashMap<String, Count>,
}

struct Count {
    /// What the disk had available at the start.
    available: Space,
    started: Instant,
    pause: Duration,
    task: Option<AbortOnDropHandle<io::Result<Counted>>>,
}

struct Counted {
    used: Space,
    took: Duration,
    request: Option<i64>,
}

impl Count {
    fn is_outdated(&self, level: &Level) -> bool {
        let has_changed = |resource| {
            let available = level.available.of(resource);
            (available - self.available.of(resource)).abs() > level.slack(resource).max(available / 16)
        };
        self.task.is_none() && (self.started.elapsed() >= self.pause || Resource::ALL.into_iter().any(has_changed))
    }
}

impl Survey {
    pub fn new(client: Client) -> Self {
        Self { client: Some(client), ..Self::default() }
    }

    /// Brings the usage in the ledger up to date. The claims of a disk that hangs stay as they are.
    pub async fn update(&mut self, ledger: &Ledger) -> Vec<ClaimDisk> {
        let disks = disks(ledger).await;
        self.start_counts(ledger, &disks);
        for (volume, count) in &mut self.counts {
            let Some(task) = &mut count.task else { continue };
            let Ok(result) = timeout_at(count.started + WAIT, task).await else { continue };
            count.task = None;
            if let (Ok(Ok(counted)), Some(claim)) = (result, ledger.record.lock().claims.get_mut(volume)) {
                count.pause = COUNT_PERIOD.max(counted.took * PAUSE_FACTOR);
                claim.set_used(counted.used);
                claim.request = counted.request.unwrap_or(claim.request);
            }
        }
        disks
    }

    fn start_counts(&mut self, ledger: &Ledger, disks: &[ClaimDisk]) {
        let claims = &mut ledger.record.lock().claims;
        self.counts.retain(|volume, _| claims.contains_key(volume));
        for ClaimDisk { level, volumes } in disks {
            let has_recovered = Resource::ALL.into_iter().all(|resource| level.has_recovered(resource));
            let is_short = Resource::ALL.into_iter().any(|resource| level.is_short(resource));
            for volume in volumes {
                let Some(claim) = claims.get_mut(volume) else { continue };
                if has_recovered {
                    claim.usage = None;
                    self.counts.remove(volume);
                } else if (is_short || claim.stop.is_some())
                    && self.counts.get(volume).is_none_or(|count| count.is_outdated(level))
                {
                    let counting = count(self.client.clone(), volume.clone(), claim.clone(), *level);
                    let task = Some(AbortOnDropHandle::new(host::task::spawn(counting)));
                    let count =
                        Count { available: level.available, started: Instant::now(), pause: COUNT_PERIOD, task };
                    self.counts.insert(volume.clone(), count);
                }
            }
        }
    }
}

async fn count(client: Option<Client>, volume: String, mut claim: Claim, level: Level) -> io::Result<Counted> {
    let directory = claim.directory.clone();
    let walk = move || {
        let start = std::time::Instant::now();
        Ok((disk_usage(&directory), start.elapsed()))
    };
    let (found, took) = blocking::measure(&claim.directory, walk).await?;
    let used = Space { bytes: saturate(found.bytes), inodes: saturate(found.files) };
    claim.set_used(used);
    let is_over = Resource::ALL.into_iter().any(|resource| level.excess(&claim, resource) > Some(0));
    let mut request = None;
    if let Some(client) = client.filter(|_| is_over)
        && let Ok(Ok(current)) =
            timeout(REQUEST_WAIT, client.api::<PersistentVolumeClaim>().get(&claim.namespace, &claim.name)).await
    {
        request = (current.spec.volume_name == volume.as_str()).then(|| ledger::request(&current));
    }
    Ok(Counted { used, took, request })
}

/// Groups the claims by disk, and forgets those that have neither a directory nor a writer.
async fn disks(ledger: &Ledger) -> Vec<ClaimDisk> {
    let record = ledger.record.lock().clone();
    let mut roots: BTreeMap<&Path, Vec<(String, PathBuf)>> = BTreeMap::new();
    for (volume, claim) in &record.claims {
        let root = claim.directory.parent().unwrap_or(&claim.directory);
        roots.entry(root).or_default().push((volume.clone(), claim.directory.clone()));
    }
    let reads = roots.into_iter().map(|(root, directories)| {
        // The name only gives these calls a queue of their own.
        let queue = root.join(".survey");
        let root_dir = record.root_dir.clone();
        let read = move || {
            let found = directories.iter().map(|(volume, directory)| (volume.clone(), locate(directory, &root_dir)));
            io::Result::Ok(found.collect::<Vec<_>>())
        };
        async move {
            let hangs = blocking::is_busy(&queue);
            if hangs { None } else { timeout(WAIT, blocking::on_path(&queue, read)).await.ok()?.ok() }
        }
    });
    let mut disks: BTreeMap<u64, ClaimDisk> = BTreeMap::new();
    for (volume, found) in join_all(reads).await.into_iter().flatten().flatten() {
        match found {
            Ok((device, is_kubelets, disk)) => {
                let level = Level::new(disk, is_kubelets.then_some(&record.thresholds));
                disks.entry(device).or_insert(ClaimDisk { level, volumes: Vec::new() }).volumes.push(volume);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                ledger.record.lock().claims.retain(|name, claim| *name != volume || !claim.writers.is_empty());
            }
            Err(_) => {}
        }
    }
    disks.into_values().collect()
}

/// The directory's device, whether that also has `root_dir`, and its space.
fn locate(directory: &Path, root_dir: &Path) -> io::Result<(u64, bool, Disk)> {
    let device = directory.metadata()?.dev();
    Ok((device, root_dir.metadata().is_ok_and(|own| own.dev() == device), disk(directory)?))
}
