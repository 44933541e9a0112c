//! A bound on the memory that the kubelet takes for volumes: the files and directories that it writes to a tmpfs, and
//! its mounts. They count for its own cgroup, and no pod's memory limit covers them. ConfigMap volumes have a bound of
//! the same kind: the kubelet writes them faster than eviction reacts, to a disk that may also hold the store.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    path::{Path, PathBuf},
};

use api_types::{ApiObject as _, core::Pod};
use parking_lot::Mutex;

use super::{Error, atomic_writer::Payload};

/// This much of each pod is not counted, so that a full node still starts pods with a token and a few Secrets.
const POD_FREE: u64 = 1 << 20;
/// What a file or a directory on a disk takes at least.
pub(super) const BLOCK: u64 = 4096;
/// What a directory in a tmpfs takes.
pub(super) const DIRECTORY: u64 = 1024;
/// A mount counts for more than it takes, which also keeps the node far below the kernel's limit of 100,000 mounts.
pub(super) const TMPFS: u64 = 32 << 10;
pub(super) const BIND_MOUNT: u64 = 16 << 10;

pub(super) static LEDGER: Ledger = Ledger::new("in-memory volumes and subPath mounts", 128 << 20, 256 << 20);
pub(super) static DISK_LEDGER: Ledger = Ledger::new("configMap volumes", 512 << 20, 1 << 30);

pub(super) struct Ledger {
    what: &'static str,
    namespace_max: u64,
    node_max: u64,
    /// By mount point. After a restart it fills again as the pods' volumes are set up.
    volumes: Mutex<BTreeMap<PathBuf, Usage>>,
}

#[derive(Clone)]
pub(super) struct Usage {
    namespace: String,
    pod: String,
    bytes: u64,
}

impl Usage {
    pub(super) fn of(pod: &Pod, bytes: u64) -> Self {
        Self { namespace: pod.namespace().to_owned(), pod: pod.uid().to_owned(), bytes }
    }
}

/// What a file in a tmpfs takes at least: 4, 16 or 64 KiB, depending on the kernel.
pub(super) fn page() -> u64 {
    // SAFETY: the call only reads a constant of the kernel.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.unsigned_abs()
}

/// Each file takes a multiple of `unit`, and each directory takes `directory`.
pub(super) fn size(payload: &Payload, unit: u64, directory: u64) -> u64 {
    let files = payload.values().map(|file| (file.data.len() as u64).max(1).next_multiple_of(unit));
    files.chain(payload.keys().map(|path| path.matches('/').count() as u64 * directory)).sum()
}

impl Ledger {
    const fn new(what: &'static str, namespace_max: u64, node_max: u64) -> Self {
        Self { what, namespace_max, node_max, volumes: Mutex::new(BTreeMap::new()) }
    }

    /// Records a volume's new size, unless it grows beyond a limit. `held` is what it has now: a volume that an
    /// earlier process has filled stays usable. The parent of `path` must exist.
    #[allow(clippy::disallowed_methods, reason = "runs on a thread of the volume manager")]
    pub(super) fn charge(&self, path: &Path, usage: Usage, held: u64) -> Result<(), Error> {
        let recorded = self.volumes.lock().get(path).map(|old| old.bytes);
        if recorded == Some(usage.bytes) {
            return Ok(());
        }
        // Teardown removes a mount point's parent. The mount itself may be a share that hangs, and is not accessed.
        let mut removed: BTreeSet<PathBuf> =
            self.volumes.lock().keys().filter_map(|point| point.parent()).map(Path::to_owned).collect();
        removed.retain(|parent| matches!(parent.try_exists(), Ok(false)));
        let mut volumes = self.volumes.lock();
        volumes.retain(|point, _| point.parent().is_none_or(|parent| !removed.contains(parent)));
        let before = recorded.unwrap_or(held);
        volumes.insert(path.to_owned(), usage.clone());
        let Some(error) = excess(self, &volumes, &usage).filter(|_| usage.bytes > before) else { return Ok(()) };
        if before == 0 {
            volumes.remove(path);
        } else {
            volumes.insert(path.to_owned(), Usage { bytes: before, ..usage });
        }
        Err(error)
    }
}

fn excess(ledger: &Ledger, volumes: &BTreeMap<PathBuf, Usage>, own: &Usage) -> Option<Error> {
    let mut pods: HashMap<(&str, &str), u64> = HashMap::new();
    for usage in volumes.values() {
        *pods.entry((&usage.namespace, &usage.pod)).or_default() += usage.bytes;
    }
    if pods.get(&(&own.namespace, &own.pod)).is_none_or(|bytes| *bytes <= POD_FREE) {
        return None;
    }
    let mut namespace = 0;
    let mut node = 0;
    for ((name, _), bytes) in pods {
        let counted = bytes.saturating_sub(POD_FREE);
        node += counted;
        namespace += if name == own.namespace { counted } else { 0 };
    }
    let limits = [("the namespace's", namespace, ledger.namespace_max), ("all", node, ledger.node_max)];
    let (whose, _, limit) = limits.into_iter().find(|(_, used, limit)| used > limit)?;
    Some(Error::NodeLimit { whose, what: ledger.what, mebibytes: limit >> 20 })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_count_for_whole_pages_of_any_size() {
        let file = |bytes| super::super::atomic_writer::File { data: vec![0; bytes], mode: 0o644, owner: None };
        let payload = Payload::from([("a".to_owned(), file(0)), ("b/c".to_owned(), file(20_000))]);
        let kibibytes = [4, 16, 64].map(|page: u64| size(&payload, page << 10, DIRECTORY) >> 10);
        assert_eq!(kibibytes, [25, 49, 129]);
        assert!([4 << 10, 16 << 10, 64 << 10].contains(&page()));
    }

    #[test]
    fn volumes_are_bounded_together_and_small_or_existing_ones_pass() {
        let root = tempfile::tempdir().unwrap();
        let ledger = Ledger::new("volumes", LEDGER.namespace_max, LEDGER.node_max);
        let charge = |namespace: &str, pod: &str, volume: usize, mebibytes: u64, held: u64| {
            let path = root.path().join(format!("{namespace}/{pod}/{volume}"));
            fs::create_dir_all(&path).unwrap();
            let usage = Usage { namespace: namespace.into(), pod: pod.into(), bytes: mebibytes << 20 };
            ledger.charge(&path, usage, held << 20).map_err(|error| error.to_string())
        };
        let fill = |namespace| (0..60).filter(|volume| charge(namespace, "big", *volume, 30, 0).is_ok()).count();
        assert_eq!(["a", "b", "c"].map(fill), [4, 4, 0]);
        assert!(charge("a", "other", 0, 12, 0).unwrap_err().contains("the namespace's"));
        assert!(charge("c", "other", 0, 30, 0).unwrap_err().contains("256 MiB"));
        assert_eq!(charge("a", "small", 0, 1, 0), Ok(()));

        // After a restart a volume keeps its size, and cannot grow.
        assert_eq!(charge("a", "running", 0, 30, 30), Ok(()));
        assert!(charge("a", "running", 1, 30, 1).is_err());
        assert!(charge("a", "running", 0, 31, 30).is_err());

        fs::remove_dir_all(root.path().join("a")).unwrap();
        assert_eq!(fill("c"), 4);
    }
}
