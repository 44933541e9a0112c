//! The store's decisions about the [copies](crate::replicas) of a replicated volume.

use super::{Check, Place, Volume, token};
use crate::{
    held::Stamp,
    printable,
    replicas::{DiskState, Dropped, Link, Repair, Replica, Request, Status},
};

impl Volume {
    pub fn is_replicated(&self) -> bool {
        self.image.as_ref().is_some_and(|image| image.is_replicated)
    }

    /// Whether its data has at present only one current copy, although it should have two.
    pub fn is_degraded(&self) -> bool {
        self.is_replicated() && self.has_directory && self.replicas.current_count() == 1
    }

    /// Decides a node's request, and returns whether it is granted. `now` is in seconds since the epoch.
    pub fn answer(&mut self, node: &str, epoch: u64, request: &Request, now: i64) -> bool {
        if let Request::Removed(stamp) = request {
            self.replicas.dropped.retain(|dropped| (dropped.node.as_str(), dropped.stamp) != (node, *stamp));
            return true;
        }
        let Some(own) = self.replicas.on(node).filter(|_| epoch == self.replicas.epoch).cloned() else { return false };
        let is_confirmed = self.replicas.is_confirmed();
        let is_home = node == self.home.node;
        match request {
            Request::Report(status) => self.note(node, status, now),
            Request::Created { stamp, is_original } if is_confirmed && own.member.stamp.is_none() => {
                self.replicas.accepts_zeros |= is_home && *is_original;
                self.copy_on(node).member.stamp = Some(*stamp);
                self.replicas.decide();
            }
            Request::Attach { was_ahead } => self.note_restart(&own, *was_ahead),
            Request::BecomeHome if own.is_trusted() && self.may_change_home() => self.change_home(&own),
            Request::GoAlone if is_home && own.is_trusted() => {
                self.replicas.copies.iter_mut().for_each(|copy| copy.is_current = copy.node() == node);
                self.replicas.decide();
            }
            // The new epoch voids a report from before the node lost its peer, by which the copy would be current.
            Request::Outdate if is_confirmed && !own.is_current => self.replicas.decide(),
            Request::Outdate if !is_home && self.replicas.is_current_on(&self.home.node) => {
                self.copy_on(node).is_current = false;
                self.replicas.decide();
            }
            Request::Compared { differing_bytes } if is_home && own.is_trusted() => {
                let replicas = &mut self.replicas;
                replicas.compared_at = now;
                replicas.differed = *differing_bytes;
                if replicas.repair == Repair::Interrupted {
                    replicas.repair = Repair::Begun;
                }
                replicas.decide();
            }
            Request::IsBehind if is_confirmed => self.rewind(Check { id: token(), ..Check::default() }),
            _ => return false,
        }
        true
    }

    fn copy_on(&mut self, node: &str) -> &mut Replica {
        self.replicas.copies.iter_mut().find(|copy| copy.node() == node).expect("the node has a copy")
    }

    fn note_restart(&mut self, own: &Replica, was_ahead: bool) {
        let replicas = &mut self.replicas;
        if !replicas.is_confirmed() {
            return;
        }
        // The new epoch voids the reports from before the restart.
        replicas.decide();
        let has_peer = replicas.beside(own.node()).is_some_and(|other| other.member.stamp.is_some());
        let was_alone = if replicas.repair == Repair::None { replicas.is_alone } else { was_ahead };
        if own.is_current && has_peer && !was_alone {
            self.copy_on(own.node()).is_unverified = true;
        } else if !own.is_current && replicas.repair == Repair::Begun {
            replicas.repair = Repair::Interrupted;
        }
    }

