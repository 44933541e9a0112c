//! A resource as parts of the server follow it: all that is there, then what changes. One object is parsed at a time.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{BoxStream, unfold},
};
use schema::Object;
use tracing::debug;

use super::Follower;
use crate::{
    Change, Status,
    catalog::Resource,
    registry::Registry,
    storage::{At, Cursor, Projection},
};

const PAUSE: Duration = Duration::from_millis(200);

/// Ends when the server stops. `fields`: only these are read, as they are stored.
pub fn changes(
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    fields: Option<Projection>,
) -> BoxStream<'static, Change> {
    let stopping = registry.stopping.child_token().cancelled_owned();
    let state = Changes { registry, resource, fields, source: Source::Open, ready: VecDeque::new() };
    unfold(state, |mut state| async move { Some((state.next().await, state)) }).take_until(stopping).boxed()
}

struct Changes {
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    fields: Option<Projection>,
    source: Source,
    ready: VecDeque<Unread>,
}

enum Source {
    Open,
    State(Cursor),
    History(Follower),
}

struct Unread {
    change: fn(Arc<Object>) -> Change,
    value: Bytes,
    revision: i64,
}

impl Changes {
    async fn next(&mut self) -> Change {
        loop {
            while let Some(Unread { change, value, revision }) = self.ready.pop_front() {
                tokio::task::consume_budget().await;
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
                    debug!(%status, resource = %self.resource.plural, "reads the whole state again");
                    self.source = Source::Open;
                    if status.code != 410 {
                        // The store tells nobody when it answers again.
                        tokio::time::sleep(PAUSE).await;
                    }
                }
            }
        }
    }

    /// Makes more values ready. What comes back is to be told before them.
    async fn read(&mut self) -> Result<Option<Change>, Status> {
        let (registry, resource) = (&self.registry, &self.resource);
        let (page, told) = match &mut self.source {
            Source::Open => {
                let mut cursor = Cursor::below(registry.storage.of(resource), resource.prefix(""), At::Newest);
                let page = cursor.next().await?;
                self.source = Source::State(cursor);
                (page, Some(Change::Reset))
            }
            Source::State(cursor) if cursor.is_over() => {
                self.source = Source::History(registry.follow(resource, resource.prefix(""), cursor.revision()));
                return Ok(Some(Change::Synced));
            }
            Source::State(cursor) => (cursor.next().await?, None),
            Source::History(follower) => {
                for event in follower.next().await? {
                    let change = if event.new.is_some() { Change::Applied } else { Change::Deleted };
                    let value = event.new.clone().or_else(|| event.old.clone());
                    self.ready.extend(value.map(|value| Unread { change, value, revision: event.revision }));
                }
                return Ok(None);
            }
        };
        for item in page {
            self.ready.push_back(Unread { change: Change::Applied, value: item.value, revision: item.revision });
        }
        Ok(told)
    }
}
