//! What the embedding program needs to supply the devices of replicated volumes.

use std::{io, path::Path};

use local_volume::{image::Image, replicas::Demand};
use tokio::sync::watch;

use super::{LocalVolume, LocalVolumes, VolumeError};
use crate::{
    blocking::{self, Work},
    volume::{
        gate,
        image_file::{self, create::NewImage, offers, offers::Offer, space},
        in_use,
        workspace::Scratch,
    },
};

/// No container starts with the volume until this is dropped.
#[must_use]
pub struct Barred {
    _guard: gate::Guard,
}

impl LocalVolumes {
    pub async fn demand(&self, volume: &str) -> io::Result<Demand> {
        let host = self.host().await;
        let directory = host.options.root_dir.clone();
        let volume = volume.to_owned();
        blocking::on_path(&directory, move || image_file::demand(&host.options, &volume)).await
    }

    /// Changes whenever a volume's [`Self::demand`] may have.
    pub fn demand_changes(&self) -> watch::Receiver<()> {
        image_file::changes()
    }

    pub fn offer(&self, volume: &str, offer: Option<Offer>) {
        offers::set(volume, offer);
    }

    /// Runs a call that may block on the volume's device, after all earlier ones. It continues if this future is dropped.
    pub async fn on_device<T: Send + 'static>(&self, volume: &str, work: impl Work<T, io::Error>) -> io::Result<T> {
        blocking::on_path(&Path::new("device").join(volume), work).await
    }

    /// Kills every process of the volume's pods. One that waits for I/O never learns the result.
    pub async fn kill_users(&self, volume: &str) -> io::Result<Barred> {
        let barred = Barred { _guard: gate::bar(volume).await };
        let host = self.host().await;
        let own = (host.clone(), volume.to_owned());
        let users =
            blocking::on_path(&host.options.root_dir, move || in_use::registered(&own.0.options, &own.1)).await?;
        futures::future::join_all(users.iter().map(|uid| host.cgroups.kill_pod(uid))).await;
        Ok(barred)
    }
}

impl LocalVolume {
    /// A directory with an image of zeros, for a new copy.
    pub async fn zeros(&self, image: &Image) -> Result<Scratch, VolumeError> {
        Ok(NewImage::new(&self.options, &self.root, image).await?.into_zeros().await?)
    }

    /// Gives a file on the volume's disk at least `bytes`, all allocated.
    pub async fn allocate(&self, file: &Path, bytes: u64) -> io::Result<()> {
        space::allocate_making_room(&self.options, file, bytes).await
    }
}
