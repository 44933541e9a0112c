//! Keeps a snapshot that was downloaded while the pods ran, until they have stopped. A restore that does not find it,
//! as after a restart, downloads it again.

use std::{collections::HashMap, sync::Arc, time::Duration};

use kubelet::Scratch;
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

const LIFETIME: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct Fetched {
    /// For each volume, the snapshot's id and its files.
    kept: Arc<Mutex<HashMap<String, (String, Scratch)>>>,
    /// Each download that is under way has a receiver.
    downloads: watch::Sender<()>,
}

impl Fetched {
    /// Nothing expires until the result is dropped: the claims of one restore wait for each other's downloads.
    pub fn hold(&self) -> watch::Receiver<()> {
        self.downloads.subscribe()
    }

    pub fn keep(&self, volume: &str, snapshot: &str, scratch: Scratch) {
        let (all, downloads, path) = (self.kept.clone(), self.downloads.clone(), scratch.path());
        all.lock().insert(volume.to_owned(), (snapshot.to_owned(), scratch));
        host::task::spawn(async move {
            expiry(&downloads).await;
            all.lock().retain(|_, (_, kept)| kept.path() != path);
        });
    }

    /// Frees the volume's download if it is of another snapshot.
    pub fn take(&self, volume: &str, snapshot: &str) -> Option<Scratch> {
        self.kept.lock().remove(volume).filter(|(id, _)| id == snapshot).map(|(_, scratch)| scratch)
    }
}

async fn expiry(downloads: &watch::Sender<()>) {
    loop {
        downloads.closed().await;
        // A delay: the node has no task while the pods stop, so it does not learn of a cancellation.
        sleep(LIFETIME).await;
        if downloads.is_closed() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_download_outlasts_each_attempt_of_another() {
        let fetched = Fetched::default();
        let mut expired = std::pin::pin!(expiry(&fetched.downloads));
        for _ in 0..2 {
            let attempt = fetched.hold();
            timeout(LIFETIME * 3, &mut expired).await.unwrap_err();
            drop(attempt);
            timeout(LIFETIME / 2, &mut expired).await.unwrap_err();
        }
        timeout(LIFETIME, expired).await.unwrap();
    }
}
