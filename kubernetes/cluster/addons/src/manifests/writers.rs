//! Tells whether a file is still being written. A part of a manifest can be valid and mean something else: a Role that
//! ends before its `resourceNames` grants more.

use std::{fs::File, io, os::fd::AsRawFd as _, path::Path};

/// The `fcntl` command that selects the signal for a broken lease. The crate `libc` lacks it.
const F_SETSIG: libc::c_int = 10;
/// The magic numbers of NFS, CIFS and SMB2, which also refuse a lease that their server has not granted.
const NETWORK_FILE_SYSTEMS: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// Calls `read`, unless a process of this machine has the file open for writing. One that opens it meanwhile waits.
pub fn unless_written<T>(path: &Path, read: impl FnOnce() -> T) -> Option<T> {
    let file = File::open(path);
    // Any other failure is for `read` to report.
    let is_written = file.as_ref().is_ok_and(|file| {
        take_read_lease(file).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) && !is_remote(file)
    });
    (!is_written).then(read)
}

/// The lease ends when the file is closed.
fn take_read_lease(file: &File) -> io::Result<()> {
    // A writer makes the kernel signal the holder. The default, SIGIO, would end this process, and SIGURG is ignored.
    for (command, argument) in [(F_SETSIG, libc::SIGURG), (libc::F_SETLEASE, libc::F_RDLCK)] {
        // SAFETY: the descriptor is open, and both commands take an integer.
        if unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == -1 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

fn is_remote(file: &File) -> bool {
    let kind = rustix::fs::fstatfs(file).ok().and_then(|found| u32::try_from(found.f_type).ok());
    kind.is_some_and(|kind| NETWORK_FILE_SYSTEMS.contains(&kind))
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write as _, os::unix::fs::OpenOptionsExt as _};

    use super::*;

    #[test]
    fn a_file_is_read_only_once_its_writer_has_closed_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("role.yaml");
        let read = || unless_written(&path, || fs::read_to_string(&path).ok());
        assert_eq!(read(), Some(None));
        let mut writer = File::create(&path).unwrap();
        writer.write_all(b"half").unwrap();
        assert_eq!(read(), None);
        drop(writer);
        assert_eq!(read(), Some(Some("half".into())));

        let open = || File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&path).map(drop);
        assert_eq!(unless_written(&path, open).unwrap().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        open().unwrap();
    }
}
