//! The machines, the store and the backups, and what nodes, the controller and the pod do by themselves.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io,
    sync::{Arc, LazyLock},
    time::Duration,
};

use api_types::{
    Json as _,
    core::{Node, Pod},
};
use local_volume::{
    disk::Source,
    generation::{Id, Located},
    resolve::Pointer,
    state::{Access, Due, Place, Volume},
    task::{Action, BackedUp, Consistency, Content, Failure, Outcome},
};
use serde_json::json;

use super::{
    disk::{Data, Directory, Root, VOLUME},
    promises::Expected,
};
use crate::{
    placement::Cluster,
    plan::{self, Clock, Stage},
    survey::{Facts, Silence},
};

/// The last one has not joined at first.
pub const NAMES: [&str; 3] = ["a", "b", "c"];
pub const MACHINES: std::ops::Range<usize> = 0..NAMES.len();
pub const HOUR: Duration = Duration::from_secs(3600);
const STAGED: &str = ".backup/data";
/// More timers than the longest transfer needs with all its attempts.
const TIMERS_MAX: usize = 8;

/// By machine, and then by whether it is ready.
static NODES: LazyLock<[[Arc<Node>; 2]; 3]> = LazyLock::new(|| {
    let node = |name: &str, status: &str| {
        let metadata = json!({"name": name, "annotations": {"rudder.io/creates-local-volumes": "true"}});
        let status = json!({"conditions": [{"type": "Ready", "status": status}]});
        Arc::new(Node::from_json(&json!({"metadata": metadata, "status": status})).unwrap())
    };
    NAMES.map(|name| [node(name, "Unknown"), node(name, "True")])
});

/// By machine, and then by whether it runs.
static PODS: LazyLock<[[Arc<Pod>; 2]; 3]> = LazyLock::new(|| {
    let pod = |node: &str, state: &str| {
        let owners = json!([{"kind": "StatefulSet", "name": "db", "uid": "1", "controller": true}]);
        let metadata = json!({"namespace": "shop", "name": "db-0", "uid": node, "ownerReferences": owners});
        let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
        let status = json!({"containerStatuses": [{"state": {state: {}}}]});
        let pod = json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": volumes}, "status": status});
        Arc::new(Pod::from_json(&pod).unwrap())
    };
    NAMES.map(|node| [pod(node, "waiting"), pod(node, "running")])
});

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Machine {
    pub is_on: bool,
    pub root: Root,
    /// The disk of the root while it is not mounted, or what lies below it while it is.
    pub other: Root,
    pub is_unmounted: bool,
    /// The volume's own disk while it is not mounted.
    pub own_disk: Option<Directory>,
    /// What the last poll gave. It may no longer be due.
    pub task: Option<(Due, Pointer)>,
}

/// What a rollback rewinds.
#[derive(Clone, Debug, PartialEq)]
pub struct Store {
    pub volume: Volume,
    /// Whether the remover has finished, and the PersistentVolume is gone.
    pub is_removed: bool,
    pub nodes: [bool; 3],
    /// The machine that the pod is bound to, and its uid.
    pub pod: Option<(usize, u64)>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Snapshot {
    pub data: Data,
    pub generation: Id,
}

#[derive(Clone, Debug)]
pub struct World {
    pub machines: [Machine; 3],
    pub store: Store,
    /// The store before each event, with the number of backups then.
    pub past: Vec<Arc<(Store, usize)>>,
    /// The running pod, and the inode of the directory that it has mounted.
    pub running: Option<((usize, u64), u64)>,
    /// Without a target, only a move makes backups, and they do not last.
    pub has_target: bool,
    pub is_target_away: bool,
    pub backups: Vec<Snapshot>,
    pub markers: Vec<Located>,
    /// What the controller has last learned, and the volume's stage when it asked.
    pub facts: Option<Arc<(Stage, Facts)>>,
    pub events: u8,
    pub expected: Expected,
}

pub fn index(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).expect("there are no other nodes")
}

pub fn place(machine: usize) -> Place {
    Place { node: NAMES[machine].into(), hostname: NAMES[machine].into() }
}

/// Only backups take time.
pub fn time_of(backup: usize) -> i64 {
    1_000_000 + 10 * i64::try_from(backup).unwrap()
}

