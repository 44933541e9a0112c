//! The trash of local-path volumes: the directory `.trash` in each root, which is the parent of such volumes.
//!
//! ```text
//! pvc-UID ──remover pod──> .trash/pvc-UID.TIME.SECONDS ──time is up, or disk is short──> .trash/removing.pvc-UID.…
//!    ^                            │
//!    └──a pod needs it, or a restorer pod
//! ```
//!
//! Each arrow is one rename, so data is either brought back whole or removed. Nothing here needs the API server.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    collections::{BTreeSet, HashMap},
    fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use futures::future::join_all;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use crate::{
    Options, blocking,
    disk::{Disk, disk},
    tree::{at, mount_id, open_child, open_directory, remove_tree},
};

pub const NAME: &str = ".trash";
/// The file in the kubelet's directory that lists the roots other than the default one.
pub const ROOTS_FILE: &str = "local-path-roots";
/// Where the default storage class keeps its volumes.
pub const DEFAULT_ROOT: &str = "/var/lib/rudder/volumes";
const REMOVING: &str = "removing.";
/// Ends the name of an entry whose volume has gone on with another directory, after a move.
const SUPERSEDED: &str = ".superseded";
/// Ends the name of an entry whose volume has got another directory on this very node.
const REPLACED: &str = ".replaced";

const PERIOD: Duration = Duration::from_secs(10);
/// A root that cannot be listed in this time is skipped.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removal that hangs holds up those on other disks.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The least time from the first sight of an entry to its expiry, in which a wrong date can be corrected.
const CLOCK_GRACE: Duration = Duration::from_secs(3600);
/// A disk with less of its space or inodes free keeps no trash.
const FREE_PERCENT_MIN: i64 = 5;

/// The roots other than the default one. It is static because the volume plugins have no state.
static ROOTS: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

#[derive(Clone)]
struct Entry {
    trash: PathBuf,
    /// Without the prefix [`REMOVING`].
    name: String,
    is_removing: bool,
    /// When it was moved to the trash, since the epoch.
    time: Duration,
    retention: Duration,
}

impl Entry {
    fn parse(trash: &Path, file_name: &str) -> Option<Self> {
        let name = file_name.strip_prefix(REMOVING).unwrap_or(file_name);
        let mut numbers = name.strip_prefix("pvc-")?.split('.').skip(1);
        let mut seconds = || numbers.next()?.parse().ok().map(Duration::from_secs);
        let time = seconds()?;
        let retention = seconds()?;
        let is_removing = name != file_name;
        Some(Self { trash: trash.to_owned(), name: name.to_owned(), is_removing, time, retention })
    }

