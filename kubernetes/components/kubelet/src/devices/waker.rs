//! Makes a pod's worker look again: the health of one of its devices has changed, or its deferred resize may fit.

use std::{collections::HashSet, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Clones share the pending uids.
#[derive(Clone, Default)]
pub struct PodWaker(Arc<(Mutex<HashSet<String>>, Notify)>);

impl PodWaker {
    pub fn wake(&self, uid: &str) {
        let (uids, notify) = &*self.0;
        uids.lock().insert(uid.to_owned());
        notify.notify_one();
    }

    /// Waits for the next pods to wake. It is cancel safe.
    pub async fn next(&self) -> HashSet<String> {
        let (uids, notify) = &*self.0;
        notify.notified().await;
        std::mem::take(&mut uids.lock())
    }
}
