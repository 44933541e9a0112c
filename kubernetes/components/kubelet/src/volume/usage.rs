//! The claims and CSI volumes that pods have mounted, with their last measured usage.

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
    time::Instant,
};

use api_types::Str;
use parking_lot::Mutex;

/// Bytes and inodes. None is negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub capacity: i64,
    pub available: i64,
    pub used: i64,
    pub inodes: i64,
    pub inodes_free: i64,
    pub inodes_used: i64,
}

/// How a volume is measured.
#[derive(Clone, Debug)]
pub enum Meter {
    /// Its CSI driver is asked periodically.
    Driver,
    FileSystem(PathBuf),
    /// A directory on a file system that it shares. Its files are counted.
    Directory(PathBuf),
}

#[derive(Debug, Default)]
pub struct Measurement {
    pub usage: Option<Usage>,
    pub running: bool,
    pub next: Option<Instant>,
}

#[derive(Debug)]
pub struct MeteredVolume {
    pub pod: Str,
    /// The name in the pod's spec.
    pub name: Str,
    pub claim: Option<Str>,
    pub meter: Meter,
    pub measurement: Arc<Mutex<Measurement>>,
}

#[derive(Default)]
pub struct MeteredVolumes(Mutex<Vec<Weak<MeteredVolume>>>);

impl MeteredVolumes {
    /// The volume is listed until the result is dropped.
    pub fn add(&self, volume: MeteredVolume) -> Arc<MeteredVolume> {
        let volume = Arc::new(volume);
        let mut volumes = self.0.lock();
        volumes.retain(|volume| volume.strong_count() > 0);
        volumes.push(Arc::downgrade(&volume));
        volume
    }

    pub fn list(&self) -> Vec<Arc<MeteredVolume>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
