//! What a node does next with the device of its copy. It does no I/O.

use super::{Device, DiskState, Link, Repair, Replica, Replicas, Request, Status};

/// Who wants the volume on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    None,
    Backup,
    Pods,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Rest,
    /// The volume is wanted, and this keeps the node from writing to it.
    Wait(String),
    /// The node acts on a granted [`Request::GoAlone`] or [`Request::Outdate`] before it looks at its device again.
    Ask(Request),
    Promote,
    Demote,
    /// The other node may have taken over: kill the writers, and then fail their I/O.
    Abandon,
    Compare,
}

/// The device must have been read after the replicas, and may be connected only to the other of their copies.
pub struct Situation<'a> {
    pub node: &'a str,
    pub home: &'a str,
    pub replicas: &'a Replicas,
    pub device: &'a Device,
    pub demand: Demand,
    /// Whether no other volume of the node is being compared.
    pub is_turn: bool,
    pub is_comparison_old: bool,
}

impl Situation<'_> {
    /// Whether the device must stay without a disk and a peer until its users are gone.
    pub fn is_abandoned(&self) -> bool {
        let device = self.device;
        let has_no_data = device.disk == DiskState::Diskless && !device.link.is_connected();
        // After a rollback the copies must connect, and a primary refuses a peer with newer data.
        let is_fenced = device.is_suspended && (self.node != self.home || !self.replicas.is_confirmed());
        device.is_primary && (has_no_data || is_fenced)
    }

    /// Whether a device without a peer may look for the other copy.
    ///
    /// A secondary acknowledges writes before it has flushed them, so a power cut may take some. A suspended primary
    /// would not send those again. Such a copy therefore has itself marked as outdated first, and then waits for the
    /// home's report, which comes only after the home has resumed and has marked those writes for the resync.
    pub fn may_connect(&self) -> bool {
        let other = self.replicas.beside(self.node).and_then(|other| other.status.as_ref());
        if self.device.link != Link::StandAlone {
            true
        } else if self.replicas.current_count() == 1 && self.replicas.repair == Repair::None {
            false
        } else if self.defers_to_home() {
            self.device.disk != DiskState::UpToDate && other.is_some()
        } else if self.replicas.is_unverified_on(self.node) || !self.replicas.is_confirmed() {
            // The other may be a suspended primary, which must first have given up its device.
            other.is_some_and(|other| !other.is_suspended)
        } else {
            true
        }
    }

    /// After a boot, a copy is a secondary that does not look for its peer yet.
    fn defers_to_home(&self) -> bool {
        let is_fresh = !self.device.is_primary && self.device.link == Link::StandAlone;
        is_fresh && self.node != self.home && self.replicas.is_current_on(self.home)
    }

    /// Whether the image must be flushed before a promotion, and before a request, which may make this copy current.
    pub fn must_flush(&self) -> bool {
        !self.device.is_primary && self.device.disk == DiskState::UpToDate
    }

    pub fn next(&self, status: &Status) -> Step {
        let Some(own) = self.replicas.on(self.node) else { return Step::Rest };
        let is_reported = own.status.as_ref() == Some(status);
        match self.act(own) {
            // The copies may have been confirmed meanwhile. The answer to a report says so, or the report prevents it.
            Step::Abandon if self.node == self.home && !is_reported => Step::Ask(Request::Report(status.clone())),
            // A node that no server hears must still end its pods, and let go of the volume.
            step @ (Step::Abandon | Step::Demote) => step,
            // I/O waits for this.
            step @ Step::Ask(Request::GoAlone) if !self.device.link.is_connected() => step,
            _ if !is_reported => Step::Ask(Request::Report(status.clone())),
            step => step,
        }
    }

    fn act(&self, own: &Replica) -> Step {
        let device = self.device;
        let is_home = self.node == self.home;
        let is_whole = own.is_trusted() && device.disk == DiskState::UpToDate;
        let is_connected = device.link.is_connected();
        let is_paired = is_whole && device.link == Link::Established && device.peer_disk == DiskState::UpToDate;
        let is_comparison_due = self.replicas.repair == Repair::Interrupted
            || (self.is_comparison_old && self.replicas.current_count() == 2);
        if device.is_primary && self.demand == Demand::None && !device.is_suspended {
            Step::Demote
        } else if self.is_abandoned() && device.is_suspended {
            Step::Abandon
        } else if device.is_suspended && is_whole && !is_connected {
            Step::Ask(Request::GoAlone)
        } else if device.is_suspended || self.is_abandoned() {
            Step::Wait(self.obstacle(own))
        } else if device.is_primary && !is_home && is_whole && self.demand == Demand::Pods {
            Step::Ask(Request::BecomeHome)
        } else if !device.is_primary && !is_connected && device.disk == DiskState::UpToDate && self.is_superseded(own) {
            Step::Ask(Request::Outdate)
        } else if !device.is_primary && self.demand > Demand::None {
            self.acquire(own, is_whole)
        } else if is_home && is_whole && self.may_lose_handshake() {
            Step::Ask(Request::GoAlone)
        } else if !is_home || device.is_peer_primary || !is_paired {
            Step::Rest
        } else if device.differing_bytes > 0 || self.has_peer_marks() {
            // DRBD copies what a comparison has marked only at a resync, from the copy that has gone on alone.
            Step::Ask(Request::GoAlone)
        } else if is_comparison_due && self.is_turn {
            Step::Compare
        } else {
            Step::Rest
        }
    }

    /// Whether DRBD has yet to learn that the other copy is outdated. If that one has crashed as a primary, it would be
    /// the source of the resync, and the only current copy would be inconsistent meanwhile.
    fn may_lose_handshake(&self) -> bool {
        let device = self.device;
        let is_outdated = |other: &Replica| !other.is_current && other.member.stamp.is_some();
        let is_idle = !device.is_primary && !device.link.is_connected();
        is_idle && device.peer_disk == DiskState::Unknown && self.replicas.beside(self.node).is_some_and(is_outdated)
    }

    fn has_peer_marks(&self) -> bool {
        self.replicas.beside(self.node).is_some_and(|other| other.reports(|status| status.differing_bytes > 0))
    }

    fn is_superseded(&self, own: &Replica) -> bool {
        (!own.is_current && self.replicas.is_confirmed()) || self.defers_to_home()
    }

    fn acquire(&self, own: &Replica, is_whole: bool) -> Step {
        let device = self.device;
        let other = self.replicas.beside(self.node);
        // A backup on the other node ends when that is no longer the home.
        let is_free = !device.is_peer_primary || other.is_some_and(|other| other.reports(|status| !status.has_pods));
        match self.node == self.home {
            false if is_whole && is_free && self.demand == Demand::Pods => Step::Ask(Request::BecomeHome),
            true if is_whole && !device.link.is_connected() => Step::Ask(Request::GoAlone),
            true if is_whole && !device.is_peer_primary => Step::Promote,
            _ => Step::Wait(self.obstacle(own)),
        }
    }

    fn obstacle(&self, own: &Replica) -> String {
        let other = self.replicas.beside(self.node).map_or("", Replica::node);
        match self.device.disk {
            _ if !self.replicas.is_confirmed() => "the nodes have yet to confirm which copy is the newest".into(),
            DiskState::Diskless => "this node's copy cannot be read".into(),
            _ if self.device.link == Link::Syncing && !own.is_current => {
                format!("this node's copy is catching up with that on node {other}")
            }
            disk if disk != DiskState::UpToDate || !own.is_current => {
                format!("this node's copy is outdated, and waits for that on node {other}")
            }
            _ if own.is_unverified => {
                format!("this node's copy has been restarted, and waits for that on node {other}, which may be newer")
            }
            _ => format!("the volume is in use on node {other}"),
        }
    }
}
