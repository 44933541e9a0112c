//! The machines and the target, what a machine observes of them, and what running servers do by themselves.

use std::collections::BTreeMap;

use lifecycle::{
    disk::{Disk, Record, Role, Stage, StoreFiles},
    lineage::Descent,
};

pub const CLUSTER: &str = "ours";
pub const HOSTS: usize = 4;
pub const SPARE: usize = 3;

/// One bit for each host.
pub type Hosts = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The backups are only on the servers' own disks.
    Missing,
    Works,
    Away,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Server {
    /// Servers of the same generation are one cluster.
    pub descent: Descent,
    pub others: Hosts,
    pub is_removed: bool,
    pub served_at: Option<i64>,
    pub expected: Expected,
}

/// What the operator may expect after the commands so far. No plan sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Expected {
    /// The generation that this server has rolled back.
    pub succeeds: Option<i64>,
    /// A command has stated in the target that this server's cluster is replaced.
    pub is_given_up: bool,
    /// A command has found it out of service, or was told to stop it.
    pub may_stop: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    pub server: Option<Server>,
    pub is_running: bool,
    pub is_restoring: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Backup {
    pub descent: Descent,
    pub servers: Hosts,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Statement {
    pub epoch: i64,
    pub trial: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub hosts: [Host; HOSTS],
    pub cut_off: Option<usize>,
    pub target: Target,
    /// By branch.
    pub statements: BTreeMap<Option<String>, Statement>,
    /// One for each cluster that has served, and another after its promotion.
    pub backups: Vec<Backup>,
    pub commands: i64,
    pub accidents: u8,
    pub has_stopped_unasked: bool,
}

pub fn each(hosts: Hosts) -> impl Iterator<Item = usize> {
    (0..HOSTS).filter(move |host| hosts & (1 << host) != 0)
}

impl World {
    pub fn new(servers: usize, target: Target) -> Self {
        let all: Hosts = (1 << servers) - 1;
        let hosts = std::array::from_fn(|index| {
            let server = (index < servers).then(|| Server { others: all & !(1 << index), ..Server::default() });
            Host { is_running: server.is_some(), server, is_restoring: false }
        });
        let mut world = Self {
            hosts,
            cut_off: None,
            target,
            statements: BTreeMap::new(),
            backups: Vec::new(),
            commands: 0,
            accidents: 0,
            has_stopped_unasked: false,
        };
        world.settle();
        world
    }

    /// Commands run at even times, and servers serve at the odd times between them.
    pub fn now(&self) -> i64 {
        self.commands * 2 + 1
    }

    pub fn server(&self, host: usize) -> Option<&Server> {
        self.hosts[host].server.as_ref()
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        self.cut_off != Some(from) && self.cut_off != Some(to)
    }

    fn running(&self, host: usize) -> Option<&Server> {
        self.server(host).filter(|_| self.hosts[host].is_running)
    }

    /// The host's server, if it runs and has a majority.
    pub fn serves(&self, host: usize) -> Option<&Server> {
        let server = self.running(host)?;
        let is_peer = |other: &usize| {
            self.reaches(host, *other)
                && self.running(*other).is_some_and(|peer| peer.descent.generation == server.descent.generation)
        };
        let votes = 1 + each(server.others).filter(is_peer).count();
        (votes * 2 > 1 + server.others.count_ones() as usize).then_some(server)
    }

    pub fn serving(&self) -> impl Iterator<Item = (usize, &Server)> {
        (0..HOSTS).filter_map(|host| Some((host, self.serves(host)?)))
    }

    /// The servers of different clusters that serve and can reach each other, in both orders.
    pub fn serving_pairs(&self) -> impl Iterator<Item = (&Server, &Server)> {
        self.serving().flat_map(move |(host, one)| {
            let others = self.serving().filter(move |(other_host, other)| {
                self.reaches(host, *other_host) && one.descent.generation != other.descent.generation
            });
            others.map(move |(_, other)| (one, other))
        })
    }

    /// The backup of the cluster that the host is a server of.
    pub fn own_backup(&self, host: usize) -> Option<usize> {
        let server = self.server(host).filter(|server| !server.is_removed)?;
        self.backups.iter().position(|backup| backup.descent == server.descent)
    }

    pub fn observe(&self, host: usize) -> Disk {
        let is_restoring = self.hosts[host].is_restoring;
        let Some(server) = self.server(host) else { return Disk { is_restoring, ..Disk::default() } };
        let record = Record {
            stage: if server.is_removed { Stage::Removed("replaced".into()) } else { Stage::Member },
            cluster: Some(CLUSTER.into()),
            has_others: server.others != 0,
            has_peer_port: server.others != 0,
            lineage: server.descent.lineage.clone(),
            ..Record::default()
        };
        Disk { role: Role::Server(record), store: Some(StoreFiles { member: None }), is_restoring, ..Disk::default() }
    }

    pub fn statement(&self, branch: Option<&str>) -> Option<&Statement> {
        self.statements.get(&branch.map(str::to_owned))
    }

    /// Running servers look for their successors. Those that still serve then note that, and make backups.
    pub fn settle(&mut self) {
        let displaced: Vec<usize> = (0..HOSTS).filter(|host| self.is_displaced(*host)).collect();
        for host in &displaced {
            self.has_stopped_unasked |= self.serves(*host).is_some_and(|server| !server.expected.may_stop);
        }
        for host in displaced {
            let former = self.hosts[host].server.take().unwrap();
            let server =
                Server { descent: former.descent, others: former.others, is_removed: true, ..Server::default() };
            self.hosts[host] = Host { server: Some(server), ..Host::default() };
        }
        let now = self.now();
        for host in 0..HOSTS {
            let Some(server) = self.serves(host) else { continue };
            if self.backups.iter().all(|backup| backup.descent != server.descent) {
                let backup = Backup { descent: server.descent.clone(), servers: server.others | (1 << host) };
                self.backups.push(backup);
            }
            let server = self.hosts[host].server.as_mut().unwrap();
            server.served_at = (server.others != 0).then_some(now);
        }
    }

    fn is_displaced(&self, host: usize) -> bool {
        let Some(server) = self.running(host) else { return false };
        let lineage = &server.descent.lineage;
        let statement = self.statement(lineage.branch()).filter(|_| self.target == Target::Works);
        let mut others = each(server.others).filter(|other| self.reaches(host, *other));
        statement.is_some_and(|statement| lineage.is_replaced_by(statement.epoch))
            || others.any(|other| {
                let relation = self.serves(other).map(|other| other.descent.relation_to(&server.descent));
                relation.is_some_and(|relation| relation.displaces(server.served_at))
            })
    }
}
