//! The paths and records of CSI volumes. They are upstream's, so either kubelet takes over the other's volumes.
//!
//! | | file system | block |
//! |---|---|---|
//! | staging path | `PLUGIN/DRIVER/SHA256(HANDLE)/globalmount` | `DEVICES/staging/NAME` |
//! | its record | `vol_data.json` beside it | `DEVICES/NAME/data/vol_data.json` |
//! | target path | `pods/UID/volumes/kubernetes.io~csi/NAME/mount` | `DEVICES/publish/NAME/UID` |
//! | its record | `vol_data.json` beside it | the link `pods/UID/volumeDevices/kubernetes.io~csi/NAME` |
//!
//! `PLUGIN` is `plugins/kubernetes.io/csi`, and `DEVICES` is `PLUGIN/volumeDevices`.

#![allow(clippy::disallowed_methods, reason = "records in the kubelet's directory, never a mounted volume")]

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use api_types::Str;
use host::tree::at;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::volume::{
    block::DeviceMap,
    directories::{self, names, remove_entry},
    mounter,
};

const PLUGIN: &str = "plugins/kubernetes.io/csi";
const DEVICES: &str = "plugins/kubernetes.io/csi/volumeDevices";
const POD_VOLUMES: &str = "volumes/kubernetes.io~csi";
const POD_DEVICES: &str = "volumeDevices/kubernetes.io~csi";
const RECORD: &str = "vol_data.json";
/// A record's key for the SELinux context with which the driver was asked to mount.
const CONTEXT: &str = "seLinuxMountContext";
/// What an interrupted write of release 0.1.0 has left.
const NEW_RECORD: &str = "vol_data.json.new";

/// Both fields are empty for a volume whose record is missing or damaged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VolumeId {
    pub driver: Str,
    pub handle: Str,
}

impl VolumeId {
    pub fn is_known(&self) -> bool {
        !self.driver.is_empty()
    }

    /// The name in the Node's status.
    pub(crate) fn unique_name(&self) -> Str {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.handle).into()
    }

    pub(crate) fn attachment_name(&self, node: &str) -> String {
        format!("csi-{}", sha256(&format!("{}{}{node}", self.handle, self.driver)))
    }
}

/// A volume's place on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub root: PathBuf,
    pub id: VolumeId,
    /// The name of the PersistentVolume, or of an inline volume in its pod. Empty in a file system's staging record.
    pub name: String,
    pub block: bool,
}

impl Location {
    pub(crate) fn staging_path(&self) -> PathBuf {
        if self.block { self.devices("staging") } else { self.staging_record().join("globalmount") }
    }

    pub fn target_path(&self, uid: &str) -> PathBuf {
        if self.block { self.devices("publish").join(uid) } else { self.pod_entry(uid).join("mount") }
    }

    pub(crate) fn device_map(&self, uid: &str) -> DeviceMap {
        DeviceMap { link: self.pod_entry(uid), global: self.root.join(DEVICES).join(&self.name).join("dev").join(uid) }
    }

    fn devices(&self, kind: &str) -> PathBuf {
        self.root.join(DEVICES).join(kind).join(&self.name)
    }

    /// The directory of the record.
    fn staging_record(&self) -> PathBuf {
        if self.block {
            self.root.join(DEVICES).join(&self.name).join("data")
        } else {
            self.root.join(PLUGIN).join(self.id.driver.as_str()).join(sha256(&self.id.handle))
        }
    }

    fn pod_entry(&self, uid: &str) -> PathBuf {
        self.root.join("pods").join(uid).join(if self.block { POD_DEVICES } else { POD_VOLUMES }).join(&self.name)
    }

    fn full_record(&self, node: &str) -> Value {
        json!({
            "specVolID": self.name,
            "volumeHandle": self.id.handle.as_str(),
            "driverName": self.id.driver.as_str(),
            "nodeName": node,
            "attachmentID": self.id.attachment_name(node),
        })
    }

    /// Writes the record and creates the staging path. Returns false if either was there already.
    pub(crate) fn record_staging(&self, node: &str, context: Option<&str>) -> io::Result<bool> {
        let short = || json!({"volumeHandle": self.id.handle.as_str(), "driverName": self.id.driver.as_str()});
        let record = with_context(if self.block { self.full_record(node) } else { short() }, context);
        let is_new = write_record(&self.staging_record(), &record)?;
        let path = self.staging_path();
        Ok(!exists(&path)? && directories::create(&path, directories::PRIVATE)? && is_new)
    }

