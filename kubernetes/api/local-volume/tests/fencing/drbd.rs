//! DRBD 8.4 as far as fencing depends on it: roles, the ids of the data, the bitmap, marks in the metadata, failing
//! disks, and the handshake.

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
    /// The writes that a power cut may take. The peer marks them in its bitmap when it loses the connection.
    pub unflushed: BTreeSet<u32>,
    /// The same for blocks of a resync, which the peer counts as copied.
    pub resynced: BTreeSet<u32>,
    /// Those of them that a power cut has taken.
    pub holes: BTreeSet<u32>,
    /// The writes that the next resync copies, in either direction.
    pub bitmap: BTreeSet<u32>,
    /// The data's ids, oldest first. A copy that goes on alone adds one, unless it has since the last resync.
    pub ids: Vec<u32>,
    pub has_new_id: bool,
    pub mark: DiskState,
    /// Like `mark`, these three are in the metadata, which a failed disk no longer changes.
    pub was_connected: bool,
    pub was_peer_outdated: bool,
    pub was_primary_at_crash: bool,
    pub is_failing: bool,
    pub membership: Option<Membership>,
    /// Whether its resource exists.
    pub is_up: bool,
    pub device: Device,
    /// The id of the data that a primary without a disk has shown to its users.
    pub exposed_id: Option<u32>,
    /// The directory that it looks for, as its secret says.
    pub peer: Option<Stamp>,
}

impl Copy {
    pub fn new(stamp: Stamp, mark: DiskState) -> Self {
        Self { stamp, mark, ids: Vec::from_iter((mark == DiskState::UpToDate).then_some(0)), ..Self::default() }
    }

    pub fn has_disk(&self) -> bool {
        self.device.disk != DiskState::Diskless
    }

    pub fn attach(&mut self) {
        self.device = Device { disk: self.mark, peer_disk: DiskState::Unknown, bytes: 1 << 20, ..Device::default() };
        if self.was_peer_outdated {
            self.device.peer_disk = DiskState::Outdated;
        }
        self.was_connected = false;
        self.is_up = true;
    }

    pub fn detach(&mut self) {
        self.was_primary_at_crash |= self.device.is_primary && self.has_disk();
        self.exposed_id = self.exposed_id.or(self.ids.last().copied());
        self.device.disk = DiskState::Diskless;
    }

    pub fn go_down(&mut self) {
        self.detach();
        self.device = Device::default();
        self.is_up = false;
        self.exposed_id = None;
        self.peer = None;
    }

    pub fn flush(&mut self) {
        self.unflushed.clear();
        self.resynced.clear();
    }

    /// Returns the writes that are gone.
    pub fn lose_cache(&mut self) -> BTreeSet<u32> {
        let lost = &self.unflushed | &self.resynced;
        self.writes.retain(|write| !lost.contains(write));
        self.holes.extend(&self.resynced);
        self.flush();
        lost
    }

    pub fn set_mark(&mut self, mark: DiskState) {
        self.mark = mark;
        self.device.disk = mark;
    }

    fn set_peer_disk(&mut self, disk: DiskState) {
        self.device.peer_disk = disk;
        if self.has_disk() {
            self.was_peer_outdated = matches!(disk, DiskState::Inconsistent | DiskState::Outdated);
        }
    }

    pub fn lose_peer(&mut self) {
        self.was_connected &= !self.has_disk();
        let device = &mut self.device;
        device.link = Link::Connecting;
        device.is_peer_primary = false;
        if matches!(device.peer_disk, DiskState::UpToDate | DiskState::Diskless) {
            device.peer_disk = DiskState::Unknown;
            device.is_suspended |= device.is_primary;
        }
    }

    pub fn add_id(&mut self, id: u32) {
        if !self.has_new_id {
            self.ids.push(id);
            self.has_new_id = true;
        }
    }

    pub fn go_on_alone(&mut self, id: u32) {
        self.add_id(id);
        if !self.device.is_primary {
            self.set_peer_disk(DiskState::Outdated);
        }
        self.device.is_primary = true;
        self.device.is_suspended = false;
    }
}

fn refuse(copies: [&mut Copy; 2]) {
    for copy in copies {
        copy.device.link = Link::StandAlone;
        copy.peer = None;
    }
}

