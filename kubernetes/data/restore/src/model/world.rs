//! The machines, the cluster and the copies, and what nodes, the controller and the pod do by themselves.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    ops::Deref,
    sync::{Arc, LazyLock},
    time::Duration,
};

use api_types::{
    Json as _,
    core::{Node, Pod},
};
use node_agent::volumes::protocol::{Action, Consistency, Existing, Failure, Mark, Outcome};
use serde_json::json;
use volume_backup::{
    health,
    placement::Cluster,
    plan::{self, ATTEMPTS, Clock},
    state::{Due, Place, Transfer, Volume},
};

pub const SERVER: usize = 0;
pub const WORKER: usize = 1;
pub const SPARE: usize = 2;
/// The machines' own node names. The spare one may take another's.
pub const NAMES: [Name; 3] = ["server", "worker", "spare"];
pub const REPOSITORY: &str = "repository";
/// The write of a drill's pod.
pub const DRILL: Data = 1 << 7;
const HOUR: Duration = Duration::from_secs(3600);
/// More than the longest transfer takes with all its attempts.
const ROUNDS_MAX: usize = 12;

pub type Name = &'static str;
/// One bit for each write.
pub type Data = u8;

/// By name, and then by whether it is ready.
static NODES: LazyLock<[[Arc<Node>; 2]; 3]> = LazyLock::new(|| {
    let node = |name: Name, status: &str| {
        let metadata = json!({"name": name, "annotations": {"rudder.io/creates-local-volumes": "true"}});
        let status = json!({"conditions": [{"type": "Ready", "status": status}]});
        Arc::new(Node::from_json(&json!({"metadata": metadata, "status": status})).unwrap())
    };
    NAMES.map(|name| [node(name, "Unknown"), node(name, "True")])
});

