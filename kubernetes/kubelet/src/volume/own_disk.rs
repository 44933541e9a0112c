//! Protects a local-path volume that has a disk mounted on its own directory. While that disk is missing, the mount
//! point would pass for the volume, empty or with the data from before the disk was added.
//!
//! So the first use of the mounted directory leaves a record in the root's [workspace](super::workspace). From then on
//! the directory counts only while it is a mount point, until a restore replaces it or the user removes the record.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    io,
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use tracing::warn;

use super::{directories, local_path::OWNER_ONLY, trash, workspace};
use crate::tree::at;

/// Fails if the directory, which must exist, lacks its disk. It blocks.
pub fn check(directory: &Path, node: &str) -> io::Result<()> {
    let record = record(directory, node);
    let is_recorded = match record.try_exists() {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => false,
        found => found.map_err(at(&record))?,
    };
    if !is_recorded || is_mount_point(directory)? {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the disk that was mounted on {} is missing: mount it. If it is lost, run `rudder volume restore -n NAMESPACE \
         CLAIM` on a server. To use the directory as it is, run `rmdir '{}'` on the node",
        directory.display(),
        record.display()
    )))
}

/// Like [`check`], before a pod or a backup uses the directory. It also records a disk that is mounted there.
pub fn check_and_record(directory: &Path, node: &str) -> io::Result<()> {
    if !is_mount_point(directory)? {
        return check(directory, node);
    }
    let root = root(directory);
    let write = || {
        trash::create_private(root, workspace::NAME)?;
        if directories::create(&record(directory, node), OWNER_ONLY)? {
            workspace::sync(&root.join(workspace::NAME))?;
            workspace::sync(root)?;
        }
        io::Result::Ok(())
    };
    // A full root must not stop a pod whose data is on another disk. The next start or backup tries again.
    if let Err(error) = write() {
        warn!(%error, directory = %directory.display(), "cannot record that a volume has a disk of its own");
    }
    Ok(())
}

/// Call it when the volume gets a new directory. It blocks.
pub fn forget(directory: &Path, node: &str) -> io::Result<()> {
    directories::remove_entry(&record(directory, node))
}

fn root(directory: &Path) -> &Path {
    directory.parent().unwrap_or(directory)
}

fn record(directory: &Path, node: &str) -> PathBuf {
    let volume = directory.file_name().unwrap_or_default().to_string_lossy();
    root(directory).join(workspace::NAME).join(format!("mounted.{volume}.{}", workspace::hash(node)))
}

pub fn is_mount_point(directory: &Path) -> io::Result<bool> {
    let stat = |path: &Path| statx(CWD, path, AtFlags::empty(), StatxFlags::TYPE).map_err(at(path));
    let own = stat(directory)?;
    let parent = stat(root(directory))?;
    // Kernels before 5.8 do not report the attribute. The device shows all but a bind mount within one file system.
    Ok(own.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        || (own.stx_dev_major, own.stx_dev_minor) != (parent.stx_dev_major, parent.stx_dev_minor))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    /// A link to a mount point stands in for a mount, which needs privileges.
    #[test]
    fn a_directory_that_has_had_a_disk_counts_only_with_it() {
        let root = tempfile::tempdir().unwrap();
        let [plain, mounted] = ["pvc-1", "pvc-2"].map(|name| root.path().join(name));
        fs::create_dir(&plain).unwrap();
        symlink("/proc", &mounted).unwrap();
        for directory in [&plain, &mounted, &mounted, &plain] {
            check_and_record(directory, "a").unwrap();
        }

        fs::remove_file(&mounted).unwrap();
        fs::create_dir(&mounted).unwrap();
        fs::write(mounted.join("file"), "from before the disk was added").unwrap();
        for check in [check, check_and_record] {
            let error = check(&mounted, "a").unwrap_err().to_string();
            assert!(error.contains("is missing: mount it"), "{error}");
        }
        check(&plain, "a").unwrap();

        forget(&mounted, "a").unwrap();
        check_and_record(&mounted, "a").unwrap();
    }
}