fn join(one: &mut Copy, other: &mut Copy, link: Link) {
    for copy in [&mut *one, &mut *other] {
        copy.was_connected |= copy.has_disk();
        copy.device.link = link;
        copy.device.is_suspended = false;
    }
    exchange_states(one, other);
}

/// Connects two copies, or leaves them stand-alone. Fails if they have diverged.
pub fn handshake(one: &mut Copy, other: &mut Copy) -> Result<(), String> {
    let is_inconsistent = |copy: &Copy| copy.mark == DiskState::Inconsistent;
    if !one.has_disk() || !other.has_disk() {
        let accepts = |own: &Copy, peer: &Copy| {
            let has_data = peer.device.disk == DiskState::UpToDate && peer.ids.last() == own.exposed_id.as_ref();
            !own.device.is_primary || (!peer.device.is_primary && (own.has_disk() || has_data))
        };
        if accepts(one, other) && accepts(other, one) {
            join(one, other, Link::Established);
        } else {
            refuse([one, other]);
        }
        return Ok(());
    }
    let rank =
        |copy: &Copy| (!is_inconsistent(copy), copy.ids.len(), copy.device.is_primary, copy.was_primary_at_crash);
    let needs_sync =
        one.ids != other.ids || [&*one, &*other].iter().any(|copy| is_inconsistent(copy) || copy.was_primary_at_crash);
    let (source, target) = if rank(one) >= rank(other) { (one, other) } else { (other, one) };
    if !is_inconsistent(target) && !source.ids.starts_with(&target.ids) {
        return Err(format!("split brain: {:?} and {:?}", source.ids, target.ids));
    }
    if is_inconsistent(source) || (target.device.is_primary && (needs_sync || source.device.is_primary)) {
        refuse([source, target]);
        return Ok(());
    }
    if target.ids.is_empty() {
        source.bitmap.clone_from(&source.writes);
    }
    source.set_mark(DiskState::UpToDate);
    target.set_mark(if needs_sync { DiskState::Inconsistent } else { DiskState::UpToDate });
    join(source, target, if needs_sync { Link::Syncing } else { Link::Established });
    Ok(())
}

/// Copies the marked blocks, or ends the resync if there are none.
pub fn resync(one: &mut Copy, other: &mut Copy) {
    let (source, target) = if other.mark == DiskState::Inconsistent { (one, other) } else { (other, one) };
    let marked = &std::mem::take(&mut source.bitmap) | &std::mem::take(&mut target.bitmap);
    for write in &marked {
        if !source.writes.contains(write) {
            target.writes.remove(write);
        } else if target.writes.insert(*write) {
            target.resynced.insert(*write);
        }
    }
    if !marked.is_empty() {
        return;
    }
    target.ids.clone_from(&source.ids);
    for copy in [&mut *source, &mut *target] {
        copy.set_mark(DiskState::UpToDate);
        copy.device.link = Link::Established;
        copy.has_new_id = false;
        copy.was_primary_at_crash = false;
    }
    exchange_states(source, target);
}

pub fn finish_comparison(one: &mut Copy, other: &mut Copy) {
    let differing = &one.writes ^ &other.writes;
    for copy in [one, other] {
        copy.bitmap.extend(&differing);
        copy.device.link = Link::Established;
    }
}

/// Lets each know the other's state. The only disk of a pair with a primary gets the new id.
pub fn follow(one: &mut Copy, other: &mut Copy, id: u32) {
    let has_primary = one.device.is_primary || other.device.is_primary;
    let go_on = |own: &mut Copy, peer: &mut Copy| {
        if peer.has_disk() {
            return;
        }
        own.device.link = Link::Established;
        peer.device.link = Link::Established;
        if has_primary && own.device.disk == DiskState::UpToDate {
            own.add_id(id);
            own.bitmap.extend(peer.unflushed.iter().copied());
            peer.exposed_id = own.ids.last().copied();
        }
    };
    go_on(one, other);
    go_on(other, one);
    exchange_states(one, other);
}

fn exchange_states(one: &mut Copy, other: &mut Copy) {
    one.set_peer_disk(other.device.disk);
    one.device.is_peer_primary = other.device.is_primary;
    other.set_peer_disk(one.device.disk);
    other.device.is_peer_primary = one.device.is_primary;
}
