//! Measures disk usage.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`, or on the node's own directories")]

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use host::tree::{self, Kind};
use rustix::fs::{AtFlags, StatxFlags};

use crate::{
    cgroup::activity::device_path,
    disk::{Disk, disk},
    runtime::cri,
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub bytes: u64,
    pub files: u64,
}

impl From<cri::FilesystemUsage> for DiskUsage {
    fn from(usage: cri::FilesystemUsage) -> Self {
        let value = |value: Option<cri::UInt64Value>| value.map_or(0, |value| value.value);
        Self { bytes: value(usage.used_bytes), files: value(usage.inodes_used) }
    }
}

impl std::ops::Add for DiskUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, files: self.files + other.files }
    }
}

impl std::iter::Sum for DiskUsage {
    fn sum<I: Iterator<Item = Self>>(usages: I) -> Self {
        usages.fold(Self::default(), |sum, usage| sum + usage)
    }
}

/// The device and the space of the file system that holds one of the node's own directories.
pub fn file_system(path: &Path) -> Option<(String, Disk)> {
    let device = fs::metadata(path).ok()?.dev();
    let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    Some((device_path(&number).unwrap_or(number), disk(path).ok()?))
}

/// Measures everything below a directory that is on the same mount. A pod may be changing the tree, and may have made
/// it deeper than any path can reach. Files that appear or vanish in the meantime are no error.
pub fn disk_usage(path: &Path) -> DiskUsage {
    let Ok(root) = fs::symlink_metadata(path) else { return DiskUsage::default() };
    let mut total = DiskUsage { bytes: root.blocks() * 512, files: 1 };
    let Some(directory) = tree::open_directory(path).ok().filter(|_| root.is_dir()) else { return total };
    let _ = tree::walk(directory, path, |parent, name, kind| {
        if kind != Kind::Mount {
            let wanted = StatxFlags::BLOCKS | StatxFlags::NLINK;
            let found = rustix::fs::statx(parent, name, AtFlags::SYMLINK_NOFOLLOW, wanted)?;
            // The size of a file with hard links is divided among them.
            let links = if kind == Kind::Directory { 1 } else { u64::from(found.stx_nlink).max(1) };
            total = total + DiskUsage { bytes: found.stx_blocks * 512 / links, files: 1 };
        }
        Ok(())
    });
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_at_any_depth() {
        let volume = tempfile::tempdir().unwrap();
        let mut directory = tree::open_directory(volume.path()).unwrap();
        let name = "d".repeat(200);
        for _ in 0..30 {
            fs::create_dir(tree::proc_path(&directory).join(&name)).unwrap();
            directory = tree::open_child(&directory, name.as_ref()).unwrap();
        }
        fs::write(tree::proc_path(&directory).join("file"), vec![1; 1 << 20]).unwrap();
        let found = disk_usage(volume.path());
        assert!(found.files == 32 && found.bytes >= 1 << 20, "{found:?}");
    }

    #[test]
    fn a_new_file_adds_its_size() {
        let directory = tempfile::tempdir().unwrap();
        let empty = disk_usage(directory.path());
        fs::write(directory.path().join("a"), vec![1; 10_000]).unwrap();
        let full = disk_usage(directory.path());
        assert_eq!(full.files, empty.files + 1);
        assert!((10_000..20_000).contains(&(full.bytes - empty.bytes)));
        assert_eq!(disk_usage(Path::new("/nowhere")), DiskUsage::default());
    }
}
