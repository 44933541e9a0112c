//! Which file system holds what, so that only what is on a full disk is removed or counted against a pod.

#![allow(clippy::disallowed_methods, reason = "the node's own directories, never a volume")]

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{host::Host, options::eviction::Signal, runtime::cri};

/// Where the node keeps what can be reclaimed.
pub struct Directories {
    root: PathBuf,
    logs: PathBuf,
    images: PathBuf,
    layers: PathBuf,
}

/// What one file system holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    pub volumes: bool,
    pub logs: bool,
    pub images: bool,
    /// The containers' writable layers.
    pub layers: bool,
}

impl Directories {
    /// What the runtime does not report is taken to be with the images, and those in the root directory.
    pub async fn of(host: &Host) -> Self {
        let reported = host.runtime.filesystems().await.unwrap_or_default();
        let first = |list: Vec<cri::FilesystemUsage>| {
            list.into_iter().filter_map(|usage| Some(PathBuf::from(usage.fs_id?.mountpoint))).find(|path| path.exists())
        };
        let root = host.options.root_dir.clone();
        let logs = host.options.pod_logs_dir.clone();
        let images = first(reported.image_filesystems).unwrap_or_else(|| root.clone());
        let layers = first(reported.container_filesystems).unwrap_or_else(|| images.clone());
        Self { root, logs, images, layers }
    }

    /// A directory on the file system that the signal measures. `None` for memory and PIDs.
    pub fn of_signal(&self, signal: Signal) -> Option<&Path> {
        match signal {
            Signal::NodeFsAvailable | Signal::NodeFsInodesFree => Some(&self.root),
            Signal::ImageFsAvailable | Signal::ImageFsInodesFree => Some(&self.images),
            Signal::ContainerFsAvailable | Signal::ContainerFsInodesFree => Some(&self.layers),
            Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable | Signal::PidAvailable => None,
        }
    }

    /// Whether the writable layers are on another file system than the images.
    pub fn is_split(&self) -> bool {
        self.layers != self.images && !self.contents(Signal::ImageFsAvailable).layers
    }

    /// What the file system of the signal holds. Without a mount table, all directories count as one file system.
    pub fn contents(&self, signal: Signal) -> Contents {
        let Some(full) = self.of_signal(signal) else { return Contents::default() };
        let holds = shares_space_with(full);
        Contents {
            volumes: holds(&self.root),
            logs: holds(&self.logs),
            images: holds(&self.images),
            layers: holds(&self.layers),
        }
    }
}

/// Returns a test of whether a path draws on the same free space as `full`. The test accesses that path.
pub fn shares_space_with(full: &Path) -> impl Fn(&Path) -> bool + Clone + use<> {
    let table = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").unwrap_or_default()).into_owned();
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let full = resolve(full);
    move |path| pool(&table, &resolve(path)) == pool(&table, &full)
}

/// Names the free space that a path draws on: its mount's device, or its ZFS pool. `st_dev` would not do, because it
/// differs for each btrfs subvolume.
fn pool<'a>(mountinfo: &'a str, path: &Path) -> Option<&'a str> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut mount = mount.split(' ');
        let mut file_system = file_system.split(' ');
        let device = mount.nth(2)?;
        let mount_point = mount.nth(1)?.replace("\\040", " ");
        let pool = if file_system.next()? == "zfs" { file_system.next()?.split('/').next()? } else { device };
        path.starts_with(&mount_point).then_some((mount_point.len(), pool))
    });
    // Of the mounts at one mount point, the last is on top.
    mounts.max_by_key(|(depth, _)| *depth).map(|(_, pool)| pool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subvolumes_bind_mounts_and_datasets_share_their_pool() {
        let table = "\
            1 0 0:30 /root / rw shared:1 - btrfs /dev/sda2 rw\n\
            2 1 0:30 /var /var rw shared:2 - btrfs /dev/sda2 rw\n\
            3 2 8:16 / /var/lib/a\\040b rw - ext4 /dev/sdb rw\n\
            4 2 8:16 /logs /var/log rw - ext4 /dev/sdb rw\n\
            5 1 0:41 / /srv rw - tmpfs tmpfs rw\n\
            6 5 0:42 / /srv rw - zfs tank/a rw\n\
            7 6 0:43 / /srv/b rw - zfs tank/a/b rw\n";
        let paths = ["/etc", "/var/lib/a", "/var/lib/a b/c", "/var/log/pods", "/srv", "/srv/b/c"];
        let pools = paths.map(|path| pool(table, Path::new(path)).unwrap());
        assert_eq!(pools, ["0:30", "0:30", "8:16", "8:16", "tank", "tank"]);
    }

    #[test]
    fn a_signal_covers_the_directories_on_its_file_system() {
        let one = PathBuf::from("/proc/sys");
        let other = PathBuf::from("/sys/kernel");
        let nothing = Contents::default();
        let apart = Directories { root: one.clone(), logs: one.clone(), images: other.clone(), layers: other };
        assert_eq!(apart.contents(Signal::NodeFsInodesFree), Contents { volumes: true, logs: true, ..nothing });
        assert_eq!(apart.contents(Signal::ImageFsAvailable), Contents { images: true, layers: true, ..nothing });
        assert_eq!((apart.contents(Signal::MemoryAvailable), apart.is_split()), (nothing, false));
        let split = Directories { layers: one, ..apart };
        assert_eq!(
            (split.contents(Signal::ImageFsAvailable), split.is_split()),
            (Contents { images: true, ..nothing }, true)
        );
    }
}
