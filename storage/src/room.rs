//! Room on the disk. Who takes it looks first: a store or a log that finds none stops the member.

use std::{fs::File, io, os::fd::AsRawFd as _};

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
