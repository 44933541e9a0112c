//! One store watch per resource, shared by all watchers, with a buffer of recent events.
//!
//! ```text
//!  store ──> hub: … 17 18 [19 21 22 25] ──> watcher at 21, watcher at 25
//!                         ^ floor: all later events are buffered
//!  store ──> watcher at 7, which reads history on its own until it is at the floor
//! ```
//!
//! The hub never waits for a watcher. One that falls behind the buffer continues with its own store watch.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
    time::Instant,
};
use tracing::debug;

use super::event::Event;
use crate::storage::{Storage, Watcher};

/// The limits of the event buffer, which lets clients resume after a short disconnect.
const EVENTS_MAX: usize = 4096;
const BYTES_MAX: usize = 8 * 1024 * 1024;
const RETENTION: Duration = Duration::from_secs(60);
/// The interval between progress requests, which advance bookmarks.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct SharedWatch {
    buffer: Arc<RwLock<EventBuffer>>,
    /// All events up to this revision have been received.
    reached: watch::Receiver<i64>,
    progress_wanted: Arc<Notify>,
    pub(super) progress: Progress,
    task: AbortHandle,
}

/// Requests progress notifications, if the store's are reliable.
///
/// Old etcd versions send the notification ahead of pending events, and to every watch on the connection, whose
/// followers would then skip those events. With such a store, no watch may request progress.
#[derive(Debug, Clone)]
pub(super) struct Progress(Arc<AtomicBool>);

impl Progress {
    pub fn request(&self, watcher: &mut Watcher) {
        if self.0.load(Ordering::Relaxed) {
            watcher.request_progress();
        }
    }
}

#[derive(Debug, Default)]
struct EventBuffer {
    events: VecDeque<(Instant, Arc<Event>)>,
    bytes: usize,
    /// The position of the first buffered event, counted from the hub's start.
    first: u64,
    /// No event after this revision has been evicted.
    floor: i64,
}

impl EventBuffer {
    fn drop_first(&mut self) {
        if let Some((_, event)) = self.events.pop_front() {
            self.first += 1;
            self.bytes -= event.bytes();
            self.floor = event.revision;
        }
    }

    fn trim(&mut self, now: Instant) {
        while self.events.len() > EVENTS_MAX
            || self.bytes > BYTES_MAX
            || self.events.front().is_some_and(|(at, _)| now.duration_since(*at) > RETENTION)
        {
            self.drop_first();
        }
        if self.events.is_empty() {
            self.events.shrink_to(64);
        }
    }
}

/// The result of reading the buffer from a position.
pub enum Since {
    Events(Vec<Arc<Event>>, u64),
    /// There are no new events.
    Nothing,
    /// The position has been evicted from the buffer.
    Gone,
}

/// The number of events per read. A batch is extended to the end of a revision.
const BATCH: usize = 128;

impl SharedWatch {
    /// Watches everything under `prefix` after `revision`.
    pub fn start(
        storage: Storage,
        prefix: String,
        revision: i64,
        is_progress_reliable: Arc<AtomicBool>,
    ) -> SharedWatch {
        SharedWatch::start_after(std::future::ready(()), storage, prefix, revision, is_progress_reliable)
    }

    /// `delay` lets a test hold the hub back.
    pub(super) fn start_after(
        delay: impl Future<Output = ()> + Send + 'static,
        storage: Storage,
        prefix: String,
        revision: i64,
        is_progress_reliable: Arc<AtomicBool>,
    ) -> SharedWatch {
        let buffer = Arc::new(RwLock::new(EventBuffer { floor: revision, ..EventBuffer::default() }));
        let (sender, reached) = watch::channel(0);
        let (progress_wanted, progress) = (Arc::<Notify>::default(), Progress(is_progress_reliable));
        let following =
            follow(storage, prefix, revision, buffer.clone(), sender, progress_wanted.clone(), progress.clone());
        let task = tokio::spawn(async move {
            delay.await;
            following.await;
        });
        SharedWatch { buffer, reached, progress_wanted, progress, task: task.abort_handle() }
    }

