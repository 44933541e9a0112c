//! The machines and the target, what a machine observes of them, and what running servers do by themselves.

use std::{collections::BTreeMap, sync::Arc};

use lifecycle::{
    disk::{self, Record, Role, StoreFiles},
    lineage::Descent,
    plan::{Meeting, Standing},
};

pub const CLUSTER: &str = "ours";
pub const HOSTS: usize = 5;
pub const SPARE: usize = 3;
pub const WORKER: usize = 4;
const URLS: [&str; HOSTS] = ["0", "1", "2", "3", "4"];

/// One bit for each host.
pub type Hosts = u8;
/// One bit for each write.
pub type Writes = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The backups are only on the servers' own disks.
    Missing,
    Works,
    Away,
    Damaged,
}

/// The servers that replicate with each other. Each recovery and each restore begins a new one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Cluster {
    pub descent: Arc<Descent>,
    pub members: Hosts,
    pub writes: Writes,
    pub expected: Expected,
}

/// What the operator may expect of a cluster after the commands so far. No plan sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Expected {
    /// It comes from `--force`, a recovery, or a restore on a machine that was no server. All say that it may run beside
    /// another cluster.
    pub may_split: bool,
    /// The servers of which its restore has said that they still run or cannot be reached.
    pub unseen: Hosts,
    /// A command has stated in the target that it is replaced.
    pub is_given_up: bool,
    /// The target says that it is a promoted trial, so a replacement of its original replaces it too.
    pub is_known_as_promoted: bool,
    /// A command that was to replace it has found it out of service, or was forced.
    pub may_stop: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Stage {
    #[default]
    Member,
    Recovering,
    Removed,
}

/// A server's record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Server {
    /// An index of [`World::clusters`].
    pub cluster: usize,
    pub stage: Stage,
    pub others: Hosts,
    pub has_peer_port: bool,
    pub served_at: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    pub is_worker: bool,
    pub server: Option<Server>,
    pub store: Option<Writes>,
    /// The stores that commands have kept under another name.
    pub set_aside: Writes,
    pub is_restoring: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Process {
    #[default]
    Off,
    /// It has had no majority since its start, so its API server does not listen.
    Waiting,
    Listening,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    /// What the data directory shows.
    pub disk: Disk,
    pub unmounted: Option<Disk>,
    pub process: Process,
    /// A node has run here. Its traces are outside the data directory.
    pub has_pod_network: bool,
}

/// A moment that can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Backup {
    pub descent: Arc<Descent>,
    pub servers: Hosts,
    pub writes: Writes,
    /// The hosts that have it on their own disks.
    pub on: Hosts,
    pub is_uploaded: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Statement {
    pub epoch: i64,
    pub trial: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    pub hosts: [Host; HOSTS],
    pub clusters: Vec<Cluster>,
    pub cut_off: Option<usize>,
    pub target: Target,
    /// By branch.
    pub statements: BTreeMap<Option<String>, Statement>,
    pub backups: Vec<Backup>,
    /// Restores, recoveries and promotions run at even times, and servers serve at the odd times between them.
    pub now: i64,
    pub events: u8,
    /// All writes but those whose last copy an accident or a reset has destroyed.
    pub written: Writes,
    pub has_started_empty: bool,
    pub has_stopped_unasked: bool,
}

pub fn each(hosts: Hosts) -> impl Iterator<Item = usize> {
    (0..HOSTS).filter(move |host| hosts & (1 << host) != 0)
}

pub fn set(hosts: impl IntoIterator<Item = usize>) -> Hosts {
    hosts.into_iter().fold(0, |all, host| all | (1 << host))
}

pub fn url(host: usize) -> String {
    URLS[host].to_owned()
}

pub fn host_at(url: &str) -> usize {
    URLS.iter().position(|known| *known == url).expect("every URL is a host's")
}

impl Disk {
    pub fn has_whole_store(&self) -> bool {
        let is_recovering = self.server.is_some_and(|server| server.stage == Stage::Recovering);
        self.store.is_some() && !self.is_restoring && !is_recovering
    }

    fn writes(&self) -> Writes {
        self.store.unwrap_or(0) | self.set_aside
    }
}

impl World {
    pub fn new(servers: usize, target: Target) -> Self {
        let members = set(0..servers);
        let mut hosts = [Host::default(); HOSTS];
        for host in &mut hosts[..servers] {
            host.disk = Disk { server: Some(Server::default()), store: Some(0), ..Disk::default() };
            host.process = Process::Waiting;
        }
        hosts[WORKER].disk.is_worker = true;
        let mut world = Self {
            hosts,
            clusters: vec![Cluster { descent: Arc::default(), members, writes: 0, expected: Expected::default() }],
            cut_off: None,
            target,
            statements: BTreeMap::new(),
            backups: Vec::new(),
            now: 1,
            events: 0,
            written: 0,
            has_started_empty: false,
            has_stopped_unasked: false,
        };
        world.settle();
        world
    }