pub fn snapshot(backup: usize) -> String {
    format!("{backup:064}")
}

impl World {
    /// The pod runs on the first machine, and has written once. With a target, that is backed up.
    pub fn new(has_target: bool) -> Self {
        let volume = Volume {
            name: VOLUME.into(),
            directory: format!("/v/{VOLUME}"),
            namespace: "shop".into(),
            claim: "data".into(),
            is_bound: true,
            home: place(0),
            ..Volume::default()
        };
        let mut world = Self {
            machines: [true, true, false].map(|is_on| Machine { is_on, ..Machine::default() }),
            store: Store { volume, is_removed: false, nodes: [true, true, false], pod: None },
            past: Vec::new(),
            running: None,
            has_target,
            is_target_away: false,
            backups: Vec::new(),
            markers: Vec::new(),
            facts: None,
            events: 0,
            expected: Expected::default(),
        };
        world.settle();
        world
    }

    pub fn home(&self) -> usize {
        index(&self.store.volume.home.node)
    }

    pub fn is_up(&self, machine: usize) -> bool {
        self.machines[machine].is_on && self.store.nodes[machine]
    }

    /// Between the last backup and the next.
    pub fn now(&self) -> i64 {
        time_of(self.backups.len()) - 5
    }

    /// A random number that the same history gives again.
    pub fn draw(&self, purpose: impl Hash) -> u64 {
        let mut hasher = DefaultHasher::new();
        (purpose, self.events, self.backups.len(), Stage::of(&self.store.volume)).hash(&mut hasher);
        hasher.finish()
    }

    pub fn cluster(&self) -> Cluster {
        let mut cluster = Cluster::default();
        for machine in MACHINES.filter(|machine| self.store.nodes[*machine]) {
            cluster.nodes.insert(NAMES[machine].into(), NODES[machine][usize::from(self.is_up(machine))].clone());
        }
        cluster
            .pods
            .extend(self.store.pod.map(|(machine, _)| PODS[machine][usize::from(self.running.is_some())].clone()));
        cluster
    }

    /// Runs until nothing changes. Timers pass only when nothing else happens.
    pub fn settle(&mut self) {
        for _ in 0..TIMERS_MAX {
            while self.round(Duration::ZERO) {}
            if !self.control(HOUR) {
                return;
            }
        }
    }

    /// Everything takes one step. Returns whether that has changed anything.
    pub fn round(&mut self, waited: Duration) -> bool {
        let before = (self.store.clone(), self.machines.clone(), self.running);
        for machine in MACHINES {
            self.poll(machine);
            self.work(machine, true);
        }
        self.ask();
        self.control(waited);
        self.run_pod();
        self.tidy();
        (&self.store, &self.machines, self.running) != (&before.0, &before.1, before.2)
    }

    pub fn survey(&self) -> Facts {
        let answer = |machine: usize| {
            let held = self.is_up(machine).then(|| self.machines[machine].root.held(NAMES[machine]));
            (NAMES[machine].to_owned(), held.ok_or(Silence::Failed(String::new())))
        };
        Facts { answers: MACHINES.filter(|machine| self.store.nodes[*machine]).map(answer).collect(), in_target: None }
    }

    pub fn ask(&mut self) {
        let in_target = Some(if self.is_target_away { Vec::new() } else { self.markers.clone() });
        self.facts = Some(Arc::new((Stage::of(&self.store.volume), Facts { in_target, ..self.survey() })));
        self.watch();
    }

    /// Returns whether it has changed the store.
    pub fn control(&mut self, waited: Duration) -> bool {
        if self.store.is_removed {
            return false;
        }
        let volume = &self.store.volume;
        let unknown = Facts::default();
        let facts =
            self.facts.as_deref().filter(|(stage, _)| *stage == Stage::of(volume)).map_or(&unknown, |(_, facts)| facts);
        let clock = Clock { now: self.now(), waited };
        let plan =
            plan::plan(volume, &self.cluster(), facts, self.has_target.then_some(HOUR), clock, self.draw("id").into());
        let is_evicted = !plan.evict.is_empty() && self.store.pod.is_some_and(|(machine, _)| self.is_up(machine));
        let ends_pod = is_evicted || !plan.delete.is_empty();
        let is_changed = ends_pod || plan.next != *volume;
        self.store.volume = plan.next;
        if ends_pod {
            self.store.pod = None;
            self.running = None;
        }
        is_changed
    }

