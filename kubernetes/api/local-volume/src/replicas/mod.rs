//! The two copies of a replicated volume. DRBD keeps them equal, and the store decides which one may go on alone.
//!
//! A copy is *current* if it has every acknowledged write. The volume's *home* is the node that may write.
//!
//! - A primary that loses its peer suspends its I/O. It goes on once the store has marked the peer as not current,
//!   which only a current home can ask for.
//! - The home changes only to a current copy. Both are conditional writes to one object, so only one of them succeeds.
//! - Only the home says that the other copy has caught up, since only it can have leave to go on alone.
//! - A secondary acknowledges writes before it has flushed them. After a restart it is not current until it has met the
//!   home, and if that interrupts a resync, until it has been compared.
//! - If a disk fails, DRBD goes on with the other one without asking. So after a restart a copy is *unverified*
//!   until it has met the other one, unless that one cannot have taken its place.
//! - Each decision has a new *epoch*. A request names the epoch that its node knew before it looked at its device, so
//!   a late one has no effect.
//!
//! | file | job |
//! |---|---|
//! | `step` | what a node does next with its device |
//!
//! `state` has the decisions themselves.

mod step;

pub use block_device::drbd::{DiskState, Link, State as Device};
use serde::{Deserialize, Serialize};

pub use self::step::{Demand, Situation, Step};
use crate::held::{Held, Member, Membership, Stamp};