    fn note(&mut self, node: &str, status: &Status, now: i64) {
        let status = Status { error: status.error.as_deref().map(printable), ..status.clone() };
        let own = self.copy_on(node);
        own.is_unverified &= !status.has_met_peer();
        own.status = Some(status.clone());
        let replicas = &mut self.replicas;
        // DRBD goes on without asking if a disk fails, or if the peer has marked itself as outdated.
        let has_left_peer = (status.link.is_connected() || status.is_writing)
            && !matches!(status.peer_disk, DiskState::UpToDate | DiskState::Unknown);
        let is_whole = status.disk == DiskState::UpToDate;
        let is_target = status.link == Link::Syncing && status.disk == DiskState::Inconsistent;
        // A secondary flushes before it reports, and a home with leave to go on alone does not report this.
        let is_equal = |copy: &Replica| copy.reports(|status| status.is_in_sync() && status.differing_bytes == 0);
        let is_repaired = replicas.repair != Repair::Interrupted
            && replicas.copies.iter().filter(|copy| copy.member.stamp.is_some() && is_equal(copy)).count() == 2;
        match replicas.current_count() {
            2 if !is_whole || has_left_peer => {
                replicas.copies.iter_mut().for_each(|copy| copy.is_current = (copy.node() == node) == is_whole);
                replicas.decide();
            }
            // DRBD has found the other copy to be the newer one.
            1 if is_target && status.peer_disk == DiskState::UpToDate && replicas.is_current_on(node) => {
                replicas.copies.iter_mut().for_each(|copy| copy.is_current = copy.node() != node);
                replicas.is_alone = false;
                replicas.decide();
            }
            1 if is_repaired => {
                replicas.copies.iter_mut().for_each(|copy| copy.is_current = true);
                replicas.is_alone = false;
                replicas.repair = Repair::None;
                replicas.accepts_zeros = false;
                if replicas.compared_at == 0 {
                    replicas.compared_at = now;
                }
                replicas.decide();
            }
            _ => {}
        }
        let own = self.copy_on(node);
        let is_alone = own.is_trusted() && is_whole && status.link == Link::StandAlone;
        let has_disk = status.disk != DiskState::Diskless;
        own.status = Some(status);
        let replicas = &mut self.replicas;
        if replicas.current_count() == 1 {
            replicas.is_alone |= is_alone;
            if has_disk && !replicas.is_current_on(node) && replicas.repair == Repair::None {
                replicas.repair = Repair::Begun;
            }
        }
    }

    /// The steps of a transfer that has stopped the pods, or needs none stopped, belong to one node.
    fn may_change_home(&self) -> bool {
        self.hold().is_none() && self.transfer.as_ref().is_none_or(|transfer| transfer.stops_pods)
    }

    fn change_home(&mut self, to: &Replica) {
        self.home = Place { node: to.member.node.clone(), hostname: to.member.hostname.clone() };
        self.replicas.decide();
    }

    /// Makes the other node the home, if it is current, and the present home is gone or its disk has failed.
    ///
    /// A home that is not ready may only be restarting Rudder. It counts as gone once its peer has lost it too.
    pub fn fail_over(&mut self, is_ready: impl Fn(&str) -> bool) {
        let home = &self.home.node;
        let other = self.replicas.beside(home).filter(|other| other.is_current && is_ready(other.node()));
        let (Some(own), Some(other)) = (self.replicas.on(home), other.cloned()) else { return };
        let is_gone = !is_ready(home) && other.reports(|status| status.link == Link::Connecting);
        if (is_gone || !own.is_current)
            && other.reports(|status| status.disk == DiskState::UpToDate)
            && self.may_change_home()
        {
            self.change_home(&other);
        }
    }

    /// Gives up the copy beside a current home, and has `successor` make a new one.
    pub fn replace_copy(&mut self, successor: Option<&Place>) {
        let replicas = &mut self.replicas;
        for former in replicas.copies.extract_if(.., |copy| copy.node() != self.home.node) {
            let member = former.member;
            replicas.dropped.extend(member.stamp.map(|stamp| Dropped { node: member.node, stamp, is_kept: false }));
            replicas.accepts_zeros = false;
        }
        replicas.copies.extend(successor.map(|place| Replica::new(&place.node, &place.hostname)));
        replicas.is_alone = true;
        replicas.repair = Repair::None;
        replicas.stalled_since = None;
        replicas.obstacle = None;
        replicas.decide();
    }

    /// Leaves a volume whose claim is deleted with one copy, a current one, which the remover then takes.
    pub fn keep_one_copy(&mut self) {
        let current = self.replicas.beside(&self.home.node).filter(|other| other.is_current).cloned();
        if let Some(other) = current.filter(|_| !self.replicas.is_current_on(&self.home.node)) {
            self.change_home(&other);
        }
        if self.replicas.copies.len() > 1 {
            self.replace_copy(None);
        }
    }

