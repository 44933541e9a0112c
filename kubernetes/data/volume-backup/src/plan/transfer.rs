//! The next step of a transfer.

use std::{sync::Arc, time::Duration};

use api_types::{ApiObject, core::Pod};
use local_volume::{
    held::Held,
    state::{Phase, Source, Transfer, Volume},
};

use super::Plan;
use crate::{placement::Cluster, survey::Facts};

/// The pause before a transfer's task is tried again. With [`ATTEMPTS`] it outlasts the restart of a server.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// A transfer is abandoned after so many failures of one task, so that its pods run again.
pub(crate) const ATTEMPTS: u32 = 5;
/// How long a restore on another node waits for the seal of the former one, whose disk may hang.
const SEAL_WAIT: Duration = Duration::from_secs(30);

pub(super) struct Step<'a> {
    pub volume: &'a Volume,
    pub transfer: &'a Transfer,
    pub cluster: &'a Cluster,
    pub facts: &'a Facts,
    pub waited: Duration,
}

enum Next {
    /// With the reason, unless it is a task that a node works on.
    Wait(Option<String>),
    Enter(Phase),
    Commit,
    Abandon(String),
}

/// Only an automatic restore goes on after [`ATTEMPTS`]. Each attempt may download the whole volume, so it backs off.
pub(super) fn retry_delay(failures: u32) -> Duration {
    let delay = |more| host::backoff::delay(Duration::from_mins(1), Duration::from_hours(1), more);
    failures.checked_sub(ATTEMPTS).map_or(RETRY_DELAY, delay)
}

