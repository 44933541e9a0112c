//! Makes, finds and drops the directory of a node's copy.

use std::{io, path::Path};

use anyhow::{Context as _, ensure};
use block_device::drbd::{
    self, DiskState,
    metadata::{self, Content},
};
use kubelet::LocalVolume;
use local_volume::{
    held::Stamp,
    image::{self, Image},
    layout::Spot,
    replicas::{Device, Request, Status},
};
use tokio::time::Instant;

use super::{
    resource_name,
    worker::{Found, IDLE, Next, Worker},
};
use crate::volumes::protocol::Assignment;

impl Worker {
    pub(super) async fn local(&self, assignment: &Assignment) -> anyhow::Result<LocalVolume> {
        Ok(self.shared.volumes.volume(&self.volume, &assignment.directory, Some(&assignment.image)).await?)
    }

    /// Moves one former copy out of the way. Returns whether there was one.
    pub(super) async fn drop_former(&mut self, assignment: &Assignment) -> anyhow::Result<bool> {
        let replicas = &assignment.replicas;
        let Some(dropped) = replicas.dropped.iter().find(|dropped| dropped.node == self.shared.node) else {
            return Ok(false);
        };
        let own = replicas.on(&self.shared.node).and_then(|own| own.member.stamp);
        let kept = own.map(|stamp| resource_name(&self.volume, stamp));
        ensure!(self.release(kept.as_deref()).await?, "a pod still has the volume's former copy");
        let stamp = dropped.stamp;
        let membership = replicas.membership();
        let trash_seconds = (!dropped.is_kept).then_some(assignment.trash_seconds);
        let local = self.local(assignment).await?;
        local.with_disk(move |disk| disk.drop_copy(stamp, Some(&membership), trash_seconds)).await?;
        self.ask(Request::Removed(stamp)).await
    }

    /// The copy's directory, with the present epoch in its record. The inner error says that the copy cannot be used.
    pub(super) async fn find(
        &mut self,
        assignment: &Assignment,
        stamp: Stamp,
        device: Option<&Device>,
    ) -> anyhow::Result<Result<Found, Next>> {
        let basis = (assignment.replicas.epoch, assignment.pointer.to.generation.id);
        // A volume whose I/O waits must not also wait for its disk.
        let is_recent = |found: &Found| device.is_some_and(|device| device.is_suspended || found.at.elapsed() < IDLE);
        if let Some(found) = self.found.as_ref().filter(|it| (it.stamp, it.basis) == (stamp, basis) && is_recent(it)) {
            return Ok(Ok(found.clone()));
        }
        self.found = None;
        let pointer = assignment.pointer.clone();
        let membership = assignment.replicas.membership();
        let look = move |disk: &mut local_volume::disk::Disk| {
            let Some(held) = disk.find_copy(&pointer, stamp)? else { return Ok(None) };
            let is_ahead = held.membership.is_some_and(|recorded| recorded.epoch > membership.epoch);
            if !is_ahead {
                disk.record_membership(stamp, &membership)?;
            }
            Ok(held.data.map(|data| (data.path, is_ahead)))
        };
        let local = self.local(assignment).await?;
        let Some((path, is_ahead)) = local.with_disk(look).await? else {
            let error = format!("{} is missing, or is another directory", assignment.directory.display());
            self.offer_obstacle(error.clone());
            let status = Status { is_missing: true, error: Some(error), ..Status::default() };
            self.report_failure(assignment, status).await?;
            self.release(None).await?;
            return Ok(Err(Next::After(IDLE)));
        };
        if is_ahead {
            self.offer_obstacle("the cluster was rolled back, and the volume's copies are being checked".into());
            self.ask(Request::IsBehind).await?;
            return Ok(Err(Next::After(IDLE)));
        }
        let found = Found { stamp, path, basis, at: Instant::now() };
        if device.is_some() {
            // A discard leaves holes in the image of a copy that no pod has, too.
            let _ = local.allocate(&found.path.join(image::FILE), 0).await;
        }
        Ok(Ok(self.found.insert(found).clone()))
    }

