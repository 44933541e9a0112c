//! The devices of replicated volumes. The kubelet says what it [wants](super::demand), and the embedding program offers a
//! device once this node may write to it.

use std::{collections::BTreeMap, io, path::PathBuf, sync::LazyLock, time::Duration};

use tokio::{sync::watch, time::timeout};

use crate::volume::gate;

/// How long a set-up waits before it fails with the obstacle. It covers a hand-over between two nodes.
const PATIENCE: Duration = Duration::from_secs(20);

static OFFERS: LazyLock<watch::Sender<BTreeMap<String, Offer>>> = LazyLock::new(watch::Sender::default);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Offer {
    /// The device of the image in the directory with this inode.
    Device {
        path: PathBuf,
        inode: u64,
    },
    Obstacle(String),
}

pub fn set(volume: &str, offer: Option<Offer>) {
    let is_device = matches!(offer, Some(Offer::Device { .. }));
    let has_changed = OFFERS.send_if_modified(|all| {
        let former = match offer.clone() {
            Some(offer) => all.insert(volume.to_owned(), offer),
            None => all.remove(volume),
        };
        former != offer
    });
    if has_changed && is_device {
        gate::announce_arrival();
    }
}

pub async fn wait(volume: &str, directory_inode: u64) -> io::Result<PathBuf> {
    let find = |all: &BTreeMap<String, Offer>| match all.get(volume) {
        Some(Offer::Device { path, inode }) if *inode == directory_inode => Ok(path.clone()),
        Some(Offer::Obstacle(obstacle)) => Err(io::Error::other(obstacle.clone())),
        _ => Err(io::Error::other("the node has not set up its copy of the volume yet")),
    };
    let mut offers = OFFERS.subscribe();
    let _ = timeout(PATIENCE, offers.wait_for(|all| find(all).is_ok())).await;
    find(&offers.borrow())
}
