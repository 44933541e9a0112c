//! Three nodes, the store, and the requests between them. Each method is one step that others may come between.

use std::collections::BTreeSet;

use rudder_local_volume::{
    held::{Data, Held, Stamp, Stat},
    image::Image,
    layout::Spot,
    replicas::{Demand, Device, DiskState, Link, Request, Situation, Status, Step},
    state::{Answer, Check, Place, Volume},
};

use crate::drbd::{self, Copy};

pub const NAMES: [&str; 3] = ["a", "b", "c"];

#[derive(Debug, Default)]
pub struct Node {
    pub is_off: bool,
    pub has_pod: bool,
    pub copy: Option<Copy>,
    /// What is left in the record of a copy that was dropped.
    tombstone: Option<rudder_local_volume::held::Membership>,
    /// The volume as the node has last heard of it.
    known: Option<Volume>,
    /// The number of the request whose answer it waits for.
    awaited: Option<u32>,
    /// A grant that it has yet to act on.
    granted: Option<Request>,
    may_attach: bool,
    /// Whether it has begun a comparison, and has not lost its link since.
    is_comparing: bool,
}

#[derive(Debug)]
struct Message {
    number: u32,
    node: usize,
    epoch: u64,
    request: Request,
}

#[derive(Debug)]
pub struct World {
    pub store: Volume,
    pub nodes: [Node; 3],
    /// The nodes that reach no other node.
    pub cut_off: BTreeSet<usize>,
    pub acknowledged: BTreeSet<u32>,
    /// The writes that for a moment were only in a secondary's cache, because the other disk had failed.
    only_cached: BTreeSet<u32>,
    past: Vec<Volume>,
    messages: Vec<Message>,
    counter: u32,
}

pub fn place(node: usize) -> Place {
    Place { node: NAMES[node].into(), hostname: NAMES[node].into() }
}

pub fn index_of(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).unwrap()
}

impl World {
    pub fn new() -> Self {
        let image = Some(Image { is_replicated: true, ..Image::default() });
        let mut store =
            Volume { name: "pvc-1".into(), home: place(0), image, has_directory: true, ..Volume::default() };
        store.generations.current = Some(store.pointer().to.generation);
        store.start_replicas("", false);
        store.replace_copy(Some(&place(1)));
        let (nodes, cut_off, acknowledged, only_cached, messages) = Default::default();
        Self { past: vec![store.clone()], store, nodes, cut_off, acknowledged, only_cached, messages, counter: 0 }
    }

    /// One line with what the store has decided, and with each copy.
    pub fn describe(&self) -> String {
        let flag = |is_set: bool, name: &'static str| if is_set { name } else { "" };
        let replicas = &self.store.replicas;
        let mut line = format!("epoch {}, home {}, repair {:?}", replicas.epoch, self.store.home.node, replicas.repair);
        for (node, name) in self.nodes.iter().zip(NAMES) {
            let Some(Copy { device, ids, writes, .. }) = &node.copy else { continue };
            let flags = [
                flag(replicas.is_current_on(name), " current"),
                flag(replicas.on(name).is_some_and(|own| own.is_unverified), " unverified"),
                flag(node.is_off, " off"),
                flag(device.is_primary, " primary"),
                flag(device.is_suspended, " suspended"),
                flag(!writes.is_superset(&self.acknowledged), " behind"),
            ];
            line += &format!(" | {name}: {:?} {:?} {ids:?}{}", device.disk, device.link, flags.concat());
        }
        line
    }

    fn fresh_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    /// The node to which this one is connected.
    fn peer_of(&self, node: usize) -> Option<usize> {
        let copy = self.nodes[node].copy.as_ref().filter(|copy| copy.device.link.is_connected())?;
        self.nodes.iter().position(|other| other.copy.as_ref().is_some_and(|other| Some(other.stamp) == copy.peer))
    }

    fn pair(&mut self, one: usize, other: usize) -> [&mut Copy; 2] {
        self.nodes.get_disjoint_mut([one, other]).unwrap().map(|node| node.copy.as_mut().unwrap())
    }