impl Step<'_> {
    pub fn take(&self, plan: &mut Plan) {
        let mut transfer = self.transfer.clone();
        match self.end().unwrap_or_else(|| self.advance(plan)) {
            Next::Wait(note) => {
                transfer.note = note;
                transfer.error = transfer.error.filter(|_| self.waited < retry_delay(transfer.failures));
            }
            Next::Enter(phase) => transfer.enter(phase),
            Next::Commit => {
                // The scheduler may have bound a pod to the former node just as the volume was held. It cannot start.
                let is_stranded = |pod: &&Arc<Pod>| {
                    !["", transfer.to.node.as_str()].contains(&pod.spec.node_name.as_str())
                        && pod.controller().is_some()
                };
                plan.delete.extend(self.cluster.users(self.volume).into_iter().filter(is_stranded).cloned());
                return plan.next.commit();
            }
            Next::Abandon(reason) => {
                if let Some(check) = plan.next.generations.check.as_mut().filter(|_| transfer.is_cancelled) {
                    check.fallback = None;
                }
                return plan.next.abandon(reason);
            }
        }
        plan.next.transfer = Some(transfer);
    }

    /// The reasons to stop before the last step.
    fn end(&self) -> Option<Next> {
        let volume = self.volume;
        let transfer = self.transfer;
        let is_gone = |node: &str| !self.cluster.nodes.contains_key(node);
        let abandon = |reason: &str| Some(Next::Abandon(reason.to_owned()));
        let is_fallback = transfer.is_automatic && !transfer.is_renewal;
        if is_gone(&transfer.to.node) {
            abandon(&format!("node {} was deleted", transfer.to.node))
        } else if volume.is_reclaimed {
            abandon("its claim was deleted")
        } else if transfer.phase == Phase::Installed && self.companions().any(|other| self.has_arrived(other)) {
            // Their pods need both volumes, so it is too late to cancel.
            Some(Next::Commit)
        } else if transfer.is_cancelled && !(transfer.is_renewal && transfer.phase >= Phase::Sealing) {
            abandon("it was cancelled")
        } else if transfer.source == Source::Home && transfer.phase < Phase::Installing && is_gone(&volume.home.node) {
            abandon(&format!("node {} was deleted", volume.home.node))
        } else if is_fallback {
            let resolution = self.facts.resolve(volume);
            let is_other = |held: &&Held| held.generation.id != transfer.generation.id;
            let is_back =
                resolution.found.iter().chain(&resolution.rivals).filter(is_other).any(|held| held.data.is_some());
            abandon("the claim's data is back").filter(|_| is_back)
        } else {
            transfer.error.as_deref().filter(|_| transfer.failures >= ATTEMPTS).and_then(abandon)
        }
    }

    fn advance(&self, plan: &mut Plan) -> Next {
        let home = &self.volume.home.node;
        let transfer = self.transfer;
        let is_move = transfer.source == Source::Home;
        let wait_for =
            |node: &str| Next::Wait(self.cluster.working_node(node).err().map(|refusal| refusal.to_string()));
        match &transfer.phase {
            Phase::Preparing | Phase::Sealing if is_move => wait_for(home),
            Phase::Preparing | Phase::Installing => wait_for(&transfer.to.node),
            Phase::Prepared => self.check_download().or_else(|| self.await_companions()).unwrap_or_else(|| self.hold()),
            Phase::Stopping { pods: None } => self.list_pods(),
            Phase::Stopping { pods: Some(uids) } => self.stop_pods(uids, plan),
            // A node that cannot seal does so when it is back.
            Phase::Sealing if transfer.error.is_some() || self.waited >= SEAL_WAIT || self.is_home_down() => {
                Next::Enter(Phase::Installing)
            }
            Phase::Sealing => Next::Wait(None),
            Phase::Installed => self.await_companions().unwrap_or(Next::Commit),
        }
    }

    fn is_home_down(&self) -> bool {
        self.cluster.working_node(&self.volume.home.node).is_err()
    }

    fn check_download(&self) -> Option<Next> {
        let files = self.transfer.lost.as_ref().filter(|_| !self.transfer.allows_incomplete)?;
        let reason = format!(
            "the copy is damaged, so these files would be incomplete: {files}. With `rudder volume restore`, --to takes \
             another copy, and --allow-incomplete this one"
        );
        Some(if self.transfer.is_automatic { Next::Wait(Some(reason)) } else { Next::Abandon(reason) })
    }

    /// The other volumes of the command, as far as they still have a claim.
    fn companions(&self) -> impl Iterator<Item = &Volume> {
        self.transfer.with.iter().filter_map(|name| self.cluster.volumes.get(name)).filter(|other| !other.is_released)
    }

    fn has_arrived(&self, other: &Volume) -> bool {
        let id = self.transfer.generation.id;
        other.generations.current.as_ref().is_some_and(|own| own.id == id || own.continues.contains(&id))
    }

    /// `None` once all companions have come as far as this volume.
    fn await_companions(&self) -> Option<Next> {
        let mut next = None;
        for other in self.companions().filter(|other| !self.has_arrived(other)) {
            let Some(theirs) =
                other.transfer.as_ref().filter(|theirs| theirs.generation.id == self.transfer.generation.id)
            else {
                let reason = other.failure.as_deref().unwrap_or("the command has not reached it");
                return Some(Next::Abandon(format!("the claim {} of the same pod stays: {reason}", other.claim)));
            };
            let is_ending = theirs.is_cancelled || (theirs.lost.is_some() && !theirs.allows_incomplete);
            if theirs.phase < self.transfer.phase || is_ending {
                next = Some(Next::Wait(Some(format!("the claim {} is not as far yet", other.claim))));
            }
        }
        next
    }

    /// The first pass of a move may have taken hours, so the command's checks are repeated.
    fn hold(&self) -> Next {
        let cluster = self.cluster;
        let to = &self.transfer.to.node;
        if self.transfer.source == Source::Home {
            if let Err(refusal) = cluster.working_node(to).and(cluster.working_node(&self.volume.home.node)) {
                return Next::Wait(Some(refusal.to_string()));
            }
            if let Err(refusal) = cluster.check_target(self.volume, to, |_| false) {
                return Next::Abandon(refusal.to_string());
            }
        }
        Next::Enter(if self.transfer.stops_pods { Phase::Stopping { pods: None } } else { Phase::Installing })
    }

    fn list_pods(&self) -> Next {
        if let Err(refusal) = self.cluster.check_controllers(self.volume)
            && !self.transfer.is_automatic
        {
            return Next::Abandon(refusal.to_string());
        }
        let bound = self.cluster.users(self.volume).into_iter().filter(|pod| !pod.spec.node_name.is_empty());
        Next::Enter(Phase::Stopping { pods: Some(bound.map(|pod| pod.uid().to_owned()).collect()) })
    }

    fn stop_pods(&self, uids: &[String], plan: &mut Plan) -> Next {
        let is_leaving = self.transfer.to.node != self.volume.home.node;
        let mut left = self.cluster.users(self.volume);
        left.retain(|pod| uids.iter().any(|uid| uid == pod.uid()));
        let Some(first) = left.first() else {
            // An install seals what it finds on its own node.
            return Next::Enter(if is_leaving { Phase::Sealing } else { Phase::Installing });
        };
        // A lost node never confirms that its pods have stopped. Only a move needs it to.
        if is_leaving && self.transfer.source != Source::Home && self.is_home_down() {
            plan.delete.extend(left.iter().copied().cloned());
        } else {
            plan.evict.extend(left.iter().copied().filter(|pod| !pod.is_deleted()).cloned());
        }
        Next::Wait(Some(format!("pod {} on node {} has not stopped yet", first.name(), first.spec.node_name)))
    }
}
