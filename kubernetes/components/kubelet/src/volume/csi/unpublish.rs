//! Unpublishes a pod's volumes, and unstages those that no pod uses. Both work from the records on disk alone.

use std::{collections::HashSet, io, path::PathBuf, time::Duration};

use ::host::backoff::Backoff;
use api_client::Kind;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tracing::warn;

use super::{
    Csi, Error,
    driver::Capability,
    layout::{self, Location, VolumeId},
};
use crate::volume::{manager::for_pod, mounter, teardown::TEARDOWN};

const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(122);
const RESCAN: Duration = Duration::from_secs(10);

impl Csi {
    /// Unpublishes all volumes of a pod. Returns the errors with the names of their volumes.
    pub(crate) async fn unpublish_all(&self, uid: &str) -> io::Result<Vec<(String, Error)>> {
        let own_uid = uid.to_owned();
        let locations = self.scan(move |root| layout::published(root, &own_uid)).await?;
        if !locations.is_empty() {
            // A subPath is a mount of the volume that the driver does not know.
            let sub_paths = self.root.join("pods").join(uid).join("volume-subpaths");
            for_pod(uid, TEARDOWN, move || mounter::unmount_below(&sub_paths)).await?;
        }
        let results = join_all(locations.iter().map(|location| self.unpublish(location, uid))).await;
        let results = locations.into_iter().zip(results);
        Ok(results.filter_map(|(location, result)| Some((location.name, result.err()?))).collect())
    }

    /// To be called after a lease has ended, or a volume was unpublished.
    pub(crate) fn notify_released(&self) {
        self.released.notify_one();
        self.in_use_changed.notify_one();
    }

    async fn unpublish(&self, location: &Location, uid: &str) -> Result<(), Error> {
        let id = &location.id;
        let path = location.target_path(uid);
        let lock = self.locks.hold(id);
        let _locked = lock.lock().await;
        if location.block {
            let map = location.device_map(uid);
            for_pod(uid, &location.name, move || map.unbind()).await?;
        }
        let own_uid = uid.to_owned();
        let remove = self.records(location, move |own| own.remove_publication(&own_uid));
        if id.is_known() {
            self.driver(&id.driver).await?.unpublish(&id.handle, &path).await?;
            remove.await.map_err(|cause| Error::LeftBehind { driver: id.driver.clone(), cause })?;
        } else {
            // Without a record there is no driver to ask.
            for_pod(uid, &location.name, move || mounter::unmount_below(&path)).await?;
            remove.await?;
        }
        self.notify_released();
        Ok(())
    }

    /// Unstages each volume when its last user is gone. Pods do not wait for that.
    pub(super) async fn unstage_unused(&self) {
        let mut paths = HashSet::new();
        let mut tasks = FuturesUnordered::new();
        loop {
            let unused =
                self.unused().await.inspect_err(|error| warn!(%error, "cannot read which CSI volumes are staged"));
            let failed = unused.is_err();
            for location in unused.unwrap_or_default() {
                if paths.insert(location.staging_path()) {
                    tasks.push(self.unstage_with_retries(location));
                }
            }
            tokio::select! {
                () = self.released.notified() => {}
                Some(path) = tasks.next() => {
                    paths.remove(&path);
                    self.unstaged.send_replace(());
                }
                () = tokio::time::sleep(RESCAN), if failed => {}
            }
        }
    }

    /// Waits until no volume is staged that no pod uses. Only then have the drivers written out their data.
    pub(crate) async fn wait_until_unstaged(&self) {
        let mut unstaged = self.unstaged.subscribe();
        while self.unused().await.is_ok_and(|unused| !unused.is_empty()) {
            let _ = unstaged.changed().await;
        }
    }

    async fn unused(&self) -> io::Result<Vec<Location>> {
        let mut staged = self.scan(layout::staged).await?;
        // A lease ends after its records are written, so the leases are read first.
        staged.retain(|location| !self.leased.contains(&location.id));
        if !staged.is_empty() {
            let published = self.scan(layout::all_published).await?;
            staged.retain(|location| !may_contain(&published, &location.id));
        }
        Ok(staged)
    }

    /// Returns the staging path when the volume is unstaged, or in use again.
    async fn unstage_with_retries(&self, location: Location) -> PathBuf {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF);
        while let Err(error) = self.unstage(&location).await {
            let message = format!("UnmountDevice failed for volume {:?} : {error}", location.id.unique_name());
            warn!("{message}");
            self.events.record_for(self.node_reference.clone(), Kind::Warning, "FailedUnmountDevice", message);
            self.back_off(&location.id.driver, backoff.next_delay()).await;
        }
        location.staging_path()
    }

    async fn unstage(&self, location: &Location) -> Result<(), Error> {
        let id = &location.id;
        let lock = self.locks.hold(id);
        let mut staged = lock.lock().await;
        if self.leased.contains(id) || may_contain(&self.scan(layout::all_published).await?, id) {
            return Ok(());
        }
        self.unstage_locked(location, &mut staged).await
    }

    /// The caller holds the volume's lock, whose content is `staged`, and knows that the volume is not published.
    pub(super) async fn unstage_locked(&self, location: &Location, staged: &mut Option<PathBuf>) -> Result<(), Error> {
        let id = &location.id;
        let path = location.staging_path();
        // The scan may have seen the record of a call that the driver has refused since.
        if !self.records(location, Location::has_staging_record).await? {
            return Ok(());
        }
        *staged = None;
        // The staging path proves nothing: a driver may remove it before it has released the device.
        let driver = self.driver(&id.driver).await?;
        if driver.can(Capability::StageUnstageVolume) {
            driver.unstage(&id.handle, &path).await?;
        }
        let removed = self.records(location, Location::remove_staging).await;
        removed.map_err(|cause| Error::LeftBehind { driver: id.driver.clone(), cause })?;
        self.in_use_changed.notify_one();
        Ok(())
    }
}

/// A mount without a readable record may be any volume.
pub(super) fn may_contain(published: &[VolumeId], id: &VolumeId) -> bool {
    published.iter().any(|other| other == id || !other.is_known())
}
