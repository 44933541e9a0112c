//! Facts about the machine: its identity, CPUs and memory.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{fs, io};

use procfs::{CpuInfo, Current, Meminfo};

use crate::{disk::saturate, hardware::parse_list};

/// The facts that are read once at startup.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub cpus: i64,
    /// The memory capacity in bytes.
    pub memory: i64,
    pub machine_id: String,
    pub system_uuid: String,
    pub boot_id: String,
    pub kernel: String,
    pub os_image: String,
}

impl Machine {
    pub fn read() -> io::Result<Self> {
        let first = |paths: &[&str]| {
            let texts = paths.iter().filter_map(|path| fs::read_to_string(path).ok());
            texts.map(|text| text.trim().to_owned()).find(|text| !text.is_empty()).unwrap_or_default()
        };
        let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
        let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
        let machine_id = first(&["/etc/machine-id", "/var/lib/dbus/machine-id"]);
        // Containers get the machine's CPUs, whatever the affinity and the quota of this process.
        let cpus = match parse_list(&first(&["/sys/devices/system/cpu/online"])) {
            Some(online) if !online.is_empty() => online.len(),
            _ => CpuInfo::current().map_err(io::Error::other)?.num_cores(),
        };
        Ok(Self {
            cpus: i64::try_from(cpus).map_err(io::Error::other)?,
            memory: saturate(Meminfo::current().map_err(io::Error::other)?.mem_total),
            system_uuid: match first(&["/sys/class/dmi/id/product_uuid", "/proc/device-tree/vm,uuid"]) {
                text if text.is_empty() => machine_id.clone(),
                text => text,
            },
            machine_id,
            boot_id: first(&["/proc/sys/kernel/random/boot_id"]),
            kernel: first(&["/proc/sys/kernel/osrelease"]),
            os_image: name.unwrap_or("Linux").trim_matches('"').to_owned(),
        })
    }
}

/// The swap space in bytes, or zero if it is unknown.
pub fn swap_capacity() -> i64 {
    Meminfo::current().map_or(0, |memory| saturate(memory.swap_total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_capacity_does_not_depend_on_the_affinity() {
        let thread = fs::read_link("/proc/thread-self").unwrap();
        let allowed = fs::read_to_string("/proc/thread-self/status").unwrap();
        let allowed =
            parse_list(allowed.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap().trim());
        let mut confine = std::process::Command::new("taskset");
        confine.args(["-cp", &allowed.unwrap().first().unwrap().to_string()]).arg(thread.file_name().unwrap());
        assert!(confine.output().unwrap().status.success());
        assert_eq!(Machine::read().unwrap().cpus, saturate(CpuInfo::current().unwrap().num_cores() as u64));
    }
}