    pub fn disconnect(&mut self, node: usize) {
        let Some(peer) = self.peer_of(node) else { return };
        let [one, other] = self.pair(node, peer);
        // The primary's transfer log or activity log has the writes that its peer has not flushed.
        one.bitmap.extend(&other.unflushed);
        other.bitmap.extend(&one.unflushed);
        one.lose_peer();
        other.lose_peer();
        self.nodes[node].is_comparing = false;
        self.nodes[peer].is_comparing = false;
    }

    fn follow(&mut self, node: usize) {
        let id = self.fresh_number();
        if let Some(peer) = self.peer_of(node) {
            let [own, other] = self.pair(node, peer);
            drbd::follow(own, other, id);
        }
    }

    fn stand_alone(&mut self, node: usize) {
        self.disconnect(node);
        if let Some(copy) = &mut self.nodes[node].copy {
            copy.device.link = Link::StandAlone;
            copy.peer = None;
        }
    }

    pub fn restart_rudder(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.known = None;
        node.awaited = None;
        node.granted = None;
        node.may_attach = false;
        node.is_comparing = false;
    }

    pub fn power_off(&mut self, node: usize) {
        self.disconnect_from_dead(node);
        self.restart_rudder(node);
        let mut lost = BTreeSet::new();
        if let Some(copy) = &mut self.nodes[node].copy {
            lost = copy.lose_cache();
            copy.go_down();
        }
        // This loss is allowed: a disk has failed, and the other machine dies before it has flushed.
        self.acknowledged.retain(|write| !(lost.contains(write) && self.only_cached.contains(write)));
        self.nodes[node].is_off = true;
        self.nodes[node].has_pod = false;
    }

    /// Only the survivor changes its metadata.
    fn disconnect_from_dead(&mut self, node: usize) {
        let was_connected = self.nodes[node].copy.as_ref().is_some_and(|copy| copy.was_connected);
        self.disconnect(node);
        self.nodes[node].copy.iter_mut().for_each(|copy| copy.was_connected = was_connected);
    }

    /// The other node of the pair dies before it has noticed anything.
    pub fn power_off_pair(&mut self, node: usize) {
        let peer = self.peer_of(node);
        self.power_off(node);
        if let Some(peer) = peer {
            self.nodes[peer].copy.iter_mut().for_each(|copy| copy.was_connected |= copy.has_disk());
            self.power_off(peer);
        }
    }

    pub fn flush(&mut self, node: usize) {
        self.nodes[node].copy.iter_mut().filter(|copy| copy.has_disk()).for_each(Copy::flush);
    }

    /// The disk fails without a trace in the metadata. It has its data again when it is repaired.
    pub fn fail_disk(&mut self, node: usize) {
        let Some(copy) = &mut self.nodes[node].copy else { return };
        copy.is_failing = true;
        copy.detach();
        for other in self.nodes.iter().filter_map(|node| node.copy.as_ref()).filter(|copy| !copy.is_failing) {
            self.only_cached.extend(&other.unflushed | &other.resynced);
            // DRBD goes on with a copy whose repair was interrupted, although no current copy is left.
            self.acknowledged.retain(|write| !other.holes.contains(write) || other.writes.contains(write));
        }
        self.follow(node);
    }

    pub fn repair_disk(&mut self, node: usize) {
        self.nodes[node].copy.iter_mut().for_each(|copy| copy.is_failing = false);
    }

    /// What DRBD does by itself between two nodes.
    pub fn run_drbd(&mut self, one: usize, other: usize) -> Result<(), String> {
        let can_talk =
            |node: usize| !self.nodes[node].is_off && !self.cut_off.contains(&node) && self.nodes[node].copy.is_some();
        if one == other || !can_talk(one) || !can_talk(other) {
            return Ok(());
        }
        let node = one;
        let [one, other] = self.pair(one, other);
        match (one.device.link, other.device.link) {
            _ if one.peer != Some(other.stamp) || other.peer != Some(one.stamp) => {}
            (Link::Connecting, Link::Connecting) => drbd::handshake(one, other)?,
            (Link::Syncing, _) => drbd::resync(one, other),
            (Link::Comparing, _) => drbd::finish_comparison(one, other),
            _ => {}
        }
        self.follow(node);
        Ok(())
    }