    fn path(&self) -> PathBuf {
        self.trash.join(&self.name)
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

/// Moves a directory that another node has a full copy of into the trash, as its volume's newest entry. It blocks.
pub fn put(path: &Path, retention: Duration) -> io::Result<()> {
    let (Some(root), Some(volume)) = (path.parent(), path.file_name()) else { return Ok(()) };
    create_private(root, NAME)?;
    let prefix = format!("{}.", volume.to_string_lossy());
    let earlier = list(root)?.into_iter().filter(|entry| entry.name.starts_with(&prefix));
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let time = earlier.map(|entry| entry.time.as_secs().saturating_add(1)).fold(now, u64::max);
    let entry = root.join(NAME).join(format!("{prefix}{time}.{}{SUPERSEDED}", retention.as_secs()));
    fs::rename(path, &entry).map_err(at(path))?;
    super::origin::remove_mark(&entry);
    Ok(())
}

/// Call it when a volume has a new directory. If that goes missing, no pod may start with the former data. It blocks.
pub fn mark_replaced(root: &Path, volume: &str) -> io::Result<()> {
    let prefix = format!("{volume}.");
    for entry in list(root)? {
        if !entry.is_removing && entry.name.starts_with(&prefix) && !entry.name.ends_with(REPLACED) {
            let name = format!("{}{REPLACED}", entry.name.trim_end_matches(SUPERSEDED));
            rename(&entry.path(), &entry.trash.join(name))?;
        }
    }
    Ok(())
}

/// Moves the missing directory of a volume back, if the trash has it. It blocks.
pub fn restore(path: &Path) -> io::Result<()> {
    restore_if(path, |_| true)
}

/// Like [`restore`], but leaves what [`put`] has moved.
pub fn restore_unless_superseded(path: &Path) -> io::Result<()> {
    restore_if(path, |entry| !entry.name.ends_with(SUPERSEDED))
}

/// The names of the volumes that [`restore`] would find an entry for. It blocks.
pub fn restorable(root: &Path) -> io::Result<Vec<String>> {
    let entries = list(root)?.into_iter().filter(|entry| !entry.is_removing && !entry.name.ends_with(REPLACED));
    Ok(entries.filter_map(|entry| Some(entry.name.split_once('.')?.0.to_owned())).collect())
}

fn restore_if(path: &Path, is_wanted: fn(&Entry) -> bool) -> io::Result<()> {
    let (Some(root), Some(volume)) = (path.parent(), path.file_name()) else { return Ok(()) };
    let prefix = format!("{}.", volume.to_string_lossy());
    let own = list(root)?.into_iter().filter(|entry| !entry.is_removing && entry.name.starts_with(&prefix));
    // The entry is chosen first, because another pod may move it back at the same time.
    match own.filter(|entry| !entry.name.ends_with(REPLACED)).max_by_key(|entry| entry.time).filter(is_wanted) {
        Some(entry) if !path.try_exists().map_err(at(path))? => rename(&entry.path(), path).map(drop),
        _ => Ok(()),
    }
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
        let _ = timeout(SWEEP_TIMEOUT, sweep(entries, is_due)).await;
        // Poll, because there is no event for a disk that fills up.
        sleep(PERIOD).await;
    }
}

/// Removes entries, oldest first, while `is_short` says so of their trash directory. That function may block.
pub async fn reclaim(is_short: impl Fn(&Path) -> bool + Clone + Send + Sync + 'static) {
    sweep(list_all(is_short.clone()).await, move |entry| is_short(&entry.trash)).await;
}

/// Merges the roots in the file with those in memory. After a failure, as on a full disk, the next call tries again.
fn sync_roots(file: &Path) -> io::Result<()> {
    let stored: BTreeSet<PathBuf> = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeSet::new(),
        read => serde_json::from_slice(&read.map_err(at(file))?).map_err(at(file))?,
    };
    ROOTS.lock().extend(stored.iter().cloned());
    let all = ROOTS.lock().clone();
    if all == stored { Ok(()) } else { host::atomic::replace(file, serde_json::to_vec(&all)?, 0o600) }
}

fn is_nearly_full(disk: Disk) -> bool {
    let is_short = |free: i64, all: i64| free < all / 100 * FREE_PERCENT_MIN;
    is_short(disk.available, disk.capacity) || is_short(disk.inodes_free, disk.inodes)
}

