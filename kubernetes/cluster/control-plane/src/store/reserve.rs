//! Disk space that is set aside for a full disk.
//!
//! The store cannot open without some free space, and without the store the kubelet cannot evict the pod that has filled
//! the disk. Each start on a full disk frees only a part of the reserve, because that pod may take what is freed.
//! A running server frees up to half of what it has, so that the store and its backups go on once such a pod is stopped.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use cluster_config::data_dir::DataDir;
use host::supervisor::Supervisor;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::{task::spawn_blocking, time::timeout};

/// Enough for a new segment of the Raft log, and for the files that RocksDB writes when it opens.
const RESERVE_BYTES: u64 = 96 << 20;
const PART_BYTES: u64 = 16 << 20;
/// A running server frees a part while the disk has less than this free.
const LOW_BYTES: u64 = 3 * PART_BYTES;
/// It leaves the kubelet the time to stop a claim's pods before the next part is freed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Frees a part of the reserve if the disk is nearly full. Call it before a start writes anything.
pub fn release(data_dir: &DataDir) {
    let path = data_dir.disk_reserve();
    report(&path, free_bytes(data_dir.path()).and_then(|free| shrink(&path, free)));
}

fn report(path: &Path, freed: io::Result<bool>) {
    match freed {
        Ok(false) => {}
        Ok(true) => tracing::warn!(path = %path.display(), "the disk is nearly full: a part of the reserve is freed"),
        Err(error) => tracing::warn!(path = %path.display(), %error, "cannot free the reserved disk space"),
    }
}

/// Frees parts of the reserve when the disk is full, and makes it whole whenever the disk has room for it.
pub fn keep_filled(supervisor: &mut Supervisor, data_dir: &DataDir) {
    let data_dir = data_dir.clone();
    supervisor.spawn("disk reserve", move |stop| {
        let data_dir = data_dir.clone();
        async move {
            let mut longest = 0;
            loop {
                let directory: PathBuf = data_dir.path().into();
                let path = data_dir.disk_reserve();
                match spawn_blocking(move || adjust(&path, free_bytes(&directory)?, longest)).await? {
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                        tracing::info!("the data directory's file system cannot reserve space for a full disk");
                        return anyhow::Ok(());
                    }
                    adjusted => longest = adjusted?,
                }
                if timeout(CHECK_INTERVAL, stop.cancelled()).await.is_ok() {
                    return Ok(());
                }
            }
        }
    });
}

fn free_bytes(directory: &Path) -> io::Result<u64> {
    let found = statvfs(directory)?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Returns whether any space was freed.
fn shrink(path: &Path, free: u64) -> io::Result<bool> {
    if free >= RESERVE_BYTES {
        return Ok(false);
    }
    let file = match File::options().write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let length = file.metadata()?.len();
    file.set_len(length.saturating_sub(PART_BYTES))?;
    // Journaling file systems reuse freed blocks only after a commit.
    file.sync_all()?;
    Ok(length > 0)
}

/// `longest` is the most that the reserve has had since the server's start. Returns its new value.
fn adjust(path: &Path, free: u64, longest: u64) -> io::Result<u64> {
    let length = fs::metadata(path).map_or(0, |found| found.len());
    let longest = longest.max(length);
    if free < LOW_BYTES && length > longest / 2 {
        report(path, shrink(path, free));
    }
    fill(path, free).map(|()| longest)
}

fn fill(path: &Path, free: u64) -> io::Result<()> {
    // A copy of the data directory may have the file's length without its blocks.
    let is_whole = fs::metadata(path).is_ok_and(|found| found.blocks() * 512 >= RESERVE_BYTES);
    if is_whole || free < 3 * RESERVE_BYTES {
        return Ok(());
    }
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    Ok(fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_on_a_full_disk_frees_a_part_and_only_a_roomy_disk_refills() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("reserve");
        let taken = || fs::metadata(&path).unwrap().blocks() * 512 / PART_BYTES;
        assert!(!shrink(&path, 0).unwrap());
        fill(&path, u64::MAX).unwrap();
        assert!(!shrink(&path, RESERVE_BYTES).unwrap());
        for left in (0..6).rev() {
            assert!(shrink(&path, 0).unwrap());
            fill(&path, 2 * RESERVE_BYTES).unwrap();
            assert_eq!(taken(), left);
        }
        assert!(!shrink(&path, 0).unwrap());

        File::create(&path).unwrap().set_len(RESERVE_BYTES).unwrap();
        fill(&path, u64::MAX).unwrap();
        assert_eq!(taken(), 6);
    }

    #[test]
    fn a_running_server_leaves_half_for_its_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("reserve");
        let run = |frees: &[u64]| {
            let mut longest = 0;
            let parts_after = |free: &u64| {
                longest = adjust(&path, *free, longest).unwrap();
                fs::metadata(&path).unwrap().len() / PART_BYTES
            };
            Vec::from_iter(frees.iter().map(parts_after))
        };
        assert_eq!(run(&[u64::MAX, LOW_BYTES, 0, 0, 0, 0]), [6, 6, 5, 4, 3, 3]);
        // The disk is full again at the next start, before the reserve could be made whole.
        assert!(shrink(&path, 0).unwrap());
        assert_eq!(run(&[0, 0, u64::MAX]), [1, 1, 6]);
    }
}