    /// Returns whether a write was acknowledged. Fails if the copy that took it lacks an earlier one.
    pub fn write(&mut self, node: usize) -> Result<bool, String> {
        let number = self.fresh_number();
        let is_writing = |copy: &Copy| copy.device.is_primary && !copy.device.is_suspended;
        if !self.nodes[node].has_pod || !self.nodes[node].copy.as_ref().is_some_and(is_writing) {
            return Ok(false);
        }
        let device = |node: usize| &self.nodes[node].copy.as_ref().unwrap().device;
        let mut takers = Vec::from_iter([node].into_iter().chain(self.peer_of(node)));
        takers.retain(|taker| device(*taker).disk != DiskState::Diskless);
        let Some(reader) = takers.first().copied().filter(|first| device(*first).disk == DiskState::UpToDate) else {
            return Ok(false);
        };
        for taker in &takers {
            let copy = self.nodes[*taker].copy.as_mut().unwrap();
            if let Some(lost) = self.acknowledged.difference(&copy.writes).next().filter(|_| *taker == reader) {
                return Err(format!("node {} acknowledges a write, and lacks the write {lost}", NAMES[reader]));
            }
            copy.writes.insert(number);
            copy.unflushed.extend((*taker != node).then_some(number));
            copy.bitmap.extend((takers.len() == 1).then_some(number));
        }
        self.only_cached.extend((reader != node).then_some(number));
        self.acknowledged.insert(number);
        Ok(true)
    }

    /// Fails if a copy lacks a write, although the store and DRBD would let it go on alone.
    pub fn check_marks(&self) -> Result<(), String> {
        for member in self.store.replicas.copies.iter().filter(|copy| copy.is_trusted()) {
            let copy = self.nodes[index_of(member.node())].copy.as_ref();
            let copy = copy.filter(|copy| Some(copy.stamp) == member.member.stamp);
            let will_defer =
                |copy: &Copy| copy.device.link == Link::StandAlone && member.node() != self.store.home.node;
            if copy.is_some_and(|copy| {
                let is_usable = !will_defer(copy) && copy.device.disk == DiskState::UpToDate;
                is_usable && !copy.writes.is_superset(&self.acknowledged)
            }) {
                return Err(format!("the copy on node {} counts as current, and lacks a write", member.node()));
            }
        }
        Ok(())
    }

    fn send(&mut self, node: usize, request: Request) {
        let number = self.fresh_number();
        let epoch = self.nodes[node].known.as_ref().map_or(0, |known| known.replicas.epoch);
        self.messages.push(Message { number, node, epoch, request });
        self.nodes[node].awaited = Some(number);
    }

    /// The node stops waiting for its request, which may still arrive.
    pub fn time_out(&mut self, node: usize) {
        self.nodes[node].awaited = None;
    }

    pub fn refresh(&mut self, node: usize) {
        let own = &self.nodes[node];
        if !own.is_off && own.awaited.is_none() && own.granted.is_none() {
            self.send(node, Request::Read);
        }
    }

    /// Returns false if no request is under way.
    pub fn deliver(&mut self, choice: usize) -> bool {
        if self.messages.is_empty() {
            return false;
        }
        let message = self.messages.remove(choice % self.messages.len());
        let is_granted = self.store.answer(NAMES[message.node], message.epoch, &message.request, 1);
        let node = &mut self.nodes[message.node];
        if node.awaited.take_if(|awaited| *awaited == message.number).is_some() {
            node.known = Some(self.store.clone());
            node.may_attach |= is_granted && matches!(message.request, Request::Attach { .. });
            node.granted = Some(message.request)
                .filter(|request| is_granted && matches!(request, Request::GoAlone | Request::Outdate));
        }
        true
    }

    pub fn work_and_deliver(&mut self, node: usize) {
        while self.deliver(0) {}
        self.work(node);
    }