/// Whether the root has a directory of this name that is no link, no mount and not another user's.
pub fn is_private(root: &Path, name: &str) -> io::Result<bool> {
    let path = root.join(name);
    let parent = match open_directory(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let opened = match open_child(&parent, name.as_ref()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(false),
        opened => opened.map_err(at(&path))?,
    };
    let is_own = fs::symlink_metadata(&path).map_err(at(&path))?.uid() == rustix::process::geteuid().as_raw();
    Ok(is_own && mount_id(&opened).map_err(at(&path))? == mount_id(&parent).map_err(at(root))?)
}

/// Creates a directory for which [`is_private`] holds, unless it exists.
pub fn create_private(root: &Path, name: &str) -> io::Result<()> {
    let path = root.join(name);
    match fs::DirBuilder::new().mode(0o700).create(&path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(at(&path)(error)),
        _ if is_private(root, name)? => Ok(()),
        _ => Err(at(&path)(io::Error::other("it is a link, a mount point or another user's; remove it"))),
    }
}

fn list(root: &Path) -> io::Result<Vec<Entry>> {
    let trash = root.join(NAME);
    if !is_private(root, NAME)? {
        return Ok(Vec::new());
    }
    let mut entries = Vec::new();
    for found in fs::read_dir(&trash).map_err(at(&trash))? {
        entries.extend(found.map_err(at(&trash))?.file_name().to_str().and_then(|name| Entry::parse(&trash, name)));
    }
    Ok(entries)
}

/// The entries of the trash directories that respond and that `is_wanted` accepts.
async fn list_all(is_wanted: impl Fn(&Path) -> bool + Clone + Send + 'static) -> Vec<Entry> {
    let lists = roots().into_iter().zip(std::iter::repeat(is_wanted)).map(|(root, is_wanted)| async move {
        let trash = root.join(NAME);
        let work = move || if is_wanted(&root.join(NAME)) { list(&root) } else { Ok(Vec::new()) };
        let listed = timeout(LIST_TIMEOUT, blocking::on_path(&trash, work)).await;
        listed.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
            warn!(%error, trash = %trash.display(), "cannot list the trash of volumes");
            Vec::new()
        })
    });
    join_all(lists).await.into_iter().flatten().collect()
}

/// Completes the removals that have begun, and then removes each entry that is due when its turn comes, oldest first.
async fn sweep(mut entries: Vec<Entry>, is_due: impl Fn(&Entry) -> bool + Send + Sync + 'static) {
    entries.sort_by_key(|entry| (!entry.is_removing, entry.time));
    let is_due = std::sync::Arc::new(is_due);
    for entry in entries {
        let path = entry.path();
        let was_begun = entry.is_removing;
        let is_due = is_due.clone();
        let remove = move || {
            let removing = entry.trash.join(format!("{REMOVING}{}", entry.name));
            let is_taken = was_begun || (is_due(&entry) && rename(&entry.path(), &removing)?);
            if is_taken { remove_tree(&removing).map(|()| true) } else { Ok(false) }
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

/// Returns false if someone else has moved the entry first.
fn rename(entry: &Path, to: &Path) -> io::Result<bool> {
    match fs::rename(entry, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        renamed => renamed.map(|()| true).map_err(at(entry)),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn root_with(names: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for name in names {
            fs::create_dir_all(root.path().join(NAME).join(name)).unwrap();
            fs::write(root.path().join(NAME).join(name).join("file"), name).unwrap();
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
        sweep(list(root.path()).unwrap(), |entry| names(&entry.trash).len() > 3).await;
        assert!(names(&root.path().join(NAME)).iter().eq(["other.1.1", "pvc-1.30.60", "pvc-3.20.60"]));
    }

    #[test]
    fn only_a_whole_entry_of_the_volume_comes_back_and_replaces_nothing() {
        let root = root_with(&[
            "pvc-1.1.60",
            "pvc-1.2.60",
            "pvc-1.9.60.replaced",
            "removing.pvc-1.3.60",
            "pvc-10.4.60",
            "removing.pvc-2.1.60",
        ]);
        for volume in ["pvc-1", "pvc-1", "pvc-2"] {
            restore(&root.path().join(volume)).unwrap();
        }
        assert_eq!(fs::read_to_string(root.path().join("pvc-1/file")).unwrap(), "pvc-1.2.60");
        assert!(!root.path().join("pvc-2").exists());
    }

    #[test]
    fn a_link_is_no_trash() {
        let root = root_with(&[]);
        let elsewhere = root_with(&["pvc-1.1.60"]);
        symlink(elsewhere.path().join(NAME), root.path().join(NAME)).unwrap();
        assert_eq!([root.path(), elsewhere.path()].map(|root| list(root).unwrap().len()), [0, 1]);
    }
}