    pub(crate) fn has_staging_record(&self) -> io::Result<bool> {
        Ok(read_record(&self.staging_record())? == self.id)
    }

    pub(crate) fn staged_context(&self) -> io::Result<Option<String>> {
        read_context(&self.staging_record())
    }

    /// The uid of each pod that this file system may be published for, with the context of its mount.
    pub(crate) fn published_contexts(&self) -> io::Result<Vec<(String, Option<String>)>> {
        let mut found = Vec::new();
        for uid in names(&self.root.join("pods"))? {
            for location in published(&self.root, &uid)?.iter().filter(|other| other.id == self.id && !other.block) {
                found.push((uid.clone(), read_context(&location.pod_entry(&uid))?));
            }
        }
        Ok(found)
    }

    /// Writes the record and creates the parent of the target path. Returns false if the record was there already.
    pub(crate) fn record_publication(
        &self,
        uid: &str,
        node: &str,
        inline: bool,
        context: Option<&str>,
    ) -> io::Result<bool> {
        let mut record = with_context(self.full_record(node), context);
        if self.block {
            write_record(&self.staging_record(), &record)?;
            directories::create(&self.devices("publish"), directories::PRIVATE)?;
            return self.device_map(uid).link_to(&self.target_path(uid));
        }
        record["volumeLifecycleMode"] = if inline { "Ephemeral" } else { "Persistent" }.into();
        write_record(&self.pod_entry(uid), &record)
    }

    /// Fails, and keeps the record, while the target path is a mount point or has files in it.
    pub(crate) fn remove_publication(&self, uid: &str) -> io::Result<()> {
        remove_unmounted(&self.target_path(uid))?;
        if self.block { remove_entry(&self.pod_entry(uid)) } else { remove_record(&self.pod_entry(uid)) }
    }

    /// Fails, and keeps the record, while the staging path is a mount point or has files in it.
    pub(crate) fn remove_staging(&self) -> io::Result<()> {
        remove_unmounted(&self.staging_path())?;
        remove_record(&self.staging_record())?;
        if self.block {
            let own = self.root.join(DEVICES).join(&self.name);
            for directory in [self.devices("publish"), own.join("dev"), own] {
                let _ = fs::remove_dir(directory);
            }
        }
        Ok(())
    }
}

/// The volumes that may be staged.
pub fn staged(root: &Path) -> io::Result<Vec<Location>> {
    let mut found = Vec::new();
    for driver in names(&root.join(PLUGIN))?.into_iter().filter(|name| name != "volumeDevices") {
        let parent = root.join(PLUGIN).join(driver);
        for directory in names(&parent)?.into_iter().map(|hash| parent.join(hash)) {
            let location =
                Location { root: root.into(), id: read_record(&directory)?, name: String::new(), block: false };
            found.extend((location.staging_record() == directory).then_some(location));
        }
    }
    for name in names(&root.join(DEVICES))? {
        found.push(block_location(root, name)?);
    }
    found.retain(|location| location.id.is_known());
    Ok(found)
}

/// The volumes that may be published for a pod.
pub fn published(root: &Path, uid: &str) -> io::Result<Vec<Location>> {
    let pod = root.join("pods").join(uid);
    let mut found = Vec::new();
    for name in names(&pod.join(POD_VOLUMES))? {
        let id = read_record(&pod.join(POD_VOLUMES).join(&name))?;
        let location = Location { root: root.into(), id, name, block: false };
        if location.id.is_known() || exists(&location.target_path(uid))? {
            found.push(location);
        }
    }
    for name in names(&pod.join(POD_DEVICES))? {
        found.push(block_location(root, name)?);
    }
    Ok(found)
}

/// The volumes that may be published for any pod. An unknown id stands for a mount without a readable record.
pub fn all_published(root: &Path) -> io::Result<Vec<VolumeId>> {
    let mut ids = Vec::new();
    for uid in names(&root.join("pods"))? {
        for location in published(root, &uid)? {
            if location.id.is_known() || mounter::is_mounted(&location.target_path(&uid))? {
                ids.push(location.id);
            }
        }
    }
    Ok(ids)
}

/// Unmounts a pod's volumes without their drivers. It fails if a claim's files are left in the pod's directory.
pub fn remove_published(root: &Path, uid: &str) -> io::Result<()> {
    mounter::unmount_below(&root.join("pods").join(uid))?;
    let is_claim = |location: &Location| !location.block && location.id.handle != inline_handle(uid, &location.name);
    published(root, uid)?.into_iter().filter(is_claim).try_for_each(|location| location.remove_publication(uid))
}

