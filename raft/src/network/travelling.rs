//! Snapshots on their way to members, for each of which the log stays.
//!
//! Who gets a snapshot needs all that came after it next. The way may take longer than what is usually kept of the log
//! lasts: then the member would need another snapshot, for ever. So nothing is let go from before the snapshot is made
//! until the member has caught up, or does not go on any more.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{Instant, timeout_at};

use super::client::Metrics;
use crate::types::position_of;

/// How many there are. Clones share it.
#[derive(Clone, Default)]
pub struct Travelling(Arc<AtomicUsize>);

/// One of them.
pub struct Journey(Arc<AtomicUsize>);

impl Travelling {
    /// From now on there is one more, until what is returned is dropped.
    pub fn begin(&self) -> Journey {
        self.0.fetch_add(1, SeqCst);
        Journey(self.0.clone())
    }

    pub fn is_any(&self) -> bool {
        self.0.load(SeqCst) > 0
    }
}

impl Drop for Journey {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Journey {
    /// Ends when `member` has, within an election timeout, all that was in the log when it began; or has taken nothing in
    /// for `silence_max`; or is not led by this one any more.
    pub(crate) async fn end_in_step(
        self,
        mut metrics: Metrics,
        member: u64,
        election_timeout: Duration,
        silence_max: Duration,
    ) {
        let position = |metrics: &mut Metrics| {
            let now = metrics.borrow_and_update();
            let has = position_of(now.replication.as_ref()?.get(&member)?.as_ref());
            Some((has, now.last_log_index.map_or(0, |index| index + 1)))
        };
        let Some((mut has, mut goal)) = position(&mut metrics) else { return };
        let mut began = Instant::now();
        let mut progressed = Instant::now();
        while let Ok(Ok(())) = timeout_at(progressed + silence_max, metrics.changed()).await {
            let Some((has_now, last)) = position(&mut metrics) else { return };
            if has_now > has {
                (has, progressed) = (has_now, Instant::now());
            }
            if has >= goal {
                if began.elapsed() < election_timeout {
                    return;
                }
                (goal, began) = (last, Instant::now());
            }
        }
    }
}
