//! The kinds of faults, and when those of a run start: each right after a write.

use futures::future::BoxFuture;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};
use tokio_util::task::TaskTracker;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The process with controllers and scheduler dies before it sees the response to the write.
    ControllersCrash,
    /// The API server dies, and half of the time the controllers with it.
    ApiServerCrash,
    /// Requests are executed, but end in a timeout or a reset connection.
    LostResponses,
    /// Objects change just before a write to them arrives.
    Conflicts,
    /// Requests get 429.
    TooManyRequests,
    /// Requests get 500.
    InternalErrors,
    /// The watches of some resources deliver nothing for a while.
    WatchesLag,
    /// The watches of some resources lag, and then lose their connection.
    WatchesBreak,
    /// The watches of some resources lag, and then end with 410.
    WatchesExpire,
    /// The API server's watches of the store lag. Then it loses its connection, and the history is compacted.
    StoreDisconnects,
    /// The leader's requests are delayed until another process has taken over.
    SecondLeader,
    /// The store goes back to a backup. The control plane restarts, and the kubelets keep running.
    StoreRestored,
    /// A node is powered off or cut off, and returns.
    NodeVanishes,
}

/// A fault that has not started yet.
pub struct Pending {
    /// The number of the write that starts it.
    pub write: usize,
    pub fault: Fault,
    /// Injects the fault, and ends when it has healed.
    pub course: BoxFuture<'static, ()>,
}

/// The faults of a run.
#[derive(Default)]
pub struct Schedule {
    pub pending: Vec<Pending>,
    pub started: Vec<Fault>,
    /// The resources that the scene writes. Watch faults choose among them.
    pub resources: Vec<String>,
    pub active: TaskTracker,
}

impl Schedule {
    /// One to four of `faults`, spread over a scene that has `writes` writes.
    pub fn random(faults: &[Fault], writes: usize) -> Vec<(usize, Fault)> {
        let one = |_| Some((rand::random_range(1..=writes.max(1)), *faults.choose(&mut rand::rng())?));
        (0..rand::random_range(1..=4)).filter_map(one).collect()
    }

    pub fn start_due(&mut self, writes: usize) {
        for Pending { fault, course, .. } in self.pending.extract_if(.., |pending| pending.write <= writes) {
            self.started.push(fault);
            self.active.spawn(course);
        }
    }
}
