//! Notices that this member's log takes no more writes, and moves leadership away from it.
//!
//! A leader sends heartbeats and entries without waiting for its own disk, so Raft sees nothing wrong when that hangs. But
//! it answers a proposal only when its own log has the entry: all writes would stop, for ever. etcd's leader falls silent
//! there, because one loop both syncs and sends. Here it hands over, and only when the others have shown that their disks
//! work: disks that are slow on all members, or that stall together, cause no election.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use proto::MemberId;
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    handover::Handover,
    leader_contact::TICKS_PER_TIMEOUT,
    log::{WeakLog, Writing},
    network::client::Peers,
    status::Leadership,
    types::Raft,
};

/// For how long a majority may have an entry that the leader's log does not take. etcd elects another leader after one to
/// two election timeouts. Ticks are counted instead of time, so that a pause of the whole process is no stall.
const BEHIND_TICKS_MAX: u32 = 2 * TICKS_PER_TIMEOUT;

pub struct Monitor {
    pub raft: Raft,
    pub log: WeakLog,
    pub peers: Peers,
    pub leadership: Leadership,
    pub election_timeout: Duration,
    /// A write that takes longer than this hangs.
    pub write_max: Duration,
    pub is_hung: Arc<AtomicBool>,
}

impl Monitor {
    /// Ends with Raft.
    pub async fn run(self) {
        let tick = self.election_timeout / TICKS_PER_TIMEOUT;
        let mut ticks = interval(tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut before, mut waited_ticks, mut behind_ticks) = (None, 0, 0);
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            ticks.tick().await;
            let writing = self.log.writing();
            let stalled = writing.filter(|_| before == writing);
            before = writing;
            waited_ticks = if stalled.is_some() { waited_ticks + 1 } else { 0 };
            self.tell(tick * waited_ticks >= self.write_max);
            let successor = stalled.and_then(|stalled| self.successor(stalled));
            behind_ticks = if successor.is_some() { behind_ticks + 1 } else { 0 };
            if let Some(successor) = successor.filter(|_| behind_ticks >= BEHIND_TICKS_MAX) {
                behind_ticks = 0;
                self.hand_over(successor).await;
            }
        }
    }

    fn tell(&self, is_hung: bool) {
        match (self.is_hung.swap(is_hung, Ordering::Relaxed), is_hung) {
            (false, true) => tracing::error!(waited = ?self.write_max, "a write of the log hangs"),
            (true, false) => tracing::info!("the log is written again"),
            _ => {}
        }
    }

    /// If this member leads, and a majority has synced an entry that its own log lacks: the one of them that has most. No
    /// smaller group could elect a leader, since this member cannot write down a vote.
    fn successor(&self, stalled: Writing) -> Option<u64> {
        if !self.leadership.standing().is_leader {
            return None;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: Vec<u64> = metrics.membership_config.membership().voter_ids().collect();
        let synced = |id: &u64| Some((metrics.replication.as_ref()?.get(id)?.as_ref()?.index, *id));
        let others = voters.iter().filter(|id| **id != metrics.id).filter_map(synced);
        let ahead: Vec<(u64, u64)> = others.filter(|(index, _)| *index >= stalled.first_unwritten).collect();
        ahead.iter().max().filter(|_| 2 * ahead.len() > voters.len()).map(|(_, id)| *id)
    }

    async fn hand_over(&self, successor: u64) {
        tracing::warn!("this member's disk does not take what a majority has synced: handing leadership over");
        let Self { raft, peers, leadership, election_timeout, .. } = self;
        let handover =
            Handover { member: leadership.member(), raft, peers, leadership, election_timeout: *election_timeout };
        // As long as the disk hangs, this member cannot note the new leader either.
        if let Err(error) = handover.carry_out(Some(MemberId(successor))).await {
            tracing::debug!(%error, "the handover was not confirmed");
        }
    }
}
