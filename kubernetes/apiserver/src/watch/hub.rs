//! One store watch for each kind of object, for all who watch it.
//!
//! ```text
//!  store ──> hub: … 17 18 [19 21 22 25] ──> watcher at 21, watcher at 25
//!                         ^ floor: from here on all is here
//!  store ──> watcher at 7, which reads history on its own until it is at the floor
//! ```
//!
//! The hub waits for nobody. Who is too slow for it goes on from the store.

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

/// What is kept for those who come back after a moment.
const EVENTS_MAX: usize = 4096;
const BYTES_MAX: usize = 8 * 1024 * 1024;
const KEPT: Duration = Duration::from_secs(60);
/// How often the store is asked how far it is, for bookmarks.
const PROGRESS: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct Hub {
    recent: Arc<RwLock<Recent>>,
    /// The revision up to which all is there.
    reached: watch::Receiver<i64>,
    progress_wanted: Arc<Notify>,
    pub(super) progress: Progress,
    task: AbortHandle,
}

/// Asks the store how far a watch has come, if the store's answer can be trusted.
///
/// Old etcd answers ahead of events that it has yet to send, and the answer goes to every watch of the connection, whose
/// followers then skip these events. So nobody may ask at all.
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
struct Recent {
    events: VecDeque<(Instant, Arc<Event>)>,
    bytes: usize,
    /// The number of the first event; they are counted from the hub's start.
    first: u64,
    /// All changes after this revision are in `events`, or later.
    floor: i64,
}

impl Recent {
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
            || self.events.front().is_some_and(|(at, _)| now.duration_since(*at) > KEPT)
        {
            self.drop_first();
        }
        if self.events.is_empty() {
            self.events.shrink_to(64);
        }
    }
}

/// What a hub has for somebody at a certain place.
pub enum Since {
    Events(Vec<Arc<Event>>, u64),
    /// Nothing new.
    Nothing,
    /// It is no longer here.
    Gone,
}

/// How much is taken at once.
const BATCH: usize = 128;

impl Hub {
    /// Follows everything below `prefix` after `revision`.
    pub fn start(storage: Storage, prefix: String, revision: i64, is_progress_reliable: Arc<AtomicBool>) -> Hub {
        Hub::start_after(std::future::ready(()), storage, prefix, revision, is_progress_reliable)
    }

    /// `delay` lets a test hold the hub back.
    pub(super) fn start_after(
        delay: impl Future<Output = ()> + Send + 'static,
        storage: Storage,
        prefix: String,
        revision: i64,
        is_progress_reliable: Arc<AtomicBool>,
    ) -> Hub {
        let recent = Arc::new(RwLock::new(Recent { floor: revision, ..Recent::default() }));
        let (sender, reached) = watch::channel(0);
        let (progress_wanted, progress) = (Arc::<Notify>::default(), Progress(is_progress_reliable));
        let following =
            follow(storage, prefix, revision, recent.clone(), sender, progress_wanted.clone(), progress.clone());
        let task = tokio::spawn(async move {
            delay.await;
            following.await;
        });
        Hub { recent, reached, progress_wanted, progress, task: task.abort_handle() }
    }

    pub fn request_progress(&self) {
        self.progress_wanted.notify_one();
    }

    /// Changes whenever there is something new.
    pub fn reached(&self) -> watch::Receiver<i64> {
        self.reached.clone()
    }

    /// The number of the first event after `revision`, if all of them are here.
    pub fn position(&self, revision: i64) -> Option<u64> {
        let recent = self.recent.read();
        (revision >= recent.floor)
            .then(|| recent.first + recent.events.partition_point(|(_, event)| event.revision <= revision) as u64)
    }

    pub fn since(&self, position: u64) -> Since {
        let recent = self.recent.read();
        let Some(skip) = position.checked_sub(recent.first) else { return Since::Gone };
        let mut events: Vec<Arc<Event>> = Vec::new();
        for (_, event) in recent.events.range((skip as usize).min(recent.events.len())..) {
            // Changes of one revision stay together, so that a revision is a place to go on from.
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

impl Drop for Hub {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn follow(
    storage: Storage,
    prefix: String,
    mut revision: i64,
    recent: Arc<RwLock<Recent>>,
    reached: watch::Sender<i64>,
    progress_wanted: Arc<Notify>,
    progress: Progress,
) {
    // The first watcher may have named a revision of the future, which must not be the floor for all others.
    revision = storage.revision().await.map_or(revision, |newest| newest.min(revision));
    recent.write().floor = revision;
    let mut ticks = tokio::time::interval(PROGRESS);
    let mut pause = Duration::from_millis(20);
    loop {
        let mut watcher = match storage.watch(&prefix, revision).await {
            Ok(watcher) => watcher,
            Err(status) => {
                debug!(%status, prefix, "cannot watch the store, trying on");
                // The store tells nobody when it answers again.
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(Duration::from_secs(2));
                continue;
            }
        };
        pause = Duration::from_millis(20);
        let ended = loop {
            tokio::select! {
                _ = ticks.tick() => {
                    progress.request(&mut watcher);
                    recent.write().trim(Instant::now());
                }
                () = progress_wanted.notified() => progress.request(&mut watcher),
                response = watcher.next() => match response {
                    Ok(response) => {
                        let header = response.header.map_or(0, |header| header.revision);
                        let now = Instant::now();
                        let mut recent = recent.write();
                        // A response with events says nothing about what comes after them.
                        let mut upto = if response.events.is_empty() { header } else { 0 };
                        for event in response.events {
                            let event = Arc::new(Event::from(event));
                            upto = upto.max(event.revision);
                            recent.bytes += event.bytes();
                            recent.events.push_back((now, event));
                        }
                        recent.trim(now);
                        drop(recent);
                        revision = revision.max(upto);
                        reached.send_replace(revision);
                    }
                    Err(status) => break status,
                },
            }
        };
        debug!(status = %ended, prefix, "the watch on the store has ended");
        // What was missed cannot be had any more: whoever follows must look for himself.
        match storage.revision().await {
            Ok(newest) => {
                let mut recent = recent.write();
                recent.first += recent.events.len() as u64 + 1;
                recent.events.clear();
                recent.bytes = 0;
                recent.floor = newest;
                revision = newest;
                drop(recent);
                reached.send_replace(revision);
            }
            Err(status) => {
                debug!(%status, "the store does not answer");
                // The store tells nobody when it answers again.
                tokio::time::sleep(pause).await;
            }
        }
    }
}
