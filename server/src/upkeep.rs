//! What a member does to bound its files. Every member trims the Raft log. A managed one also compacts by size, and
//! rewrites files that hold mostly compacted versions. It proposes nothing but ordinary compactions, so the other members
//! need not be managed.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use proto::{command::command::Op, etcdserverpb::CompactionRequest};
use storage::{Defragmented, host};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(1);
/// Younger history is never compacted for its size: watchers and paginated lists need it.
const HISTORY_AGE_MIN: Duration = Duration::from_secs(30);
/// What the Raft log keeps for followers that lag, and for the backups after a crash.
const LOG_BYTES: u64 = 128 << 20;
/// The default of `--snapshot-catchup-entries`. A higher value raises [`LOG_BYTES`] in proportion.
const CATCH_UP_ENTRIES: u64 = 5000;
/// Less is not worth rewriting the files.
const GARBAGE_BYTES_MIN: u64 = 16 << 20;

/// Raft bounds the log by entries only. A bulk load would leave gigabytes, whose later removal delays the syncs.
pub fn bound_log(ctx: Arc<Context>, catch_up_entries: u64) {
    let bytes = LOG_BYTES.max((LOG_BYTES / CATCH_UP_ENTRIES).saturating_mul(catch_up_entries));
    host::spawn(ctx.shutdown.clone().run_until_cancelled_owned(async move {
        loop {
            // A pace: each trim flushes the store, and only the next one can purge what that has flushed.
            sleep(INTERVAL).await;
            ctx.node.trim_log(bytes).await;
        }
    }));
}

pub fn start(ctx: &Arc<Context>) {
    host::spawn(ctx.shutdown.clone().run_until_cancelled_owned(bound_history(ctx.clone())));
    host::spawn(ctx.shutdown.clone().run_until_cancelled_owned(bound_files(ctx.clone())));
}

async fn bound_history(ctx: Arc<Context>) {
    let mut window = Window::default();
    let history_max = ctx.quota.scale() / 8;
    loop {
        sleep(INTERVAL).await;
        let newest_allowed = window.advance(Instant::now(), ctx.store.revision());
        if ctx.store.usage().is_none_or(|usage| usage.history <= history_max) || !ctx.node.standing().has_leader {
            continue;
        }
        // None is the least.
        let revision = ctx.store.revision_leaving(history_max / 4 * 3).min(newest_allowed);
        let Some(revision) = revision.filter(|revision| *revision > ctx.store.compacted_revision()) else { continue };
        // Another member may be first.
        if let Err(error) = ctx.propose(Op::Compact(CompactionRequest { revision, physical: false })).await
            && ctx.store.compacted_revision() < revision
        {
            tracing::warn!(error = error.message(), "failed to compact the history by size");
        }
    }
}

/// The store's recent revisions, each with a time at which it was current.
#[derive(Default)]
struct Window(VecDeque<(Instant, i64)>);

impl Window {
    /// Notes the current revision, and returns the newest one that is old enough to compact at.
    fn advance(&mut self, now: Instant, revision: i64) -> Option<i64> {
        self.0.push_back((now, revision));
        let old = self.0.partition_point(|(at, _)| now - *at >= HISTORY_AGE_MIN);
        self.0.drain(..old.checked_sub(1)?);
        Some(self.0[0].1)
    }
}

/// RocksDB drops compacted versions only as further writes push them down its levels.
async fn bound_files(ctx: Arc<Context>) {
    let garbage_max = (ctx.quota.scale() / 4).max(GARBAGE_BYTES_MIN);
    let mut compacted_before = None;
    loop {
        sleep(10 * INTERVAL).await;
        let Some(usage) = ctx.store.usage() else { return };
        // Files that stay large are not rewritten again and again.
        if compacted_before.is_some_and(|before| usage.compacted.abs_diff(before) < garbage_max) {
            continue;
        }
        let needed = usage.live + usage.history;
        if ctx.store.size_on_disk().is_ok_and(|size| size as u64 > needed + garbage_max) {
            compacted_before = Some(usage.compacted);
            if let Err(error) = rewrite_files(&ctx).await {
                tracing::warn!(error = error.message(), "failed to free the space of compacted history");
            }
        }
    }
}

async fn rewrite_files(ctx: &Arc<Context>) -> Result<(), Status> {
    let _turn = ctx.defragmenting.lock().await;
    ctx.store.wait_compacted(ctx.store.compacted_revision()).await.map_err(|error| ctx.storage_error(error))?;
    let stop = ctx.shutdown.clone();
    match ctx.blocking(move |store| Ok(store.defragment(|| !stop.is_cancelled())?)).await? {
        Defragmented::Whole | Defragmented::InPart => Ok(()),
        Defragmented::Failed(reason) => Err(Status::unknown(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_history_is_never_offered_for_compaction() {
        let mut window = Window::default();
        let start = Instant::now();
        for second in 0..100_i64 {
            let allowed = window.advance(start + Duration::from_secs(second as u64), 10 * second);
            assert_eq!(allowed, (second >= 30).then_some(10 * (second - 30)));
        }
        assert_eq!(window.0.len(), 31);
    }
}
