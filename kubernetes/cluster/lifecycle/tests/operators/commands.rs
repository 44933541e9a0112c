//! The commands. Each asks its plan, and then does to the model what the program does to a machine.

use lifecycle::{
    Refusal,
    disk::{Record, Role, Stage, StoreKind},
    plan::{self, Adoption, Join, Reply, Reset, Start, Stored, Token},
    refusal::Cure,
};

use crate::world::{CLUSTER, Data, Group, Host, Mount, World, Writes};

/// How many of its steps a command takes before it is killed.
pub type Steps = usize;
pub const ALL: Steps = usize::MAX;

pub type Outcome = Result<(), Refusal>;

impl World {
    /// What the machine's service runs. A machine that never had a cluster is left alone: it would found its own.
    pub fn boot(&mut self, index: usize) -> Outcome {
        let host = self.hosts[index].clone();
        if host.is_running || !(host.is_used() || host.has_pods || host.data.is_restoring) {
            return Ok(());
        }
        let outcome = match (&host.data.role, &host.token) {
            (Role::Worker, _) if host.mount == Mount::Own => self.join_worker(index),
            (_, Some(token)) => self.join(index, token, ALL, true),
            (_, None) => self.start(index),
        };
        let is_member = host.stage() == Some(&Stage::Member) && host.data.keys == self.groups[host.data.group].keys;
        let is_undisturbed = host.mount == Mount::Own && !host.has_wrong_kind && !host.data.is_restoring;
        let is_sound = is_member && is_undisturbed && !host.is_copy && host.changes < 2;
        self.require(outcome.is_ok() || !is_sound, "a sound server always starts");
        let has_joined = self.hosts[index].data.member != host.data.member;
        let may_join = matches!(host.stage(), None | Some(Stage::Copying | Stage::Joining));
        self.require(!has_joined || may_join, "a boot undoes no removal, and gives up no store");
        outcome
    }

    fn start(&mut self, index: usize) -> Outcome {
        let disk = self.observe(index);
        let host = &self.hosts[index];
        let is_embedded = (self.kind == StoreKind::Embedded) != host.has_wrong_kind;
        let given = if is_embedded { StoreKind::Embedded } else { StoreKind::External };
        let start = plan::start(&disk, given)?;
        let is_noted_as_other = is_embedded && disk.store_cluster.as_deref() == Some("other");
        self.require(!is_noted_as_other, "a store that is noted as another cluster's does not run");
        let stored = match host.mount {
            _ if start == Start::Found || host.has_wrong_kind || is_embedded && disk.store.is_none() => Stored::Nothing,
            Mount::Own | Mount::NoDataDir => Stored::Cluster(CLUSTER.into()),
            Mount::NoStore => Stored::Nothing,
            Mount::OtherStore { .. } => Stored::Cluster("other".into()),
        };
        // An embedded store that the start creates is a new member's, and votes before anything is read from it.
        if !is_embedded || disk.store.is_some() {
            plan::open_store(&disk, given, &stored)?;
        }
        self.require(stored == Stored::Cluster(CLUSTER.into()), "no other store serves the machine's pods");
        let host = &mut self.hosts[index];
        if disk.record().is_none() || host.data.keys != self.groups[host.data.group].keys {
            // Not a plan's refusal: the server says this when it has tried its keys.
            return Err(Refusal { cause: "other keys".into(), cures: vec![Cure::MountDisk, Cure::Join, Cure::Reset] });
        }
        (host.is_running, host.has_pods, host.record().stage) = (true, true, Stage::Member);
        if !host.is_full {
            host.record_machine();
            let member = is_embedded.then_some(host.data.member);
            (host.record().cluster, host.record().member) = (Some(CLUSTER.into()), member);
        }
        self.require(!self.hosts[index].is_copy, "a copy does not act as the original");
        self.settle();
        Ok(())
    }

    pub fn join_worker(&mut self, index: usize) -> Outcome {
        plan::join_worker(&self.observe(index))?;
        self.require(!self.hosts[index].is_copy, "a copy does not act as the original");
        let node = self.id();
        let host = &mut self.hosts[index];
        if !host.is_used() {
            host.data = Data { role: Role::Worker, node, ..Data::default() };
        }
        (host.is_running, host.has_pods) = (true, true);
        host.record_machine();
        Ok(())
    }

    pub fn join_with_new_token(&mut self, index: usize, steps: Steps) -> Outcome {
        let token = Token { id: self.id().to_string(), is_typed: false };
        self.hosts[index].is_running = false;
        self.join(index, &token, steps, false)
    }