    /// Makes the copy that the store expects of this node.
    pub(super) async fn create(&mut self, assignment: &Assignment) -> anyhow::Result<Next> {
        if assignment.is_busy || assignment.is_reclaimed || !assignment.replicas.is_confirmed() {
            return Ok(Next::After(IDLE));
        }
        let created = if assignment.home == self.shared.node {
            self.adopt(assignment).await?
        } else {
            self.add(assignment).await?
        };
        let Some(request) = created else { return Ok(Next::After(IDLE)) };
        self.ask(request).await?;
        Ok(Next::Again)
    }

    /// Makes the volume's generation the first copy. The kubelet creates that when a pod first needs it.
    async fn adopt(&mut self, assignment: &Assignment) -> anyhow::Result<Option<Request>> {
        let pointer = assignment.pointer.clone();
        let claim = assignment.claim.clone();
        let activate = move |disk: &mut local_volume::disk::Disk| {
            if disk.is_vacant() && !pointer.is_recorded {
                return Ok(None);
            }
            disk.activate(&pointer, &claim)?;
            Ok(disk.held().into_iter().filter_map(|held| held.data).find(|data| data.spot == Spot::Path))
        };
        let Some(data) = self.local(assignment).await?.with_disk(activate).await? else { return Ok(None) };
        let stamp = data.stat.stamp;
        let name = resource_name(&self.volume, stamp);
        self.release(Some(&name)).await?;
        let prepare = move || match drbd::list()?.into_iter().find(|state| state.name == name) {
            // A person has chosen the copy that pods are writing to.
            Some(device) if device.is_primary && device.disk == DiskState::UpToDate => Ok(false),
            device => {
                device.iter().try_for_each(Device::remove)?;
                make_original(&data.path)
            }
        };
        Ok(Some(Request::Created { stamp, is_original: self.on_device(prepare).await? }))
    }

    /// Makes an empty second copy, once the first one is up.
    async fn add(&mut self, assignment: &Assignment) -> anyhow::Result<Option<Request>> {
        let accepts_zeros = assignment.replicas.accepts_zeros;
        if let Some((stamp, _)) = self.made.filter(|(_, is_zeros)| *is_zeros == accepts_zeros) {
            return Ok(Some(Request::Created { stamp, is_original: false }));
        }
        let first = assignment.replicas.on(&assignment.home).and_then(|first| first.status.as_ref());
        let Some(first) = first.filter(|first| first.bytes > 0 && assignment.pointer.is_recorded) else {
            return Ok(None);
        };
        ensure!(self.release(None).await?, "a pod still has the volume's former copy");
        self.on_device(drbd::check).await?;
        let bytes = first.bytes.max(assignment.image.bytes);
        let local = self.local(assignment).await?;
        let scratch = local.zeros(&Image { bytes, ..assignment.image.clone() }).await?;
        let file = scratch.path().join(image::METADATA);
        let content = if accepts_zeros { Content::Zeros } else { Content::Nothing };
        self.on_device(move || metadata::create(&file, bytes, content)).await?;
        let pointer = assignment.pointer.clone();
        let trash_seconds = assignment.trash_seconds;
        let added = local.with_disk(move |disk| disk.add_copy(&pointer, &scratch.name(), trash_seconds));
        let stamp = added.await.context("cannot put the new copy in its place")?;
        self.made = Some((stamp, accepts_zeros));
        Ok(Some(Request::Created { stamp, is_original: false }))
    }
}

/// Returns whether the new metadata marks all written blocks.
fn make_original(directory: &Path) -> io::Result<bool> {
    drbd::check()?;
    let [file, former] = [image::FILE, image::METADATA].map(|name| directory.join(name));
    if former.try_exists()? && metadata::disk_state(&former)? == DiskState::Inconsistent {
        return Err(io::Error::other(format!(
            "{} was left in the middle of a resync, and cannot be used: choose another generation, or restore a backup",
            directory.display()
        )));
    }
    let bytes = file.metadata()?.len();
    metadata::create(&former, bytes, Content::Original(&file))?;
    Ok(bytes <= metadata::MARKED_BYTES_MAX)
}