/// The progress of a resync is reported in steps of so many percent, since each report is a write to the store.
const PROGRESS_STEP: u64 = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Replicas {
    pub epoch: u64,
    /// Its TCP port on both nodes. It is 0 until the servers have chosen one.
    pub port: u16,
    /// The home's copy, and at most one other. After a rollback none is current until the nodes have confirmed them.
    pub copies: Vec<Replica>,
    /// Former copies that their nodes have yet to move out of the way.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<Dropped>,
    /// Whether the home's metadata still marks all that differs from an empty image, so that only this must be copied.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_zeros: bool,
    /// Whether the only current copy has stood alone since the other one was current.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_alone: bool,
    #[serde(skip_serializing_if = "Repair::is_none")]
    pub repair: Repair,
    /// Until the copies are confirmed, the node whose copy was outdated last. Its repair may have been interrupted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_outdated: Option<String>,
    /// Since when the second copy is away or makes no progress, in seconds since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stalled_since: Option<i64>,
    /// Why no node can take a new copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// When the copies were last compared, or first made equal, in seconds since the epoch.
    pub compared_at: i64,
    /// The bytes in which they differed then.
    pub differed: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Replica {
    #[serde(flatten)]
    pub member: Member,
    pub is_current: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
    /// What its node has reported in this epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
}

/// How far the outdated copy is on its way back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Repair {
    /// It has not reported yet, so the copies must not connect.
    #[default]
    None,
    /// It may have blocks of a resync that it has not flushed.
    Begun,
    /// It has been restarted since, and may have lost blocks that DRBD counts as copied.
    Interrupted,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dropped {
    pub node: String,
    pub stamp: Stamp,
    /// Whether it may be the only one left of its data. It is then set aside, instead of going to the trash.
    pub is_kept: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    pub disk: DiskState,
    pub peer_disk: DiskState,
    pub link: Link,
    /// Whether it is primary, and can serve I/O.
    pub is_writing: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    pub has_pods: bool,
    pub bytes: u64,
    /// How far a resync is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub percent: Option<u8>,
    /// What a comparison has found, until it is repaired.
    pub differing_bytes: u64,
    /// Whether the node does not have the copy's directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// What a node asks of a server, about its own copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    Read,
    Report(Status),
    /// The node has made its copy. `is_original` says that the metadata is new, and marks all written blocks.
    Created {
        stamp: Stamp,
        is_original: bool,
    },
    /// The node is about to attach its copy, as after a boot. `was_ahead` says that by DRBD's metadata, the other
    /// copy was away and lacked writes.
    Attach {
        was_ahead: bool,
    },
    /// A pod wants the volume on this node.
    BecomeHome,
    /// Leave to acknowledge writes without the other copy.
    GoAlone,
    /// Leave to mark its own copy as outdated in DRBD's metadata. The store then has that mark too.
    Outdate,
    /// The home has compared all blocks.
    Compared {
        differing_bytes: u64,
    },
    /// A [`Dropped`] copy is out of the way.
    Removed(Stamp),
    /// The node has recorded a later epoch, so the store has been rolled back.
    IsBehind,
}

impl Repair {
    fn is_none(&self) -> bool {
        *self == Self::None
    }
}

impl Status {
    pub fn of(device: &Device, demand: Demand) -> Self {
        let done = 100 - (device.differing_bytes * 100).div_ceil(device.bytes.max(1)).min(100);
        let has_data = device.disk != DiskState::Diskless || device.link.is_connected();
        Self {
            disk: device.disk,
            peer_disk: device.peer_disk,
            link: device.link,
            is_writing: device.is_primary && !device.is_suspended && has_data,
            is_suspended: device.is_suspended,
            has_pods: demand == Demand::Pods,
            bytes: device.bytes,
            percent: u8::try_from(done - done % PROGRESS_STEP).ok().filter(|_| device.link == Link::Syncing),
            differing_bytes: if device.link == Link::Established { device.differing_bytes } else { 0 },
            is_missing: false,
            error: None,
        }
    }

    /// Whether both copies have all writes, and get each new one.
    pub fn is_in_sync(&self) -> bool {
        matches!(self.link, Link::Established | Link::Comparing)
            && self.disk == DiskState::UpToDate
            && self.peer_disk == DiskState::UpToDate
    }

    /// Whether DRBD has found that the other copy has nothing newer.
    pub(crate) fn has_met_peer(&self) -> bool {
        let has_peer = self.link.is_connected() && !matches!(self.peer_disk, DiskState::Diskless | DiskState::Unknown);
        // A primary has not been restarted since it was promoted.
        self.disk == DiskState::UpToDate && (has_peer || self.is_writing || self.is_suspended)
    }
}

impl Replica {
    /// A copy that its node has yet to make, or to adopt.
    pub fn new(node: &str, hostname: &str) -> Self {
        Self::from(Member { node: node.to_owned(), hostname: hostname.to_owned(), stamp: None })
    }

    pub fn node(&self) -> &str {
        &self.member.node
    }

    /// Whether it may go on without the other copy.
    pub fn is_trusted(&self) -> bool {
        self.is_current && !self.is_unverified
    }

    /// Whether it has reported a status for which `test` holds.
    pub fn reports(&self, test: impl FnOnce(&Status) -> bool) -> bool {
        self.status.as_ref().is_some_and(test)
    }
}

impl From<Member> for Replica {
    fn from(member: Member) -> Self {
        Self { member, is_current: false, is_unverified: false, status: None }
    }
}

impl Replicas {
    pub fn on(&self, node: &str) -> Option<&Replica> {
        self.copies.iter().find(|copy| copy.node() == node)
    }

    /// The copy that is not on this node.
    pub fn beside(&self, node: &str) -> Option<&Replica> {
        self.copies.iter().find(|copy| copy.node() != node)
    }

    pub fn is_current_on(&self, node: &str) -> bool {
        self.on(node).is_some_and(|copy| copy.is_current)
    }

    /// Whether this node's copy is current, but waits to meet the other one.
    pub fn is_unverified_on(&self, node: &str) -> bool {
        self.on(node).is_some_and(|copy| copy.is_current && copy.is_unverified)
    }

    /// False from a rollback until the nodes have said which copy is the newest. Nothing is decided meanwhile.
    pub fn is_confirmed(&self) -> bool {
        self.copies.iter().any(|copy| copy.is_current)
    }

    pub fn current_count(&self) -> usize {
        self.copies.iter().filter(|copy| copy.is_current).count()
    }

    /// How far the resync of an outdated copy is, if one is under way.
    pub fn repair_percent(&self) -> Option<u8> {
        self.copies.iter().filter(|copy| copy.is_current).find_map(|copy| copy.status.as_ref()?.percent)
    }

    /// The nodes that have a copy, or a former one.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        self.copies.iter().map(Replica::node).chain(self.dropped.iter().map(|dropped| dropped.node.as_str()))
    }

    /// Whether the directory is one of the copies, or is about to be dropped.
    pub fn has(&self, held: &Held) -> bool {
        let Some(stamp) = held.data.as_ref().map(|data| data.stat.stamp) else { return false };
        // A new copy is at the volume's path before its node has reported it.
        let is_new = held.spot() == Some(crate::layout::Spot::Path);
        self.on(&held.node).is_some_and(|copy| copy.member.stamp.map_or(is_new, |own| own == stamp))
            || self.dropped.iter().any(|dropped| dropped.node == held.node && dropped.stamp == stamp)
    }

    /// What a node records on its disk before it acts on this epoch.
    pub fn membership(&self) -> Membership {
        let members = self.copies.iter().map(|copy| copy.member.clone()).collect();
        let outdated = self.copies.iter().find(|copy| !copy.is_current).map(|copy| copy.node().to_owned());
        let outdated = if self.is_confirmed() { outdated } else { self.last_outdated.clone() };
        Membership { epoch: self.epoch, members, outdated }
    }

    /// Begins a new epoch. Each node then reports again, from a fresh look at its device.
    pub(crate) fn decide(&mut self) {
        self.epoch += 1;
        self.copies.iter_mut().for_each(|copy| copy.status = None);
    }
}
