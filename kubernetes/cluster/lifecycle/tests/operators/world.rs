//! The model: machines, their disks and the stores, what a machine observes of them, and the invariants.

use lifecycle::{
    disk::{Disk, Record, Role, Stage, StoreFiles, StoreKind},
    machine::{Machine, Owner},
    plan::{Answer, Token},
};

pub const CLUSTER: &str = "ours";
pub const HOSTS: usize = 5;

/// One bit for each write.
pub type Writes = u128;

/// The members that replicate with each other, or an external store. A recovery or a restore begins a new group.
#[derive(Default)]
pub struct Group {
    pub members: Vec<u64>,
    pub writes: Writes,
    /// Grows with each rotation of the authority.
    pub keys: u32,
    /// A later group has replaced it, and its servers were told to stay off.
    pub is_retired: bool,
}

/// The data directory.
#[derive(Clone, Default)]
pub struct Data {
    pub role: Role,
    /// The machine that has used it last, and its address.
    pub machine: Option<(Machine, u64)>,
    pub node: u64,
    pub group: usize,
    pub member: u64,
    pub keys: u32,
    /// The embedded store of `member`.
    pub store: Option<Writes>,
    pub is_restoring: bool,
}

/// What a machine finds in the place of its data.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Mount {
    #[default]
    Own,
    NoDataDir,
    /// The store's disk is not mounted, or `--etcd-servers` names an empty store.
    NoStore,
    /// Another cluster's store. The first members of all clusters have the same id.
    OtherStore {
        has_same_member: bool,
        /// Whether a start has noted its cluster in its files, which an earlier release did not.
        is_noted: bool,
    },
}

#[derive(Clone, Default)]
pub struct Host {
    pub machine: Machine,
    pub address: u64,
    /// How many traits have changed since the machine was recorded.
    pub changes: usize,
    pub data: Data,
    pub mount: Mount,
    pub is_copy: bool,
    pub is_full: bool,
    pub has_wrong_kind: bool,
    pub has_pods: bool,
    /// In its settings, since its join.
    pub token: Option<Token>,
    pub is_running: bool,
}

pub struct World {
    pub kind: StoreKind,
    pub hosts: [Host; HOSTS],
    pub groups: Vec<Group>,
    /// The acknowledged writes, less those that a command has said it would lose.
    pub acknowledged: Writes,
    pub backup: Writes,
    pub last_id: u64,
    pub log: Vec<String>,
}

impl Host {
    pub fn record(&mut self) -> &mut Record {
        let Role::Server(record) = &mut self.data.role else { panic!("it is no server") };
        record
    }

    pub fn stage(&self) -> Option<&Stage> {
        if let Role::Server(record) = &self.data.role { Some(&record.stage) } else { None }
    }

    pub fn is_used(&self) -> bool {
        !matches!(self.data.role, Role::Unused)
    }

    pub fn record_machine(&mut self) {
        (self.data.machine, self.changes) = (Some((self.machine.clone(), self.address)), 0);
    }
}

impl World {
    pub fn id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn new_host(&mut self) -> Host {
        let address = self.id();
        let [hardware, machine_id, host_name, card] = std::array::from_fn(|_| address.to_string());
        Host { machine: Machine { hardware, machine_id, host_name, cards: vec![card] }, address, ..Host::default() }
    }

    #[track_caller]
    pub fn require(&self, holds: bool, invariant: &str) {
        assert!(holds, "violated: {invariant}\n{}", self.log.join("\n"));
    }

    fn servers(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.is_running && host.stage().is_some())
    }

    fn serves(&self, group: usize) -> bool {
        let running = self.servers().filter(|host| host.data.group == group).count();
        let Group { members, is_retired, .. } = &self.groups[group];
        running > 0 && !is_retired && (self.kind == StoreKind::External || running * 2 > members.len())
    }

    pub fn serving(&self) -> Option<usize> {
        (0..self.groups.len()).find(|group| self.serves(*group))
    }

    /// The other hosts that have the data of this one's node.
    pub fn twins(&self, index: usize) -> impl Iterator<Item = &Host> {
        let node = self.hosts[index].data.node;
        let others = self.hosts.iter().enumerate().filter(move |(other, _)| *other != index);
        others.map(|(_, host)| host).filter(move |host| host.is_used() && host.data.node == node)
    }

    pub fn observe(&self, index: usize) -> Disk {
        let host = &self.hosts[index];
        let empty = Disk { has_pod_network: host.has_pods, ..Disk::default() };
        if host.mount == Mount::NoDataDir || !host.is_used() && !host.data.is_restoring {
            return empty;
        }
        let is_only_server = matches!(&host.data.role, Role::Server(record) if !record.has_others);
        let owner = match (self.twins(index).find(|twin| twin.is_running), &host.data.machine) {
            (Some(twin), _) => Owner::RunsAt(twin.address.to_string()),
            (None, Some((recorded, address))) => host.machine.owner(recorded, *address == host.address, is_only_server),
            (None, None) => Owner::ThisMachine,
        };
        let member = match host.mount {
            Mount::Own | Mount::OtherStore { has_same_member: true, .. } => host.data.store.map(|_| host.data.member),
            Mount::OtherStore { has_same_member: false, .. } => host.data.store.map(|_| u64::MAX),
            Mount::NoDataDir | Mount::NoStore => None,
        };
        let store = member.map(|member| StoreFiles { member: Some(member) });
        let cluster = match host.mount {
            Mount::OtherStore { is_noted, .. } => is_noted.then_some("other"),
            Mount::Own | Mount::NoDataDir | Mount::NoStore => Some(CLUSTER),
        };
        let store_cluster = store.and(cluster).map(str::to_owned);
        Disk {
            role: host.data.role.clone(),
            owner,
            store,
            store_cluster,
            is_restoring: host.data.is_restoring,
            ..empty
        }
    }

    /// What the running servers say to a machine that has these keys, and knows this group.
    pub fn answers(&self, keys: u32, group: usize) -> Vec<(String, Answer)> {
        let answer = |host: &Host| match host.data.group {
            _ if host.data.keys != keys => Answer::Unclear("401".into()),
            other if other > group => Answer::Recovered,
            other if self.serves(other) => Answer::Majority,
            _ => Answer::NoMajority,
        };
        self.servers().map(|host| (host.address.to_string(), answer(host))).collect()
    }

    /// Lets the running servers catch up or notice their removal, and checks what must always hold.
    pub fn settle(&mut self) {
        let serving: Vec<usize> = (0..self.groups.len()).filter(|group| self.serves(*group)).collect();
        self.require(serving.len() <= 1, "two clusters never serve under one identity");
        let has_all = serving.iter().all(|group| self.acknowledged & !self.groups[*group].writes == 0);
        self.require(has_all, "no acknowledged write is lost");
        for index in 0..HOSTS {
            let runs_twice = self.hosts[index].is_running && self.twins(index).any(|twin| twin.is_running);
            self.require(!runs_twice, "no node runs on two machines");
            let host = &mut self.hosts[index];
            if !host.is_running || host.stage().is_none() {
                continue;
            }
            let group = &self.groups[host.data.group];
            if group.is_retired || !group.members.contains(&host.data.member) {
                (host.is_running, host.record().stage) = (false, Stage::Removed("removed".into()));
            } else {
                host.data.keys = group.keys;
                if serving.contains(&host.data.group) {
                    host.data.store = host.data.store.map(|_| group.writes);
                }
                let record = host.record();
                record.has_others = group.members.len() > 1;
                record.has_peer_port |= record.has_others;
            }
        }
    }
}
