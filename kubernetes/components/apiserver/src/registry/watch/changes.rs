//! List and watch for in-process informers. Objects are decoded one at a time to limit memory use.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{BoxStream, unfold},
};
use tracing::{debug, warn};

use super::{Topic, WatchReader};
use crate::{
    api::Status,
    catalog::Resource,
    loopback::Change,
    metrics::steps,
    registry::{Registry, unreadable::at_key},
    storage::{At, Cursor, Projection, Raw, Stored, after, next_key},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often a resource is listed while one of its values cannot be decrypted, which also ends every watch.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An election in the store causes fewer failures than this. A value that cannot be decrypted causes more.
const FAILURES_UNTIL_WARNING: u32 = 25;
/// Tokio gives a task 128 units for each turn. One informer must keep up with hundreds of writing tasks, each of which
/// gets a turn of its own; the Node authorizer refuses a kubelet's requests for pods that it has not seen yet.
const OBJECTS_PER_BUDGET_UNIT: usize = 16;

/// Lists and watches a resource until the server stops. Of pods only `fields` are read. Other objects are read whole,
/// so that one with any unreadable part grants nothing.
pub fn changes(
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    fields: Option<Projection>,
) -> BoxStream<'static, Change> {
    let stopping = registry.stopping.child_token().cancelled_owned();
    let fields = fields.filter(|_| resource.is("", "pods"));
    let state = Changes { registry, resource, fields, source: Source::Unstarted, ready: VecDeque::new(), failures: 0 };
    unfold(state, |mut state| async move { Some((state.next().await, state)) }).take_until(stopping).boxed()
}

struct Changes {
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    fields: Option<Projection>,
    source: Source,
    ready: VecDeque<Undecoded>,
    /// The failures since the last complete list.
    failures: u32,
}

enum Source {
    Unstarted,
    List(Cursor),
    Watch(WatchReader),
    /// A list that goes past values that cannot be decrypted. It has the rest of a page, and the next page's first key.
    Poll(std::vec::IntoIter<Raw>, Bytes),
    /// Such a list is complete.
    Polled,
}

struct Undecoded {
    is_deleted: bool,
    stored: Stored,
}

impl Changes {
    async fn next(&mut self) -> Change {
        loop {
            if let Some(undecoded) = self.ready.pop_front() {
                if self.ready.len().is_multiple_of(OBJECTS_PER_BUDGET_UNIT) {
                    tokio::task::consume_budget().await;
                }
                return self.decode(undecoded);
            }
            match self.read().await {
                Ok(Some(change)) => return change,
                Ok(None) => {}
                Err(status) => {
                    debug!(%status, resource = %self.resource.plural, "the watch failed; relisting");
                    self.failures = self.failures.saturating_add(1);
                    if self.failures == FAILURES_UNTIL_WARNING {
                        warn!(%status, resource = %self.resource.plural, "cannot list and watch, retrying");
                    }
                    if self.can_poll_after(&status) {
                        self.source = Source::Poll(Vec::new().into_iter(), self.resource.prefix("").into());
                        return Change::Reset;
                    }
                    self.source = Source::Unstarted;
                    if status.code != 410 {
                        // There is no event for the store's recovery, so retry after a delay.
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    /// One quota or limit range that cannot be decrypted must block only its own namespace. Admission refuses requests
    /// there. The users of other informers would take such an object for a deleted one.
    fn can_poll_after(&self, status: &Status) -> bool {
        let is_limit = self.resource.is("", "resourcequotas") || self.resource.is("", "limitranges");
        is_limit && status.reason == "InternalError" && !matches!(self.source, Source::Poll(..))
    }

    fn decode(&self, Undecoded { is_deleted, stored }: Undecoded) -> Change {
        let resource = &self.resource;
        let object = match self.fields.as_ref().and_then(|fields| fields.read(&stored.value)) {
            Some(part) => resource.checked(part),
            None => resource.decode_checked(&stored.value, stored.revision),
        };
        match (object, is_deleted) {
            (Ok(object), false) => Change::Applied(Arc::new(object)),
            (Ok(object), true) => Change::Deleted(Arc::new(object)),
            (Err(_), true) => Change::Deleted(Arc::new(resource.named_by(&stored.key))),
            (Err(status), false) => {
                let status = at_key(status, &stored.key);
                warn!(%status, "an object cannot be decoded; delete it or replace it");
                steps::decode_error((&resource.group, &resource.plural));
                Change::unreadable(resource.named_by(&stored.key), &status)
            }
        }
    }

    /// Queues more values. A returned `Reset` or `Synced` must be emitted before them.
    async fn read(&mut self) -> Result<Option<Change>, Status> {
        let registry = &self.registry;
        let resource = &self.resource;
        let (page, marker) = match &mut self.source {
            Source::Unstarted => {
                let mut cursor = Cursor::below(registry.storage_for(resource), resource.prefix(""), At::Newest);
                let page = cursor.next().await?;
                self.source = Source::List(cursor);
                (page, Some(Change::Reset))
            }
            Source::List(cursor) if cursor.is_over() => {
                self.source = Source::Watch(registry.follow(resource, Topic::UNPACED, cursor.revision()));
                self.failures = 0;
                return Ok(Some(Change::Synced));
            }
            Source::List(cursor) => (cursor.next().await?, None),
            Source::Poll(page, start) => {
                let Some(Raw { key, revision, value, .. }) = page.next() else {
                    let end = after(&resource.prefix("")).into();
                    let next = registry.storage_for(resource).page_raw(start.clone(), end).await?;
                    let Some(last) = next.last() else {
                        self.source = Source::Polled;
                        return Ok(Some(Change::Synced));
                    };
                    *start = next_key(&last.key);
                    *page = next.into_iter();
                    return Ok(None);
                };
                match value {
                    Ok(value) => (vec![Stored::new(key, value, revision)], None),
                    Err(why) => {
                        let status = at_key(Status::internal(&why), &key);
                        return Ok(Some(Change::unreadable(resource.named_by(&key), &status)));
                    }
                }
            }
            Source::Polled => {
                // No watch can report the repair, because each ends at the value that cannot be decrypted.
                tokio::time::sleep(POLL_INTERVAL).await;
                self.source = Source::Unstarted;
                return Ok(None);
            }
            Source::Watch(follower) => {
                for event in follower.next().await? {
                    let Some(value) = event.new.clone().or_else(|| event.old.clone()) else { continue };
                    let stored = Stored::new(event.key.clone(), value, event.revision);
                    self.ready.push_back(Undecoded { is_deleted: event.new.is_none(), stored });
                }
                return Ok(None);
            }
        };
        self.ready.extend(page.into_iter().map(|stored| Undecoded { is_deleted: false, stored }));
        Ok(marker)
    }
}
