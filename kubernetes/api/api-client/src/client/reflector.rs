//! Keeps a cache equal to the API server: a list, then watches that continue each other.
//!
//! Only a watch that ran until its timeout is continued. After any other end the server may have been restarted on a
//! restored store, where the old revision means something else, so the cache lists again.
//!
//! An object that cannot be decoded is logged, and the cache gets a stand-in for it, so that it does not look deleted.

use std::{sync::Arc, time::Duration};

use api_types::{ApiObject, Json, meta::PartialObjectMetadata};
use host::backoff::Backoff;
use rand::Rng;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tracing::{info, warn};

use crate::{
    Client, Error, Resource, Selection,
    envelope::{self, EventType},
    metrics::DECODE_ERRORS,
    resource::{POD_NETWORKS, PODS},
};

const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A longer `Retry-After` is cut to this.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(180);
/// A watch that lasts this long resets the backoff. A successful list does not: its watch may fail at once each time.
const STABLE: Duration = Duration::from_secs(10);

/// The cache that a reflector fills.
pub(crate) trait Store: Send + 'static {
    type Item: Send;

    fn decode(&mut self, json: &[u8]) -> Result<Self::Item, Error>;
    /// Decodes an item for [`Store::replace`].
    fn decode_listed(&mut self, json: &[u8]) -> Result<Self::Item, Error> {
        self.decode(json)
    }
    /// The item that stands for an object that cannot be decoded, and the object's resource version. `None` if not even
    /// its name can be read.
    fn stand_in(&mut self, json: &[u8]) -> Option<(Self::Item, String)>;
    fn resource_version(item: &Self::Item) -> &str;
    /// Loads a whole list: objects that it lacks are deleted.
    fn replace(&mut self, items: Vec<Self::Item>);
    fn upsert(&mut self, item: Self::Item);
    fn delete(&mut self, last: Self::Item);
}

/// How far a reflector has come. Dropping it stops the reflector.
pub(crate) struct ReflectorHandle {
    progress: Arc<watch::Sender<Progress>>,
    relist: Arc<Notify>,
    task: tokio::task::AbortHandle,
}

#[derive(Default)]
struct Progress {
    /// `None` before the first list.
    revision: Option<u64>,
    lists_begun: u64,
    /// The value of `lists_begun` for the list that the cache is based on.
    list_loaded: u64,
    /// Whether the API server has ever answered Forbidden or NotFound.
    was_refused: bool,
    /// Whether a request has failed, and no list or watch has succeeded since.
    is_interrupted: bool,
    /// Whether the last failure was NotFound.
    is_not_served: bool,
}

impl ReflectorHandle {
    pub fn start(client: Client, resource: Resource, selection: Selection, store: impl Store) -> Self {
        let progress = Arc::<watch::Sender<Progress>>::default();
        let mut reflector = Reflector {
            client,
            resource,
            selection,
            store,
            progress: progress.clone(),
            failures: 0,
            backoff: Backoff::new(FIRST_BACKOFF, MAX_BACKOFF),
            warned: false,
        };
        let relist = Arc::<Notify>::default();
        let interrupt = relist.clone();
        let task = host::task::spawn(async move {
            loop {
                let attempt = async {
                    let Err(error) = reflector.list_and_watch().await;
                    if matches!(error.code(), Some(403 | 404)) {
                        reflector.progress.send_modify(|progress| progress.was_refused = true);
                    }
                    reflector.back_off(&error).await;
                };
                tokio::select! {
                    biased;
                    () = interrupt.notified() => {}
                    () = attempt => {}
                }
            }
        });
        Self { progress, relist, task: task.abort_handle() }
    }

    /// Lists again at once, also during a backoff. The future waits for that list or for the reflector's end.
    pub fn relist(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut progress = self.progress.subscribe();
        let begun = progress.borrow().lists_begun;
        self.relist.notify_one();
        async move { drop(progress.wait_for(|now| now.list_loaded > begun).await) }
    }

    /// Waits for this revision, or for a list that began after this call.
    pub async fn wait(&self, revision: u64) {
        let mut progress = self.progress.subscribe();
        let begun = progress.borrow().lists_begun;
        // The sender lives as long as `self`.
        let _ = progress.wait_for(|now| now.revision >= Some(revision) || now.list_loaded > begun).await;
    }

    /// Waits until a list has succeeded or was refused.
    pub async fn listed_or_refused(&self) {
        let mut progress = self.progress.subscribe();
        let _ = progress.wait_for(|now| now.revision.is_some() || now.was_refused).await;
    }

