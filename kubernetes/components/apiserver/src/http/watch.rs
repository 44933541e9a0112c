//! The body of a watch response.
//!
//! The body is produced as the client reads it. A slow client gets its events later and does not accumulate memory.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures::{FutureExt, future::BoxFuture};
use http::Response;
use http_body_util::BodyExt;
use hyper::body::Frame;
use rand::Rng;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    RequestContext,
    body::{self, Body, BoxError},
    encode::Encoder,
    state::Server,
};
use crate::{
    api::{PeerAddress, Status},
    budget::{self, Budget, FlowId, Pool, Purpose, Reservation},
    catalog::Resource,
    registry::{
        list::ListResult,
        selection::{SelectionPredicate, WatchFilter},
        watch::{End, Event, Kind, WatchReader, end_of},
    },
};

/// The interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// A bookmark is sent this long before the watch times out, for clients that have the same timeout.
const LAST_BOOKMARK_MARGIN: Duration = Duration::from_secs(2);
/// Events are coalesced into chunks of up to this size.
const CHUNK_BYTES: usize = 64 << 10;
/// Initial events of more bytes than this must be read in time, like a list.
const LARGE_BYTES: usize = 512 << 10;

/// Encoded events, each with the revision that a client has reached with it.
type Frames = Vec<(i64, Bytes)>;

/// Where a watch starts.
pub enum Start {
    /// With an `Added` event for each object of the list.
    Everything(Box<ListResult>),
    /// With the first change after this revision.
    After(i64),
}

/// A request extension that aligns the bookmarks of a connection's watches, so that they share one write.
#[derive(Debug, Clone, Copy)]
pub struct BookmarkPhase(Instant);

impl BookmarkPhase {
    /// The phases of connections differ, also if all of them were opened at once.
    pub fn random() -> BookmarkPhase {
        BookmarkPhase(Instant::now() + BOOKMARK_INTERVAL.mul_f64(rand::rng().random_range(0.5..1.5)))
    }

    /// The first time in phase that is at least half an interval after `now`.
    fn next(self, now: Instant) -> Instant {
        let ahead = (now + BOOKMARK_INTERVAL / 2).saturating_duration_since(self.0);
        self.0 + BOOKMARK_INTERVAL * ahead.as_nanos().div_ceil(BOOKMARK_INTERVAL.as_nanos()) as u32
    }
}

/// A response extension of a watch that starts with the current objects.
#[derive(Clone)]
pub struct InitialEvents {
    /// Cancelled when the last of them has been read from the store, or the watch has ended.
    pub sent: CancellationToken,
    pub are_large: bool,
}

/// A response extension of a body that keeps nothing but what it has charged as output.
#[derive(Clone, Copy)]
pub struct CountsItself;

/// The objects that a watch has still to send as `Added` events.
struct Initial {
    listing: Box<ListResult>,
    encoder: Encoder,
    ends_with_bookmark: bool,
    _sent: DropGuard,
}

impl Initial {
    /// Encodes the next page, and returns what remains.
    async fn next(mut self) -> Result<Encoded, Status> {
        let page = self.listing.next_whole().await?.unwrap_or_default();
        budget::offload_for(page.iter().map(|item| self.encoder.cost(&item.value)).sum()).await;
        let revision = self.listing.meta.revision;
        let is_last = self.listing.is_over();
        let frames = page.iter().map(|item| self.encoder.frame(Kind::Added, &item.value, item.revision));
        // The bookmark is encoded last, because only the first table that is encoded gets the columns.
        let bookmark = (is_last && self.ends_with_bookmark).then_some(revision).into_iter();
        let bookmark = bookmark.map(|revision| self.encoder.bookmark(revision, true));
        let frames = frames.chain(bookmark).flatten().map(|frame| (revision, frame)).collect();
        Ok(Encoded { frames, rest: (!is_last).then_some(self) })
    }
}

/// What a watch seldom reads.
struct Terms {
    deadline: Instant,
    pool: Arc<Pool>,
    flow: FlowId,
    /// The charge for the batch that is being encoded or sent, unless it is a single chunk.
    output: Option<Reservation>,
}

/// A page of initial objects and what remains after it, or a batch of later events.
struct Encoded {
    frames: Frames,
    rest: Option<Initial>,
}

/// The frames that are being encoded within a budget.
type Encoding = BoxFuture<'static, Result<Encoded, Status>>;

