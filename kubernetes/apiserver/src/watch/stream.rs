//! The body of a watch's answer.
//!
//! It is made while the client reads it. Who reads slowly gets events later, and costs no memory meanwhile.

use std::{collections::VecDeque, pin::Pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, future::BoxFuture};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use rand::Rng;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout};

use super::{Event, Follower, Kind};
use crate::{
    Status,
    catalog::Resource,
    http::{
        body::{Body, BoxError},
        encode::Encoder,
    },
    registry::Registry,
    selection::Selection,
    storage::Cursor,
};

/// How often bookmarks come.
const BOOKMARKS: Duration = Duration::from_secs(60);
/// The last bookmark comes this long before the end.
const LAST: Duration = Duration::from_secs(2);
/// How long a watch goes on when its resource is gone.
const LAST_EVENTS: Duration = Duration::from_secs(1);
/// Events are copied together up to this size; what waits beyond it is shared with other watchers.
const PIECE_BYTES: usize = 64 << 10;

/// What a watch begins with.
pub enum Start {
    /// All that exists at the cursor's revision.
    Everything(Box<Cursor>),
    /// What changes after this revision.
    After(i64),
}

struct Stream {
    /// Its time is over, or [`end_of`].
    end: BoxFuture<'static, ()>,
    encoder: Encoder,
    selection: Selection,
    prefix: String,
    follower: Follower,
    bookmarks: bool,
    /// Where the first state goes on.
    initial: Option<Cursor>,
    ready: VecDeque<Bytes>,
    ends: Instant,
    bookmark: Pin<Box<Sleep>>,
    told: i64,
    is_over: bool,
}

/// `within`: after that time the answer ends.
pub fn stream(
    registry: Arc<Registry>,
    encoder: Encoder,
    selection: Selection,
    prefix: String,
    (start, bookmarks, within): (Start, bool, Duration),
    resource: &Resource,
) -> Body {
    let (revision, initial) = match start {
        Start::Everything(cursor) => (cursor.revision(), Some(*cursor)),
        Start::After(revision) => (revision, None),
    };
    let now = Instant::now();
    let follower = registry.follow(resource, prefix.clone(), revision);
    let mut state = Stream {
        end: timeout(within, end_of(&registry, resource)).map(drop).boxed(),
        encoder,
        selection,
        prefix,
        follower,
        bookmarks,
        initial,
        ready: VecDeque::new(),
        ends: now + within,
        bookmark: Box::pin(sleep_until(now)),
        told: revision,
        is_over: false,
    };
    state.plan_bookmark();
    let frames = futures::stream::unfold(state, |mut state| async move {
        let bytes = state.next().await?;
        Some((Ok::<_, BoxError>(Frame::data(bytes)), state))
    });
    StreamBody::new(frames).boxed_unsync()
}

/// When the server stops, or the resource's definition changes: its objects would be shown by the old schema.
fn end_of(registry: &Arc<Registry>, resource: &Resource) -> BoxFuture<'static, ()> {
    let stopping = registry.stopping.child_token();
    let Some(custom) = &resource.custom else { return stopping.cancelled_owned().boxed() };
    let (retired, registry) = (custom.retired.clone(), registry.clone());
    let (group, version, plural) = (resource.group.clone(), resource.version.clone(), resource.plural.clone());
    let retired = async move {
        retired.cancelled().await;
        if registry.catalog().find(&group, &version, &plural).is_none() {
            // A delay: the client cannot come back for the last events, which come on another watch than the definition.
            sleep(LAST_EVENTS).await;
        }
    };
    stopping.run_until_cancelled_owned(retired).map(drop).boxed()
}

impl Stream {
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(bytes) = self.take() {
                return Some(bytes);
            }
            if self.is_over {
                return None;
            }
            if self.initial.is_some() {
                if let Err(status) = self.read_initial().await {
                    self.fail(&status);
                }
                continue;
            }
            tokio::select! {
                biased;
                () = &mut self.end => return None,
                events = self.follower.next() => match events {
                    Ok(events) => self.tell(&events),
                    Err(status) => self.fail(&status),
                },
                () = &mut self.bookmark, if self.bookmarks => {
                    self.plan_bookmark();
                    let revision = self.follower.revision();
                    if revision > self.told {
                        self.told = revision;
                        self.ready.extend(self.encoder.bookmark(revision, false));
                    }
                }
            }
        }
    }

    /// The first of what is ready, as one piece.
    fn take(&mut self) -> Option<Bytes> {
        let (mut count, mut bytes) = (0, 0);
        while let Some(next) = self.ready.get(count).filter(|next| bytes + next.len() <= PIECE_BYTES) {
            (count, bytes) = (count + 1, bytes + next.len());
        }
        if count < 2 {
            return self.ready.pop_front();
        }
        let mut piece = BytesMut::with_capacity(bytes);
        self.ready.drain(..count).for_each(|bytes| piece.extend_from_slice(&bytes));
        Some(piece.freeze())
    }

    async fn read_initial(&mut self) -> Result<(), Status> {
        let Some(mut cursor) = self.initial.take() else { return Ok(()) };
        for item in cursor.next().await? {
            if self.selection.selects_stored(&item) {
                self.ready.extend(self.encoder.frame(Kind::Added, &item.value, item.revision));
            }
        }
        if !cursor.is_over() {
            self.initial = Some(cursor);
        } else if self.bookmarks {
            self.ready.extend(self.encoder.bookmark(cursor.revision(), true));
        }
        Ok(())
    }

    fn tell(&mut self, events: &[Arc<Event>]) {
        for event in events.iter().filter(|event| event.key.starts_with(self.prefix.as_bytes())) {
            let seen = if self.selection.is_everything() {
                event.seen_by_all()
            } else {
                event.seen_by(|object| self.selection.selects(object))
            };
            if let Some(bytes) = seen.and_then(|kind| self.encoder.event(event, kind)) {
                self.told = event.revision;
                self.ready.push_back(bytes);
            }
        }
    }

    fn fail(&mut self, status: &Status) {
        let text = "too old resource version";
        let status = match status.code {
            410 => Status::new(410, "Expired", format!("{text}: {} ({})", self.told, self.follower.revision())),
            _ => status.clone(),
        };
        self.ready.push_back(self.encoder.status("ERROR", &status.to_object()));
        self.is_over = true;
    }

    fn plan_bookmark(&mut self) {
        let now = Instant::now();
        let next = now + BOOKMARKS.mul_f64(rand::rng().random_range(0.9..1.0));
        let last = self.ends.checked_sub(LAST).filter(|last| *last > now);
        self.bookmark.as_mut().reset(last.map_or(next, |last| next.min(last)));
    }
}
