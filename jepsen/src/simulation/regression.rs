//! Scenarios that need a crash or a delay at an exact point.
//!
//! etcd's robustness suite (`tests/robustness/scenarios`) gets there with failpoints that are compiled into the server.
//! Here one simulated member is brought to the point from outside: time is simulated, so a slow sync, the pause between
//! two steps of a compaction or a full stream holds it there for as long as the scenario wants.

mod crashes;
mod leases;
mod single;
mod watches;

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result};
use tokio::time::timeout;

use self::single::Single;
use super::{entropy, member::End};

/// Simulated.
const TIME_LIMIT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// A crash before entries are written to the log loses no acknowledged put (etcd #14370)
    CrashBeforeLogWrite,
    /// A crash before a defragmentation's first copy leaves the revision and the hash (etcd #14685)
    CrashBeforeDefragmentCopy,
    /// A watch whose stream is blocked gets every event, or is told that they are compacted (etcd #17529)
    StarvedWatch,
    /// A crash after any step of a compaction at a delete leaves the revision (etcd #17780)
    RevisionAfterCompactionCrash,
    /// A watch whose stream is blocked gets the delete at which the store is compacted meanwhile (etcd #18089)
    StarvedWatchAtCompaction,
    /// After a crash in a compaction at a delete, a watch from that revision gets the delete (etcd #19179)
    WatchAfterCompactionCrash,
    /// A lease that is granted again while its predecessor expires lives on
    LeaseGrantedAgain,
}

impl Scenario {
    /// Runs on a new member whose store stands below `folder`. Not within a runtime.
    ///
    /// # Errors
    /// When the member breaks the promise, or the scenario did not reach its point.
    pub fn run(self, folder: &Path) -> Result<()> {
        entropy::seed(1);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        runtime.block_on(async {
            let mut single = Single::start(folder).await?;
            let outcome = timeout(TIME_LIMIT, self.play(&mut single)).await;
            single.member.end(End::Kill).await?;
            outcome.context("the scenario does not end")?
        })
    }

    async fn play(self, single: &mut Single) -> Result<()> {
        match self {
            Scenario::CrashBeforeLogWrite => crashes::before_log_write(single).await,
            Scenario::CrashBeforeDefragmentCopy => crashes::before_defragment_copy(single).await,
            Scenario::StarvedWatch => watches::starved(single).await,
            Scenario::RevisionAfterCompactionCrash => crashes::revision_after_compaction(single).await,
            Scenario::StarvedWatchAtCompaction => watches::starved_at_compaction(single).await,
            Scenario::WatchAfterCompactionCrash => crashes::watch_after_compaction(single).await,
            Scenario::LeaseGrantedAgain => leases::granted_again(single).await,
        }
    }
}
