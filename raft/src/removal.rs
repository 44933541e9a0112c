//! How a member learns that it has been removed.
//!
//! The leader sends nothing more to a member once its removal is in the log, so that the member rarely sees the entry.
//! Those who apply the entry prompt it to ask the others; if it misses that, silence makes it ask. (etcd's members find out from the refusals of others, too:
//! `api/rafthttp`, "the member has been permanently removed from the cluster".)

use std::{
    sync::{Arc, Once},
    time::Duration,
};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use storage::host;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, MissedTickBehavior},
};

use crate::{
    network::client::Peers,
    roster::Roster,
    types::{Peer, Raft},
};

/// When this member heard from a leader last. Clones share it.
#[derive(Clone)]
pub struct Heard(Arc<Mutex<Instant>>, Arc<Once>);

impl Heard {
    pub fn now() -> Heard {
        Heard(Arc::new(Mutex::new(Instant::now())), Arc::new(Once::new()))
    }

    pub fn note(&self) {
        *self.0.lock() = Instant::now();
        self.log_accepted();
    }

    /// In etcd's words. Bitnami's start script waits for them, and concludes that the member has not been removed.
    fn log_accepted(&self) {
        self.1.call_once(|| tracing::info!("established TCP streaming connection with remote peer"));
    }

    fn silence(&self) -> Duration {
        self.0.lock().elapsed()
    }
}

pub struct Watcher {
    pub member: u64,
    /// Notified when another member asks this one about itself.
    pub prompted: Arc<Notify>,
    pub raft: Raft,
    pub peers: Peers,
    pub heard: Heard,
    pub roster: watch::Receiver<Arc<Roster>>,
    pub election_timeout: Duration,
}

impl Watcher {
    /// Says so once it is known that this member has been removed. Ends with Raft.
    pub async fn run(mut self, removed: watch::Sender<bool>) {
        let mut ticks = tokio::time::interval(self.election_timeout);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut before, mut is_prompted) = (self.roster.borrow().clone(), false);
        loop {
            let roster = self.roster.borrow_and_update().clone();
            self.prompt_removed(&before, &roster);
            before = roster.clone();
            self.peers.forget_others_than(roster.membership());
            if roster.removed.contains(&self.member) || self.is_told_so(std::mem::take(&mut is_prompted)).await {
                removed.send_replace(true);
                return;
            }
            tokio::select! {
                changed = self.roster.changed() => if changed.is_err() { return },
                () = self.prompted.notified() => is_prompted = true,
                _ = ticks.tick() => {}
            }
        }
    }

    fn prompt_removed(&self, before: &Roster, now: &Roster) {
        for (id, peer) in before.membership().nodes().filter(|(id, _)| now.removed.contains(id)) {
            let (peers, id, peer) = (self.peers.clone(), *id, peer.clone());
            host::spawn(async move { peers.ask_about(id, [(id, peer)]).await });
        }
    }

    async fn is_told_so(&self, is_prompted: bool) -> bool {
        let others: Vec<(u64, Peer)> = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            if metrics.state.is_leader() {
                if metrics.membership_config.membership().nodes().count() > 1 {
                    self.heard.log_accepted();
                }
                return false;
            }
            if !is_prompted && self.heard.silence() < 2 * self.election_timeout {
                return false;
            }
            let all = metrics.membership_config.membership().nodes();
            all.filter(|(id, _)| **id != self.member).map(|(id, peer)| (*id, peer.clone())).collect()
        };
        self.peers.ask_about(self.member, others).await.is_removed
    }
}
