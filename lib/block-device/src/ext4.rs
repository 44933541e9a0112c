//! The file system in an image.

use std::{io, path::Path};

use crate::program::{failure, output, require, run, system_command};

/// The bit of e2fsck's exit code for errors that it has left.
const UNCORRECTED: i32 = 4;

/// Fails with advice if a program is missing.
pub fn check() -> io::Result<()> {
    require(&["mkfs.ext4", "e2fsck", "resize2fs"], "e2fsprogs")
}

/// Formats an image file. That makes holes in it, so allocate it afterwards.
pub fn format(image: &Path) -> io::Result<()> {
    // A small file system would get smaller blocks, and keep them when it grows.
    run(system_command("mkfs.ext4").args(["-q", "-F", "-m0", "-b4096"]).arg(image)).map(drop)
}

/// Repairs what is safe to repair, as Kubernetes does before it mounts a device.
pub fn repair(device: &Path) -> io::Result<()> {
    let mut command = system_command("e2fsck");
    let output = output(command.arg("-p").arg(device))?;
    if output.status.code().is_some_and(|code| code & UNCORRECTED != 0) {
        return Err(failure(&command, &output));
    }
    Ok(())
}

pub fn mount(device: &Path, target: &Path, options: &[&str]) -> io::Result<()> {
    let options = [&["defaults"], options].concat().join(",");
    run(system_command("mount").args(["-t", "ext4", "-o", &options]).arg(device).arg(target))
        .map(drop)
        .map_err(|error| io::Error::new(error.kind(), format!("with the options {options}: {error}")))
}

/// Grows a mounted file system to the size of its device.
pub fn grow(device: &Path) -> io::Result<()> {
    run(system_command("resize2fs").arg(device)).map(drop)
}
