//! The controller's decisions for one volume, without I/O: when a backup is due, and the next step of a transfer.

#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use api_types::{ApiObject, core::Pod};

use crate::{
    placement::{Cluster, destination},
    sets,
    state::{Fetch, Kind, Phase, Place, Transfer, Volume},
};

/// The pause before a transfer's task is tried again. With [`ATTEMPTS`] it outlasts the restart of a server.
pub const RETRY_DELAY: Duration = Duration::from_secs(10);
/// A move or a restore is abandoned after so many failures of one task, so that its pods run again.
pub const ATTEMPTS: u32 = 5;
/// How long a restore waits for its node to take up the fetch, and then does without.
const FETCH_OFFER: Duration = Duration::from_secs(30);
/// The pause before a scheduled backup that failed is tried again, unless the interval is shorter.
const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(300);
/// How long a backup holds up those of its replicas. One whose disk hangs must not leave them all without copies.
const TURN_SECONDS: u64 = 3600;
/// A request that lies further in the future was made under a wrong date, or is read under one.
const CLOCK_SKEW_SECONDS: i64 = 60;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// In seconds since the epoch. It may jump.
    pub now: i64,
    /// For how long the transfer has been in its phase without a further failure, by a monotonic clock.
    pub waited: Duration,
}

/// The pods are deleted and evicted before the volume is written.
pub struct Plan {
    pub next: Volume,
    pub evict: Vec<Arc<Pod>>,
    /// Pods that are deleted without waiting for their node.
    pub delete: Vec<Arc<Pod>>,
}

/// `interval` is that of the scheduled backups, and `token` makes a new request.
pub fn plan(
    volume: &Volume,
    cluster: &Cluster,
    interval: Option<Duration>,
    clock: Clock,
    token: impl FnOnce() -> String,
) -> Plan {
    let mut plan = Plan { next: volume.clone(), evict: Vec::new(), delete: Vec::new() };
    let backups = &mut plan.next.backups;
    backups.is_excluded = cluster.excluded.contains(&volume.name);
    if backups.is_excluded && backups.is_scheduled {
        backups.request = None;
    }
    backups.is_queued &= volume.wants_copy();
    if backups.is_queued && has_turn(&cluster.group(volume), cluster, clock.now) {
        (backups.is_queued, backups.requested_at) = (false, clock.now);
    }
    match &volume.transfer {
        Some(transfer) => Step { volume, transfer, cluster, clock }.take(&mut plan, token),
        None if interval.is_some_and(|interval| is_backup_due(volume, cluster, interval, clock.now)) => {
            let members = sets::members(volume, cluster);
            if members.iter().all(|member| member.backups.request.is_none()) && has_turn(&members, cluster, clock.now) {
                sets::request(&mut plan.next, &members, token(), true, clock.now);
                plan.next.backups.is_set_too_large = sets::is_too_large(volume, cluster);
            }
        }
        None => {}
    }
    sets::follow(&mut plan.next, cluster);
    plan.next.leftovers.retain(|leftover| cluster.nodes.contains_key(&leftover.node));
    plan
}

/// Only a recovery goes on after [`ATTEMPTS`]. Each attempt may download the whole volume, so it backs off.
fn retry_delay(failures: u32) -> Duration {
    failures.checked_sub(ATTEMPTS).map_or(RETRY_DELAY, |more| Duration::from_secs((60u64 << more.min(6)).min(3600)))
}

pub fn is_backup_due(volume: &Volume, cluster: &Cluster, interval: Duration, now: i64) -> bool {
    let backups = &volume.backups;
    let pause = match &backups.last {
        // The newest copy would otherwise stay damaged, or the data that was rolled back.
        _ if backups.is_outdated => Duration::ZERO,
        _ if backups.has_stalled => interval,
        _ if backups.error.is_some() => interval.min(BACKUP_RETRY_DELAY),
        Some(last) if last.node == volume.home.node => interval,
        // The first copy from a new node tells `rudder restore` where the volume has gone.
        _ => Duration::ZERO,
    };
    let age = now.saturating_sub(backups.requested_at);
    volume.is_bound
        && volume.has_directory
        && !cluster.excluded.contains(&volume.name)
        && backups.request.is_none()
        && (age < -CLOCK_SKEW_SECONDS || u64::try_from(age).is_ok_and(|age| age >= pause.as_secs()))
        && cluster.working_node(&volume.home.node).is_ok()
}