    fn join(&mut self, index: usize, token: &Token, steps: Steps, is_boot: bool) -> Outcome {
        let disk = self.observe(index);
        let data = self.hosts[index].data.clone();
        let reply = match self.serving().filter(|group| *group >= data.group) {
            None => Reply::Unknown,
            Some(group) if !self.groups[group].members.contains(&data.member) => Reply::IsNoMember,
            Some(group) if self.groups[group].keys != data.keys => Reply::RejectsKeys,
            Some(_) => Reply::IsMember,
        };
        let join = plan::join_server(&disk, Some(token), reply, is_boot)?;
        let no_server = || Refusal { cause: "no server answers".into(), cures: vec![Cure::MountDisk, Cure::Reset] };
        let is_unfinished = disk.record().is_some_and(|record| record.stage == Stage::Joining);
        if join != Join::Fetch && !(is_unfinished && self.kind == StoreKind::Embedded && disk.store.is_none()) {
            return self.start(index);
        }
        let group = self.serving().ok_or_else(no_server)?;
        self.require(!self.hosts[index].is_copy || disk.record().is_none(), "a copy does not act as the original");
        let is_deleted = self.hosts[index].mount == Mount::Own && !plan::keeps_store(&disk);
        let only_here = data.store.unwrap_or(0) & !self.groups[data.group].writes;
        let is_unique = data.store.is_some_and(|writes| writes & !self.groups[group].writes != 0) && !is_unfinished;
        self.require(!is_deleted || only_here == 0 && !is_unique, "a join deletes no write that the cluster lacks");

        let member = self.id();
        let keys = self.groups[group].keys;
        let kind = self.kind;
        let token_id = Some(token.id.clone());
        let store = Some(kind);
        let record = Record { stage: Stage::Copying, store, token: token_id, ..Record::default() };
        let host = &mut self.hosts[index];
        host.data = Data { role: Role::Server(record), node: member, group, member, keys, ..Data::default() };
        (host.token, host.mount, host.has_wrong_kind, host.is_copy) = (Some(token.clone()), Mount::Own, false, false);
        host.record_machine();
        let group = &mut self.groups[group];
        if !self.hosts.iter().any(|other| other.is_running && other.data.member == data.member) {
            group.members.retain(|former| *former != data.member);
        }
        if steps == 0 {
            return Ok(());
        }
        group.members.push(member);
        let host = &mut self.hosts[index];
        let is_embedded = kind == StoreKind::Embedded;
        host.data.store = is_embedded.then_some(group.writes);
        let record = host.record();
        (record.stage, record.cluster, record.member) =
            (Stage::Joining, Some(CLUSTER.into()), is_embedded.then_some(member));
        (record.has_others, record.has_peer_port) = (true, is_embedded);
        if steps == 1 { Ok(()) } else { self.start(index) }
    }

    /// `rudder member remove`, on a running server.
    pub fn remove(&mut self, member: u64) {
        if let Some(group) = self.serving().filter(|group| self.groups[*group].members.len() > 1) {
            self.groups[group].members.retain(|other| *other != member);
        }
    }

    fn remove_own_member(&mut self, index: usize) {
        self.require(!self.hosts[index].is_copy, "a copy does not act as the original");
        self.remove(self.hosts[index].data.member);
    }

    pub fn leave(&mut self, index: usize) -> Outcome {
        let disk = self.observe(index);
        plan::leave(&disk)?;
        if disk.record().is_some() {
            self.remove_own_member(index);
        }
        Ok(())
    }

    pub fn reset(&mut self, index: usize) {
        self.hosts[index].is_running = false;
        if plan::reset(&self.observe(index)) == Reset::LeaveFirst {
            self.remove_own_member(index);
        }
        let Host { machine, address, .. } = self.hosts[index].clone();
        self.hosts[index] = Host { machine, address, ..Host::default() };
    }

    pub fn adopt(&mut self, index: usize) -> Outcome {
        let adoption = plan::adopt(&self.observe(index))?;
        self.require(!self.twins(index).any(|twin| twin.is_running), "a running node is not adopted");
        let host = &mut self.hosts[index];
        if let Adoption::Store { cluster, member } = adoption {
            (host.record().cluster, host.record().member) = (cluster, member);
        }
        host.is_copy = false;
        host.record_machine();
        Ok(())
    }

    pub fn recover(&mut self, index: usize, steps: Steps) -> Outcome {
        let data = self.hosts[index].data.clone();
        plan::recover(&self.observe(index), &self.answers(data.keys, data.group), false)?;
        self.require(!self.hosts[index].is_copy, "a copy does not act as the original");
        self.require(self.hosts[index].mount != Mount::NoStore || data.store.is_some(), "there is a store to recover");
        let host = &mut self.hosts[index];
        (host.is_running, host.record().stage) = (false, Stage::Recovering);
        if steps == 0 { Ok(()) } else { self.begin_alone(index, data.store.unwrap_or(0), data.keys) }
    }

    pub fn restore(&mut self, index: usize, steps: Steps) -> Outcome {
        self.hosts[index].is_running = false;
        // The backup has the keys of its time.
        plan::restore(&self.observe(index), &self.answers(0, usize::MAX), false)?;
        let host = &mut self.hosts[index];
        if host.mount == Mount::NoDataDir {
            host.data = Data::default();
        }
        (host.data.is_restoring, host.mount) = (true, Mount::Own);
        if steps == 0 { Ok(()) } else { self.begin_alone(index, self.backup, 0) }
    }

    /// Both commands say that other writes are lost, and that the former servers must stay off.
    fn begin_alone(&mut self, index: usize, writes: Writes, keys: u32) -> Outcome {
        self.require(self.serving().is_none(), "two clusters never serve under one identity");
        self.groups.iter_mut().for_each(|group| group.is_retired = true);
        let member = self.id();
        let group = self.groups.len();
        self.groups.push(Group { members: vec![member], writes, keys, is_retired: false });
        self.acknowledged = writes;
        // The first boot records the token in its settings.
        let store = Some(StoreKind::Embedded);
        let token = self.hosts[index].token.clone().map(|token| token.id);
        let role = Role::Server(Record { store, token, ..Record::default() });
        let host = &mut self.hosts[index];
        host.data = Data { role, node: member, group, member, keys, store: Some(writes), ..Data::default() };
        (host.mount, host.is_copy, host.has_wrong_kind) = (Mount::Own, false, false);
        host.record_machine();
        self.start(index)
    }
}