    pub fn server(&self, host: usize) -> Option<Server> {
        self.hosts[host].disk.server
    }

    pub fn cluster_of(&self, host: usize) -> &Cluster {
        &self.clusters[self.server(host).expect("it is a server").cluster]
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        from == to || self.cut_off != Some(from) && self.cut_off != Some(to)
    }

    /// Whether the API server of `to` answers.
    pub fn answers(&self, from: usize, to: usize) -> bool {
        self.hosts[to].process == Process::Listening && self.reaches(from, to)
    }

    fn running_cluster(&self, host: usize) -> Option<usize> {
        let host = &self.hosts[host];
        if host.process == Process::Off { None } else { host.disk.server.as_ref().map(|server| server.cluster) }
    }

    /// Whether the host's server runs and has a majority.
    pub fn serves(&self, host: usize) -> bool {
        let Some(cluster) = self.running_cluster(host) else { return false };
        let mut votes = 0;
        for other in 0..WORKER {
            votes += u32::from(self.running_cluster(other) == Some(cluster) && self.reaches(host, other));
        }
        votes * 2 > self.clusters[cluster].members.count_ones()
    }

    pub fn serving(&self) -> impl Iterator<Item = usize> {
        (0..WORKER).filter(|host| self.serves(*host))
    }

    /// The hosts on which this cluster serves.
    pub fn hosts_of(&self, cluster: usize) -> Hosts {
        set(self.serving().filter(|host| self.running_cluster(*host) == Some(cluster)))
    }

    /// The hosts that serve different clusters and can reach each other, in both orders.
    pub fn splits(&self) -> Vec<(usize, usize)> {
        let mut pairs = Vec::new();
        for one in 0..WORKER {
            let Some(cluster) = self.running_cluster(one) else { continue };
            for other in 0..WORKER {
                let is_rival = self.running_cluster(other).is_some_and(|theirs| theirs != cluster);
                if is_rival && self.reaches(one, other) && self.serves(one) && self.serves(other) {
                    pairs.push((one, other));
                }
            }
        }
        pairs
    }

    /// Indexes of [`Self::backups`]. The operator can carry those of any machine to any other.
    pub fn readable_backups(&self) -> impl DoubleEndedIterator<Item = usize> {
        let mounted = set((0..HOSTS).filter(|host| self.hosts[*host].unmounted.is_none()));
        let is_readable =
            move |backup: &Backup| backup.on & mounted != 0 || backup.is_uploaded && self.target != Target::Away;
        (0..self.backups.len()).filter(move |index| is_readable(&self.backups[*index]))
    }

    /// The writes that are in a store, in a backup, or set aside.
    pub fn kept_writes(&self) -> Writes {
        let on_disks = self.hosts.iter().flat_map(|host| host.unmounted.iter().chain([&host.disk])).map(Disk::writes);
        let backups = self.backups.iter().filter(|backup| backup.on != 0 || backup.is_uploaded);
        on_disks.chain(backups.map(|backup| backup.writes)).fold(0, |all, writes| all | writes)
    }

    pub fn observe(&self, host: usize) -> disk::Disk {
        let Host { disk, has_pod_network, .. } = &self.hosts[host];
        let record = |server: Server| Record {
            stage: match server.stage {
                Stage::Member => disk::Stage::Member,
                Stage::Recovering => disk::Stage::Recovering,
                Stage::Removed => disk::Stage::Removed(String::new()),
            },
            cluster: Some(CLUSTER.into()),
            has_others: server.others != 0,
            has_peer_port: server.has_peer_port,
            lineage: self.clusters[server.cluster].descent.lineage.clone(),
            is_promoted: self.clusters[server.cluster].descent.is_promoted,
            ..Record::default()
        };
        let other_role = if disk.is_worker { Role::Worker } else { Role::Unused };
        disk::Disk {
            role: disk.server.map(record).map_or(other_role, Role::Server),
            store: disk.store.map(|_| StoreFiles { member: None }),
            is_restoring: disk.is_restoring,
            has_pod_network: *has_pod_network,
            ..disk::Disk::default()
        }
    }

    pub fn statement(&self, branch: Option<&str>) -> Option<&Statement> {
        self.statements.get(&branch.map(str::to_owned))
    }

    pub fn write(&mut self, host: usize) {
        let write = 1 << self.events;
        let cluster = self.running_cluster(host).expect("it serves");
        self.clusters[cluster].writes |= write;
        self.written |= write;
    }