    /// The StatefulSet, the scheduler and the kubelet. A pod that runs writes.
    pub fn run_pod(&mut self) {
        let home = self.home();
        let volume = &self.store.volume;
        let is_leaving = volume.transfer.as_ref().is_some_and(|one| one.is_held() && one.to.node != volume.home.node);
        if self.store.pod.is_none() && volume.is_bound && self.is_up(home) && !is_leaving {
            self.store.pod = Some((home, self.draw("pod")));
        }
        self.running.take_if(|(pod, _)| Some(*pod) != self.store.pod);
        let Some(pod) = self.store.pod.filter(|(machine, _)| self.is_up(*machine)) else { return };
        if self.running.is_none() && volume.hold().is_none() {
            let pointer = volume.pointer();
            let may_create = !volume.has_directory && !pointer.is_recorded;
            let inode = self.draw("directory");
            let root = &mut self.machines[pod.0].root;
            let mounted = root.with_disk(NAMES[pod.0], inode, |disk| {
                if may_create {
                    disk.create()?;
                }
                disk.activate(&pointer, "data")
            });
            if mounted.is_ok() && root.fuse != Some(0) {
                let directory = root.get(VOLUME).expect("it was put at the volume's path");
                self.running = Some((pod, directory.inode));
                self.store.volume.has_directory = true;
                self.start_with(pod.0, directory);
            }
        }
        if let Some(((machine, _), inode)) =
            self.running.filter(|((machine, _), _)| !self.machines[*machine].root.is_full)
        {
            let write = self.expected.next_write(self.events);
            let directory = self.machines[machine].root.all_mut().find(|directory| directory.inode == inode);
            directory.expect("the directory of a running pod is deleted").data |= write;
        }
    }

    /// The remover of a deleted claim, and the kubelets' upkeep of their records.
    pub fn tidy(&mut self) {
        let home = self.home();
        if self.store.volume.is_reclaimed && !self.store.is_removed && self.is_up(home) {
            let root = &mut self.machines[home].root;
            if root.mounted.is_none() {
                let name = format!(".trash/{VOLUME}.{}.60", 100 + u32::from(self.events));
                let directory = root.directories.remove(VOLUME);
                root.directories.extend(directory.map(|directory| (name, directory)));
                self.store.is_removed = root.directories.keys().any(|name| name.starts_with(".trash"));
            }
        }
        for machine in MACHINES {
            let is_own = self.running.is_some_and(|(pod, _)| pod.0 == machine);
            let Machine { is_on, root, .. } = &mut self.machines[machine];
            if *is_on && !root.directories.is_empty() {
                let _ = root.with_disk(NAMES[machine], 0, |disk| disk.refresh(is_own));
            }
        }
    }

    /// The endpoint's part.
    pub fn poll(&mut self, machine: usize) {
        let volume = &self.store.volume;
        let due = volume.due(NAMES[machine], 60).filter(|_| self.is_up(machine) && !self.store.is_removed);
        let used = match due.as_ref().map(|due| &due.action) {
            Some(Action::Install { generation, content: Content::Snapshot(_), .. }) => {
                Some(Located { generation: generation.clone(), node: NAMES[machine].into() })
            }
            Some(Action::Backup { .. }) => Some(volume.pointer().to),
            _ => None,
        };
        if let Some(used) = used.filter(|_| self.has_target && !self.is_target_away) {
            self.markers.retain(|known| known.generation.id != used.generation.id);
            self.markers.push(used);
        }
        self.machines[machine].task = due.map(|due| (due, volume.pointer()));
    }

