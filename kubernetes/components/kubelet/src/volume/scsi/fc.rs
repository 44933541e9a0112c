//! Finds a Fibre Channel disk through udev's links.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{Error, device};
use crate::volume::directories::names;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Lun {
    /// The WWNs are those of the array's ports.
    AtPorts { wwns: Vec<String>, number: i32 },
    /// The first that is found counts.
    Wwids(Vec<String>),
}

impl Lun {
    /// Returns the device for pods to use.
    pub fn connect(&self) -> Result<String, Error> {
        if device::multipath(&self.paths()?).is_none() {
            for host in names(Path::new("/sys/class/fc_host"))? {
                if let Err(error) = fs::write(format!("/sys/class/scsi_host/{host}/scan"), "- - -") {
                    warn!(%error, host, "cannot scan a Fibre Channel adapter");
                }
            }
        }
        if !device::wait_until(|| Ok(!self.paths()?.is_empty()))? {
            return Err(Error::NoFcDisk);
        }
        device::choose(&self.paths()?, &[])
    }

    /// All devices that lead to the disk, also through ports that the volume does not name.
    pub fn paths(&self) -> io::Result<Vec<String>> {
        let mut paths = Vec::new();
        for name in self.linked_devices()? {
            // The link of a WWID leads to the multipath device, if there is one.
            let parts = names(&device::sysfs(&name).join("slaves"))?;
            paths.extend(if parts.is_empty() { vec![name] } else { parts });
        }
        if let Some(id) = paths.first().map(|path| device::wwid(path)).filter(|id| !id.is_empty()) {
            paths.extend(names(Path::new("/sys/block"))?.into_iter().filter(|other| device::wwid(other) == id));
        }
        paths.sort();
        paths.dedup();
        Ok(paths)
    }

    fn linked_devices(&self) -> io::Result<Vec<String>> {
        let devices = |directory: &str, matches: &dyn Fn(&str) -> bool| -> io::Result<Vec<String>> {
            let links = names(Path::new(directory))?.into_iter().filter(|link| matches(link));
            let nodes = links.filter_map(|link| fs::canonicalize(Path::new(directory).join(link)).ok());
            let found = nodes.filter_map(|node| Some(node.file_name()?.to_str()?.to_owned()));
            // A partition is not in `/sys/block`.
            Ok(found.filter(|name| device::sysfs(name).exists()).collect())
        };
        match self {
            Self::AtPorts { wwns, number } => {
                devices("/dev/disk/by-path", &|link| wwns.iter().any(|wwn| is_link_of(link, wwn, *number)))
            }
            Self::Wwids(wwids) => {
                let find = |wwid: &String| devices("/dev/disk/by-id", &|link| link.strip_prefix("scsi-") == Some(wwid));
                wwids.iter().map(find).find(|found| !found.as_ref().is_ok_and(Vec::is_empty)).unwrap_or(Ok(Vec::new()))
            }
        }
    }
}

/// A WWID can also name a disk of another kind, which no scan here would bring back after its removal.
pub fn is_fibre_channel(path: &str) -> bool {
    fs::read_link(device::sysfs(path)).is_ok_and(|place| place.to_string_lossy().contains("/rport-"))
}

fn is_link_of(link: &str, wwn: &str, number: i32) -> bool {
    let adapter = link.strip_suffix(&format!("fc-0x{wwn}-lun-{number}"));
    adapter.is_some_and(|adapter| adapter.is_empty() || adapter.starts_with("pci-") && adapter.ends_with('-'))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_link_of_the_whole_lun_matches() {
        let matches = |link: &str| super::is_link_of(link, "500a", 1);
        assert!(matches("pci-0000:41:00.0-fc-0x500a-lun-1") && matches("fc-0x500a-lun-1"));
        for link in ["fc-0x500a-lun-10", "fc-0x500a-lun-1-part1", "fc-0x500ab-lun-1", "ip-a-iscsi-fc-0x500a-lun-1"] {
            assert!(!matches(link), "{link}");
        }
    }
}