    /// One step of the node's worker.
    pub fn work(&mut self, node: usize) {
        if self.nodes[node].is_off || self.nodes[node].awaited.is_some() {
            return;
        }
        if let Some(request) = self.nodes[node].granted.take() {
            return self.use_grant(node, &request);
        }
        let Some(known) = self.nodes[node].known.clone() else { return self.send(node, Request::Read) };
        let name = NAMES[node];
        let replicas = &known.replicas;
        if let Some(dropped) = replicas.dropped.iter().find(|dropped| dropped.node == name) {
            if self.nodes[node].copy.as_ref().is_some_and(|copy| copy.stamp == dropped.stamp) {
                self.stand_alone(node);
                self.nodes[node].copy = None;
                self.nodes[node].tombstone = Some(replicas.membership());
            }
            return self.send(node, Request::Removed(dropped.stamp));
        }
        let Some(own) = replicas.on(name) else { return self.stand_alone(node) };
        let Some(stamp) = own.member.stamp else { return self.create(node, &known) };
        let Some(copy) = self.nodes[node].copy.as_mut().filter(|copy| copy.stamp == stamp) else {
            return self.send(node, Request::Report(Status { is_missing: true, ..Status::default() }));
        };
        if copy.membership.as_ref().is_some_and(|recorded| recorded.epoch > replicas.epoch) {
            return self.send(node, Request::IsBehind);
        }
        copy.membership = Some(replicas.membership());
        if copy.is_up { self.operate(node, &known) } else { self.set_up(node) }
    }

    fn set_up(&mut self, node: usize) {
        let own = &mut self.nodes[node];
        let copy = own.copy.as_mut().unwrap();
        if copy.is_failing {
            self.send(node, Request::Report(Status::default()));
        } else if std::mem::take(&mut own.may_attach) {
            copy.attach();
        } else {
            let was_ahead = (copy.was_peer_outdated || copy.has_new_id) && !copy.was_connected;
            self.send(node, Request::Attach { was_ahead });
        }
    }

    fn create(&mut self, node: usize, known: &Volume) {
        let is_home = known.home.node == NAMES[node];
        let has_first = known.replicas.on(&known.home.node).is_some_and(|first| first.status.is_some());
        if !known.replicas.is_confirmed() || !(is_home || has_first) {
            return;
        }
        self.stand_alone(node);
        let stamp = Stamp { inode: self.fresh_number().into(), born: None };
        let own = &mut self.nodes[node];
        if !is_home || own.copy.is_none() {
            own.copy = Some(Copy::new(stamp, if is_home { DiskState::UpToDate } else { DiskState::Inconsistent }));
            own.may_attach = false;
        }
        let stamp = own.copy.as_ref().unwrap().stamp;
        self.send(node, Request::Created { stamp, is_original: is_home });
    }

    fn operate(&mut self, node: usize, known: &Volume) {
        let copy = self.nodes[node].copy.clone().unwrap();
        let demand = if self.nodes[node].has_pod { Demand::Pods } else { Demand::None };
        let device = &Device { differing_bytes: copy.bitmap.len() as u64, ..copy.device.clone() };
        let status = Status::of(device, demand);
        if device.link != Link::Comparing && std::mem::take(&mut self.nodes[node].is_comparing) && status.is_in_sync() {
            return self.send(node, Request::Compared { differing_bytes: device.differing_bytes });
        }
        let replicas = &known.replicas;
        let situation = Situation {
            node: NAMES[node],
            home: &known.home.node,
            replicas,
            device,
            demand,
            is_turn: true,
            is_comparison_old: false,
        };
        let wanted = replicas.beside(NAMES[node]).and_then(|other| other.member.stamp);
        if !situation.is_abandoned() && (situation.may_connect() || copy.peer.is_some()) && copy.peer != wanted {
            let was_alone = copy.peer.is_none();
            self.stand_alone(node);
            let copy = self.nodes[node].copy.as_mut().unwrap();
            if was_alone {
                copy.peer = wanted;
                copy.device.link = Link::Connecting;
            }
            // The worker goes on with a device whose peer has refused it, until it may try again.
            if !was_alone || !(device.is_suspended || device.disk == DiskState::Diskless) {
                return;
            }
        }
        let step = situation.next(&status);
        let is_lost = device.disk == DiskState::Diskless && !device.is_primary;
        if step == Step::Abandon || (is_lost && matches!(step, Step::Rest | Step::Wait(_))) {
            self.stand_alone(node);
        }
        if step == Step::Compare {
            let Some(peer) = self.peer_of(node) else { return };
            self.pair(node, peer).into_iter().for_each(|copy| copy.device.link = Link::Comparing);
            self.nodes[node].is_comparing = true;
            return;
        }
        // The peer gets the barrier of the last write long before the writer has ended.
        if let Some(peer) = self.peer_of(node).filter(|_| step == Step::Demote) {
            self.nodes[peer].copy.iter_mut().for_each(|copy| copy.unflushed.clear());
        }
        self.nodes[node].has_pod &= step != Step::Abandon;
        let copy = self.nodes[node].copy.as_mut().unwrap();
        if situation.must_flush() && matches!(step, Step::Ask(_) | Step::Promote) {
            copy.flush();
        }
        match step {
            Step::Ask(request) => return self.send(node, request),
            Step::Promote => copy.device.is_primary = true,
            Step::Demote => copy.device.is_primary = false,
            Step::Abandon => {
                copy.detach();
                copy.device.is_suspended = false;
            }
            Step::Rest | Step::Wait(_) if is_lost => copy.go_down(),
            Step::Rest | Step::Wait(_) | Step::Compare => {}
        }
        self.follow(node);
    }