    /// The machine carries out its task. The report may get lost.
    pub fn work(&mut self, machine: usize, reports: bool) {
        let Some((due, pointer)) = self.machines[machine].task.take() else { return };
        let is_used = self.running.is_some_and(|(pod, _)| pod.0 == machine);
        let waits = match &due.action {
            Action::Seal { .. } | Action::Install { displaces: true, .. } => is_used,
            Action::Retire { .. } => is_used && pointer.to.node != NAMES[machine],
            _ => false,
        };
        if waits {
            return;
        }
        let is_allowed =
            self.store.volume.due(NAMES[machine], 60).is_some_and(|now| now.action.access() >= due.action.access());
        // A download outlasts the task's access.
        let is_refused = due.action.access() == Access::Append && !is_allowed;
        let outcome = if is_refused || (due.action.access() > Access::None && self.is_target_away) {
            Err(io::Error::other("the repository cannot be used"))
        } else {
            self.carry_out(machine, &due.action, &pointer)
        };
        let outcome =
            outcome.unwrap_or_else(|error| Outcome::Failed { error: error.to_string(), kind: Failure::Other });
        let has_died = self.machines[machine].root.fuse.take_if(|left| *left == 0).is_some();
        if reports && !has_died {
            let now = self.now();
            if due.action.access() == Access::Append && self.has_target {
                self.store.volume.set_repository(Some("repository".into()));
            }
            self.store.volume.report(NAMES[machine], &due.request, &outcome, now);
        }
    }

    /// The calls that the node agent makes, without its transfers of files.
    fn carry_out(&mut self, machine: usize, action: &Action, pointer: &Pointer) -> io::Result<Outcome> {
        let name = NAMES[machine];
        let inode = self.draw(("download", action));
        Ok(match action {
            Action::Backup { .. } => Outcome::BackedUp(self.back_up(machine, pointer, None)?),
            Action::Fetch { .. } if self.machines[machine].root.is_full => {
                return Err(io::ErrorKind::StorageFull.into());
            }
            Action::Fetch { .. } => Outcome::Fetched { lost: None },
            Action::Seal { successor, is_copied } => {
                let backup =
                    is_copied.then(|| self.back_up(machine, pointer, Some(successor.generation.id))).transpose()?;
                let root = &mut self.machines[machine].root;
                let successor =
                    root.with_disk(name, 0, |disk| Ok(disk.seal(pointer, successor.clone(), *is_copied)))?;
                Outcome::Sealed { successor, backup }
            }
            Action::Install { generation, content, displaces, is_automatic } => {
                let (source, data) = match content {
                    Content::Existing(directory) => (Source::Existing(*directory), None),
                    Content::Empty => (Source::Staged(STAGED), Some(0)),
                    Content::Snapshot(id) => {
                        (Source::Staged(STAGED), Some(self.backups[id.parse::<usize>().unwrap()].data))
                    }
                };
                let root = &mut self.machines[machine].root;
                let inode =
                    (inode..).find(|inode| root.directories.values().all(|other| other.inode != *inode)).unwrap();
                root.directories
                    .extend(data.filter(|_| !root.is_full).map(|data| (STAGED.into(), Directory::new(inode, data))));
                let installed = root.with_disk(name, 0, |disk| {
                    disk.check_install(pointer, generation.id, source, *displaces, *is_automatic)?;
                    disk.install(pointer, generation.clone(), source)
                });
                root.directories.remove(STAGED);
                Outcome::Installed { generation: installed? }
            }
            Action::Retire { generation, trash_seconds } => {
                self.machines[machine]
                    .root
                    .with_disk(name, 0, |disk| disk.retire(pointer, *generation, *trash_seconds))?;
                Outcome::Retired
            }
            Action::Unknown => unreachable!("only an older server sends it"),
        })
    }

    fn back_up(&mut self, machine: usize, pointer: &Pointer, successor: Option<Id>) -> io::Result<BackedUp> {
        let root = &mut self.machines[machine].root;
        let generation =
            root.with_disk(NAMES[machine], 0, |disk| disk.activate_for_backup(pointer, successor, "data"))?.id;
        let backup = self.backups.len();
        self.backups
            .push(Snapshot { data: root.get(VOLUME).expect("it was put at the volume's path").data, generation });
        let time = time_of(backup);
        Ok(BackedUp {
            snapshot: snapshot(backup),
            time,
            bytes: 1,
            consistency: Consistency::Frozen,
            is_separate: false,
            doubt: None,
        })
    }
}
