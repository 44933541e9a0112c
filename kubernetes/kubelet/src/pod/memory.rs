//! What a pod's worker knows beside the runtime. All of it can be lost: a kubelet that starts again finds it out anew.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use super::resize::Given;
use crate::time::Time;

#[derive(Clone, Debug, Default)]
pub struct Memory {
    /// When this kubelet began.
    pub since: Time,
    pub volumes: Volumes,
    /// Why the pod ends, if not by its deletion or by itself.
    pub verdict: Option<Verdict>,
    /// Why the sandbox or volumes are not there yet, and when to try again.
    pub pod_trouble: Option<Trouble>,
    /// By container name: what kept the container from starting.
    pub trouble: HashMap<String, Trouble>,
    /// By container name.
    pub restarts: HashMap<String, Backoff>,
    /// Ids of containers that were ended because their definition changed: they start again whatever the policy.
    pub replaced: HashSet<String>,
    /// Ids of containers that a `RestartAllContainers` rule replaces.
    pub outdated: HashSet<String>,
    /// Ids of sandboxes that this kubelet has stopped. The runtime shows a sandbox that died the same way, but that one
    /// holds its address and host ports until it is stopped.
    pub stopped: HashSet<String>,
    /// By image: how long after a failed pull the next one has to wait, and what the last one said.
    pub pulls: HashMap<String, (Backoff, String)>,
    /// What containers may use, as far as it was given to them. None: not looked at yet.
    pub given: Option<Given>,
    /// The condition, reason and message of a resize that is not done yet.
    pub resize: Vec<(&'static str, &'static str, String)>,
    /// By container id, for those that have probes.
    pub health: HashMap<String, Health>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Volumes {
    /// Nobody has looked since the kubelet started.
    #[default]
    Unknown,
    Mounted,
    Gone,
}

/// The pod fails, whatever its containers do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub reason: String,
    pub message: String,
    /// Seconds that its containers get, instead of the pod's own.
    pub grace: Option<i64>,
    /// It was not let in: nothing of it ever ran here.
    pub refused: bool,
    /// The node ends it, through no fault of its own.
    pub disrupted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    pub reason: &'static str,
    pub message: String,
    pub retry: Time,
}

/// What the probes say of a container. Absent: no such probe has come to a result yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    pub started: Option<bool>,
    pub ready: Option<bool>,
    pub alive: Option<bool>,
}

/// Later each time, as client-go counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub delay: Duration,
    pub updated: Time,
}

impl Backoff {
    pub const FIRST: Duration = Duration::from_secs(10);
    pub const LONGEST: Duration = Duration::from_secs(300);

    /// Forgotten if the failure came long after the last attempt.
    fn is_over(self, failed: Time) -> bool {
        failed.since(self.updated) > Self::LONGEST * 2
    }

    /// When what failed at this time may be tried again.
    pub fn until(last: Option<&Self>, failed: Time) -> Time {
        last.filter(|last| !last.is_over(failed)).map_or(failed, |last| failed + last.delay)
    }

    /// After a new attempt because of a failure at this time.
    pub fn next(last: Option<&Self>, failed: Time, now: Time) -> Self {
        let longer = last.filter(|last| !last.is_over(failed)).map(|last| (last.delay * 2).min(Self::LONGEST));
        Self { delay: longer.unwrap_or(Self::FIRST), updated: now }
    }
}