    /// Begins with the directory at the home as the only copy. `former` is the node whose directory the generations
    /// take care of, and `is_copied` says that the new directory has all of the former data.
    pub fn start_replicas(&mut self, former: &str, is_copied: bool) {
        let home = &self.home;
        let replicas = &mut self.replicas;
        let is_spare = is_copied || (former == home.node && replicas.on(former).is_some_and(Replica::is_trusted));
        for copy in std::mem::take(&mut replicas.copies) {
            let member = copy.member;
            let stamp = member.stamp.filter(|_| member.node != former && member.node != home.node);
            replicas.dropped.extend(stamp.map(|stamp| Dropped { node: member.node, stamp, is_kept: !is_spare }));
        }
        replicas.dropped.retain(|dropped| dropped.node != home.node);
        replicas.copies.push(Replica { is_current: true, ..Replica::new(&home.node, &home.hostname) });
        replicas.accepts_zeros = false;
        replicas.is_alone = true;
        replicas.repair = Repair::None;
        replicas.last_outdated = None;
        replicas.stalled_since = None;
        replicas.compared_at = 0;
        replicas.decide();
    }

    /// Whether this directory on the home is its current copy.
    pub fn is_current_copy(&self, stamp: Stamp) -> bool {
        self.replicas.on(&self.home.node).is_some_and(|own| own.is_current && own.member.stamp == Some(stamp))
    }

    /// Why no pod can start until a person acts, and the way out.
    pub fn obstacle(&self, is_ready: impl Fn(&str) -> bool) -> Option<String> {
        self.generations.problem.clone().or_else(|| self.missed_copy(is_ready))
    }

    fn missed_copy(&self, is_ready: impl Fn(&str) -> bool) -> Option<String> {
        let has_failed = |status: &Status| status.disk == DiskState::Diskless;
        let is_stuck = |copy: &&Replica| copy.is_current && (copy.is_unverified || copy.reports(has_failed));
        let current = self.replicas.copies.iter().find(is_stuck)?;
        let other = self.replicas.beside(current.node())?;
        // Two working copies meet within seconds.
        let (present, absent) = [(current, other), (other, current)].into_iter().find(|(present, absent)| {
            is_ready(present.node())
                && !present.is_trusted()
                && present.reports(|status| matches!(status.disk, DiskState::UpToDate | DiskState::Outdated))
                && (!is_ready(absent.node()) || absent.reports(has_failed))
        })?;
        Some(self.explain_half(present.node(), absent.node()))
    }

    /// What is missing for two current copies on ready nodes, and how far the repair is.
    pub fn degradation(&self, is_ready: impl Fn(&str) -> bool) -> Option<String> {
        let replicas = &self.replicas;
        let current = replicas.copies.iter().filter(|copy| copy.is_current && self.has_directory);
        let best = current.max_by_key(|copy| (is_ready(copy.node()), copy.node() == self.home.node))?;
        let obstacle = replicas.obstacle.as_ref().map(|obstacle| format!("no node can take a new copy ({obstacle})"));
        let Some(other) = replicas.beside(best.node()) else {
            let cause = obstacle.unwrap_or_else(|| "a second one is about to be made".into());
            return Some(format!("the only copy is on node {}, and {cause}", best.node()));
        };
        let error =
            [other, best].into_iter().find_map(|copy| Some((copy.node(), copy.status.as_ref()?.error.as_ref()?)));
        let state = match (replicas.repair_percent(), error) {
            _ if !is_ready(other.node()) => "is away, since that node is not ready".into(),
            (Some(percent), _) => format!("is being repaired, {percent}% done"),
            (_, Some((node, error))) => format!("cannot follow (node {node}: {error})"),
            _ if other.member.stamp.is_none() => "is being created".into(),
            _ if !other.is_current && best.reports(Status::is_in_sync) => "is being checked after its repair".into(),
            // Without a writer, neither of two copies that have lost each other becomes outdated.
            _ if other.is_current && !best.reports(|status| !status.link.is_connected()) => return None,
            _ => format!("is not connected to that on node {}, on TCP port {}", best.node(), replicas.port),
        };
        let obstacle = obstacle.map(|obstacle| format!("; {obstacle}")).unwrap_or_default();
        Some(format!("the copy on node {} {state}{obstacle}", other.node()))
    }

    /// What an operator can do about a [`degradation`](Self::degradation).
    pub fn degradation_advice(&self) -> &'static str {
        match (self.replicas.repair_percent(), &self.replicas.obstacle) {
            (Some(_), _) => "Wait. `rudder volume list` shows the progress.",
            (None, Some(_)) => "Bring the second copy back, or add a node with room for it.",
            (None, None) => "Bring the second copy back. Otherwise a node with room rebuilds it after 10 minutes.",
        }
    }
}
