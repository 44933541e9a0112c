//! Keeps a snapshot that was downloaded while the pods ran, until they have stopped. A restore that does not find it,
//! as after a restart, downloads it again.

use std::{collections::HashMap, sync::Arc, time::Duration};

use kubelet::Scratch;
use parking_lot::Mutex;
use tokio::time::sleep;

const LIFETIME: Duration = Duration::from_secs(600);

/// For each volume, the snapshot's id and its files.
#[derive(Default)]
pub struct Fetched(Arc<Mutex<HashMap<String, (String, Scratch)>>>);

impl Fetched {
    pub fn keep(&self, volume: &str, snapshot: &str, scratch: Scratch) {
        let (all, path) = (self.0.clone(), scratch.path());
        all.lock().insert(volume.to_owned(), (snapshot.to_owned(), scratch));
        host::task::spawn(async move {
            // A delay: the node has no task while the pods stop, so it does not learn of a cancellation.
            sleep(LIFETIME).await;
            all.lock().retain(|_, (_, kept)| kept.path() != path);
        });
    }

    /// Frees the volume's download if it is of another snapshot.
    pub fn take(&self, volume: &str, snapshot: &str) -> Option<Scratch> {
        self.0.lock().remove(volume).filter(|(id, _)| id == snapshot).map(|(_, scratch)| scratch)
    }
}
