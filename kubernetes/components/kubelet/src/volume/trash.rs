//! Empties the trash of local-path volumes, which is the directory `.trash` in each root. Nothing else on a node deletes
//! a volume's data.
//!
//! ```text
//! pvc-UID ──remover pod, or a move──> .trash/pvc-UID.TIME.SECONDS ──time is up, or disk is short──> .trash/removing.…
//! ```
//!
//! Each arrow is one rename, so data is either brought back whole or removed. Nothing here needs the API server.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use futures::future::join_all;
use host::tree::{at, remove_tree};
use local_volume::{
    disk::Files as _,
    layout::{self, DEFAULT_ROOT, Spot, TRASH},
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::root::Root;
use crate::{
    Options, blocking,
    disk::{Disk, disk},
};

/// The file in the kubelet's directory that lists the roots other than the default one.
pub const ROOTS_FILE: &str = "local-path-roots";

const PERIOD: Duration = Duration::from_secs(10);
/// A root that cannot be listed in this time is skipped.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removal that hangs holds up those on other disks.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The least time from the first sight of an entry to its expiry, in which a wrong date can be corrected.
const CLOCK_GRACE: Duration = Duration::from_secs(3600);
/// A disk with less of its space or inodes free keeps no trash.
pub const FREE_PERCENT_MIN: i64 = 5;

/// The roots other than the default one. It is static because the volume plugins have no state.
static ROOTS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

#[derive(Clone)]
struct Entry {
    root: PathBuf,
    trash: PathBuf,
    parsed: layout::Entry,
    /// When it was moved to the trash, since the epoch.
    time: Duration,
    retention: Duration,
}

impl Entry {
    fn parse(root: &Path, file_name: &str) -> Option<Self> {
        let parsed = layout::Entry::parse(&format!("{TRASH}/{file_name}"))?;
        let times = if let Spot::Trash { time, seconds, .. } = parsed.spot { [time, seconds] } else { [0, 0] };
        let [time, retention] = times.map(Duration::from_secs);
        Some(Self { root: root.to_owned(), trash: root.join(TRASH), parsed, time, retention })
    }

    /// It stays the same while the entry is deleted.
    fn path(&self) -> PathBuf {
        self.root.join(self.parsed.removing_name())
    }

    /// How long an entry stays that is seen for the first time. The monotonic clock counts that time, so a wall clock
    /// that jumps later empties no trash.
    fn time_left(&self, now: Duration) -> Duration {
        self.time.saturating_add(self.retention).saturating_sub(now).max(CLOCK_GRACE).min(self.retention)
    }
}

/// Adds a root. It must come from a PersistentVolume or a remover, never from a tenant's pod.
pub fn learn(root: &Path) {
    if root.is_absolute() && root != Path::new(DEFAULT_ROOT) {
        ROOTS.lock().insert(root.to_owned());
    }
}

/// All known parents of local-path volumes.
pub fn roots() -> Vec<PathBuf> {
    ROOTS.lock().iter().cloned().chain([DEFAULT_ROOT.into()]).collect()
}

/// Removes the entries whose time is up or whose disk is nearly full, until the caller drops the future.
pub async fn run(options: &Options) {
    let file = options.root_dir.join(ROOTS_FILE);
    let mut first_seen: HashMap<PathBuf, (Instant, Duration)> = HashMap::new();
    loop {
        let own = file.clone();
        if let Ok(Err(error)) = timeout(LIST_TIMEOUT, blocking::on_path(&file, move || sync_roots(&own))).await {
            warn!(%error, "cannot record where the node has local-path volumes");
        }
        let entries = list_all(|_| true).await;
        let known = std::mem::take(&mut first_seen);
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut expired = BTreeSet::new();
        for entry in &entries {
            let (seen, left) = known.get(&entry.path()).copied().unwrap_or((Instant::now(), entry.time_left(now)));
            first_seen.insert(entry.path(), (seen, left));
            expired.extend((seen.elapsed() >= left).then(|| entry.path()));
        }
        let is_due =
            move |entry: &Entry| expired.contains(&entry.path()) || disk(&entry.trash).is_ok_and(is_nearly_full);
        let _ = timeout(SWEEP_TIMEOUT, sweep(&options.node_name, entries, is_due)).await;
        // Poll, because there is no event for a disk that fills up.
        sleep(PERIOD).await;
    }
}

/// Removes entries, oldest first, while `is_short` says so of their trash directory. That function may block.
pub async fn reclaim(node: &str, is_short: impl Fn(&Path) -> bool + Clone + Send + Sync + 'static) {
    sweep(node, list_all(is_short.clone()).await, move |entry| is_short(&entry.trash)).await;
}

/// Whether a trash directory that `is_wanted` accepts has an entry. That function may block.
pub async fn has_entries(is_wanted: impl Fn(&Path) -> bool + Clone + Send + 'static) -> bool {
    !list_all(is_wanted).await.is_empty()
}

/// Merges the roots in the file with those in memory. After a failure, as on a full disk, the next call tries again.
fn sync_roots(file: &Path) -> io::Result<()> {
    let stored: BTreeSet<PathBuf> = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
        read => serde_json::from_slice(&read.map_err(at(file))?).map_err(at(file))?,
    };
    ROOTS.lock().extend(stored.iter().cloned());
    let all = ROOTS.lock().clone();
    if all == stored { Ok(()) } else { atomic_file::replace(file, serde_json::to_vec(&all)?, 0o600) }
}

