//! Crashes in the log's write, in a defragmentation and in a compaction.

use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures::{FutureExt as _, future::join_all};
use tokio::time::{Instant, sleep, timeout_at};

use super::single::Single;
use crate::simulation::member::End;

const VALUE: Bytes = Bytes::from_static(b"value");
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// Puts begin one after the other at this interval, the last just before the crash.
const PUT_INTERVAL: Duration = Duration::from_millis(10);
const PUTS: u32 = 55;
/// Keys that are created and deleted before a compaction: it takes several steps to remove their versions.
const DELETED_KEYS: u32 = 15;
/// The pause between two steps of a simulated member's compaction.
const STEP: Duration = Duration::from_millis(20);
const STEPS_MAX: u32 = 30;

/// While the log waits for a sync, the entries that come are queued and not written. etcd: `raftBeforeSave=panic`.
pub async fn before_log_write(single: &mut Single) -> Result<()> {
    single.set_sync_time(SLOW_SYNC);
    for end in [End::Kill, End::PowerCut] {
        let client = &*single;
        let crash_at = Instant::now() + PUTS * PUT_INTERVAL;
        let puts = (0..PUTS).map(|number| async move {
            // A delay in simulated time, which spreads the puts over several syncs.
            sleep(number * PUT_INTERVAL).await;
            let key = format!("{end:?}-{number}");
            // The time of the crash: what is not answered by then never is.
            let answer = timeout_at(crash_at, client.put(&key, VALUE)).await;
            matches!(answer, Ok(Ok(_))).then_some(key)
        });
        let acknowledged: Vec<String> = join_all(puts).await.into_iter().flatten().collect();
        single.crash_and_restart(end).await?;
        for key in &acknowledged {
            ensure!(single.has(key).await?, "acknowledged puts are lost, the first of them {key}");
        }
        let count = acknowledged.len();
        ensure!(
            (1..PUTS as usize).contains(&count),
            "{count} of {PUTS} puts were answered: the crash missed its point"
        );
    }
    Ok(())
}

/// A defragmentation flushes the store and then rewrites its files. etcd: `defragBeforeCopy=panic`.
pub async fn before_defragment_copy(single: &mut Single) -> Result<()> {
    let state = |single: &Single| -> Result<(i64, u32)> {
        let hash = single.store()?.hash_kv(0).map_err(|error| anyhow!("{error:?}"))?;
        Ok((hash.revision, hash.hash))
    };
    for end in [End::Kill, End::PowerCut] {
        for number in 0..PUTS {
            single.put(&format!("k{number}"), VALUE).await?;
        }
        let before = state(single)?;
        single.on_store(|store| store.defragment(|| false)).await??;
        single.crash_and_restart(end).await?;
        let after = state(single)?;
        ensure!(after == before, "the store was at revision and hash {before:?}, and is at {after:?}");
    }
    Ok(())
}

pub async fn revision_after_compaction(single: &mut Single) -> Result<()> {
    after_each_compaction_step(single, async |single: &Single, deleted: i64| {
        let revision = single.revision().await?;
        ensure!(revision == deleted, "the store was at revision {deleted}, and is at {revision}");
        Ok(())
    })
    .await
}

pub async fn watch_after_compaction(single: &mut Single) -> Result<()> {
    after_each_compaction_step(single, async |single: &Single, deleted: i64| {
        single.watch(b"k", deleted).await?.expect_delete(b'k', deleted).await
    })
    .await
}

/// Compacts at a delete that is the newest revision and crashes: after the first step, after the second, and so on
/// until the compaction finishes first. `check` gets the restarted member, which has finished the compaction, and the
/// delete's revision. etcd: `compactBeforeSetFinishedCompact=panic`.
async fn after_each_compaction_step(
    single: &mut Single,
    check: impl AsyncFn(&Single, i64) -> Result<()>,
) -> Result<()> {
    single.put("living", VALUE).await?;
    for step in 0..STEPS_MAX {
        let mut deleted = 0;
        for number in 0..DELETED_KEYS {
            let key = format!("k{number}");
            single.put(&key, VALUE).await?;
            deleted = single.delete(&key).await?;
        }
        single.compact(deleted).await?;
        // A delay in simulated time: steps are not announced, but come at this interval.
        sleep(step * STEP).await;
        let was_finished = single.store()?.wait_compacted(deleted).now_or_never().is_some();
        // Without a flush the crash would undo the steps, and the log would be applied again.
        single.on_store(|store| store.flush()).await??;
        single.crash_and_restart(End::Kill).await?;
        single.store()?.wait_compacted(deleted).await?;
        check(single, deleted).await?;
        if was_finished {
            ensure!(step > 1, "the compaction was finished after {step} pauses: the crashes missed their point");
            return Ok(());
        }
    }
    bail!("the compaction does not finish in {STEPS_MAX} steps")
}
