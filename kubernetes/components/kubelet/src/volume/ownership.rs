//! Applies `fsGroup` to the files of a volume. Other pods may be changing the volume at the same time.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs::{self, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::fs::{MetadataExt, PermissionsExt, chown},
    },
    path::Path,
};

use api_types::core::{Pod, PodFSGroupChangePolicy};
use host::tree::{Kind, at, mount_id, open_directory, proc_path, walk};
use rustix::fs::{AtFlags, FileType, Gid, Mode, OFlags, Stat};
use tracing::warn;

use crate::spec;

const DIRECTORY_BITS: u32 = 0o2770;
const FILE_BITS: u32 = 0o660;

/// A pod's `fsGroup` with its change policy.
#[derive(Clone, Copy)]
pub struct FsGroup {
    pub id: u32,
    on_root_mismatch: bool,
}

impl FsGroup {
    pub fn of(pod: &Pod) -> Option<Self> {
        let policy = &pod.spec.security_context.as_ref()?.fs_group_change_policy;
        let on_root_mismatch = *policy == Some(PodFSGroupChangePolicy::OnRootMismatch);
        Some(Self { id: u32::try_from(spec::fs_group(pod)?).ok()?, on_root_mismatch })
    }

    pub fn apply(self, path: &Path) -> io::Result<()> {
        apply(path, self.id, self.on_root_mismatch)
    }
}

/// Skips the mounts below `path`. With `on_root_mismatch`, nothing is changed if the root's group and mode already
/// match. As upstream, a file that cannot be changed is no error: NFS with `root_squash` refuses every change.
pub fn apply(path: &Path, group: u32, on_root_mismatch: bool) -> io::Result<()> {
    let root = open_directory(path)?;
    let stat = rustix::fs::fstat(&root).map_err(at(path))?;
    if on_root_mismatch && stat.st_gid == group && stat.st_mode & DIRECTORY_BITS == DIRECTORY_BITS {
        return Ok(());
    }
    let mount = mount_id(&root).map_err(at(path))?;
    let mut refusals = 0_u64;
    let mut last_refusal = None;
    let mut change = |file: &OwnedFd| -> io::Result<()> {
        if let Err(error) = change_ownership(file, &rustix::fs::fstat(file)?, group) {
            (refusals, last_refusal) = (refusals + 1, Some(error));
        }
        Ok(())
    };
    walk(root.try_clone()?, path, |parent, name, kind| {
        if kind == Kind::Mount {
            return Ok(());
        }
        let file = rustix::fs::openat(parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        if mount_id(&file)? == mount { change(&file) } else { Ok(()) }
    })?;
    // The root comes last, so that OnRootMismatch repeats a walk that was interrupted.
    change(&root).map_err(at(path))?;
    if let Some(error) = last_refusal {
        warn!(%error, files = refusals, volume = %path.display(), "fsGroup could not be applied to some files");
    }
    Ok(())
}

/// Gives a directory this group and mode. Even a call that changes nothing would wake the programs that watch it.
pub(super) fn set_access(path: &Path, group: Option<u32>, mode: u32) -> io::Result<()> {
    let present = fs::metadata(path)?;
    if present.mode() & 0o7777 == mode && group.is_none_or(|group| group == present.gid()) {
        return Ok(());
    }
    chown(path, None, group)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn change_ownership(file: &OwnedFd, stat: &Stat, group: u32) -> rustix::io::Result<()> {
    let other_group = stat.st_gid != group;
    let changed = match other_group {
        true => rustix::fs::chownat(file, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH),
        false => Ok(()),
    };
    let bits = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Symlink => return changed,
        FileType::Directory => DIRECTORY_BITS,
        _ => FILE_BITS,
    };
    // chown clears the setuid and setgid bits, so the mode is written after it in any case.
    if other_group || stat.st_mode & bits != bits {
        rustix::fs::chmod(proc_path(file), Mode::from_raw_mode(stat.st_mode | bits))?;
    }
    changed
}
