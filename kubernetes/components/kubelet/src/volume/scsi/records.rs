//! The disks that the node may be connected to: a file for each in the kubelet's `plugins`, and a marker in the
//! directory of each pod that uses it. A pod's teardown removes its markers after it has unmounted its volumes.

#![allow(clippy::disallowed_methods, reason = "records in the kubelet's directory, never a mounted volume")]

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use host::tree::at;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{fc, iscsi};
use crate::volume::{
    directories::{self, names, remove_entry},
    in_use,
};

const RECORDS: &str = "plugins/rudder.io~scsi";

/// The content of a record. It holds no credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Disk {
    /// The name in the node's status.
    pub name: String,
    pub address: Address,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Address {
    Iscsi(iscsi::Lun),
    Fc(fc::Lun),
}

impl Disk {
    /// Volumes that reach one disk in different ways have a record each.
    pub fn id(&self) -> String {
        match &self.address {
            Address::Fc(_) => digest(&self.name),
            Address::Iscsi(lun) => {
                let portals = lun.portals.iter().map(ToString::to_string);
                let portals: Vec<String> = portals.chain(lun.hosts.keys().cloned()).collect();
                digest(&format!("{} {} {}", self.name, lun.own_interface(), portals.join(" ")))
            }
        }
    }

    /// Serializes connecting and disconnecting. The disks of an iSCSI target share their sessions, and so their lock.
    pub fn lock(&self) -> Arc<Mutex<()>> {
        match &self.address {
            Address::Iscsi(lun) => in_use::lock_of(&format!("{}{}", super::source::ISCSI_PREFIX, lun.target)),
            Address::Fc(_) => in_use::lock_of(&self.name),
        }
    }

    /// The block devices through which the node reaches the disk now.
    pub fn paths(&self) -> io::Result<Vec<String>> {
        match &self.address {
            Address::Iscsi(lun) => lun.paths(),
            Address::Fc(lun) => lun.paths(),
        }
    }

    pub fn record(&self, root: &Path) -> PathBuf {
        root.join(RECORDS).join(format!("{}.json", self.id()))
    }

    /// The disk with the addresses that its record has for the portals' names.
    pub(crate) fn with_addresses(&self, root: &Path) -> io::Result<Self> {
        let has_names = matches!(&self.address, Address::Iscsi(lun) if !lun.hosts.is_empty());
        let recorded = if has_names { read(&self.record(root))? } else { None };
        Ok(recorded.unwrap_or_else(|| self.clone()))
    }

    /// The caller holds the [lock](Self::lock).
    pub fn write_record(&self, root: &Path) -> io::Result<()> {
        let record = self.record(root);
        directories::create(&root.join(RECORDS), directories::PRIVATE)?;
        atomic_file::replace(&record, serde_json::to_vec(self)?, 0o600).map_err(at(&record))
    }

    /// A directory with an entry for each of the pod's volumes on this disk that is completely set up.
    pub fn marker(&self, root: &Path, uid: &str) -> PathBuf {
        root.join("pods").join(uid).join(in_use::MARKERS).join(format!("scsi~{}", self.id()))
    }

    /// Records that the pod uses the disk. Returns false if that was known.
    pub(crate) fn add_user(&self, root: &Path, uid: &str) -> io::Result<bool> {
        let marker = self.marker(root, uid);
        let record = self.record(root);
        // A running pod does not wait for the lock, which another pod's login may hold for minutes.
        if marker.exists() && record.exists() {
            return Ok(false);
        }
        let lock = self.lock();
        let _held = lock.lock();
        directories::create(&marker, directories::PRIVATE)?;
        self.with_addresses(root)?.write_record(root)?;
        Ok(true)
    }

    /// The uids of the pods that use the disk.
    pub fn users(&self, root: &Path) -> io::Result<Vec<String>> {
        let mut users = Vec::new();
        for uid in names(&root.join("pods"))? {
            let marker = self.marker(root, &uid);
            match fs::metadata(&marker) {
                Ok(_) => users.push(uid),
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Err(error) => return Err(at(&marker)(error)),
            }
        }
        Ok(users)
    }

    pub(crate) fn remove_record(&self, root: &Path) -> io::Result<()> {
        remove_entry(&self.record(root))
    }
}

pub fn all(root: &Path) -> io::Result<Vec<Disk>> {
    let directory = root.join(RECORDS);
    let mut disks = Vec::new();
    for path in names(&directory)?.iter().filter(|name| name.ends_with(".json")).map(|name| directory.join(name)) {
        disks.extend(read(&path)?);
    }
    Ok(disks)
}

/// `None` if the disk has been released.
fn read(record: &Path) -> io::Result<Option<Disk>> {
    match fs::read(record) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => serde_json::from_slice(&read.map_err(at(record))?).map(Some).map_err(at(record)),
    }
}

/// The disks that pods use, and those that none uses.
pub fn used_and_unused(root: &Path) -> io::Result<(Vec<Disk>, Vec<Disk>)> {
    let mut used = Vec::new();
    let mut unused = Vec::new();
    for disk in all(root)? {
        if disk.users(root)?.is_empty() { unused.push(disk) } else { used.push(disk) }
    }
    Ok((used, unused))
}

pub fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}
