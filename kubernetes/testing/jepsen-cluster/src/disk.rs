//! A file system of its own for a server's data directory, so that it can fill up and lose what was not synced.

use std::fs::File;

use anyhow::{Context as _, Result};
use testkit::Machine;

pub const DATA_DIR: &str = "/var/lib/rudder";
/// A sparse file that stays on the machine's disk until that is wiped.
const IMAGE: &str = "/var/log/rudder.img";

/// Call it after each boot.
pub fn mount(host: &Machine) {
    host.must(&format!(
        "[ ! -e {IMAGE} ] || exec mount -o loop {IMAGE} {DATA_DIR}
         truncate -s 1G {IMAGE}
         mkfs.ext4 -q -m 0 -b 4096 {IMAGE}
         mount -o loop {IMAGE} {DATA_DIR}
         rmdir {DATA_DIR}/lost+found"
    ));
}

pub fn fill(host: &Machine) {
    // fallocate takes all that it gets before it fails, and dd the last blocks.
    host.must(&format!("cd {DATA_DIR}; ! fallocate -l 1G filler; ! dd if=/dev/zero of=filler-end bs=4k"));
}

pub fn free(host: &Machine) {
    host.must(&format!("cd {DATA_DIR}; rm filler filler-end"));
}

pub fn cut_power(host: &Machine) -> Result<()> {
    jepsen::system::shut_down_ext4(&File::open(host.path(DATA_DIR))?).context("this kernel's ext4 cannot be shut down")
}
