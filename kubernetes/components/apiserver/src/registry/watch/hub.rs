//! One store watch per resource, shared by all watchers.

use std::{sync::Arc, task::Waker, time::Duration};

use host::backoff::Backoff;
use parking_lot::Mutex;
use tokio::{sync::Notify, task::AbortHandle, time::Instant};
use tracing::debug;

use super::{
    Source,
    dispatch::{Dispatcher, Wakers},
    history::History,
    log::Batch,
    pacer::Pacer,
    progress::Requests,
};
use crate::api::Status;

/// How long events are buffered, so that clients can resume after a short disconnect.
const RETENTION: Duration = Duration::from_secs(60);
/// The size of a buffer that its few readers have read. Most resources have only an informer or two.
const READ_BYTES_MAX: usize = 1 << 20;
/// How long an event keeps its encoded frames. By then nearly all watchers have read it.
const CACHE_RETENTION: Duration = Duration::from_secs(1);
/// The interval between progress requests, which advance bookmarks.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A running hub. Dropping it ends the store watch.
#[derive(Debug)]
pub struct SharedWatch {
    pub(super) hub: Arc<Hub>,
    task: AbortHandle,
}

#[derive(Debug)]
pub(super) struct Hub {
    pub source: Source,
    pub dispatcher: Mutex<Dispatcher>,
    pub history: History,
    progress_wanted: Notify,
}

impl SharedWatch {
    /// Watches the source's changes after `revision`.
    pub fn start(source: Source, revision: i64) -> SharedWatch {
        let (dispatcher, history, progress_wanted) = Default::default();
        let hub = Arc::new(Hub { source, dispatcher, history, progress_wanted });
        SharedWatch { task: host::task::spawn(hub.clone().run(revision)).abort_handle(), hub }
    }

    pub fn request_progress(&self) {
        self.hub.progress_wanted.notify_one();
    }
}

impl Drop for SharedWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Hub {
    async fn run(self: Arc<Hub>, first: i64) {
        let prefix = &*self.source.prefix;
        // The first watcher may have requested a future revision, which must not become the floor for all others.
        let mut revision = first.min(self.store_revision().await);
        loop {
            let wakers = self.dispatcher.lock().restart(revision);
            wakers.into_iter().for_each(Waker::wake);
            let status = self.follow(revision).await;
            debug!(%status, prefix, "the watch on the store has ended");
            // There is no event for the store's recovery, so retry after a delay.
            tokio::time::sleep(BACKOFF_MIN).await;
            // The same error could occur again, so skip ahead. Readers look for the skipped events in the history.
            revision = self.store_revision().await;
        }
    }

    async fn store_revision(&self) -> i64 {
        retried(|| self.source.storage.revision()).await
    }

    /// Dispatches the events after `revision` until the store ends the watch.
    async fn follow(&self, revision: i64) -> Status {
        let source = &self.source;
        let open = || async move {
            match source.storage.watch(&source.prefix, revision).await {
                // No retry can bring back compacted events.
                Err(status) if status.code == 410 => Ok(Err(status)),
                opened => opened.map(Ok),
            }
        };
        let mut watcher = match retried(open).await {
            Ok(watcher) => watcher,
            Err(compacted) => return compacted,
        };
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        let mut pacer = Pacer::new();
        let mut requests = Requests::default();
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    source.request_progress(&mut watcher);
                    self.trim(&mut self.dispatcher.lock());
                    self.history.trim();
                }
                () = requests.due(&self.progress_wanted) => source.request_progress(&mut watcher),
                () = pacer.wake_when_due() => {}
                response = watcher.next() => match response {
                    Ok(response) => {
                        requests.answered();
                        pacer.wake(self.dispatch(source.batch(response)));
                    }
                    Err(status) => return status,
                },
            }
        }
    }

    fn dispatch(&self, batch: Batch) -> Wakers {
        let mut dispatcher = self.dispatcher.lock();
        // Trimming comes first, so that even a batch larger than the buffer stays until the next one.
        if !batch.entries.is_empty() {
            self.trim(&mut dispatcher);
        }
        dispatcher.append(batch)
    }

    fn trim(&self, dispatcher: &mut Dispatcher) {
        let now = Instant::now();
        let bytes_max =
            self.source.buffer_bytes.min(if dispatcher.is_read_by_few() { READ_BYTES_MAX } else { usize::MAX });
        dispatcher.log.trim(bytes_max, |received| now.duration_since(received) > RETENTION);
        dispatcher.log.clear_caches(|received| now.duration_since(received) > CACHE_RETENTION);
    }
}

/// Repeats a store request until it succeeds.
async fn retried<T, F: Future<Output = Result<T, Status>>>(request: impl Fn() -> F) -> T {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        match request().await {
            Ok(result) => return result,
            Err(status) => debug!(%status, "failed to start a watch on the store; retrying"),
        }
        // There is no event for the store's recovery, so retry with backoff.
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
