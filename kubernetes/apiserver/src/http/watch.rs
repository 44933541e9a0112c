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
use futures::{
    FutureExt, StreamExt,
    stream::{BoxStream, try_unfold},
};
use http::{Extensions, Response};
use http_body_util::BodyExt;
use hyper::body::Frame;
use rand::Rng;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{
    body::{self, Body, BoxError},
    encode::Encoder,
};
use crate::{
    api::{PeerAddress, Status},
    catalog::Resource,
    registry::{
        Registry,
        selection::{SelectionPredicate, WatchFilter},
        watch::{End, Event, Kind, WatchReader, end_of},
    },
    storage::{Cursor, Stored},
};

/// The interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// A bookmark is sent this long before the watch times out, for clients that have the same timeout.
const LAST_BOOKMARK_MARGIN: Duration = Duration::from_secs(2);
/// Events are coalesced into chunks of up to this size. Events queued beyond it stay shared with other watchers.
const CHUNK_BYTES: usize = 64 << 10;

/// Where a watch starts.
pub enum Start {
    /// With an `Added` event for each object at the cursor's revision: those of its first page, and the rest.
    Everything(Vec<Stored>, Box<Cursor>),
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
}

/// The pages of initial objects, each with whether it is the last.
type InitialPages = BoxStream<'static, Result<(Vec<Stored>, bool), Status>>;

/// Dropping the stream cancels `sent`.
fn initial_pages(first: Vec<Stored>, cursor: Box<Cursor>, sent: DropGuard) -> InitialPages {
    let pages = try_unfold((Some(first), cursor, sent), |(first, mut cursor, sent)| async move {
        let page = match first {
            Some(first) => first,
            None => cursor.next().await?,
        };
        Ok(Some(((page, cursor.is_over()), (None, cursor, sent))))
    });
    pages.boxed()
}

/// The state of a watch. There can be hundreds of thousands, so it is polled without a future, and what only
/// some of them need is boxed.
struct Stream {
    end: End,
    encoder: Encoder,
    filter: WatchFilter,
    follower: WatchReader,
    /// `None` if the client wants no bookmarks.
    bookmarks: Option<BookmarkPhase>,
    initial: Option<InitialPages>,
    ready: VecDeque<Bytes>,
    deadline: Instant,
    /// Fires for the next bookmark, or at the deadline.
    timer: Pin<Box<Sleep>>,
    sent_revision: i64,
    is_over: bool,
}

/// Builds the response to a watch that ends after `within`. That of a remote client also ends when the server is cut
/// off.
pub fn response(
    registry: &Arc<Registry>,
    encoder: Encoder,
    selection: SelectionPredicate,
    prefix: String,
    (start, bookmarks, within): (Start, bool, Duration),
    resource: &Resource,
    request: &Extensions,
) -> Response<Body> {
    let mut response = body::response(200, &encoder.accepted.content_type(true), Bytes::new());
    let (revision, initial) = match start {
        Start::Everything(first, cursor) => {
            let sent = CancellationToken::new();
            response.extensions_mut().insert(InitialEvents { sent: sent.clone() });
            (cursor.revision(), Some(initial_pages(first, cursor, sent.drop_guard())))
        }
        Start::After(revision) => (revision, None),
    };
    let deadline = Instant::now() + within;
    let mut state = Stream {
        end: end_of(registry, resource, request.get::<PeerAddress>().is_some()),
        encoder,
        follower: registry.follow(resource, selection.topic(resource, &prefix), revision),
        filter: selection.into_filter(resource, prefix),
        bookmarks: bookmarks.then(|| request.get().copied().unwrap_or_else(BookmarkPhase::random)),
        initial,
        ready: VecDeque::new(),
        deadline,
        timer: Box::pin(sleep_until(deadline)),
        sent_revision: revision,
        is_over: false,
    };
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
        if let Some(initial) = &mut self.initial {
            match ready!(initial.poll_next_unpin(cx)).expect("the pages are dropped after the last or an error") {
                Ok((page, is_last)) => self.enqueue_initial(page, is_last),
                Err(status) => self.fail(&status),
            }
            return Poll::Ready(());
        }
        self.ready.shrink_to_fit();
        if self.end.poll_unpin(cx).is_ready() {
            self.is_over = true;
        } else if self.timer.poll_unpin(cx).is_ready() {
            self.on_timer();
        } else {
            match ready!(self.follower.poll_next(cx)) {
                Ok(events) => self.enqueue(&events),
                Err(status) => self.fail(&status),
            }
        }
        Poll::Ready(())
    }

    /// A watch also ends with a bookmark. In a busy cluster the one before may already have left the hub's buffer, and
    /// each client that resumes from it would read the store's history.
    fn on_timer(&mut self) {
        self.is_over = self.timer.deadline() >= self.deadline;
        self.schedule_bookmark();
        let revision = self.follower.revision();
        if self.bookmarks.is_some() && revision > self.sent_revision {
            self.sent_revision = revision;
            self.ready.extend(self.encoder.bookmark(revision, false));
        }
    }

    /// Takes queued frames as one chunk.
    fn take(&mut self) -> Option<Bytes> {
        let (mut count, mut bytes) = (0, 0);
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

    fn enqueue_initial(&mut self, page: Vec<Stored>, is_last: bool) {
        for item in page {
            if self.filter.matches_stored(&item) {
                self.ready.extend(self.encoder.frame(Kind::Added, &item.value, item.revision));
            }
        }
        if is_last {
            self.initial = None;
            if self.bookmarks.is_some() {
                self.ready.extend(self.encoder.bookmark(self.sent_revision, true));
            }
        }
    }

    fn enqueue(&mut self, events: &[Arc<Event>]) {
        for event in events {
            if let Some(bytes) = self.filter.event_kind(event).and_then(|kind| self.encoder.event(event, kind)) {
                self.sent_revision = event.revision;
                self.ready.push_back(bytes);
            }
        }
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
        (self.initial, self.is_over) = (None, true);
    }

    fn schedule_bookmark(&mut self) {
        let Some(phase) = self.bookmarks else { return };
        let now = Instant::now();
        let last = self.deadline.checked_sub(LAST_BOOKMARK_MARGIN).filter(|last| *last > now);
        self.timer.as_mut().reset(phase.next(now).min(last.unwrap_or(self.deadline)));
    }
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
        let (phase, now, second) = (BookmarkPhase::random(), Instant::now(), Duration::from_secs(1));
        for began in (0..200).map(|seconds| now + seconds * second) {
            let first = phase.next(began);
            assert!((began + 30 * second..=began + 90 * second).contains(&first));
            assert_eq!((first - phase.0).as_nanos() % BOOKMARK_INTERVAL.as_nanos(), 0);
            assert_eq!(phase.next(first + second), first + BOOKMARK_INTERVAL);
        }
    }
}
