//! The kernel settings of this process, which its children inherit, and signals to them.

use std::ffi::CStr;

use rustix::{
    fs::Mode,
    process::{self, Pid, Resource, Rlimit, Signal},
    thread,
};
use tokio::process::Child;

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
