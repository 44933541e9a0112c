//! The kernel settings of this process, which its children inherit, and signals to them.

use std::{ffi::CStr, fs, io};

use rustix::{
    fs::Mode,
    io::Errno,
    process::{self, Pid, Resource, Rlimit, Signal},
    thread,
};
use tokio::process::Child;

/// The nice value of a server. Each of its threads then gets about nine times the CPU time of a normal one.
const SERVER_NICE: i32 = -10;

/// Puts this process's threads, and those that they start, before the container runtime. When many pods start, the
/// runtime has dozens of busy threads, which leave the API server and the store a few percent of a CPU each. A nice value
/// that the user has chosen stays.
pub fn raise_priority() -> io::Result<()> {
    for thread in fs::read_dir("/proc/self/task")? {
        let Some(id) = thread?.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?)) else { continue };
        match replace_nice(Some(id), 0, SERVER_NICE) {
            // The thread has ended.
            Err(Errno::SRCH) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Undoes an inherited [`raise_priority`] in a child that has one thread. It is safe between fork and exec.
pub fn restore_priority() {
    // Lowering the priority needs no permission.
    let _ = replace_nice(None, SERVER_NICE, 0);
}

fn replace_nice(thread: Option<Pid>, old: i32, new: i32) -> Result<(), Errno> {
    if process::getpriority_process(thread)? == old { process::setpriority_process(thread, new) } else { Ok(()) }
}

/// Turns transparent huge pages on or off. They make Rudder little faster and leave half of its memory unused.
pub fn use_huge_pages(enabled: bool) {
    // If it fails, nothing changes.
    let _ = thread::disable_transparent_huge_pages(!enabled);
}

/// Raises the soft limit on open files, usually 1024, to the hard limit. Each connection needs a descriptor. Go's
/// runtime does the same, so setups that were made for upstream's programs do not raise it.
pub fn raise_open_files() {
    let maximum = process::getrlimit(Resource::Nofile).maximum;
    // If it fails, the limit stays.
    let _ = process::setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
}

/// Keeps other users from writing to what this process creates, whatever the caller's umask is.
pub fn restrict_umask() {
    let others = Mode::WGRP | Mode::WOTH;
    process::umask(process::umask(others) | others);
}

/// Sets the name that `ps` shows. It must be called on the main thread.
pub fn set_name(name: &CStr) {
    let _ = thread::set_name(name);
}

/// Sends SIGTERM to a child, unless it has been waited for.
pub fn terminate(child: &Child) {
    if let Some(id) = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?)) {
        let _ = process::kill_process(id, Signal::TERM);
    }
}