    pub fn is_interrupted(&self) -> bool {
        self.progress.borrow().is_interrupted
    }

    pub fn is_not_served(&self) -> bool {
        let progress = self.progress.borrow();
        progress.is_interrupted && progress.is_not_served
    }

    /// `None` before the first list.
    pub fn revision(&self) -> Option<u64> {
        self.progress.borrow().revision
    }
}

impl Drop for ReflectorHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Reflector<S> {
    client: Client,
    resource: Resource,
    selection: Selection,
    store: S,
    progress: Arc<watch::Sender<Progress>>,
    failures: u32,
    backoff: Backoff,
    /// An outage is logged once, and so is its end.
    warned: bool,
}

impl<S: Store> Reflector<S> {
    async fn list_and_watch(&mut self) -> Result<std::convert::Infallible, Error> {
        self.progress.send_modify(|progress| progress.lists_begun += 1);
        let mut resource = self.resource.clone();
        let mut decode = |json: &[u8]| {
            Ok(self.store.decode_listed(json).map(Some).unwrap_or_else(|error| {
                report(&self.resource, json, &error);
                self.store.stand_in(json).map(|(item, _)| item)
            }))
        };
        let (items, mut revision) = match self.client.list_with(&resource, &self.selection, &mut decode).await {
            // An older API server lacks the reduced form, and older roles lack its permission. Each list tries it again.
            Err(error) if resource == POD_NETWORKS && matches!(error.code(), Some(403 | 404)) => {
                resource = PODS;
                self.client.list_with(&resource, &self.selection, &mut decode).await?
            }
            list => list?,
        };
        self.store.replace(items.into_iter().flatten().collect());
        self.progress.send_modify(|progress| {
            progress.revision = Some(revision.parse().unwrap_or(0));
            progress.list_loaded = progress.lists_begun;
            progress.is_interrupted = false;
        });
        loop {
            let began = Instant::now();
            let ended = self.watch(&resource, &mut revision).await;
            if began.elapsed() >= STABLE {
                self.failures = 0;
                self.backoff.reset();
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
        self.progress.send_if_modified(|progress| std::mem::take(&mut progress.is_interrupted));
        while let Some(line) = watcher.next_line().await {
            let line = line?;
            let (event_type, json) = envelope::event(&line)?;
            if event_type == EventType::Bookmark {
                PartialObjectMetadata::from_slice(json)?.resource_version().clone_into(revision);
            } else if let Some(item) = self.decode_event(json, revision) {
                if event_type == EventType::Deleted { self.store.delete(item) } else { self.store.upsert(item) }
            }
            let reached = Some(revision.parse().unwrap_or(0));
            self.progress.send_modify(|progress| progress.revision = progress.revision.max(reached));
            if std::mem::take(&mut self.warned) {
                info!(resource = %self.resource.plural, "watching the API server again");
            }
        }
        if watcher.reached_timeout() { Ok(()) } else { Err(Error::Transport("the watch was closed early".into())) }
    }

    /// Returns the event's object or its stand-in, and advances `revision`.
    fn decode_event(&mut self, json: &[u8], revision: &mut String) -> Option<S::Item> {
        match self.store.decode(json) {
            Ok(item) => {
                S::resource_version(&item).clone_into(revision);
                Some(item)
            }
            Err(error) => {
                report(&self.resource, json, &error);
                let (item, version) = self.store.stand_in(json)?;
                *revision = version;
                Some(item)
            }
        }
    }

    async fn back_off(&mut self, error: &Error) {
        self.progress.send_modify(|progress| {
            progress.is_interrupted = true;
            progress.is_not_served = error.code() == Some(404);
        });
        if self.failures >= 3 && !std::mem::replace(&mut self.warned, true) {
            warn!(resource = %self.resource.plural, %error, "cannot list and watch, retrying");
        }
        let backoff = self.backoff.next_delay();
        let retry_after = error.retry_after().unwrap_or_default().min(RETRY_AFTER_MAX);
        self.failures = self.failures.saturating_add(1);
        // No event signals the server's recovery, so this is a delay. The jitter keeps the clients of a restarted
        // server from all listing at once.
        let jitter = rand::rng().random_range(1.0..1.5);
        tokio::time::sleep(backoff.mul_f64(jitter).max(retry_after)).await;
    }
}

fn report(resource: &Resource, json: &[u8], error: &Error) {
    let object = envelope::name_of(json);
    let error = error.cause();
    warn!(resource = %resource.plural, %object, %error, "an object cannot be decoded; delete it or replace it");
    DECODE_ERRORS.with_label_values(&[&*resource.group, &*resource.plural]).inc();
}