fn is_nearly_full(disk: Disk) -> bool {
    let is_short = |free: i64, all: i64| free < all / 100 * FREE_PERCENT_MIN;
    is_short(disk.available, disk.capacity) || is_short(disk.inodes_free, disk.inodes)
}

fn list(root: &Path) -> io::Result<Vec<Entry>> {
    Ok(Root(root).list(TRASH)?.iter().filter_map(|name| Entry::parse(root, name)).collect())
}

/// The entries of the trash directories that respond and that `is_wanted` accepts.
async fn list_all(is_wanted: impl Fn(&Path) -> bool + Clone + Send + 'static) -> Vec<Entry> {
    let lists = roots().into_iter().zip(std::iter::repeat(is_wanted)).map(|(root, is_wanted)| async move {
        let trash = root.join(TRASH);
        let work = move || if is_wanted(&root.join(TRASH)) { list(&root) } else { Ok(Vec::new()) };
        let listed = timeout(LIST_TIMEOUT, blocking::on_path(&trash, work)).await;
        listed.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
            warn!(%error, trash = %trash.display(), "cannot list the trash of volumes");
            Vec::new()
        })
    });
    join_all(lists).await.into_iter().flatten().collect()
}

/// Completes the removals that have begun, and then removes each entry that is due when its turn comes, oldest first.
async fn sweep(node: &str, mut entries: Vec<Entry>, is_due: impl Fn(&Entry) -> bool + Send + Sync + 'static) {
    entries.sort_by_key(|entry| entry.time);
    let is_due = std::sync::Arc::new(is_due);
    for entry in entries {
        let path = entry.path();
        let was_begun = entry.parsed.spot == Spot::Removing;
        let is_due = is_due.clone();
        let node = node.to_owned();
        let remove = move || {
            let condemn =
                || Root(&entry.root).with_disk(&entry.parsed.volume, &node, |disk| disk.condemn(&entry.parsed));
            let is_taken = was_begun || (is_due(&entry) && condemn()?);
            if is_taken { remove_tree(&entry.path()).map(|()| true) } else { Ok(false) }
        };
        // Sweeps that run at the same time wait for each other here, and so remove no more than is needed.
        match blocking::on_path(&path, remove).await {
            Ok(false) => {}
            Ok(true) => info!(entry = %path.display(), "removed a deleted volume's data from the trash"),
            Err(error) if was_begun => debug!(%error, "still cannot remove data from the trash"),
            Err(error) => warn!(%error, "cannot remove data from the trash"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn root_with(names: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for name in names {
            fs::create_dir_all(root.path().join(TRASH).join(name)).unwrap();
            fs::write(root.path().join(TRASH).join(name).join("file"), name).unwrap();
        }
        root
    }

    fn names(trash: &Path) -> BTreeSet<String> {
        fs::read_dir(trash).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn a_wrong_clock_leaves_an_entry_at_least_the_grace_and_at_most_its_retention() {
        let left = |name: &str, now: u64| {
            Entry::parse(Path::new("/"), name).unwrap().time_left(Duration::from_secs(now)).as_secs()
        };
        assert_eq!(
            [0, 100_000, 110_000, u64::MAX].map(|now| left("pvc-1.100000.86400", now)),
            [86400, 86400, 76400, 3600]
        );
        assert_eq!(left("pvc-1.100000.60", u64::MAX), 60);
    }

    #[test]
    fn a_disk_is_nearly_full_below_five_percent_of_its_space_or_inodes() {
        let is_full = |available, inodes_free, inodes| {
            is_nearly_full(Disk { capacity: 1000, free: 1000, available, inodes, inodes_free })
        };
        assert_eq!([is_full(50, 10, 200), is_full(49, 10, 200), is_full(50, 9, 200)], [false, true, true]);
        // btrfs reports no inodes at all.
        assert!(!is_full(50, 0, 0));
    }

    /// Other tests add roots too, so this one looks only at its own.
    #[test]
    fn stored_and_learned_roots_are_merged_and_an_unreadable_list_stays() {
        let directory = tempfile::tempdir().unwrap();
        let [file, earlier, new] = [ROOTS_FILE, "earlier", "new"].map(|name| directory.path().join(name));
        let all = [new, PathBuf::from("relative"), PathBuf::from(DEFAULT_ROOT)];
        all.iter().for_each(|root| learn(root));
        fs::write(&file, "[").unwrap();
        assert!(sync_roots(&file).is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), "[");

        fs::write(&file, serde_json::to_vec(&[&earlier]).unwrap()).unwrap();
        sync_roots(&file).unwrap();
        let stored: BTreeSet<PathBuf> = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        assert_eq!(all.map(|root| stored.contains(&root)), [true, false, false]);
        assert!(stored.contains(&earlier) && ROOTS.lock().contains(&earlier));
    }

    #[tokio::test]
    async fn the_oldest_entries_go_until_there_is_room() {
        let root = root_with(&["pvc-1.30.60", "pvc-2.4.60", "pvc-3.20.60", "removing.pvc-4.40.60", "other.1.1"]);
        sweep("a", list(root.path()).unwrap(), |entry| names(&entry.trash).len() > 3).await;
        assert!(names(&root.path().join(TRASH)).iter().eq(["other.1.1", "pvc-1.30.60", "pvc-3.20.60"]));
    }

    #[test]
    fn a_link_is_no_trash() {
        let root = root_with(&[]);
        let elsewhere = root_with(&["pvc-1.1.60"]);
        symlink(elsewhere.path().join(TRASH), root.path().join(TRASH)).unwrap();
        assert_eq!([root.path(), elsewhere.path()].map(|root| list(root).unwrap().len()), [0, 1]);
    }
}
