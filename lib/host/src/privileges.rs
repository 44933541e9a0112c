//! Checks that this process may do a command's work, and confines the processes that serve untrusted clients.

use std::{ffi::CStr, fs, io};

use anyhow::ensure;

pub fn root() -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "this command needs root: run it with sudo");
    Ok(())
}

/// Like kube-proxy, the proxy also runs as another user that has the capability `NET_ADMIN`.
pub fn network_admin() -> anyhow::Result<()> {
    const NET_ADMIN: u64 = 1 << 12;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    if effective.is_some_and(|capabilities| capabilities & NET_ADMIN != 0) { Ok(()) } else { root() }
}

/// Makes this process an orphan in a session of its own, so that it gets no Ctrl-C and never becomes its parent's
/// zombie. Of what it has inherited it keeps only the standard streams, and the environment, which the parent must clear.
///
/// # Safety
/// It forks and closes descriptors, so the process must have one thread and own no descriptor yet.
pub unsafe fn detach(name: &CStr) -> io::Result<()> {
    // SAFETY: the caller guarantees both conditions.
    unsafe {
        check(libc::daemon(0, 1))?;
        // What the parent has inherited, such as the lock of a `flock` around it, must be released when the parent ends.
        if libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) != 0 {
            // Kernels before 5.9 lack that call. The listing's own descriptor is closed by the time of the loop.
            let number = |entry: io::Result<fs::DirEntry>| entry.ok()?.file_name().to_str()?.parse().ok();
            let open: Vec<libc::c_int> = fs::read_dir("/proc/self/fd")?.filter_map(number).collect();
            for descriptor in open.into_iter().filter(|descriptor| *descriptor > libc::STDERR_FILENO) {
                libc::close(descriptor);
            }
        }
    }
    crate::process::set_name(name);
    rustix::thread::set_no_new_privs(true)?;
    // Clients decide how much memory this process uses, so it does not inherit the parent's protection.
    let _ = fs::write("/proc/self/oom_score_adj", "0");
    Ok(())
}

/// Changes all threads of a root process to this user and group for good, which ends their capabilities. Other
/// processes of that user cannot read its memory.
pub fn drop_to(id: u32) -> io::Result<()> {
    // SAFETY: the list of groups is empty, so its pointer is not read. libc changes the IDs of all threads.
    unsafe {
        check(libc::setgroups(0, std::ptr::null()))?;
        check(libc::setgid(id))?;
        check(libc::setuid(id))?;
        check(libc::prctl(libc::PR_SET_DUMPABLE, 0_u64))
    }
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
