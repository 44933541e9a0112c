//! The kernel settings of this process, which its children inherit, and signals to them.

use std::ffi::CStr;

use tokio::process::Child;

/// Turns transparent huge pages on or off. They make Rudder little faster and leave half of its memory unused.
pub fn use_huge_pages(enabled: bool) {
    let unused: libc::c_ulong = 0;
    // SAFETY: the call changes how the kernel backs memory, not its content. If it fails, nothing changes.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, libc::c_ulong::from(!enabled), unused, unused, unused) };
}

/// Raises the soft limit on open files, usually 1024, to the hard limit. Each connection needs a descriptor. Go's
/// runtime does the same, so setups that were made for upstream's programs do not raise it.
pub fn raise_open_files() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a valid pointer. If one fails, the limit stays.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        }
    }
}

/// Keeps other users from writing to what this process creates, whatever the caller's umask is.
pub fn restrict_umask() {
    // SAFETY: umask cannot fail.
    unsafe { libc::umask(libc::umask(0o022) | 0o022) };
}

/// Sets the name that `ps` shows. It must be called on the main thread.
pub fn set_name(name: &CStr) {
    // SAFETY: the name is a C string.
    unsafe { libc::prctl(libc::PR_SET_NAME, name.as_ptr()) };
}

/// Sends SIGTERM to a child, unless it has been waited for.
pub fn terminate(child: &Child) {
    if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
        // SAFETY: the child has not been waited for, so its PID cannot have been reused.
        unsafe { libc::kill(id, libc::SIGTERM) };
    }
}
