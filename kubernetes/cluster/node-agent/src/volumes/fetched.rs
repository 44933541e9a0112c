//! Keeps a snapshot that was downloaded while the pods ran, until they have stopped. A restore that does not find it,
//! as after a restart, downloads it again.

use std::collections::HashMap;

use kubelet::Scratch;
use parking_lot::Mutex;

/// For each volume, the snapshot's id and its files.
#[derive(Default)]
pub struct Fetched(Mutex<HashMap<String, (String, Scratch)>>);

impl Fetched {
    pub fn keep(&self, volume: &str, snapshot: &str, scratch: Scratch) {
        self.0.lock().insert(volume.to_owned(), (snapshot.to_owned(), scratch));
    }

    /// Frees the volume's download if it is of another snapshot.
    pub fn take(&self, volume: &str, snapshot: &str) -> Option<Scratch> {
        self.0.lock().remove(volume).filter(|(id, _)| id == snapshot).map(|(_, scratch)| scratch)
    }

    /// Frees the downloads of all other volumes.
    pub fn retain(&self, volumes: &[String]) {
        self.0.lock().retain(|volume, _| volumes.contains(volume));
    }
}
