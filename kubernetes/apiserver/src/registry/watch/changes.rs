//! List and watch for in-process informers. Objects are decoded one at a time to limit memory use.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{BoxStream, unfold},
};
use schema::Object;
use tracing::debug;

use super::{Topic, WatchReader};
use crate::{
    api::Status,
    catalog::Resource,
    loopback::Change,
    registry::Registry,
    storage::{At, Cursor, Projection},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Tokio gives a task 128 units for each turn. One informer must keep up with hundreds of writing tasks, each of which
/// gets a turn of its own; the Node authorizer refuses a kubelet's requests for pods that it has not seen yet.
const OBJECTS_PER_BUDGET_UNIT: usize = 16;

/// Lists and watches a resource until the server stops. `fields` selects fields of the storage version.
pub fn changes(
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    fields: Option<Projection>,
) -> BoxStream<'static, Change> {
    let stopping = registry.stopping.child_token().cancelled_owned();
    let state = Changes { registry, resource, fields, source: Source::Unstarted, ready: VecDeque::new() };
    unfold(state, |mut state| async move { Some((state.next().await, state)) }).take_until(stopping).boxed()
}

struct Changes {
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    fields: Option<Projection>,
    source: Source,
    ready: VecDeque<Undecoded>,
}

enum Source {
    Unstarted,
    List(Cursor),
    Watch(WatchReader),
}

struct Undecoded {
    change: fn(Arc<Object>) -> Change,
    value: Bytes,
    revision: i64,
}

impl Changes {
    async fn next(&mut self) -> Change {
        loop {
            while let Some(Undecoded { change, value, revision }) = self.ready.pop_front() {
                if self.ready.len().is_multiple_of(OBJECTS_PER_BUDGET_UNIT) {
                    tokio::task::consume_budget().await;
                }
                let object = match &self.fields {
                    Some(fields) => fields.read(&value),
                    None => self.resource.decode(&value, revision).ok(),
                };
                if let Some(object) = object {
                    return change(Arc::new(object));
                }
            }
            match self.read().await {
                Ok(Some(change)) => return change,
                Ok(None) => {}
                Err(status) => {
                    debug!(%status, resource = %self.resource.plural, "the watch failed; relisting");
                    self.source = Source::Unstarted;
                    if status.code != 410 {
                        // There is no event for the store's recovery, so retry after a delay.
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    /// Queues more values. A returned `Reset` or `Synced` must be emitted before them.
    async fn read(&mut self) -> Result<Option<Change>, Status> {
        let (registry, resource) = (&self.registry, &self.resource);
        let (page, marker) = match &mut self.source {
            Source::Unstarted => {
                let mut cursor = Cursor::below(registry.storage_for(resource), resource.prefix(""), At::Newest);
                let page = cursor.next().await?;
                self.source = Source::List(cursor);
                (page, Some(Change::Reset))
            }
            Source::List(cursor) if cursor.is_over() => {
                self.source = Source::Watch(registry.follow(resource, Topic::ALL, cursor.revision()));
                return Ok(Some(Change::Synced));
            }
            Source::List(cursor) => (cursor.next().await?, None),
            Source::Watch(follower) => {
                for event in follower.next().await? {
                    let change = if event.new.is_some() { Change::Applied } else { Change::Deleted };
                    let value = event.new.clone().or_else(|| event.old.clone());
                    self.ready.extend(value.map(|value| Undecoded { change, value, revision: event.revision }));
                }
                return Ok(None);
            }
        };
        for item in page {
            self.ready.push_back(Undecoded { change: Change::Applied, value: item.value, revision: item.revision });
        }
        Ok(marker)
    }
}
