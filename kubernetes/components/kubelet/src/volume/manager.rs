//! The volume manager. Every access to a volume runs on one of its threads (see [`blocking`]), because a file server
//! that stops responding blocks the caller until it returns. It also knows which pods have volumes on the node.
//!
//! | access | through | if it hangs |
//! |---|---|---|
//! | the first one to a path that may be remote | [`reach`], [`reach_from_top`] | all pods with that path wait for one call, and can be deleted |
//! | one that creates, mounts or removes something for a pod | [`for_pod`] | the pod's teardown waits for it |
//! | a measurement | [`blocking::measure`] | the statistics keep the last value |

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use api_client::{EventRecorder, Kind};
use api_types::{Str, core::Pod};
use host::tree::at;
use tokio::sync::{RwLock, watch};

use crate::blocking::{self, Locks, Work};

/// How long an operation may take before an event reports it.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// How often that event is repeated.
const REMINDER: Duration = Duration::from_secs(120);
/// The end of that event's message.
pub const SLOW: &str = "is taking more than 10s; a disk, file server or driver may not be responding";

/// By uid. Each running call of [`for_pod`] holds the read lock.
static CHANGES: Locks<RwLock<()>> = Locks::new();

/// The pods that have an [`Owner`] by uid, and whether each may have mounted volumes.
#[derive(Default)]
pub struct VolumeManager(watch::Sender<HashMap<Str, bool>>);

/// The exclusive right to mount and unmount a pod's volumes. Its worker has it, or the clean-up of an orphan.
pub struct Owner {
    pods: watch::Sender<HashMap<Str, bool>>,
    uid: Str,
}

impl VolumeManager {
    pub(crate) fn try_own(&self, uid: &str) -> Option<Owner> {
        let is_new = self.0.send_if_modified(|pods| !pods.contains_key(uid) && pods.insert(uid.into(), true).is_none());
        is_new.then(|| Owner { pods: self.0.clone(), uid: uid.into() })
    }

    /// A static pod whose manifest has come back may have to wait for its own clean-up.
    pub async fn own(&self, uid: &str) -> Owner {
        loop {
            if let Some(owner) = self.try_own(uid) {
                return owner;
            }
            let _ = self.0.subscribe().wait_for(|pods| !pods.contains_key(uid)).await;
        }
    }

    pub(crate) async fn wait_until_unmounted(&self, uid: &str) {
        let _ = self.0.subscribe().wait_for(|pods| pods.get(uid) != Some(&true)).await;
    }
}

impl Owner {
    pub(crate) fn set_unmounted(&self) {
        self.pods.send_if_modified(|pods| pods.insert(self.uid.clone(), false) == Some(true));
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.pods.send_if_modified(|pods| pods.remove(&self.uid).is_some());
    }
}

/// Waits until the file system of `path` responds. It fails if the path cannot be accessed.
#[allow(clippy::disallowed_methods, reason = "runs through `blocking`")]
pub async fn reach(path: &Path) -> io::Result<()> {
    let own = path.to_owned();
    blocking::on_path(path, move || fs::metadata(&own).map(drop).map_err(at(&own))).await
}

/// Like [`reach`], one directory after the other. So all paths in a share that hangs wait for one call, at its top.
pub async fn reach_from_top(path: &Path) -> io::Result<()> {
    let mut reached = PathBuf::new();
    for part in path {
        reached.push(part);
        reach(&reached).await?;
    }
    Ok(())
}

/// Runs `work`, which changes what the pod has on the node, after the pod's earlier calls for the same `subject`.
pub async fn for_pod<T, E>(uid: &str, subject: &str, mut work: impl Work<T, E>) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    let changing = CHANGES.of(uid).read_owned().await;
    let work = move || {
        let _changing = &changing;
        work()
    };
    blocking::on_path(&Path::new(uid).join(subject), work).await
}

/// Waits for the pod's calls of [`for_pod`] whose callers were cancelled. One of them may still mount something.
pub async fn settle(uid: &str) {
    drop(CHANGES.of(uid).write_owned().await);
}

/// Awaits `operation`. While it is slow, the pod gets warnings that begin with `what`.
pub async fn report_if_slow<T>(
    events: &EventRecorder,
    pod: &Pod,
    reason: &str,
    what: &str,
    operation: impl Future<Output = T>,
) -> T {
    let mut operation = Box::pin(operation);
    let mut limit = PATIENCE;
    loop {
        match tokio::time::timeout(limit, &mut operation).await {
            Ok(result) => return result,
            Err(_) => events.record(pod, Kind::Warning, reason, format!("{what} {SLOW}")),
        }
        limit = REMINDER;
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::mpsc};

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_teardown_waits_for_a_cancelled_call_of_its_own_pod() {
        let (resume, stalled) = mpsc::channel::<()>();
        assert!(for_pod("slow", "v", move || stalled.recv().map_err(io::Error::other)).now_or_never().is_none());
        settle("other").await;
        let mut settled = pin!(settle("slow"));
        assert!((&mut settled).now_or_never().is_none());
        resume.send(()).unwrap();
        settled.await;
    }

    #[tokio::test]
    async fn the_paths_in_a_share_that_hangs_wait_at_its_top() {
        let share = tempfile::tempdir().unwrap();
        let (resume, stalled) = mpsc::channel::<()>();
        let hang = blocking::on_path(share.path(), move || stalled.recv().map_err(io::Error::other));
        assert!(hang.now_or_never().is_none());
        let inner = share.path().join("missing/inner");
        let mut reached = pin!(reach_from_top(&inner));
        assert!(tokio::time::timeout(Duration::from_millis(200), &mut reached).await.is_err());
        resume.send(()).unwrap();
        assert_eq!(reached.await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test]
    async fn a_pod_has_one_owner_at_a_time() {
        let manager = VolumeManager::default();
        let first = manager.try_own("u").unwrap();
        let mut second = pin!(manager.own("u"));
        assert!(manager.wait_until_unmounted("u").now_or_never().is_none());
        first.set_unmounted();
        manager.wait_until_unmounted("u").await;
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        let _second = second.await;
        assert!(manager.try_own("u").is_none() && manager.wait_until_unmounted("u").now_or_never().is_none());
    }
}
