//! Keeps a cache equal to the API server: a list, then watches that continue each other.
//!
//! Only a watch that ran until its timeout is continued. After any other end the server may have been restarted on a
//! restored store, where the old revision means something else, so the cache lists again.

use std::{sync::Arc, time::Duration};

use rand::Rng;
use schema::ObjectExt;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::{
    Client, Error, Resource, Selection, WatchEvent,
    cache::Seen,
    resource::{POD_NETWORKS, PODS},
};

const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A watch that lasts this long resets the backoff. A successful list does not: its watch may fail at once each time.
const STABLE: Duration = Duration::from_secs(10);

pub(crate) async fn follow(client: Client, resource: Resource, selection: Selection, seen: Arc<Seen>) {
    let mut follower = Follower { client, resource, selection, seen, failures: 0, warned: false };
    loop {
        let Err(error) = follower.list_and_watch().await;
        follower.back_off(&error).await;
    }
}

struct Follower {
    client: Client,
    resource: Resource,
    selection: Selection,
    seen: Arc<Seen>,
    failures: u32,
    /// An outage is logged once, and so is its end.
    warned: bool,
}

impl Follower {
    async fn list_and_watch(&mut self) -> Result<std::convert::Infallible, Error> {
        self.seen.begin_list();
        let mut resource = self.resource.clone();
        let list = match self.client.list(&resource, &self.selection).await {
            // An older API server lacks the reduced form, and older roles lack its permission. Each list tries it again.
            Err(error) if resource == POD_NETWORKS && matches!(error.code(), Some(403 | 404)) => {
                resource = PODS;
                self.client.list(&resource, &self.selection).await?
            }
            list => list?,
        };
        self.seen.replace(list.items, &list.resource_version);
        let mut revision = list.resource_version;
        loop {
            let began = Instant::now();
            let ended = self.watch(&resource, &mut revision).await;
            if began.elapsed() >= STABLE {
                self.failures = 0;
            }
            match ended {
                Ok(()) => {}
                // A list would add to the load of a server that asks for less.
                Err(error) if error.code() == Some(429) => self.back_off(&error).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// `Ok` if the watch ran until its timeout.
    async fn watch(&mut self, resource: &Resource, revision: &mut String) -> Result<(), Error> {
        let mut watcher = self.client.watch(resource, &self.selection, revision).await?;
        while let Some(event) = watcher.next().await {
            match event? {
                WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                    object.resource_version().clone_into(revision);
                    self.seen.put(object);
                }
                WatchEvent::Deleted(object) => {
                    object.resource_version().clone_into(revision);
                    self.seen.remove(object);
                }
                WatchEvent::Bookmark(reached) => {
                    self.seen.saw(&reached);
                    *revision = reached;
                }
            }
            if std::mem::take(&mut self.warned) {
                info!(resource = %self.resource.plural, "watching the API server again");
            }
        }
        if watcher.reached_timeout() { Ok(()) } else { Err(Error::Transport("the watch was closed early".into())) }
    }

    async fn back_off(&mut self, error: &Error) {
        if self.failures >= 3 && !std::mem::replace(&mut self.warned, true) {
            warn!(resource = %self.resource.plural, %error, "cannot list and watch, retrying");
        }
        let backoff = FIRST_BACKOFF.saturating_mul(1 << self.failures.min(10));
        let backoff = backoff.max(error.retry_after().unwrap_or_default()).min(MAX_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        // Jitter, so that the clients of a restarted server do not all list at once.
        let jitter = rand::rng().random_range(1.0..1.5);
        tokio::time::sleep(backoff.mul_f64(jitter)).await;
    }
}