    fn use_grant(&mut self, node: usize, request: &Request) {
        if *request == Request::GoAlone {
            self.stand_alone(node);
        }
        let id = self.fresh_number();
        let Some(copy) = self.nodes[node].copy.as_mut().filter(|copy| copy.device.disk == DiskState::UpToDate) else {
            return;
        };
        if *request == Request::GoAlone {
            copy.flush();
            copy.go_on_alone(id);
        } else if !copy.device.link.is_connected() {
            copy.set_mark(DiskState::Outdated);
        }
    }

    /// Gives the volume's second copy to this node, as the servers do with one that stays away.
    pub fn rebuild_on(&mut self, node: usize) {
        let home = self.store.replicas.on(&self.store.home.node);
        let is_whole =
            home.is_some_and(|home| home.is_trusted() && home.reports(|status| status.disk == DiskState::UpToDate));
        // The servers replace only a copy that stays away, and such a copy serves no primary without a disk.
        let copy = self.nodes[index_of(&self.store.home.node)].copy.as_ref();
        let has_all = copy.is_some_and(|copy| self.only_cached.is_subset(&copy.writes));
        if is_whole && has_all && self.store.hold().is_none() && self.store.home.node != NAMES[node] {
            self.disconnect(index_of(&self.store.home.node));
            self.store.replace_copy(Some(&place(node)));
        }
    }

    pub fn back_up(&mut self) {
        self.past.push(self.store.clone());
    }

    /// The servers stop for it, so no request outlasts it.
    pub fn roll_back(&mut self, choice: usize) {
        self.store = self.past[choice % self.past.len()].clone();
        self.store.rewind(Check::default());
        self.messages.clear();
        self.nodes.iter_mut().for_each(|node| node.awaited = None);
    }

    pub fn confirm(&mut self) {
        if self.store.replicas.is_confirmed() {
            return;
        }
        let generation = self.store.pointer().to.generation;
        let held = |(node, name): (&Node, &str)| {
            let data = |copy: &Copy| {
                let stat = Stat { stamp: copy.stamp, ..Stat::default() };
                Data { path: "/".into(), spot: Spot::Path, stat, is_recorded: true, is_copy: false, last_write: None }
            };
            let membership = node.copy.as_ref().and_then(|copy| copy.membership.clone()).or(node.tombstone.clone());
            let data = node.copy.as_ref().map(data);
            [Held { generation: generation.clone(), node: name.into(), data, membership, ..Held::default() }]
        };
        let all: Vec<[Held; 1]> = self.nodes.iter().zip(NAMES).map(held).collect();
        let answer = |name: &str| {
            if self.nodes[index_of(name)].is_off { Answer::Silent } else { Answer::Holds(&all[index_of(name)]) }
        };
        match self.store.confirm_replicas(answer) {
            Ok(()) => {
                self.store.generations =
                    rudder_local_volume::state::Generations { current: Some(generation), ..Default::default() }
            }
            Err(problem) => self.store.generations.problem = problem,
        }
    }
}
