//! Notices that this member's log or tables take no more writes, and moves leadership away from it.
//!
//! A leader sends heartbeats and entries without waiting for its own disk, so Raft sees nothing wrong when that hangs. But
//! it answers a proposal only when it has logged and applied the entry: all writes would stop, for ever. etcd's leader
//! falls silent when its log hangs, because one loop both syncs and sends. Here it hands over, and only when a majority
//! has applied what it waits for: disks that are slow on all members, or that stall together, cause no election.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use proto::MemberId;
use tokio::{
    sync::watch,
    time::{MissedTickBehavior, interval},
};

use crate::{
    handover::Handover,
    leader_contact::TICKS_PER_TIMEOUT,
    log::{WeakLog, Writing},
    network::client::Peers,
    status::Leadership,
    types::{Raft, position},
};

/// For how long a majority may be past the write that the leader waits for. etcd elects another leader after one to two
/// election timeouts. Ticks are counted instead of time, so that a pause of the whole process is no stall.
const BEHIND_TICKS_MAX: u32 = 3 * TICKS_PER_TIMEOUT / 2;

/// What the monitor has found. Each flag lasts until the write ends.
#[derive(Default)]
pub struct Stall {
    pub is_hung: AtomicBool,
    /// A majority applied an election timeout ago what this member is still writing.
    pub is_behind: AtomicBool,
    /// It has been behind for too long to lead, and nobody should wait for its answers.
    pub has_resigned: watch::Sender<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Log(Writing),
    /// A batch that ends at this position.
    Tables(u64),
}

impl Write {
    fn position(self) -> u64 {
        match self {
            Write::Log(writing) => position(writing.first_unwritten),
            Write::Tables(last) => last,
        }
    }
}

pub struct Monitor {
    pub raft: Raft,
    pub log: WeakLog,
    /// The last position of the batch that is being applied, or 0.
    pub applying: Arc<AtomicU64>,
    pub peers: Peers,
    pub leadership: Leadership,
    pub election_timeout: Duration,
    /// A write that takes longer than this hangs.
    pub write_max: Duration,
    pub stall: Arc<Stall>,
}

impl Monitor {
    /// Ends with Raft.
    pub async fn run(self) {
        let tick = self.election_timeout / TICKS_PER_TIMEOUT;
        let mut ticks = interval(tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut watched = None;
        let mut waited_ticks = 0;
        let mut behind_ticks = 0;
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            ticks.tick().await;
            let applying = Some(self.applying.load(Ordering::Relaxed)).filter(|last| *last > 0);
            let writes = [applying.map(Write::Tables), self.log.writing().map(Write::Log)];
            let Some(stalled) = watched.filter(|write| writes.contains(&Some(*write))) else {
                (watched, waited_ticks, behind_ticks) = (writes[0].or(writes[1]), 0, 0);
                self.clear();
                continue;
            };
            waited_ticks += 1;
            if tick * waited_ticks >= self.write_max && !self.stall.is_hung.swap(true, Ordering::Relaxed) {
                let files = if matches!(stalled, Write::Log(_)) { "log" } else { "tables" };
                tracing::error!(files, waited = ?self.write_max, "a write to the disk hangs");
            }
            let successor = self.successor(stalled, tick).await;
            // A late answer does not undo what the majority has applied.
            behind_ticks += u32::from(successor.is_some() || behind_ticks > 0);
            self.stall.is_behind.store(behind_ticks >= TICKS_PER_TIMEOUT, Ordering::Relaxed);
            if let Some(successor) = successor.filter(|_| behind_ticks >= BEHIND_TICKS_MAX) {
                self.resign(successor).await;
            }
        }
    }

    fn clear(&self) {
        self.stall.is_behind.store(false, Ordering::Relaxed);
        self.stall.has_resigned.send_if_modified(std::mem::take);
        if self.stall.is_hung.swap(false, Ordering::Relaxed) {
            tracing::info!("the disk is written again");
        }
    }

    /// If a majority has applied what this member is writing: the one of them that has most. No smaller group could elect
    /// a leader, since this member may be unable to write down a vote.
    async fn successor(&self, stalled: Write, limit: Duration) -> Option<u64> {
        let stored = self.raft.metrics().borrow_watched().membership_config.clone();
        let membership = stored.membership();
        let own = self.leadership.member();
        let questions: Vec<_> = (membership.voter_ids().filter(|id| *id != own))
            .filter_map(|id| Some((id, membership.get_node(&id)?)))
            .map(|(id, peer)| async move { Some((self.peers.applied_by(id, peer, limit).await?, id)) })
            .collect();
        let answers = join_all(questions).await;
        let ahead: Vec<(u64, u64)> =
            answers.into_iter().flatten().filter(|(applied, _)| *applied >= stalled.position()).collect();
        ahead.iter().max().filter(|_| 2 * ahead.len() > membership.voter_ids().count()).map(|(_, id)| *id)
    }

    async fn resign(&self, successor: u64) {
        // A member that has just lost an election has forwarded proposals waiting too.
        self.stall.has_resigned.send_replace(true);
        if !self.leadership.standing().is_leader {
            return;
        }
        tracing::warn!("this member's disk does not take what a majority has synced: handing leadership over");
        let Self { raft, peers, leadership, election_timeout, .. } = self;
        let handover =
            Handover { member: leadership.member(), raft, peers, leadership, election_timeout: *election_timeout };
        // As long as the log hangs, this member cannot note the new leader either.
        if let Err(error) = handover.carry_out(Some(MemberId(successor))).await {
            tracing::debug!(%error, "the handover was not confirmed");
        }
    }
}
