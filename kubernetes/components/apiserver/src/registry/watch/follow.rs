//! Reads the changes after a revision, from the hub's buffer or, if that no longer has them, from its history.

use std::{
    future::poll_fn,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
};

use futures::FutureExt;
use tokio::task::coop::poll_proceed;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Event, SharedWatch, Topic,
    dispatch::{Behind, ReaderId},
    log::Log,
};
use crate::api::Status;

/// One watcher's position in the history of a resource.
pub struct WatchReader {
    shared: Arc<SharedWatch>,
    id: ReaderId,
    revision: i64,
    /// A read of history. It is a task because other readers wait for it, even if this one is not polled.
    /// Only the cache keeps the segment, or each such reader would hold one.
    fetching: Option<AbortOnDropHandle<Result<Weak<Log>, Status>>>,
}

impl WatchReader {
    pub fn new(shared: Arc<SharedWatch>, topic: Topic, revision: i64) -> WatchReader {
        let id = shared.hub.dispatcher.lock().add(topic);
        WatchReader { shared, id, revision, fetching: None }
    }

    /// All events of the topic up to this revision have been returned.
    pub fn revision(&mut self) -> i64 {
        self.shared.hub.dispatcher.lock().advance(self.id, &mut self.revision);
        self.revision
    }

    /// The next events. The result is empty if only the revision has advanced. This method is cancel safe.
    pub async fn next(&mut self) -> Result<Vec<Arc<Event>>, Status> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// [`Self::next`] for callers that keep no future.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Arc<Event>>, Status>> {
        let budget = ready!(poll_proceed(cx));
        let events = ready!(self.poll_events(cx));
        budget.made_progress();
        Poll::Ready(events)
    }

    fn poll_events(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Arc<Event>>, Status>> {
        let hub = &self.shared.hub;
        let id = self.id;
        let segment = loop {
            if let Some(fetching) = &mut self.fetching {
                let fetched = ready!(fetching.poll_unpin(cx));
                self.fetching = None;
                if let Some(segment) = fetched.map_err(|error| Status::internal(&error.to_string()))??.upgrade() {
                    break segment;
                }
            }
            let floor = match ready!(hub.dispatcher.lock().poll(id, &mut self.revision, cx.waker())) {
                Ok(events) => return Poll::Ready(Ok(events)),
                Err(Behind(floor)) => floor,
            };
            if let Some(segment) = hub.history.find(self.revision) {
                break segment;
            }
            let hub = hub.clone();
            let revision = self.revision;
            let readers = hub.dispatcher.lock().readers_of_history();
            let fetch = async move {
                hub.history.fetch(&hub.source, revision, floor, readers).await.map(|it| Arc::downgrade(&it))
            };
            self.fetching = Some(AbortOnDropHandle::new(host::task::spawn(fetch)));
        };
        Poll::Ready(Ok(segment.read(id.topic, &mut self.revision)))
    }
}

impl Drop for WatchReader {
    fn drop(&mut self) {
        self.shared.hub.dispatcher.lock().remove(self.id);
    }
}