/// The state of a watch. There can be hundreds of thousands, so it is polled without a future, and what only
/// some of them need is boxed.
struct Stream {
    end: End,
    encoder: Encoder,
    filter: WatchFilter,
    follower: WatchReader,
    /// `None` if the client wants no bookmarks.
    bookmarks: Option<BookmarkPhase>,
    /// Nothing else is sent until this is done.
    encoding: Option<Encoding>,
    ready: VecDeque<Bytes>,
    terms: Box<Terms>,
    /// Fires for the next bookmark, or at the deadline.
    timer: Pin<Box<Sleep>>,
    sent_revision: i64,
    is_over: bool,
}

/// Builds the response to a watch that ends after `within`. That of a remote client also ends when the server is cut
/// off.
pub fn response(
    server: &Server,
    encoder: Encoder,
    selection: SelectionPredicate,
    prefix: String,
    (start, bookmarks, within): (Start, bool, Duration),
    resource: &Resource,
    context: &RequestContext,
) -> Response<Body> {
    let registry = &server.registry;
    let request = &context.parts.extensions;
    let mut response = body::response(200, &encoder.accepted.content_type(true), Bytes::new());
    response.extensions_mut().insert(CountsItself);
    let revision = match &start {
        Start::Everything(listing) => listing.meta.revision,
        Start::After(revision) => *revision,
    };
    let flow = server.pool.flow_of(&context.user, &context.target.info.namespace);
    let deadline = Instant::now() + within;
    let mut state = Stream {
        end: end_of(registry, resource, request.get::<PeerAddress>().is_some()),
        encoder,
        follower: registry.follow(resource, selection.topic(resource, &prefix), revision),
        filter: selection.into_filter(resource, prefix),
        bookmarks: bookmarks.then(|| request.get().copied().unwrap_or_else(BookmarkPhase::random)),
        encoding: None,
        ready: VecDeque::new(),
        terms: Box::new(Terms { deadline, pool: server.pool.clone(), flow, output: None }),
        timer: Box::pin(sleep_until(deadline)),
        sent_revision: revision,
        is_over: false,
    };
    if let Start::Everything(listing) = start {
        let sent = CancellationToken::new();
        let bytes = listing.bytes();
        state.charge(bytes);
        response.extensions_mut().insert(InitialEvents { sent: sent.clone(), are_large: bytes > LARGE_BYTES });
        let initial = Initial {
            listing,
            encoder: state.encoder.clone(),
            ends_with_bookmark: bookmarks,
            _sent: sent.drop_guard(),
        };
        state.encode(initial.next().boxed());
    }
    state.schedule_bookmark();
    response.map(|_| state.boxed_unsync())
}

impl hyper::body::Body for Stream {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        loop {
            if let Some(bytes) = self.take() {
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }
            if self.is_over {
                return Poll::Ready(None);
            }
            ready!(self.poll_advance(cx));
        }
    }
}

impl Stream {
    /// Waits for the next initial page, bookmark or events, and queues their frames, or for the end.
    fn poll_advance(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(encoding) = &mut self.encoding {
            let encoded = ready!(encoding.poll_unpin(cx));
            self.encoding = None;
            match encoded {
                Ok(Encoded { frames, rest }) => {
                    self.enqueue_frames(frames);
                    if let Some(rest) = rest {
                        self.charge(self.ready.iter().map(Bytes::len).sum::<usize>().max(rest.listing.bytes()));
                        self.encode(rest.next().boxed());
                    }
                }
                Err(status) => self.fail(&status),
            }
            return Poll::Ready(());
        }
        self.ready.shrink_to_fit();
        self.terms.output = None;
        if self.end.poll_unpin(cx).is_ready() {
            self.is_over = true;
        } else if self.timer.poll_unpin(cx).is_ready() {
            self.on_timer();
        } else {
            ready!(self.terms.pool.account.poll_output_room(self.terms.flow, cx));
            match ready!(self.follower.poll_next(cx)) {
                Ok(events) => self.enqueue(events),
                Err(status) => self.fail(&status),
            }
        }
        Poll::Ready(())
    }

    /// A watch also ends with a bookmark. In a busy cluster the one before may already have left the hub's buffer, and
    /// each client that resumes from it would read the store's history.
    fn on_timer(&mut self) {
        self.is_over = self.timer.deadline() >= self.terms.deadline;
        self.schedule_bookmark();
        let revision = self.follower.revision();
        if self.bookmarks.is_some() && revision > self.sent_revision {
            self.sent_revision = revision;
            self.ready.extend(self.encoder.bookmark(revision, false));
        }
    }

