//! Room on the disk, and among the process's open files. A store or a log that finds none stops the member.

use std::{fs::File, io, os::fd::AsRawFd as _};

const RESERVED_FILES_MAX: u64 = 4096;

/// How many of a process's `limit` of open files the clients' connections must leave to the store and the log.
pub fn reserved_files(limit: u64) -> u64 {
    (limit / 4).min(RESERVED_FILES_MAX)
}

/// How many files RocksDB may keep open. It fills this number if there are many blob files, so it gets half of the reserve.
pub(crate) fn cached_files_max() -> i32 {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the struct is writable. The call cannot fail: the resource is one of the system's.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
    (reserved_files(limit.rlim_cur) / 2) as i32
}

/// What the file system of a file or folder still gives to this process.
///
/// # Errors
/// When the system does not say it.
pub fn free_bytes(file: &File) -> io::Result<u64> {
    // SAFETY: the descriptor is open as long as `file` is, and the struct is plain numbers that the call fills in.
    let (result, stat) = unsafe {
        let mut stat: libc::statvfs = std::mem::zeroed();
        (libc::fstatvfs(file.as_raw_fd(), &mut stat), stat)
    };
    match result {
        0 => Ok(stat.f_bavail.saturating_mul(stat.f_frsize)),
        _ => Err(io::Error::last_os_error()),
    }
}
