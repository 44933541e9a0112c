//! How often keys are written. The store's history has the writes but not their times, so the member marks its revision
//! each second, and the events between two marks are counted when the page asks.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use proto::KeyRange;
use storage::{ReadError, Store, host};
use tokio::time::{MissedTickBehavior, interval};

use super::Console;

const EVERY: Duration = Duration::from_secs(1);
/// A rate is the average of ten seconds.
const MARKS_KEPT: usize = 11;
/// If reading the events takes longer, the rate is that of fewer seconds.
const READ_TIME_MAX: Duration = Duration::from_millis(500);
const PART_BYTES: usize = 512 * 1024;

/// The cluster's revision at a moment.
#[derive(Clone, Copy)]
struct Mark {
    at: Instant,
    revision: i64,
}

/// The latest marks, oldest first.
#[derive(Default)]
pub struct Marks(Mutex<VecDeque<Mark>>);

/// Sets marks until it is dropped.
pub async fn record(console: Arc<Console>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        // A member that is catching up applies old writes, which are no part of the present rate.
        let is_current = console.ctx.node.read_index().await.is_ok();
        let mut marks = console.marks.0.lock();
        if !is_current {
            marks.clear();
            continue;
        }
        if marks.len() == MARKS_KEPT {
            marks.pop_front();
        }
        marks.push_back(Mark { at: host::now(), revision: console.ctx.store.revision() });
    }
}

impl Marks {
    /// Calls `written` with the key of each recent put and delete in `range`, and returns the time that they span. It is
    /// zero if there are no two marks yet, or if the events are compacted.
    pub fn each_write(
        &self,
        store: &Store,
        range: &KeyRange,
        mut written: impl FnMut(&[u8]),
    ) -> Result<Duration, ReadError> {
        let marks: Vec<Mark> = self.0.lock().iter().copied().collect();
        let began = Instant::now();
        let mut span = Duration::ZERO;
        for (older, newer) in marks.iter().zip(marks.iter().skip(1)).rev() {
            if older.revision < store.compacted_revision() {
                break;
            }
            let mut next = older.revision + 1;
            while next <= newer.revision {
                if began.elapsed() > READ_TIME_MAX {
                    let share_read = (next - 1 - older.revision) as f64 / (newer.revision - older.revision) as f64;
                    return Ok(span + (newer.at - older.at).mul_f64(share_read));
                }
                let (events, rest) = store.events(range, next, newer.revision, PART_BYTES)?;
                for event in events {
                    written(&event.kv.key);
                }
                next = rest;
            }
            span += newer.at - older.at;
        }
        Ok(span)
    }
}