    /// Takes queued frames as one chunk.
    fn take(&mut self) -> Option<Bytes> {
        if self.ready.len() < 2 {
            return self.ready.pop_front();
        }
        let mut count = 0;
        let mut bytes = 0;
        while let Some(next) = self.ready.get(count).filter(|next| bytes + next.len() <= CHUNK_BYTES) {
            (count, bytes) = (count + 1, bytes + next.len());
        }
        if count < 2 {
            return self.ready.pop_front();
        }
        let mut chunk = BytesMut::with_capacity(bytes);
        self.ready.drain(..count).for_each(|bytes| chunk.extend_from_slice(&bytes));
        Some(chunk.freeze())
    }

    /// Each step has a new budget, so that a long watch does not stay on the pool.
    fn encode(&mut self, work: Encoding) {
        let budget = Budget::new(&self.terms.pool, self.terms.flow, Purpose::Read);
        self.encoding = Some(Box::pin(async move { budget.run_for_body(work).await? }));
    }

    fn charge(&mut self, bytes: usize) {
        let Terms { pool, flow, output, .. } = &mut *self.terms;
        *output = (bytes > CHUNK_BYTES).then(|| pool.account.charge((*flow, Purpose::Output), bytes));
    }

    fn enqueue_frames(&mut self, frames: Frames) {
        self.charge(frames.iter().map(|(_, frame)| frame.len()).sum());
        for (revision, frame) in frames {
            self.sent_revision = revision;
            self.ready.push_back(frame);
        }
    }

    /// A batch is encoded on the pool if it has a large object that must be converted. Small ones stay on this thread,
    /// however many they are, because all watchers share their frames.
    fn enqueue(&mut self, events: Vec<Arc<Event>>) {
        let events = events.into_iter().filter_map(|event| Some((self.filter.event_kind(&event)?, event)));
        let events: Vec<(Kind, Arc<Event>)> = events.collect();
        let is_costly = |value: &Bytes| value.len() > budget::SHARED_BYTES_MAX && self.encoder.cost(value) > 0;
        if !events.iter().any(|(kind, event)| event.value(*kind).is_some_and(is_costly)) {
            return self.enqueue_frames(frames(&self.encoder, &events));
        }
        self.charge(events.iter().map(|(_, event)| event.bytes()).sum());
        let encoder = self.encoder.clone();
        self.encode(Box::pin(async move {
            budget::offload().await;
            Ok(Encoded { frames: frames(&encoder, &events), rest: None })
        }));
    }

    fn fail(&mut self, status: &Status) {
        let text = "too old resource version";
        let status = match status.code {
            410 => {
                Status::new(410, "Expired", format!("{text}: {} ({})", self.sent_revision, self.follower.revision()))
            }
            _ => status.clone(),
        };
        self.ready.push_back(self.encoder.status("ERROR", &status.to_object()));
        self.is_over = true;
    }

    fn schedule_bookmark(&mut self) {
        let Some(phase) = self.bookmarks else { return };
        let now = Instant::now();
        let last = self.terms.deadline.checked_sub(LAST_BOOKMARK_MARGIN).filter(|last| *last > now);
        self.timer.as_mut().reset(phase.next(now).min(last.unwrap_or(self.terms.deadline)));
    }
}

fn frames(encoder: &Encoder, events: &[(Kind, Arc<Event>)]) -> Frames {
    events.iter().filter_map(|(kind, event)| Some((event.revision, encoder.event(event, *kind)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_watch_fits_a_block_of_256_bytes() {
        assert!(size_of::<Stream>() <= 256, "{}", size_of::<Stream>());
    }

    #[test]
    fn bookmarks_of_one_connection_coincide() {
        let phase = BookmarkPhase::random();
        let now = Instant::now();
        let second = Duration::from_secs(1);
        for began in (0..200).map(|seconds| now + seconds * second) {
            let first = phase.next(began);
            assert!((began + 30 * second..=began + 90 * second).contains(&first));
            assert_eq!((first - phase.0).as_nanos() % BOOKMARK_INTERVAL.as_nanos(), 0);
            assert_eq!(phase.next(first + second), first + BOOKMARK_INTERVAL);
        }
    }
}
