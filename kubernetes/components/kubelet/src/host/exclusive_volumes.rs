//! Enforces the `ReadWriteOncePod` access mode among the pods of this node.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

/// Maps the name of a PersistentVolume to the uid of the pod that uses it.
#[derive(Default)]
pub struct ExclusiveVolumes(Mutex<HashMap<String, Weak<String>>>);

impl ExclusiveVolumes {
    /// The pod holds the volume until it drops the result. Returns `None` if another pod holds it.
    pub fn acquire(&self, volume: &str, uid: &str) -> Option<Arc<String>> {
        let mut users = self.0.lock();
        users.retain(|_, user| user.strong_count() > 0);
        let user = users.get(volume).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(uid.to_owned()));
        users.insert(volume.to_owned(), Arc::downgrade(&user));
        (*user == uid).then_some(user)
    }
}
