//! The room that the nodes have reported, and the images that count on it.

use std::collections::BTreeMap;

use api_types::{
    ApiObject as _,
    core::{PersistentVolume, PersistentVolumePhase},
};
use local_volume::state::{self, Volume};

use crate::survey::Report;

/// An image that a node has, or is to get.
pub struct Promise {
    pub node: String,
    pub volume: String,
    pub root: String,
    pub bytes: u64,
}

#[derive(Default)]
pub struct Rooms {
    /// What each node has last reported about its room.
    pub reports: BTreeMap<String, Report>,
    pub promises: Vec<Promise>,
}

impl Rooms {
    /// Takes the volume's present nodes and size.
    pub fn promise(&mut self, stored: &PersistentVolume) {
        self.promises.retain(|promise| promise.volume != stored.name());
        self.add(stored);
    }

    pub(crate) fn add(&mut self, stored: &PersistentVolume) {
        let Some((image, root)) = state::image(stored).zip(state::root(stored)) else { return };
        if !matches!(stored.status.phase, PersistentVolumePhase::Released | PersistentVolumePhase::Failed) {
            let promise = |node| Promise { node, volume: stored.name().into(), root: root.into(), bytes: image.bytes };
            self.promises.extend(nodes_of(stored).into_iter().map(promise));
        }
    }
}

/// The nodes that have the volume's image.
pub fn nodes_of(stored: &PersistentVolume) -> Vec<String> {
    let copies = Volume::read(stored).map(|volume| volume.replicas.copies).unwrap_or_default();
    if copies.is_empty() {
        return Vec::from_iter(stored.annotation(state::NODE).map(str::to_owned));
    }
    copies.into_iter().map(|copy| copy.member.node).collect()
}
