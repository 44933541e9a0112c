//! The kernel's block devices, by their names in `/sys/block`. A path is one of the devices that lead to a disk.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use host::tree::at;
use rustix::fs::{Mode, OFlags};

use block_device::system_command;

use super::Error;
use crate::volume::{directories::names, mounter};

/// How long the kernel, udev or multipathd may take to create a device.
const APPEARANCE_TIMEOUT: Duration = Duration::from_secs(10);
/// sysfs does not support inotify.
const POLL: Duration = Duration::from_millis(100);

pub fn node(name: &str) -> PathBuf {
    Path::new("/dev").join(name)
}

pub fn sysfs(name: &str) -> PathBuf {
    Path::new("/sys/block").join(name)
}

/// Empty if the attribute cannot be read.
pub fn attribute(directory: &Path, name: &str) -> String {
    fs::read_to_string(directory.join(name)).unwrap_or_default().trim().to_owned()
}

/// Returns false if the condition is still not met after the timeout.
pub fn wait_until(condition: impl Fn() -> io::Result<bool>) -> io::Result<bool> {
    let deadline = Instant::now() + APPEARANCE_TIMEOUT;
    while !condition()? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        std::thread::sleep(POLL);
    }
    Ok(true)
}

/// Whether the device is mounted, or is part of another device.
pub fn is_busy(name: &str) -> bool {
    let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::open(node(name), flags, Mode::empty()).is_err_and(|error| error == rustix::io::Errno::BUSY)
}

/// The disk's own identifier. It is empty if the disk has none.
pub fn wwid(name: &str) -> String {
    attribute(&sysfs(name), "device/wwid")
}

/// The multipath device on top of the paths.
pub fn multipath(paths: &[String]) -> Option<String> {
    let mut holders = paths.iter().flat_map(|path| names(&sysfs(path).join("holders")).unwrap_or_default());
    holders.find(|holder| attribute(&sysfs(holder), "dm/uuid").starts_with("mpath-"))
}

/// The device for pods to use. `others` are devices outside the volume's paths that may lead to the same disk.
///
/// The kernel takes each path for a disk of its own, and would let two mounts through two paths corrupt the file system.
pub fn choose(paths: &[String], others: &[String]) -> Result<String, Error> {
    let Some(first) = paths.first() else { return Err(Error::NoPath("its device has disappeared".into())) };
    let id = wwid(first);
    if let Some(other) = paths.iter().find(|path| wwid(path) != id) {
        return Err(Error::DifferentDisks(first.clone(), other.clone()));
    }
    if paths.len() > 1 {
        wait_until(|| Ok(multipath(paths).is_some() || paths.iter().any(|path| is_busy(path))))?;
    }
    let map = multipath(paths);
    // A path of the multipath device is busy because of that device.
    let is_used = |path: &&String| is_busy(path) && (map.is_none() || multipath(std::slice::from_ref(*path)) != map);
    let twins = others.iter().filter(|other| !id.is_empty() && !paths.contains(other) && wwid(other) == id);
    let chosen = map.as_ref().or_else(|| paths.iter().find(is_used)).unwrap_or(first);
    match paths.iter().chain(twins).filter(|path| *path != chosen).find(is_used) {
        Some(other) => Err(Error::OtherPath(other.clone())),
        None => Ok(chosen.clone()),
    }
}

/// Fails while the disk is in use. Otherwise the `removable` paths are removed from the kernel, which would go on
/// taking them for this disk after the array has given its LUN to another.
pub fn release(paths: &[String], removable: impl Fn(&str) -> bool) -> Result<(), Error> {
    let mut map = multipath(paths);
    if paths.iter().all(|path| removable(path))
        && let Some(map) = map.take()
    {
        // This fails if the device is open.
        mounter::run(system_command("multipath").arg("-f").arg(node(&map)))?;
    }
    let used = if map.is_some() { map.as_slice() } else { paths };
    if let Some(busy) = used.iter().find(|name| is_busy(name)) {
        return Err(Error::Busy(busy.clone()));
    }
    for path in paths.iter().filter(|path| removable(path)) {
        let file = sysfs(path).join("device/delete");
        fs::write(&file, "1").map_err(at(&file))?;
    }
    Ok(())
}