/// By the name of its node.
static PODS: LazyLock<[Arc<Pod>; 3]> = LazyLock::new(|| {
    NAMES.map(|node| {
        let owners = json!([{"kind": "StatefulSet", "name": "db", "uid": "1", "controller": true}]);
        let metadata = json!({"namespace": "shop", "name": "db-0", "uid": node, "ownerReferences": owners});
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
        Arc::new(
            Pod::from_json(&json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": volumes}})).unwrap(),
        )
    })
});

/// A volume's state with its hash, which the product's type does not have.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    volume: Arc<Volume>,
    hash: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Directory {
    pub data: Data,
    pub mark: Option<Mark>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct Machine {
    /// The name under which it is a node, or would come back as one.
    pub name: Option<Name>,
    pub is_on: bool,
    pub directory: Option<Directory>,
    /// The directory on a disk that is away. A machine that returns after another had its name is the same case.
    pub unmounted: Option<Directory>,
    pub set_aside: Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Registration {
    Missing,
    /// It has not reported since the last restore.
    Silent,
    Reported,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Snapshot {
    pub data: Data,
    pub node: Name,
    pub is_damaged: bool,
    pub is_known_as_damaged: bool,
}

/// What the user may expect after the commands so far. No plan sees it.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub struct Expected {
    /// All writes but those whose last copy was on a lost disk.
    pub written: Data,
    /// What the pod has had last.
    pub latest: Data,
    /// The older data that commands have named.
    pub named: Vec<Data>,
    /// The copy that `rudder restore` has named for the case that the claim's node or its directory is lost.
    pub fallback: Option<Data>,
    /// `rudder restore --to` has named an earlier moment.
    pub is_rolled_back: bool,
    pub has_found_other_data: bool,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct World {
    pub machines: [Machine; 3],
    /// The machine that has the cluster's store.
    pub server: Option<usize>,
    /// The cluster's `Lineage::restores`.
    pub restores: Vec<i64>,
    /// By name.
    pub nodes: [Registration; 3],
    pub volume: Stored,
    /// The volume at the moment that `rudder restore --to` goes back to.
    pub first: Stored,
    pub is_scheduled: bool,
    /// The node that the pod is bound to.
    pub pod: Option<Name>,
    pub is_pod_running: bool,
    /// Oldest first.
    pub copies: Vec<Snapshot>,
    /// New copies share the damage until the servers have read the repository back.
    pub has_damaged_pack: bool,
    pub is_target_away: bool,
    pub events: u8,
    pub expected: Expected,
}

pub fn index(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).expect("there are no other nodes")
}

pub fn place(name: &str) -> Place {
    Place { node: name.into(), hostname: name.into() }
}

/// The id of the copy with this index.
pub fn snapshot(copy: usize) -> String {
    format!("{copy:064}")
}

/// Only copies take time.
pub fn time_of(copy: usize) -> i64 {
    1_000_000 + 10 * i64::try_from(copy).unwrap()
}

impl Stored {
    pub fn new(volume: Volume) -> Self {
        let mut hasher = DefaultHasher::new();
        format!("{volume:?}").hash(&mut hasher);
        Self { volume: Arc::new(volume), hash: hasher.finish() }
    }
}

impl Hash for Stored {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.hash.hash(hasher);
    }
}

impl Deref for Stored {
    type Target = Volume;

    fn deref(&self) -> &Volume {
        &self.volume
    }
}

impl World {
    /// The pod runs on `home`, and has written once. With a schedule, that is copied.
    pub fn new(home: usize, is_scheduled: bool) -> Self {
        let mut machines = NAMES.map(|name| Machine { name: Some(name), is_on: true, ..Machine::default() });
        machines[SPARE] = Machine::default();
        machines[home].directory = Some(Directory { data: 1, mark: None });
        let volume = Stored::new(Volume {
            name: "pvc-1".into(),
            namespace: "shop".into(),
            claim: "data".into(),
            is_bound: true,
            has_directory: true,
            home: place(NAMES[home]),
            ..Volume::default()
        });
        let mut world = Self {
            machines,
            server: Some(SERVER),
            restores: Vec::new(),
            nodes: [Registration::Reported, Registration::Reported, Registration::Missing],
            first: volume.clone(),
            volume,
            is_scheduled,
            pod: None,
            is_pod_running: false,
            copies: Vec::new(),
            has_damaged_pack: false,
            is_target_away: false,
            events: 0,
            expected: Expected { written: 1, latest: 1, ..Expected::default() },
        };
        world.settle();
        world.first = world.volume.clone();
        world
    }

    pub fn home(&self) -> Name {
        NAMES[index(&self.volume.home.node)]
    }

    pub fn machine_named(&self, name: &str) -> Option<usize> {
        self.machines.iter().position(|machine| machine.name == Some(name))
    }

    fn running(&self, name: &str) -> Option<usize> {
        self.machine_named(name).filter(|machine| self.machines[*machine].is_on)
    }

    pub fn is_serving(&self) -> bool {
        self.server.is_some_and(|server| self.machines[server].is_on)
    }

    /// Between the last copy and the next.
    pub fn now(&self) -> i64 {
        time_of(self.copies.len()) - 5
    }

    pub fn token(&self) -> String {
        format!("{}-{}", self.events, self.copies.len())
    }

    fn interval(&self) -> Option<Duration> {
        self.is_scheduled.then_some(HOUR)
    }

    pub fn cluster(&self) -> Cluster {
        let mut cluster = Cluster::default();
        for (index, name) in
            NAMES.into_iter().enumerate().filter(|(index, _)| self.nodes[*index] != Registration::Missing)
        {
            cluster.nodes.insert(name.into(), NODES[index][usize::from(self.running(name).is_some())].clone());
            cluster.heartbeats.insert(name.into(), i64::from(self.nodes[index] == Registration::Reported));
        }
        cluster.pods.extend(self.pod.map(|node| PODS[index(node)].clone()));
        cluster.volumes.insert(self.volume.name.clone(), Volume::clone(&self.volume));
        cluster
    }

    /// What `rudder volume list` says.
    pub fn is_ok(&self) -> bool {
        self.is_serving() && health::check(&self.volume, &self.cluster(), self.interval(), self.now()).is_ok()
    }

    pub fn kept_writes(&self) -> Data {
        let data = |directory: Option<Directory>| directory.map_or(0, |directory| directory.data);
        let on_disks =
            self.machines.iter().map(|machine| machine.set_aside | data(machine.directory) | data(machine.unmounted));
        on_disks.chain(self.copies.iter().map(|copy| copy.data)).fold(0, |all, data| all | data)
    }

    pub fn change(&mut self, change: impl FnOnce(&mut Volume)) {
        let mut volume = Volume::clone(&self.volume);
        change(&mut volume);
        if volume != *self.volume {
            self.volume = Stored::new(volume);
        }
    }

    /// Whether all machines that can return are back, and rounds change nothing or only repeat a failing task.
    pub fn is_at_rest(&self) -> bool {
        let is_back = |machine: &Machine| machine.is_on || machine.name.is_none();
        if self.server.is_some() && !self.machines.iter().all(is_back) {
            return false;
        }
        let mut next = self.clone();
        next.round();
        next == *self || self.volume.transfer.as_ref().is_some_and(|transfer| transfer.failures == 1)
    }

    pub fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let before = self.clone();
            self.round();
            if *self == before {
                return;
            }
        }
    }

    /// Every timer of the controller passes between two rounds.
    pub fn round(&mut self) {
        if !self.is_serving() {
            return;
        }
        for machine in 0..self.machines.len() {
            self.work(machine);
        }
        let clock = Clock { now: self.now(), waited: HOUR };
        let plan = plan::plan(&self.volume, &self.cluster(), self.interval(), clock, || self.token());
        let is_evicted = !plan.evict.is_empty() && self.pod.is_some_and(|node| self.running(node).is_some());
        if is_evicted || !plan.delete.is_empty() {
            self.remove_pod();
        }
        self.change(|volume| {
            *volume = plan.next;
            // The attempts between the second and the last are alike, and so are those after it.
            volume
                .transfer
                .iter_mut()
                .filter(|transfer| transfer.failures > 1)
                .for_each(|transfer| transfer.failures = ATTEMPTS);
        });
        self.start_pod();
    }

    pub fn remove_pod(&mut self) {
        self.pod = None;
        self.is_pod_running = false;
    }

    /// The directory that this cluster may use on the machine.
    fn usable(&self, machine: usize) -> Option<Data> {
        let is_own = |directory: &Directory| self.volume.origin.check(directory.mark).is_ok();
        self.machines[machine].directory.filter(is_own).map(|directory| directory.data)
    }

    fn start_pod(&mut self) {
        let home = self.home();
        let Some(machine) = self.running(home) else { return };
        if self.is_pod_running || self.volume.transfer.as_ref().is_some_and(Transfer::is_held) {
            return;
        }
        if *self.pod.get_or_insert(home) != home {
            return;
        }
        let Some(data) = self.usable(machine) else { return };
        self.is_pod_running = true;
        if let Some(directory) = &mut self.machines[machine].directory {
            directory.mark.get_or_insert(self.volume.origin.mark_of_adopted());
        }
        let expected = &mut self.expected;
        let is_named = expected.named.contains(&data) || expected.is_rolled_back && data & DRILL == 0;
        expected.has_found_other_data |= data != expected.latest && !is_named;
        expected.latest = data;
        if self.volume.transfer.is_none() {
            expected.named.clear();
            expected.fallback = None;
            expected.is_rolled_back = false;
        }
    }

    pub fn write(&mut self, write: Data) -> Option<()> {
        let machine = self.running(self.pod.filter(|_| self.is_pod_running)?)?;
        self.machines[machine].directory.as_mut()?.data |= write;
        self.expected.latest |= write;
        self.expected.written |= write;
        Some(())
    }

    /// The machine carries out its task, and reports it.
    fn work(&mut self, machine: usize) {
        let Some(name) = self.machines[machine].name.filter(|_| self.machines[machine].is_on) else { return };
        let Some(due) = self.volume.due(name, 0) else { return };
        let Some(outcome) = self.carry_out(machine, name, &due) else { return };
        let now = time_of(self.copies.len().max(1) - 1);
        let has_directory = matches!(outcome, Outcome::BackedUp { .. } | Outcome::Restored | Outcome::Present);
        let mark = self.machines[machine].directory.filter(|_| has_directory).and_then(|directory| directory.mark);
        self.change(|volume| {
            if matches!(outcome, Outcome::BackedUp { .. }) {
                volume.set_repository(Some(REPOSITORY.into()));
            }
            if volume.report(name, &due.request, &outcome, now) {
                volume.note_generation(name, mark.map(|mark| mark.generation));
            }
        });
    }

    /// `None` while the task waits for the pod to stop.
    fn carry_out(&mut self, machine: usize, name: Name, due: &Due) -> Option<Outcome> {
        let failed = |kind| Outcome::Failed { error: "it has failed".into(), kind: Some(kind) };
        let is_used = self.is_pod_running && self.pod == Some(name);
        let usable = self.usable(machine);
        Some(match &due.action {
            Action::Discard { .. } | Action::Backup { is_final: true } if is_used => return None,
            Action::Discard { is_copied, .. } => {
                let machine = &mut self.machines[machine];
                // The trash expires, so what goes there counts as gone.
                let discarded = machine.directory.take().filter(|_| !is_copied);
                machine.set_aside |= discarded.map_or(0, |directory| directory.data);
                Outcome::Discarded
            }
            _ if self.is_target_away => failed(Failure::Other),
            Action::Backup { .. } => usable.map_or(failed(Failure::Other), |data| self.add_copy(name, data)),
            Action::Fetch { snapshot } => {
                Outcome::Fetched { lost: self.download(snapshot).is_damaged.then(|| "a file".into()) }
            }
            Action::Restore { existing: Existing::Keep, .. } if usable.is_some() => Outcome::Present,
            Action::Restore { existing: Existing::Keep, .. } if self.machines[machine].directory.is_some() => {
                Outcome::Foreign
            }
            Action::Restore { .. } if is_used => return None,
            Action::Restore { snapshot, .. } => {
                let is_fetched = self.volume.transfer.as_ref().is_some_and(|transfer| transfer.fetch.is_some());
                if !is_fetched && self.download(snapshot).is_damaged {
                    return Some(failed(Failure::Damage));
                }
                let copy = self.copies[snapshot.parse::<usize>().unwrap()];
                let installed = Directory { data: copy.data, mark: Some(self.volume.origin.mark_of_restored()) };
                let machine = &mut self.machines[machine];
                machine.set_aside |= machine.directory.replace(installed).map_or(0, |former| former.data);
                Outcome::Restored
            }
        })
    }

    fn download(&mut self, snapshot: &str) -> Snapshot {
        let copy = &mut self.copies[snapshot.parse::<usize>().unwrap()];
        copy.is_known_as_damaged = copy.is_damaged;
        *copy
    }

    fn add_copy(&mut self, node: Name, data: Data) -> Outcome {
        let copy = self.copies.len();
        let is_known_as_damaged = self.has_damaged_pack && self.copies.iter().any(|copy| copy.is_known_as_damaged);
        self.copies.push(Snapshot { data, node, is_damaged: self.has_damaged_pack, is_known_as_damaged });
        Outcome::BackedUp {
            snapshot: snapshot(copy),
            time: time_of(copy),
            bytes: 1,
            consistency: Consistency::Frozen,
            is_separate: false,
            doubt: None,
        }
    }
}
