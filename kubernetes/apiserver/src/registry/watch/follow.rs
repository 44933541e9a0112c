//! Reads the changes after a revision, from the shared hub or, if it no longer has them, from the store.

use std::sync::Arc;

use tokio::sync::watch;

use super::{
    event::Event,
    hub::{SharedWatch, Since},
};
use crate::{
    api::Status,
    storage::{Storage, Watcher},
};

/// One watcher's position in the history of a resource.
pub struct WatchReader {
    hub: Arc<SharedWatch>,
    reached: watch::Receiver<i64>,
    storage: Storage,
    /// The prefix for a direct store watch. It may be narrower than the hub's.
    prefix: String,
    source: Source,
    /// All events up to this revision have been returned.
    revision: i64,
}

enum Source {
    SharedWatch(u64),
    Store(Box<Watcher>),
    /// The source has not been chosen yet.
    Undecided,
}

impl WatchReader {
    pub fn new(hub: Arc<SharedWatch>, storage: Storage, prefix: String, revision: i64) -> WatchReader {
        WatchReader { reached: hub.reached(), hub, storage, prefix, source: Source::Undecided, revision }
    }

    /// All events up to this revision have been returned.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The next events. The result is empty if only the revision has advanced. This method is cancel safe.
    pub async fn next(&mut self) -> Result<Vec<Arc<Event>>, Status> {
        loop {
            match &mut self.source {
                Source::Undecided => {
                    self.source = match self.hub.position(self.revision) {
                        Some(position) => Source::SharedWatch(position),
                        None => {
                            let mut watcher = self.storage.watch(&self.prefix, self.revision).await?;
                            self.hub.progress.request(&mut watcher);
                            Source::Store(Box::new(watcher))
                        }
                    };
                }
                Source::SharedWatch(position) => {
                    // Read the revision first: all events up to it are then already in the hub.
                    let reached = *self.reached.borrow_and_update();
                    match self.hub.since(*position) {
                        Since::Events(mut events, next) => {
                            *position = next;
                            // A hub that lags behind this follower still receives events that were already returned.
                            events.retain(|event| event.revision > self.revision);
                            let Some(last) = events.last() else { continue };
                            self.revision = last.revision;
                            return Ok(events);
                        }
                        Since::Nothing if reached > self.revision => {
                            self.revision = reached;
                            return Ok(Vec::new());
                        }
                        Since::Nothing => {
                            if self.reached.changed().await.is_err() {
                                return Err(Status::new(500, "", "the server is stopping"));
                            }
                        }
                        Since::Gone => self.source = Source::Undecided,
                    }
                }
                Source::Store(watcher) => {
                    let response = tokio::select! {
                        biased;
                        response = watcher.next() => response?,
                        // The store ignores a progress request while the watch reads history, so it is repeated.
                        Ok(()) = self.reached.changed() => {
                            self.hub.progress.request(watcher);
                            continue;
                        }
                    };
                    let events: Vec<Arc<Event>> =
                        response.events.into_iter().map(|event| Arc::new(Event::from(event))).collect();
                    let upto = match events.last() {
                        Some(last) => last.revision,
                        None => response.header.map_or(0, |header| header.revision),
                    };
                    self.revision = self.revision.max(upto);
                    if let Some(position) = self.hub.position(self.revision) {
                        self.source = Source::SharedWatch(position);
                    }
                    return Ok(events);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "../../../tests/common/mod.rs"]
mod store;

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use tokio::sync::oneshot;

    use super::{store::Store, *};
    use crate::storage::Outcome;

    async fn storage() -> (Store, Storage) {
        let store = Store::start().await;
        let storage = Storage::new(client::Client::connect([store.url()]).unwrap(), "/registry");
        (store, storage)
    }

    async fn create(storage: &Storage, path: &str) -> i64 {
        let Ok(Outcome::Done(revision)) = storage.create(&storage.key(path), "{}".into(), 0).await else { panic!() };
        revision
    }

    /// The revisions of the follower's events up to `last`.
    async fn events(follower: &mut WatchReader, last: i64) -> Vec<i64> {
        let mut seen = Vec::new();
        while follower.revision() < last {
            seen.extend(follower.next().await.unwrap().iter().map(|event| event.revision));
        }
        seen
    }

    #[tokio::test]
    async fn no_event_comes_twice_from_a_hub_that_is_behind() {
        let (_store, storage) = storage().await;
        let (prefix, mut written) = (storage.key("a/"), Vec::new());
        for name in ["a/1", "a/2", "a/3"] {
            written.push(create(&storage, name).await);
        }
        let (release, released) = oneshot::channel::<()>();
        let delay = async { released.await.unwrap() };
        let hub = SharedWatch::start_after(delay, storage.clone(), prefix.clone(), written[0], Arc::default());
        let mut follower = WatchReader::new(Arc::new(hub), storage.clone(), prefix, written[0] - 1);
        assert_eq!(events(&mut follower, written[2]).await, written);
        assert!(matches!(follower.source, Source::SharedWatch(_)));

        release.send(()).unwrap();
        let later = create(&storage, "a/4").await;
        assert_eq!(events(&mut follower, later).await, [later]);
    }

    #[tokio::test]
    async fn progress_is_requested_only_from_a_store_that_reports_it_reliably() {
        let (_store, storage) = storage().await;
        let (prefix, is_reliable) = (storage.key("a/"), Arc::<AtomicBool>::default());
        let first = create(&storage, "b/1").await;
        let hub = Arc::new(SharedWatch::start(storage.clone(), prefix.clone(), first, is_reliable.clone()));
        let mut follower = WatchReader::new(hub.clone(), storage.clone(), prefix, first);
        for round in 2..20 {
            let own = create(&storage, &format!("a/{round}")).await;
            let events = follower.next().await.unwrap();
            assert_eq!(events.iter().map(|event| event.revision).collect::<Vec<_>>(), [own]);
            create(&storage, &format!("b/{round}")).await;
            hub.request_progress();
            storage.revision().await.unwrap();
        }
        is_reliable.store(true, std::sync::atomic::Ordering::Relaxed);
        let other = create(&storage, "b/last").await;
        hub.request_progress();
        assert!(events(&mut follower, other).await.is_empty());
    }
}
