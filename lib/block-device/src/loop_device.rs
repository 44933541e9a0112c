//! Loop devices. A file has at most one, since two would each cache its blocks.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::program::{require, run, system_command};

const CONTROL: &str = "/dev/loop-control";

/// Fails with advice if the machine cannot make loop devices.
pub fn check() -> io::Result<()> {
    require(&["losetup", "fsfreeze", "mount"], "util-linux and mount")?;
    let advice = || io::Error::other(format!("{CONTROL} is missing: load the kernel module loop"));
    Path::new(CONTROL).exists().then_some(()).ok_or_else(advice)
}

/// Returns the file's device. The caller keeps other calls for the same file away.
pub fn attach(file: &Path) -> io::Result<PathBuf> {
    // The sector size must not depend on the disk, since an image moves between machines.
    let options = ["--find", "--show", "--nooverlap", "--sector-size", "512"];
    let device = run(system_command("losetup").args(options).arg(file))?;
    // Direct I/O only avoids caching each block twice, and not every file system has it.
    let _ = run(system_command("losetup").args(["--direct-io=on", &device]));
    Ok(device.into())
}

/// Removes the file's device, if it has one. A device that is open stays until it is closed.
pub fn detach(file: &Path) -> io::Result<()> {
    for_device(file, "--detach")
}

/// Gives the file's device the file's present size.
pub fn resize(file: &Path) -> io::Result<()> {
    for_device(file, "--set-capacity")
}

/// Calls `open` with the file's device, which then lasts only as long as something keeps it open.
pub fn with_device<T>(file: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let opened = open(&attach(file)?);
    let detached = detach(file);
    opened.and_then(|opened| detached.map(|()| opened))
}

fn for_device(file: &Path, action: &str) -> io::Result<()> {
    let listed = run(system_command("losetup").args(["--noheadings", "--output", "NAME", "--associated"]).arg(file))?;
    listed.lines().try_for_each(|device| run(system_command("losetup").args([action, device.trim()])).map(drop))
}