    /// Each server of the host's cluster that serves backs up its present state.
    pub fn back_up(&mut self, host: usize) {
        let Cluster { descent, members: servers, writes, .. } = self.cluster_of(host).clone();
        let on = self.hosts_of(self.running_cluster(host).expect("it serves"));
        let is_uploaded = matches!(self.target, Target::Works | Target::Damaged) && !descent.is_trial();
        let is_same =
            |backup: &&mut Backup| backup.descent == descent && backup.servers == servers && backup.writes == writes;
        if let Some(backup) = self.backups.iter_mut().find(is_same) {
            backup.on |= on;
            backup.is_uploaded |= is_uploaded;
        } else {
            self.backups.push(Backup { descent, servers, writes, on, is_uploaded });
        }
    }

    pub fn repair_target(&mut self) {
        if self.target == Target::Damaged {
            self.statements.clear();
            for cluster in &mut self.clusters {
                cluster.expected.is_given_up = false;
                cluster.expected.is_known_as_promoted = false;
            }
        }
        self.target = Target::Works;
    }

    pub fn unmount(&mut self, host: usize) {
        let Host { disk, has_pod_network, .. } = self.hosts[host];
        self.hosts[host] = Host { unmounted: Some(disk), has_pod_network, ..Host::default() };
    }

    /// What was put into the empty data directory meanwhile is hidden below the disk.
    pub fn mount(&mut self, host: usize) {
        let mut disk = self.hosts[host].unmounted.expect("it is unmounted");
        disk.set_aside |= self.hosts[host].disk.writes();
        self.hosts[host] = Host { disk, has_pod_network: self.hosts[host].has_pod_network, ..Host::default() };
    }

    pub fn lose_disk(&mut self, host: usize) {
        self.backups.iter_mut().for_each(|backup| backup.on &= !(1 << host));
        self.erase(host);
    }

    /// Empties the data directory, but for the backups.
    pub fn erase(&mut self, host: usize) {
        let before = self.kept_writes();
        self.hosts[host] = Host::default();
        self.written &= self.kept_writes() | !before;
    }

    /// Running servers stop for their successors, and listen once they have a majority. Those that then serve catch up.
    pub fn settle(&mut self) {
        loop {
            self.stop_displaced();
            let starting =
                set((0..WORKER).filter(|host| self.hosts[*host].process == Process::Waiting && self.serves(*host)));
            if starting == 0 {
                break;
            }
            for host in each(starting) {
                self.hosts[host].process = Process::Listening;
                self.hosts[host].has_pod_network = true;
            }
        }
        for host in 0..WORKER {
            if self.serves(host) {
                self.catch_up(host);
            }
        }
    }

    fn stop_displaced(&mut self) {
        // Only a recovery or a restore displaces anything.
        if self.clusters.len() == 1 {
            return;
        }
        for host in each(set((0..WORKER).filter(|host| self.is_displaced(*host)))) {
            self.has_stopped_unasked |= !self.cluster_of(host).expected.may_stop;
            let host = &mut self.hosts[host];
            host.process = Process::Off;
            host.disk.server =
                host.disk.server.map(|server| Server { stage: Stage::Removed, served_at: None, ..server });
        }
    }

    fn is_displaced(&self, host: usize) -> bool {
        let Some(cluster) = self.running_cluster(host) else { return false };
        let descent = &self.clusters[cluster].descent;
        let statement = self.statement(descent.lineage.branch()).filter(|_| self.target == Target::Works);
        if statement.is_some_and(|statement| descent.lineage.is_replaced_by(statement.epoch)) {
            return true;
        }
        if (0..WORKER).all(|other| self.running_cluster(other).is_none_or(|theirs| theirs == cluster)) {
            return false;
        }
        let server = self.server(host).expect("it runs");
        let others = each(server.others).map(url).collect();
        let own = Standing { descent: Descent::clone(descent), url: url(host), others, served_at: server.served_at };
        own.contacts().into_iter().filter(|url| self.answers(host, host_at(url))).any(|url| {
            matches!(own.meet(url, &self.cluster_of(host_at(url)).descent), Meeting::Recovered | Meeting::Replaced)
        })
    }

    /// A cluster's first state is backed up at once, and so is a change of its servers or a promotion.
    fn catch_up(&mut self, host: usize) {
        let Cluster { descent, members, writes, .. } = self.cluster_of(host);
        let is_backed_up = self.backups.iter().any(|backup| backup.servers == *members && backup.descent == *descent);
        let others = members & !(1 << host);
        let writes = *writes;
        let disk = &mut self.hosts[host].disk;
        let server = disk.server.as_mut().expect("it serves");
        server.others = others;
        server.has_peer_port |= others != 0;
        server.served_at = server.has_peer_port.then_some(self.now);
        disk.store = Some(writes);
        if !is_backed_up {
            self.back_up(host);
        }
    }
}