pub fn inline_handle(uid: &str, name: &str) -> Str {
    format!("csi-{}", sha256(&format!("{uid}{name}"))).into()
}

/// Unmounts the staged volumes and removes their records without their drivers, which no longer run.
pub fn remove_all(root: &Path) -> io::Result<()> {
    mounter::unmount_below(&root.join(PLUGIN))?;
    for location in staged(root)? {
        if let Err(error) = location.remove_staging() {
            tracing::warn!(%error, "a CSI driver has left files behind");
        }
    }
    Ok(())
}

fn block_location(root: &Path, name: String) -> io::Result<Location> {
    let id = read_record(&root.join(DEVICES).join(&name).join("data"))?;
    Ok(Location { root: root.into(), id, name, block: true })
}

fn with_context(mut record: Value, context: Option<&str>) -> Value {
    if let Some(context) = context {
        record[CONTEXT] = context.into();
    }
    record
}

fn read_context(directory: &Path) -> io::Result<Option<String>> {
    Ok(read_json(directory)?[CONTEXT].as_str().filter(|context| !context.is_empty()).map(str::to_owned))
}

fn read_json(directory: &Path) -> io::Result<Value> {
    match fs::read(directory.join(RECORD)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).unwrap_or_default()),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Value::Null),
        Err(error) => Err(at(directory)(error)),
    }
}

fn read_record(directory: &Path) -> io::Result<VolumeId> {
    let record = read_json(directory)?;
    Ok(match (record["driverName"].as_str(), record["volumeHandle"].as_str()) {
        (Some(driver), Some(handle)) if is_driver_name(driver) => {
            VolumeId { driver: driver.into(), handle: handle.into() }
        }
        _ => VolumeId::default(),
    })
}

/// Writes a record atomically. Returns false if a readable one was there already, which then stays.
fn write_record(directory: &Path, record: &Value) -> io::Result<bool> {
    let present = read_record(directory)?;
    if present.is_known() {
        let is_same =
            record["driverName"] == present.driver.as_str() && record["volumeHandle"] == present.handle.as_str();
        let other = || io::Error::other(format!("the earlier volume {} is not released yet", present.unique_name()));
        return if is_same { Ok(false) } else { Err(at(directory)(other())) };
    }
    directories::create(directory, directories::PRIVATE)?;
    atomic_file::replace(&directory.join(RECORD), format!("{record}\n"), 0o644).map_err(at(directory))?;
    Ok(true)
}

/// The directory stays if the driver keeps files of its own there.
fn remove_record(directory: &Path) -> io::Result<()> {
    let record = directory.join(RECORD);
    [directory.join(NEW_RECORD), atomic_file::temporary_path(&record), record]
        .iter()
        .try_for_each(|file| remove_entry(file))?;
    let _ = fs::remove_dir(directory);
    Ok(())
}

/// Removes a file or an empty directory. A mount point is not touched, since its server may be down.
fn remove_unmounted(path: &Path) -> io::Result<()> {
    if mounter::is_mounted(path)? { Err(at(path)(io::Error::other("it is still mounted"))) } else { remove_entry(path) }
}

/// Does not access a mount point.
pub fn exists(path: &Path) -> io::Result<bool> {
    Ok(mounter::is_mounted(path)? || path.try_exists().map_err(at(path))?)
}

pub fn is_driver_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._".contains(letter))
}

fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_outlasts_files_in_the_target_path() {
        let root = tempfile::tempdir().unwrap();
        let id = VolumeId { driver: "example.com".into(), handle: "../h".into() };
        let location = Location { root: root.path().into(), id, name: "pv".into(), block: false };
        assert!(location.record_publication("u", "n", false, None).unwrap());
        assert!(!location.record_publication("u", "n", false, None).unwrap());
        let file = location.target_path("u").join("data");
        fs::create_dir(location.target_path("u")).unwrap();
        fs::write(&file, "x").unwrap();
        assert!(location.remove_publication("u").is_err() && remove_published(root.path(), "u").is_err());
        let other = Location { id: VolumeId { handle: "other".into(), ..location.id.clone() }, ..location.clone() };
        assert!(other.record_publication("u", "n", false, None).is_err());
        assert_eq!(published(root.path(), "u").unwrap(), std::slice::from_ref(&location));

        fs::remove_file(file).unwrap();
        fs::write(location.pod_entry("u").join("drivers-own"), "x").unwrap();
        location.remove_publication("u").unwrap();
        assert!(published(root.path(), "u").unwrap().is_empty());
    }
}
