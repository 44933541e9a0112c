//! Disconnects each disk when its last user is gone. Pods do not wait for that.

use std::{collections::HashSet, io, path::Path, time::Duration};

use ::host::backoff::Backoff;
use api_client::{EventRecorder, Kind};
use api_types::core::ObjectReference;
use futures::{StreamExt, stream::FuturesUnordered};
use tracing::warn;

use super::{
    Disks, Error, device, fc,
    records::{self, Address, Disk},
};
use crate::blocking::on_path;

const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(122);
const RESCAN: Duration = Duration::from_secs(10);

impl Disks {
    /// Runs until the caller drops the future. Failures are events of the `node`.
    pub(crate) async fn release_unused(&self, events: &EventRecorder, node: ObjectReference) {
        let mut ids = HashSet::new();
        let mut tasks = FuturesUnordered::new();
        loop {
            let root = self.root.clone();
            let disks = on_path(&self.root, move || records::used_and_unused(&root))
                .await
                .inspect_err(|error| warn!(%error, "cannot read which iscsi and fc volumes are in use"));
            let failed = disks.is_err();
            for disk in disks.unwrap_or_default().1 {
                if ids.insert(disk.id()) {
                    tasks.push(self.release_with_retries(disk, events, &node));
                }
            }
            tokio::select! {
                () = self.released.notified() => {}
                Some(id) = tasks.next() => drop(ids.remove(&id)),
                () = tokio::time::sleep(RESCAN), if failed => {}
            }
        }
    }

    /// Returns the disk's id when it is released, or in use again.
    async fn release_with_retries(&self, disk: Disk, events: &EventRecorder, node: &ObjectReference) -> String {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        loop {
            let root = self.root.clone();
            let own = disk.clone();
            let Err(error) = on_path(&disk.record(&self.root), move || release(&root, &own)).await else { break };
            let message = format!("UnmountDevice failed for volume {:?} : {error}", disk.name);
            warn!("{message}");
            events.record_for(node.clone(), Kind::Warning, "FailedUnmountDevice", message);
            tokio::time::sleep(backoff.next_delay()).await;
        }
        self.in_use_changed.notify_one();
        disk.id()
    }
}

/// For a reset, after the pods' volumes were torn down. A disk that cannot be released stays connected.
pub fn release_all(root: &Path) -> io::Result<()> {
    for disk in records::all(root)? {
        if let Err(error) = release(root, &disk) {
            warn!(%error, volume = disk.name, "the disk stays connected");
        }
    }
    Ok(())
}

fn release(root: &Path, disk: &Disk) -> Result<(), Error> {
    let lock = disk.lock();
    let _held = lock.lock();
    let (used, _) = records::used_and_unused(root)?;
    if used.iter().any(|other| other.id() == disk.id()) {
        return Ok(());
    }
    // A pod may have come and gone since the record was read.
    let disk = disk.with_addresses(root)?;
    let mut paths = disk.paths()?;
    // Another volume may reach the same devices by another name, and then releases them itself.
    for other in &used {
        let kept = other.paths()?;
        let map = device::multipath(&kept);
        paths.retain(|path| {
            !kept.contains(path) && (map.is_none() || device::multipath(std::slice::from_ref(path)) != map)
        });
    }
    match &disk.address {
        Address::Fc(_) => device::release(&paths, fc::is_fibre_channel)?,
        Address::Iscsi(lun) => {
            let own = lun.own_paths()?;
            device::release(&paths, |path| own.iter().any(|one| one == path))?;
            let luns = used.iter().filter_map(|other| match &other.address {
                Address::Iscsi(lun) => Some(lun),
                Address::Fc(_) => None,
            });
            lun.log_out(&paths, &luns.collect::<Vec<_>>())?;
        }
    }
    Ok(disk.remove_record(root)?)
}