/// Whether no other replica of these volumes' workloads is being copied. Such a one may be frozen at any time.
fn has_turn(own: &[&Volume], cluster: &Cluster, now: i64) -> bool {
    !cluster.volumes.values().any(|other| {
        other.wants_copy()
            && !other.backups.is_queued
            && now.abs_diff(other.backups.requested_at) < TURN_SECONDS
            && cluster.working_node(&other.home.node).is_ok()
            && own.iter().all(|volume| volume.name != other.name)
            && own.iter().any(|volume| volume.namespace == other.namespace && cluster.are_replicas(volume, other))
    })
}

struct Step<'a> {
    volume: &'a Volume,
    transfer: &'a Transfer,
    cluster: &'a Cluster,
    clock: Clock,
}

/// What comes next for a transfer.
enum Next {
    /// With the reason, unless it is a task that a node works on.
    Wait(Option<String>),
    Enter(Phase),
    /// A recovery changes its target, and enters this phase.
    Retarget(Place, Phase),
    Commit,
    Abandon(String),
}

impl Step<'_> {
    fn take(&self, plan: &mut Plan, token: impl FnOnce() -> String) {
        let mut transfer = self.transfer.clone();
        match self.end().unwrap_or_else(|| self.advance(plan)) {
            Next::Wait(note) => {
                transfer.note = note;
                transfer.error = transfer.error.filter(|_| self.clock.waited < retry_delay(transfer.failures));
            }
            Next::Enter(phase) => transfer.enter(phase),
            Next::Retarget(to, phase) => {
                // The id is part of each task's token, and a node never repeats a restore that has the same one.
                (transfer.id, transfer.to) = (token(), to);
                transfer.enter(phase);
            }
            Next::Commit => {
                // The scheduler may have bound a pod to the former node just as the volume was held. It cannot start.
                let is_stranded = |pod: &&Arc<Pod>| {
                    !["", transfer.to.node.as_str()].contains(&pod.spec.node_name.as_str())
                        && pod.controller().is_some()
                };
                plan.delete.extend(self.cluster.users(self.volume).into_iter().filter(is_stranded).cloned());
                if transfer.to != self.volume.home {
                    plan.next.backups.requested_at = self.clock.now;
                }
                return plan.next.commit();
            }
            Next::Abandon(reason) => return plan.next.abandon(reason),
        }
        plan.next.transfer = Some(transfer);
    }

    /// The reasons to stop before the last step.
    fn end(&self) -> Option<Next> {
        let volume = self.volume;
        let transfer = self.transfer;
        let is_gone = |node: &str| !self.cluster.nodes.contains_key(node);
        let abandon = |reason: &str| Some(Next::Abandon(reason.to_owned()));
        if transfer.is_recovery() {
            // The volume's own node may come back, and must not find it held for a restore that cannot succeed.
            let has_other_way = self.cluster.working_node(&volume.home.node).is_ok()
                || self.cluster.check_target(volume, &transfer.to.node, |_| true).is_err();
            let is_hopeless =
                transfer.is_held() && ((transfer.failures >= ATTEMPTS && has_other_way) || !volume.is_bound);
            let starts_over = transfer.phase != Phase::Awaiting && (is_hopeless || is_gone(&transfer.to.node));
            if transfer.is_cancelled {
                return abandon("it was cancelled");
            }
            return starts_over.then(|| Next::Retarget(volume.home.clone(), Phase::Awaiting));
        }
        let is_in_place = transfer.to.node == volume.home.node;
        let needs_source = matches!(transfer.kind, Kind::Move { .. }) && transfer.phase < Phase::Restoring;
        if is_gone(&transfer.to.node) {
            abandon(&format!("node {} was deleted", transfer.to.node))
        } else if is_in_place && transfer.phase == Phase::Restoring && transfer.error.is_none() {
            // The node may be about to replace the directory, so no pod may have it before the report.
            None
        } else if !volume.is_bound {
            abandon("its claim was deleted")
        } else if transfer.phase == Phase::Restored && self.companions().any(|other| self.has_arrived(other)) {
            // Their pods need both volumes, so it is too late to cancel.
            Some(Next::Commit)
        } else if transfer.is_cancelled {
            abandon("it was cancelled")
        } else if needs_source && is_gone(&volume.home.node) {
            abandon(&format!("node {} was deleted", volume.home.node))
        } else {
            transfer.error.as_deref().filter(|_| transfer.failures >= ATTEMPTS).and_then(abandon)
        }
    }

    fn advance(&self, plan: &mut Plan) -> Next {
        let volume = self.volume;
        let transfer = self.transfer;
        let wait_for =
            |node: &str| Next::Wait(self.cluster.working_node(node).err().map(|refusal| refusal.to_string()));
        let is_declined = transfer.fetch == Some(Fetch::Offered) && self.clock.waited >= FETCH_OFFER;
        match &transfer.phase {
            _ if transfer.is_fetching() && !is_declined => wait_for(&transfer.to.node),
            Phase::Awaiting => self.await_home(),
            // Only the node's task tells the claim's directory from a foreign one, but it fails without the backup target.
            Phase::Returned if volume.trash_request.is_none() && transfer.failures > 0 => Next::Commit,
            Phase::Returned | Phase::FirstCopy | Phase::FinalCopy => wait_for(&volume.home.node),
            Phase::Copied => self.await_companions().unwrap_or_else(|| self.switch()),
            Phase::Stopping { pods: None } => match &transfer.fetch {
                Some(Fetch::Done { lost: Some(files) }) if !transfer.allows_incomplete => Next::Abandon(format!(
                    "the copy is damaged, so these files would be incomplete: {files}. --to takes another copy, and \
                     --allow-incomplete this one"
                )),
                _ => self.await_downloads(is_declined).unwrap_or_else(|| self.list_pods()),
            },
            Phase::Stopping { pods: Some(uids) } => self.await_listing().unwrap_or_else(|| self.stop_pods(uids, plan)),
            Phase::Restoring => wait_for(&transfer.to.node),
            Phase::Restored => self.await_companions().unwrap_or(Next::Commit),
        }
    }

    /// The other volumes of a move, as far as they still have a claim.
    fn companions(&self) -> impl Iterator<Item = &Volume> {
        let names = match &self.transfer.kind {
            Kind::Move { with } => with.as_slice(),
            _ => &[],
        };
        names.iter().filter_map(|name| self.cluster.volumes.get(name)).filter(|other| other.is_bound)
    }

    fn has_arrived(&self, other: &Volume) -> bool {
        other.home.node == self.transfer.to.node
    }

    /// `None` once all companions have come as far as this volume.
    fn await_companions(&self) -> Option<Next> {
        let mut next = None;
        for other in self.companions().filter(|other| !self.has_arrived(other)) {
            let Some(theirs) = other.transfer.as_ref().filter(|theirs| theirs.to.node == self.transfer.to.node) else {
                let reason = other.failure.as_deref().unwrap_or("its move has not begun");
                return Some(Next::Abandon(format!("the claim {} of the same pod stays: {reason}", other.claim)));
            };
            if theirs.phase < self.transfer.phase {
                next = Some(Next::Wait(Some(format!("the claim {} is not as far yet", other.claim))));
            }
        }
        next
    }

    /// `None` once the other volumes of a restore are ready for the pods to stop. `is_declined` is whether the node has
    /// not taken up this volume's download, so that it will not take up theirs.
    fn await_downloads(&self, is_declined: bool) -> Option<Next> {
        let mut next = None;
        for other in self.transfer.together.iter().filter_map(|name| self.cluster.volumes.get(name)) {
            if let Some(reason) = &other.failure {
                return Some(Next::Abandon(format!("the claim {} of the same pod stays: {reason}", other.claim)));
            }
            // The command was interrupted between the claims. None can have finished: see `await_listing`.
            let Some(theirs) = other.transfer.as_ref().filter(|theirs| theirs.kind == Kind::Restore) else {
                let claim = &other.claim;
                return Some(Next::Abandon(format!("the restore of the claim {claim} of the same pod has not begun")));
            };
            let is_ready = match &theirs.fetch {
                Some(Fetch::Offered) => is_declined,
                Some(Fetch::Running) => false,
                Some(Fetch::Done { lost }) => lost.is_none() || theirs.allows_incomplete,
                None => true,
            };
            if theirs.phase == self.transfer.phase && (theirs.is_cancelled || !is_ready) {
                next = Some(Next::Wait(Some(format!("the claim {} is not downloaded yet", other.claim))));
            }
        }
        next
    }

    /// `None` once the other volumes of a restore have listed their pods too. Until then they need to see this transfer.
    fn await_listing(&self) -> Option<Next> {
        let is_behind = |theirs: &Transfer| theirs.phase == (Phase::Stopping { pods: None });
        let mut others = self.transfer.together.iter().filter_map(|name| self.cluster.volumes.get(name));
        let other = others.find(|other| other.transfer.as_ref().is_some_and(is_behind))?;
        Some(Next::Wait(Some(format!("the claim {} is not as far yet", other.claim))))
    }

    /// Holds the volume of a move. The first copy may have taken hours, so the command's checks are repeated.
    fn switch(&self) -> Next {
        let cluster = self.cluster;
        let to = &self.transfer.to.node;
        if let Err(refusal) = cluster.working_node(to).and(cluster.working_node(&self.volume.home.node)) {
            return Next::Wait(Some(refusal.to_string()));
        }
        match cluster.check_controllers(self.volume).and(cluster.check_target(self.volume, to, |_| false)) {
            Ok(_) => Next::Enter(Phase::Stopping { pods: None }),
            Err(refusal) => Next::Abandon(refusal.to_string()),
        }
    }

    fn list_pods(&self) -> Next {
        if let Err(refusal) = self.cluster.check_controllers(self.volume)
            && !self.transfer.is_recovery()
        {
            return Next::Abandon(refusal.to_string());
        }
        let bound = self.cluster.users(self.volume).into_iter().filter(|pod| !pod.spec.node_name.is_empty());
        Next::Enter(Phase::Stopping { pods: Some(bound.map(|pod| pod.uid().to_owned()).collect()) })
    }

    fn stop_pods(&self, uids: &[String], plan: &mut Plan) -> Next {
        let volume = self.volume;
        let transfer = self.transfer;
        let mut left = self.cluster.users(volume);
        left.retain(|pod| uids.iter().any(|uid| uid == pod.uid()));
        let is_move = matches!(transfer.kind, Kind::Move { .. });
        let Some(first) = left.first() else {
            return Next::Enter(if is_move { Phase::FinalCopy } else { Phase::Restoring });
        };
        // A lost node never confirms that its pods have stopped. A restore on another node does not need it to.
        let is_home_down = transfer.is_recovery() || self.cluster.working_node(&volume.home.node).is_err();
        if !is_move && transfer.to.node != volume.home.node && is_home_down {
            plan.delete.extend(left.iter().copied().cloned());
        } else {
            plan.evict.extend(left.iter().copied().filter(|pod| !pod.is_deleted()).cloned());
        }
        Next::Wait(Some(format!("pod {} on node {} has not stopped yet", first.name(), first.spec.node_name)))
    }

    fn await_home(&self) -> Next {
        let Kind::Recovery { revision, grace_seconds } = self.transfer.kind else { return Next::Wait(None) };
        let cluster = self.cluster;
        let home = &self.volume.home.node;
        let has_reported = |node: &str| {
            cluster.nodes.contains_key(node) && cluster.heartbeats.get(node).is_some_and(|at| *at > revision)
        };
        if has_reported(home) {
            return Next::Enter(Phase::Returned);
        }
        let lost = format!("node {home} has not reported since the restore");
        let is_given_up = (self.transfer.leaves_deleted_node && !cluster.nodes.contains_key(home))
            || grace_seconds.is_some_and(|grace| self.clock.waited.as_secs() >= grace);
        if !self.volume.is_bound {
            return Next::Wait(Some(lost));
        } else if !is_given_up {
            let cure = if self.transfer.leaves_deleted_node {
                format!("kubectl delete node {home}")
            } else {
                format!("rudder volume restore -n {} {} --node NODE", self.volume.namespace, self.volume.claim)
            };
            return Next::Wait(Some(format!("{lost}; if its data is lost, `{cure}` uses the copy")));
        }
        let is_waiting = |other: &Volume| other.transfer.as_ref().is_some_and(|theirs| theirs.phase == Phase::Awaiting);
        let mut group = cluster.group(self.volume);
        group.retain(|other| is_waiting(other));
        let mut candidates: Vec<&String> = cluster.nodes.keys().filter(|node| has_reported(node)).collect();
        candidates
            .sort_by_cached_key(|node| cluster.volumes.values().filter(|other| destination(other) == *node).count());
        let mut obstacle = None;
        for node in candidates {
            let check =
                |member: &Volume| cluster.check_apart(member, node).and(cluster.check_target(member, node, is_waiting));
            match group.iter().try_for_each(|member| check(member).map(drop)).and(check(self.volume)) {
                Ok(to) => return Next::Retarget(to, Phase::Stopping { pods: None }),
                Err(refusal) => obstacle = obstacle.or(Some(format!(": {refusal}"))),
            }
        }
        Next::Wait(Some(format!("{lost}, and no other node suits the pods{}", obstacle.unwrap_or_default())))
    }
}
