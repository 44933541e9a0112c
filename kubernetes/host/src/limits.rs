//! The kernel settings of this process, which its children inherit.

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
