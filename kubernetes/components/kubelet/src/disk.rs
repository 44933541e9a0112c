//! The space of a file system.

#![allow(clippy::disallowed_methods, reason = "callers with the path of a volume run on the volume manager's threads")]

use std::{io, path::Path};

/// The bytes and inodes of a file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct Disk {
    pub capacity: i64,
    pub free: i64,
    /// The free bytes that are not reserved for root.
    pub available: i64,
    pub inodes: i64,
    pub inodes_free: i64,
}

pub fn disk(path: &Path) -> io::Result<Disk> {
    let found = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| saturate(blocks.saturating_mul(found.f_frsize));
    Ok(Disk {
        capacity: bytes(found.f_blocks),
        free: bytes(found.f_bfree),
        available: bytes(found.f_bavail),
        inodes: saturate(found.f_files),
        inodes_free: saturate(found.f_favail),
    })
}

/// Converts a counter of the kernel to the signed type of resource amounts.
pub fn saturate(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
