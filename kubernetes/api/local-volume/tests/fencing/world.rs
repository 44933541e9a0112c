//! Three nodes, the store, and the requests between them. Each method is one step that others may come between.

use std::collections::BTreeSet;

use rudder_local_volume::{
    held::{Data, Held, Stamp, Stat},
    image::Image,
    layout::Spot,
    replicas::{Demand, DiskState, Link, Request, Situation, Status, Step},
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
        let (nodes, cut_off, acknowledged, messages) = Default::default();
        Self { past: vec![store.clone()], store, nodes, cut_off, acknowledged, messages, counter: 0 }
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
        if let Some(peer) = self.peer_of(node) {
            self.pair(node, peer).into_iter().for_each(Copy::lose_peer);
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
    }

    pub fn power_off(&mut self, node: usize) {
        // A report that it has lost its peer lets a copy take over, and the node flushes before it sends one.
        let is_following = self.store.replicas.is_confirmed()
            && self.store.home.node != NAMES[node]
            && self.store.replicas.on(NAMES[node]).is_some_and(|own| own.reports(Status::is_in_sync))
            && self.messages.iter().all(|message| message.node != node);
        if let Some(peer) = self.peer_of(node).filter(|_| is_following) {
            let [own, other] = self.pair(node, peer);
            if other.device.is_primary && own.writes.last() == other.writes.last() {
                own.writes.pop_last();
            }
        }
        self.disconnect(node);
        self.restart_rudder(node);
        let node = &mut self.nodes[node];
        node.copy.iter_mut().for_each(Copy::attach);
        node.is_off = true;
        node.has_pod = false;
    }

    /// What DRBD does by itself between two nodes.
    pub fn run_drbd(&mut self, one: usize, other: usize) -> Result<(), String> {
        let can_talk =
            |node: usize| !self.nodes[node].is_off && !self.cut_off.contains(&node) && self.nodes[node].copy.is_some();
        if one == other || !can_talk(one) || !can_talk(other) {
            return Ok(());
        }
        let [one, other] = self.pair(one, other);
        match (one.device.link, other.device.link) {
            _ if one.peer != Some(other.stamp) || other.peer != Some(one.stamp) => {}
            (Link::Connecting, Link::Connecting) => drbd::handshake(one, other)?,
            (Link::Syncing, _) => drbd::finish_sync(one, other),
            _ => {}
        }
        Ok(())
    }

    /// Returns whether a write was acknowledged. Fails if the copy that took it lacks an earlier one.
    pub fn write(&mut self, node: usize) -> Result<bool, String> {
        let number = self.fresh_number();
        let peer = self.peer_of(node);
        let has_pod = self.nodes[node].has_pod;
        let can_write = |copy: &&mut Copy| {
            copy.device.is_primary && !copy.device.is_suspended && copy.device.disk == DiskState::UpToDate
        };
        let Some(copy) = self.nodes[node].copy.as_mut().filter(can_write).filter(|_| has_pod) else { return Ok(false) };
        if let Some(lost) = self.acknowledged.difference(&copy.writes).next() {
            return Err(format!("node {} acknowledges a write, and lacks the write {lost}", NAMES[node]));
        }
        copy.writes.insert(number);
        if let Some(other) = peer.and_then(|peer| self.nodes[peer].copy.as_mut()) {
            other.writes.insert(number);
        }
        self.acknowledged.insert(number);
        Ok(true)
    }

    /// Fails if a copy counts as current, although it lacks a write and DRBD would promote it.
    pub fn check_marks(&self) -> Result<(), String> {
        for member in self.store.replicas.copies.iter().filter(|copy| copy.is_current) {
            let copy = self.nodes[index_of(member.node())]
                .copy
                .as_ref()
                .filter(|copy| Some(copy.stamp) == member.member.stamp);
            let will_defer =
                |copy: &Copy| copy.device.link == Link::StandAlone && member.node() != self.store.home.node;
            if copy.is_some_and(|copy| {
                !will_defer(copy) && copy.mark == DiskState::UpToDate && !copy.writes.is_superset(&self.acknowledged)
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
            node.granted = Some(message.request)
                .filter(|request| is_granted && matches!(request, Request::GoAlone | Request::Outdate));
        }
        true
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
        self.operate(node, &known);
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
            own.tombstone = None;
        }
        let stamp = own.copy.as_ref().unwrap().stamp;
        self.send(node, Request::Created { stamp, is_original: is_home });
    }

    fn operate(&mut self, node: usize, known: &Volume) {
        let copy = self.nodes[node].copy.clone().unwrap();
        let demand = if self.nodes[node].has_pod { Demand::Pods } else { Demand::None };
        let device = &copy.device;
        let replicas = &known.replicas;
        let situation =
            Situation { node: NAMES[node], home: &known.home.node, replicas, device, demand, is_comparison_due: false };
        let wanted = replicas.beside(NAMES[node]).and_then(|other| other.member.stamp);
        if !situation.is_abandoned()
            && (situation.may_connect() || copy.peer.is_some())
            && copy.peer != wanted
            && (copy.peer.is_some() || device.disk != DiskState::Diskless)
        {
            let was_alone = copy.peer.is_none();
            self.stand_alone(node);
            let copy = self.nodes[node].copy.as_mut().unwrap();
            if was_alone {
                copy.peer = wanted;
                copy.device.link = Link::Connecting;
            }
            // The worker goes on with a device whose peer has refused it, until it may try again.
            if !was_alone || !device.is_suspended {
                return;
            }
        }
        let step = situation.next(&Status::of(device, demand));
        if step == Step::Abandon {
            self.stand_alone(node);
            self.nodes[node].has_pod = false;
        }
        let peer = self.peer_of(node);
        let copy = self.nodes[node].copy.as_mut().unwrap();
        match step {
            Step::Ask(request) => return self.send(node, request),
            Step::Promote => copy.device.is_primary = true,
            Step::Demote => copy.device.is_primary = false,
            Step::Abandon => {
                copy.was_primary_at_crash = true;
                copy.device.disk = DiskState::Diskless;
                copy.device.is_suspended = false;
            }
            Step::Rest | Step::Wait(_) if copy.device.disk == DiskState::Diskless && !copy.device.is_primary => {
                copy.attach()
            }
            Step::Rest | Step::Wait(_) | Step::Compare => {}
        }
        if let Some(peer) = peer {
            let [own, other] = self.pair(node, peer);
            drbd::exchange_states(own, other);
        }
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
            copy.go_on_alone(id);
        } else if !copy.device.link.is_connected() {
            copy.set_mark(DiskState::Outdated);
        }
    }

    /// Gives the volume's second copy to this node, as the servers do with one that stays away.
    pub fn rebuild_on(&mut self, node: usize) {
        let home = self.store.replicas.on(&self.store.home.node);
        let is_whole =
            home.is_some_and(|home| home.is_current && home.reports(|status| status.disk == DiskState::UpToDate));
        if is_whole && self.store.hold().is_none() && self.store.home.node != NAMES[node] {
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
            let membership = node.copy.as_ref().map_or(&node.tombstone, |copy| &copy.membership).clone();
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
