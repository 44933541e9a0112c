//! The events below a hub's floor, for readers that are slow or that resume after a restart of the server.
//!
//! History is read from the store in segments, one at a time. Recently used segments are cached, so that thousands of
//! readers that resume at about the same revision cause a few reads.

use std::{sync::Arc, time::Duration};

use host::backoff::Backoff;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{Source, log::Log};
use crate::{
    api::Status,
    metrics::steps,
    storage::{expired, resource_at},
};

/// The size of the cache, in full segments.
const FULL_SEGMENTS_MAX: usize = 12;
const SEGMENTS_MAX: usize = 64;
/// How long an unused segment is cached.
const RETENTION: Duration = Duration::from_secs(30);
/// etcd ignores a progress request while the watch reads history, so the request is repeated with backoff.
const PROGRESS_RETRY_MIN: Duration = Duration::from_millis(25);
const PROGRESS_RETRY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct History {
    cache: Mutex<Cache>,
    /// Held during a read from the store.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Cache {
    /// The segments, with the time of their last use.
    segments: Vec<(Arc<Log>, Instant)>,
    /// The store has compacted the events after each revision below this one.
    oldest: i64,
}

impl History {
    /// A cached segment that continues after `revision`.
    pub fn find(&self, revision: i64) -> Option<Arc<Log>> {
        let mut cache = self.cache.lock();
        let (segment, used) =
            cache.segments.iter_mut().find(|(it, _)| (it.floor()..it.reached()).contains(&revision))?;
        *used = Instant::now();
        Some(segment.clone())
    }

    /// A segment that continues after `revision`, from the cache or the store. `floor` and `readers` are the
    /// hub's.
    pub async fn fetch(&self, source: &Source, revision: i64, floor: i64, readers: usize) -> Result<Arc<Log>, Status> {
        // Without progress notifications a read lasts until the next event, and must not hold up the others.
        let _turn = if source.is_progress_reliable() { Some(self.turn.lock().await) } else { None };
        if let Some(segment) = self.find(revision) {
            return Ok(segment);
        }
        let until = {
            let cache = self.cache.lock();
            if revision < cache.oldest {
                return Err(expired());
            }
            cache.segments.iter().map(|(it, _)| it.floor()).filter(|start| *start > revision).fold(floor, i64::min)
        };
        // The read is boxed because most of the tasks that wait for the turn never get here.
        let segment = Box::pin(read(source, revision, until)).await.map(Arc::new);
        let mut cache = self.cache.lock();
        match &segment {
            Ok(segment) => cache.insert(segment.clone(), source.buffer_bytes, readers),
            Err(status) if status.code == 410 => cache.oldest = cache.oldest.max(revision + 1),
            Err(_) => {}
        }
        segment
    }

    /// Drops the segments that have not been used recently.
    pub fn trim(&self) {
        self.cache.lock().segments.retain(|(_, used)| used.elapsed() < RETENTION);
    }

    #[cfg(all(test, feature = "system-tests"))]
    pub fn segments(&self) -> usize {
        self.cache.lock().segments.len()
    }
}

impl Cache {
    /// Makes room by evicting the least recently used segments. At most one full segment for each reader is kept: an
    /// informer that catches up after a burst would otherwise fill the cache with segments that nobody reads again.
    fn insert(&mut self, segment: Arc<Log>, full_bytes: usize, readers: usize) {
        self.segments.sort_by_key(|(_, used)| std::cmp::Reverse(*used));
        self.segments.truncate(SEGMENTS_MAX - 1);
        let is_full = |segment: &Log| segment.bytes() >= full_bytes;
        let mut bytes = segment.bytes();
        let mut full = usize::from(is_full(&segment));
        self.segments.retain(|(older, _)| {
            bytes += older.bytes();
            full += usize::from(is_full(older));
            bytes <= FULL_SEGMENTS_MAX * full_bytes && (full <= readers || !is_full(older))
        });
        self.segments.push((segment, Instant::now()));
    }
}

/// Reads the events after `revision`, until the segment is full or has reached `until`.
async fn read(source: &Source, revision: i64, until: i64) -> Result<Log, Status> {
    steps::history_read(resource_at(source.storage.path(source.prefix.as_bytes())));
    let mut watcher = source.storage.watch_history(&source.prefix, revision).await?;
    let mut segment = Log::after(revision);
    let mut backoff = Backoff::new(PROGRESS_RETRY_MIN, PROGRESS_RETRY_MAX);
    source.request_progress(&mut watcher);
    loop {
        let Ok(response) = timeout(backoff.next_delay(), watcher.next()).await else {
            source.request_progress(&mut watcher);
            continue;
        };
        segment.append(source.batch(response?));
        backoff.reset();
        // Without progress notifications, nothing tells whether another response will follow.
        let is_enough = segment.bytes() >= source.buffer_bytes || !source.is_progress_reliable();
        if segment.reached() >= until || is_enough && segment.reached() > revision {
            return Ok(segment);
        }
    }
}

#[cfg(test)]
mod tests {
    use client::mvccpb;

    use super::{
        super::{
            Event, Topic,
            log::{Batch, Entry},
        },
        *,
    };

    fn segment(floor: i64) -> Arc<Log> {
        let event = Arc::new(Event::from(mvccpb::Event::default()));
        let revision = floor + 1;
        let entry = Entry { revision, topics: [Topic::ALL; 5], received: Instant::now(), event };
        let mut segment = Log::after(floor);
        segment.append(Batch { entries: vec![entry], revision });
        Arc::new(segment)
    }

    #[test]
    fn the_cache_has_a_full_segment_for_each_reader_up_to_its_size() {
        // A full segment usually exceeds its nominal size.
        let full_bytes = segment(0).bytes() - 1;
        for (readers, expected) in [(1, 1), (3, 3), (5000, FULL_SEGMENTS_MAX - 1)] {
            let mut cache = Cache::default();
            (0..40).for_each(|floor| cache.insert(segment(floor), full_bytes, readers));
            assert_eq!(cache.segments.len(), expected, "{readers} readers");
        }
    }
}
