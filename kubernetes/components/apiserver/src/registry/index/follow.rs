//! The index of one resource, and the task that builds it and keeps it current.

use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::SeqCst},
    },
    time::Duration,
};

use host::backoff::Backoff;
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::{consume_budget, yield_now},
    time::{Instant, interval_at, sleep},
};
use tracing::{debug, warn};

use super::{
    cache::{Cache, Detail},
    state::{Full, Parsed, Range, State},
    terms::Selectable,
};
use crate::{
    api::Status,
    catalog::Resource,
    registry::{
        Registry,
        watch::{Topic, reached},
    },
    storage::{At, Cursor, after},
};

/// Copies are freed after one to two of these intervals without a long list.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// The size of the objects is not known before the first page, and many indexes may be built at once.
const FIRST_PAGE_KEYS: usize = 16;
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The delay after the memory was used up. Each attempt reads about as many objects as fit.
const FULL_DELAY: Duration = Duration::from_secs(600);

pub struct Index {
    pub resource: Arc<Resource>,
    pub selectable: Selectable,
    pub cache: Cache,
    pub phase: watch::Sender<Phase>,
    /// The highest revision that a list has waited for.
    wanted: AtomicI64,
    is_wanted: Notify,
}

pub enum Phase {
    Building,
    Ready(State),
    /// The objects do not fit or cannot be read, or the index has ended.
    Off,
}

impl Phase {
    pub fn state(&self) -> Option<&State> {
        if let Phase::Ready(state) = self { Some(state) } else { None }
    }
}

enum Stop {
    Full,
    Store(Status),
}

impl From<Full> for Stop {
    fn from(_: Full) -> Stop {
        Stop::Full
    }
}

impl From<Status> for Stop {
    fn from(status: Status) -> Stop {
        Stop::Store(status)
    }
}

impl Index {
    pub fn new(resource: Arc<Resource>, cache: Cache) -> Index {
        let selectable = Selectable::of(&resource);
        let phase = watch::Sender::new(Phase::Building);
        Index { resource, selectable, cache, phase, wanted: AtomicI64::new(0), is_wanted: Notify::new() }
    }

    /// Applies `read` to the state once it has reached `least`. `None` if it is off, or takes longer than `patience`.
    pub async fn read_at_least<T>(
        &self,
        registry: &Registry,
        least: i64,
        patience: Duration,
        read: impl FnOnce(&State) -> Option<T>,
    ) -> Option<T> {
        let revision = |phase: &Phase| match phase {
            Phase::Building => 0,
            Phase::Ready(state) => state.revision,
            Phase::Off => i64::MAX,
        };
        let request_progress = || {
            self.wanted.fetch_max(least, SeqCst);
            self.is_wanted.notify_one();
            registry.request_progress(&self.resource);
        };
        let read = |phase: &Phase| read(phase.state()?);
        reached(&mut self.phase.subscribe(), revision, least, patience, request_progress, read).await?
    }

    /// Keeps the index current until it is dropped. `memory` has a permit for each byte of entries.
    pub async fn run(&self, registry: &Registry, memory: Arc<Semaphore>) {
        let resource = &*self.resource.plural;
        let mut backoff = Backoff::new(2 * BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let Err(stop) = self.list_and_watch(registry, memory.clone()).await;
            let was_ready = self.phase.borrow().state().is_some();
            let delay = if was_ready {
                backoff.reset();
                BACKOFF_MIN
            } else {
                backoff.next_delay()
            };
            let (phase, delay) = match stop {
                Stop::Full => {
                    warn!(resource, "the index has no room for these objects; their lists read all of them");
                    (Phase::Off, FULL_DELAY)
                }
                Stop::Store(status) => {
                    debug!(%status, resource, "the index failed; relisting");
                    // A build that keeps failing must not hold up lists, which get the cause from the store.
                    (if delay == BACKOFF_MAX { Phase::Off } else { Phase::Building }, delay)
                }
            };
            self.phase.send_replace(phase);
            // There is no event for the store's recovery, or for freed memory.
            sleep(delay).await;
            self.phase.send_replace(Phase::Building);
        }
    }

    fn parse(&self, value: &[u8]) -> Parsed {
        Parsed { value_bytes: value.len(), terms: self.selectable.terms(value), cached: self.cache.of_new(value) }
    }

    async fn list(&self, registry: &Registry, memory: Arc<Semaphore>) -> Result<State, Stop> {
        let mut cursor = Cursor::below(registry.storage_for(&self.resource), self.resource.prefix(""), At::Newest);
        let mut page = cursor.at_most(FIRST_PAGE_KEYS).await?;
        let mut state = State::new(cursor.revision(), memory);
        loop {
            for stored in page {
                state.put(&stored.key, stored.revision, Some(self.parse(&stored.value)))?;
                consume_budget().await;
            }
            if cursor.is_over() {
                return Ok(state);
            }
            yield_now().await;
            page = cursor.next().await?;
        }
    }

    async fn list_and_watch(&self, registry: &Registry, memory: Arc<Semaphore>) -> Result<Infallible, Stop> {
        let state = self.list(registry, memory).await?;
        let mut revision = state.revision;
        let mut topic = Topic::ALL;
        let mut follower = registry.follow(&self.resource, topic, revision);
        self.phase.send_replace(Phase::Ready(state));
        let mut ticks = interval_at(Instant::now() + IDLE_TIMEOUT, IDLE_TIMEOUT);
        loop {
            // The store reports progress to the watches of all resources at once. Only a waiting list needs it.
            let needed = if self.wanted.load(SeqCst) > revision { Topic::PROGRESS } else { Topic::ALL };
            if needed != topic {
                (follower, topic) = (registry.follow(&self.resource, needed, follower.revision()), needed);
            }
            let events = tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.free_unused();
                    continue;
                }
                events = follower.next() => events?,
                () = self.is_wanted.notified() => continue,
            };
            let objects: Vec<_> = events.iter().map(|event| event.new.as_ref().map(|new| self.parse(new))).collect();
            revision = follower.revision();
            let mut applied = Ok(());
            self.phase.send_modify(|phase| {
                let Phase::Ready(state) = phase else { return };
                state.revision = revision;
                applied =
                    events.iter().zip(objects).try_for_each(|(event, new)| state.put(&event.key, event.revision, new));
                // No list may see an incomplete state.
                if applied.is_err() {
                    *phase = Phase::Off;
                }
            });
            applied?;
        }
    }

    fn free_unused(&self) {
        let prefix = self.resource.prefix("");
        self.phase.send_modify(|phase| {
            let Phase::Ready(state) = phase else { return };
            state.compact();
            for detail in [Detail::Whole, Detail::Summary].into_iter().filter(|it| self.cache.expire(*it, IDLE_TIMEOUT))
            {
                let all = Range { start: prefix.as_bytes(), end: &after(&prefix) };
                state.entries(all).for_each(|entry| entry.cached.free(detail));
            }
        });
    }
}