    pub fn request_progress(&self) {
        self.progress_wanted.notify_one();
    }

    /// The hub's revision, which notifies on new events and on progress.
    pub fn reached(&self) -> watch::Receiver<i64> {
        self.reached.clone()
    }

    /// The position of the first event after `revision`; `None` if such an event has been evicted.
    pub fn position(&self, revision: i64) -> Option<u64> {
        let buffer = self.buffer.read();
        (revision >= buffer.floor)
            .then(|| buffer.first + buffer.events.partition_point(|(_, event)| event.revision <= revision) as u64)
    }

    pub fn since(&self, position: u64) -> Since {
        let buffer = self.buffer.read();
        let Some(skip) = position.checked_sub(buffer.first) else { return Since::Gone };
        let mut events: Vec<Arc<Event>> = Vec::new();
        for (_, event) in buffer.events.range((skip as usize).min(buffer.events.len())..) {
            // Keep the events of one revision together, so that a watcher can resume at any revision it has seen.
            if events.len() >= BATCH && events.last().is_some_and(|last| last.revision != event.revision) {
                break;
            }
            events.push(event.clone());
        }
        match events.len() {
            0 => Since::Nothing,
            taken => Since::Events(events, position + taken as u64),
        }
    }
}

impl Drop for SharedWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(
    storage: Storage,
    prefix: String,
    mut revision: i64,
    buffer: Arc<RwLock<EventBuffer>>,
    reached: watch::Sender<i64>,
    progress_wanted: Arc<Notify>,
    progress: Progress,
) {
    // The first watcher may have requested a future revision, which must not become the floor for all others.
    revision = storage.revision().await.map_or(revision, |newest| newest.min(revision));
    buffer.write().floor = revision;
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    let mut backoff = Duration::from_millis(20);
    loop {
        let mut watcher = match storage.watch(&prefix, revision).await {
            Ok(watcher) => watcher,
            Err(status) => {
                debug!(%status, prefix, "failed to watch the store; retrying");
                // There is no event for the store's recovery, so retry with backoff.
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(Duration::from_secs(2));
                continue;
            }
        };
        backoff = Duration::from_millis(20);
        let ended = loop {
            tokio::select! {
                _ = ticks.tick() => {
                    progress.request(&mut watcher);
                    buffer.write().trim(Instant::now());
                }
                () = progress_wanted.notified() => progress.request(&mut watcher),
                response = watcher.next() => match response {
                    Ok(response) => {
                        let header = response.header.map_or(0, |header| header.revision);
                        let now = Instant::now();
                        let mut buffer = buffer.write();
                        // The header revision proves progress only in a response without events.
                        let mut upto = if response.events.is_empty() { header } else { 0 };
                        for event in response.events {
                            let event = Arc::new(Event::from(event));
                            upto = upto.max(event.revision);
                            buffer.bytes += event.bytes();
                            buffer.events.push_back((now, event));
                        }
                        buffer.trim(now);
                        drop(buffer);
                        revision = revision.max(upto);
                        reached.send_replace(revision);
                    }
                    Err(status) => break status,
                },
            }
        };
        debug!(status = %ended, prefix, "the watch on the store has ended");
        // Events may have been missed. Invalidate all positions, so that followers watch the store directly.
        match storage.revision().await {
            Ok(newest) => {
                let mut buffer = buffer.write();
                buffer.first += buffer.events.len() as u64 + 1;
                buffer.events.clear();
                buffer.bytes = 0;
                buffer.floor = newest;
                revision = newest;
                drop(buffer);
                reached.send_replace(revision);
            }
            Err(status) => {
                debug!(%status, "failed to get the store revision");
                // There is no event for the store's recovery, so retry after a delay.
                tokio::time::sleep(backoff).await;
            }
        }
    }
}
