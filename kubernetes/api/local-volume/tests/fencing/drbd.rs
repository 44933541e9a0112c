//! DRBD 8.4 as far as fencing depends on it: roles, the ids of the data, marks in the metadata, and the handshake.

use std::collections::BTreeSet;

use rudder_local_volume::{
    held::{Membership, Stamp},
    replicas::{Device, DiskState, Link},
};

/// A copy on a node's disk, with its resource.
#[derive(Clone, Debug, Default)]
pub struct Copy {
    pub stamp: Stamp,
    pub writes: BTreeSet<u32>,
    /// The data's ids, oldest first. A copy that goes on alone adds one, unless its bitmap is in use already.
    pub ids: Vec<u32>,
    pub has_bitmap: bool,
    pub mark: DiskState,
    pub was_primary_at_crash: bool,
    pub membership: Option<Membership>,
    pub device: Device,
    /// The directory that it looks for, as its secret says.
    pub peer: Option<Stamp>,
}

impl Copy {
    pub fn new(stamp: Stamp, mark: DiskState) -> Self {
        let mut copy =
            Self { stamp, mark, ids: Vec::from_iter((mark == DiskState::UpToDate).then_some(0)), ..Self::default() };
        copy.attach();
        copy
    }

    /// As after a boot.
    pub fn attach(&mut self) {
        self.was_primary_at_crash |= self.device.is_primary;
        self.device = Device { disk: self.mark, peer_disk: DiskState::Unknown, bytes: 1 << 20, ..Device::default() };
        self.peer = None;
    }

    pub fn set_mark(&mut self, mark: DiskState) {
        self.mark = mark;
        self.device.disk = mark;
    }

    pub fn lose_peer(&mut self) {
        let device = &mut self.device;
        if !device.link.is_connected() {
            return;
        }
        device.link = Link::Connecting;
        device.is_peer_primary = false;
        if device.peer_disk == DiskState::UpToDate {
            device.peer_disk = DiskState::Unknown;
            device.is_suspended |= device.is_primary;
        }
    }

    pub fn go_on_alone(&mut self, id: u32) {
        if !self.has_bitmap {
            self.ids.push(id);
            self.has_bitmap = true;
        }
        if !self.device.is_primary {
            self.device.peer_disk = DiskState::Outdated;
        }
        self.device.is_primary = true;
        self.device.is_suspended = false;
    }
}

/// Connects two copies, or leaves them stand-alone. Fails if they have diverged.
pub fn handshake(one: &mut Copy, other: &mut Copy) -> Result<(), String> {
    let is_inconsistent = |copy: &Copy| copy.mark == DiskState::Inconsistent;
    let rank =
        |copy: &Copy| (!is_inconsistent(copy), copy.ids.len(), copy.device.is_primary, copy.was_primary_at_crash);
    let needs_sync =
        one.ids != other.ids || [&*one, &*other].iter().any(|copy| is_inconsistent(copy) || copy.was_primary_at_crash);
    let (source, target) = if rank(one) >= rank(other) { (one, other) } else { (other, one) };
    if !is_inconsistent(target) && !source.ids.starts_with(&target.ids) {
        return Err(format!("split brain: {:?} and {:?}", source.ids, target.ids));
    }
    if is_inconsistent(source) || (target.device.is_primary && (needs_sync || source.device.is_primary)) {
        for copy in [source, target] {
            copy.device.link = Link::StandAlone;
            copy.peer = None;
        }
        return Ok(());
    }
    source.set_mark(DiskState::UpToDate);
    target.set_mark(if needs_sync { DiskState::Inconsistent } else { DiskState::UpToDate });
    let link = if needs_sync { Link::Syncing } else { Link::Established };
    for copy in [&mut *source, &mut *target] {
        copy.device.link = link;
        copy.device.is_suspended = false;
    }
    exchange_states(source, target);
    Ok(())
}

pub fn finish_sync(one: &mut Copy, other: &mut Copy) {
    let (source, target) = if other.mark == DiskState::Inconsistent { (one, other) } else { (other, one) };
    target.writes.clone_from(&source.writes);
    target.ids.clone_from(&source.ids);
    for copy in [&mut *source, &mut *target] {
        copy.set_mark(DiskState::UpToDate);
        copy.device.link = Link::Established;
        copy.has_bitmap = false;
        copy.was_primary_at_crash = false;
    }
    exchange_states(source, target);
}

pub fn exchange_states(one: &mut Copy, other: &mut Copy) {
    one.device.peer_disk = other.device.disk;
    one.device.is_peer_primary = other.device.is_primary;
    other.device.peer_disk = one.device.disk;
    other.device.is_peer_primary = one.device.is_primary;
}
