//! The decisions of the controller and of the state, on a model of three nodes and two volumes that the same pods use.

mod drills;
mod fetch;
mod health;
mod replicas;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use api_types::{
    Json as _,
    core::{Node, PersistentVolume},
    rules::ParsedNodeSelector,
};
use node_agent::volumes::protocol::{Action, Consistency, Existing, HOLD_ANNOTATION, Outcome};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use super::*;
use crate::{
    copies::{VolumeCopy, choice},
    placement::Refusal,
    };
use local_volume::state::{Access, Due};

const NODES: [&str; 3] = ["a", "b", "c"];
const VOLUMES: [&str; 2] = ["pvc-0", "pvc-1"];
const HOUR: Duration = Duration::from_secs(3600);

fn node(name: &str, is_ready: bool) -> Arc<Node> {
    let metadata = json!({
        "name": name, "labels": {"kubernetes.io/hostname": name}, "annotations": {"rudder.io/creates-local-volumes": "true"},
    });
    let conditions = json!([{"type": "Ready", "status": if is_ready { "True" } else { "Unknown" }}]);
    Arc::new(Node::from_json(&json!({"metadata": metadata, "status": {"conditions": conditions}})).unwrap())
}

/// A volume on node `a`, whose claim has the same name.
fn stored(name: &str) -> PersistentVolume {
    let annotations = json!({"pv.kubernetes.io/provisioned-by": "rudder.io/local-path", "rudder.io/node": "a"});
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
    let spec = json!({
        "local": {"path": format!("/volumes/{name}")}, "claimRef": {"namespace": "shop", "name": name, "uid": "1"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
    });
    let volume =
        json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec, "status": {"phase": "Bound"}});
    PersistentVolume::from_json(&volume).unwrap()
}

fn pod(uid: &str, node: &str) -> Arc<Pod> {
    let owners = json!([{"kind": "ReplicaSet", "name": "web", "uid": "2", "controller": true}]);
    let volumes = VOLUMES.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let metadata = json!({"namespace": "shop", "name": uid, "uid": uid, "ownerReferences": owners});
    Arc::new(Pod::from_json(&json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": volumes}})).unwrap())
}

/// A directory's contents: the number of the last write in it.
type Data = u64;
/// The contents of a directory that something else has left, without a mark.
const FOREIGN: Data = u64::MAX;
/// The contents of a directory that has the mark of another restore.
const DRILL: Data = u64::MAX - 1;

#[derive(Default)]
struct Machine {
    is_off: bool,
    directories: BTreeMap<&'static str, Data>,
    /// What the last poll gave. It may no longer be due.
    tasks: BTreeMap<&'static str, Due>,
    restored: BTreeSet<String>,
    set_aside: Vec<Data>,
}

struct World {
    random: StdRng,
    counter: u64,
    has_faults: bool,
    cluster: Cluster,
    stored: BTreeMap<&'static str, PersistentVolume>,
    machines: BTreeMap<&'static str, Machine>,
    snapshots: BTreeMap<String, Data>,
    acknowledged: BTreeMap<&'static str, Data>,
    /// The nodes of the pods that have started, by uid.
    running: BTreeMap<String, &'static str>,
    evicted: BTreeSet<String>,
    /// Reports that may arrive again.
    sent: Vec<(&'static str, &'static str, String, Outcome)>,
    /// Whether the two volumes may end on different nodes.
    may_split: bool,
    arrivals: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let volumes = VOLUMES.map(|name| Arc::new(stored(name)));
        let mut machines = BTreeMap::from(NODES.map(|name| (name, Machine::default())));
        machines.get_mut("a").unwrap().directories = VOLUMES.map(|name| (name, 0)).into();
        Self {
            random: StdRng::seed_from_u64(seed),
            counter: 0,
            has_faults: true,
            cluster: Cluster::new(&volumes, NODES.map(|name| node(name, true)).into()),
            stored: VOLUMES.map(|name| (name, stored(name))).into(),
            machines,
            snapshots: BTreeMap::new(),
            acknowledged: VOLUMES.map(|name| (name, 0)).into(),
            running: BTreeMap::new(),
            evicted: BTreeSet::new(),
            sent: Vec::new(),
            may_split: false,
            arrivals: 0,
        }
    }

    fn number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn fault(&mut self, probability: f64) -> bool {
        self.has_faults && self.random.random_bool(probability)
    }

    fn machine(&mut self, node: &str) -> &mut Machine {
        self.machines.get_mut(node).unwrap()
    }

    fn change(&mut self, name: &'static str, change: impl FnOnce(&mut Volume)) {
        let before = self.cluster.volumes[name].clone();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return;
        }
        if let Some(transfer) = before.transfer.filter(|_| after.home != before.home) {
            self.arrivals += 1;
            if !matches!(transfer.kind, Kind::Move { .. }) {
                self.acknowledged.insert(name, self.snapshots[&transfer.snapshot.unwrap()]);
            }
        }
        let stored = self.stored.get_mut(name).unwrap();
        after.write(stored);
        assert_eq!(Volume::read(stored).unwrap(), after);
        self.cluster.volumes.insert(name.to_owned(), after);
    }

    fn matches(&self, node: &str) -> bool {
        let affinities = self.stored.values().map(|stored| stored.spec.node_affinity.as_ref().unwrap());
        let mut selectors = affinities.map(|affinity| ParsedNodeSelector::lazy(affinity.required.as_ref().unwrap()));
        self.cluster.nodes.get(node).is_some_and(|node| selectors.all(|selector| selector.matches(node)))
    }

    fn control(&mut self, name: &'static str) {
        let waited = if self.fault(0.5) { Duration::ZERO } else { HOUR };
        let clock = Clock { now: 1 << 30, waited };
        let token = self.number().to_string();
        let plan = plan(&self.cluster.volumes[name], &self.cluster, Some(HOUR), clock, || token);
        self.evicted.extend(plan.evict.iter().map(|pod| pod.uid().to_owned()));
        self.cluster.pods.retain(|pod| !plan.delete.contains(pod));
        if !self.fault(0.1) {
            self.change(name, |volume| *volume = plan.next);
        }
    }

    /// The ReplicaSet and the scheduler, whose cache may be behind.
    fn schedule(&mut self, node: &'static str) {
        let is_stale = self.cluster.volumes.values().any(|one| one.home.node == node && one.transfer.is_some());
        let count = self.cluster.pods.iter().filter(|pod| !self.evicted.contains(pod.uid())).count();
        if count < 2 && (self.matches(node) || (is_stale && self.fault(0.3))) {
            let uid = self.number().to_string();
            self.cluster.pods.push(pod(&uid, node));
        }
    }

    /// The kubelet stops and starts pods, and those that run write.
    fn run_pods(&mut self, node: &'static str) {
        if self.machines[node].is_off {
            return;
        }
        self.cluster.pods.retain(|pod| pod.spec.node_name != node || !self.evicted.contains(pod.uid()));
        let own = self.cluster.pods.iter().filter(|pod| pod.spec.node_name == node);
        let own: Vec<String> = own.map(|pod| pod.uid().to_owned()).collect();
        self.running.retain(|uid, on| *on != node || own.contains(uid));
        if self.machines[node].directories.values().any(|data| *data == DRILL) {
            return;
        }
        let is_held = self.stored.values().any(|stored| stored.annotation(HOLD_ANNOTATION).is_some());
        if !is_held && self.machines[node].directories.len() == VOLUMES.len() && self.matches(node) {
            self.running.extend(own.into_iter().map(|uid| (uid, node)));
        }
        if self.running.values().any(|on| *on == node) {
            assert!(self.running.values().all(|on| *on == node), "pods run on two nodes");
            for name in VOLUMES {
                let write = self.number();
                let found = self.machine(node).directories.insert(name, write);
                assert_eq!(found, self.acknowledged.insert(name, write), "a pod on {node} finds other data in {name}");
            }
        }
    }

    fn poll(&mut self, node: &'static str, name: &'static str) {
        let due = self.cluster.volumes[name].due(node, 1).filter(|_| !self.machines[node].is_off);
        let tasks = &mut self.machine(node).tasks;
        tasks.remove(name);
        tasks.extend(due.map(|due| (name, due)));
    }

    fn work(&mut self, node: &'static str, name: &'static str) {
        let Some(due) = self.machine(node).tasks.remove(name) else { return };
        let is_used = self.running.values().any(|on| *on == node);
        let data = self.machines[node].directories.get(name).copied();
        let failed = Outcome::Failed { error: "the disk is full".into(), kind: None };
        let is_done = self.machines[node].restored.contains(&due.request);
        let fails = self.fault(0.15);
        let outcome = match (&due.action, data) {
            (Action::Restore { .. }, _) if is_done => Outcome::Restored,
            _ if fails => failed,
            (Action::Fetch { .. }, _) => Outcome::Fetched { lost: None },
            (Action::Restore { existing: Existing::Keep, .. }, Some(DRILL)) => Outcome::Foreign,
            (Action::Restore { existing: Existing::Keep, .. }, Some(_)) => Outcome::Present,
            (Action::Backup { is_final: true } | Action::Restore { .. } | Action::Discard { .. }, _) if is_used => {
                return;
            }
            (Action::Backup { .. }, None | Some(DRILL)) => failed,
            (Action::Backup { .. }, Some(data)) => {
                let snapshot = format!("{:064x}", self.number());
                self.snapshots.insert(snapshot.clone(), data);
                Outcome::BackedUp {
                    snapshot,
                    time: 0,
                    bytes: 1,
                    consistency: Consistency::Frozen,
                    is_separate: false,
                    doubt: None,
                }
            }
            (Action::Restore { snapshot, existing }, _) => {
                let volume = &self.cluster.volumes[name];
                let copied = self.snapshots[snapshot];
                if volume.home.node == node && data.is_some_and(|data| data != DRILL) {
                    let asked = volume.transfer.as_ref().is_some_and(|one| one.kind == Kind::Restore && one.is_held());
                    assert!(asked, "{name} is replaced on its own node {node}");
                    self.acknowledged.insert(name, copied);
                }
                if *existing == Existing::SetAside {
                    self.machine(node).set_aside.extend(data);
                } else {
                    assert_ne!(data, Some(FOREIGN), "{node} loses a directory that the cluster never had");
                }
                self.machine(node).directories.insert(name, copied);
                self.machine(node).restored.insert(due.request.clone());
                Outcome::Restored
            }
            (Action::Discard { .. }, _) => {
                assert_ne!(data, Some(FOREIGN), "{node} discards a directory that the cluster never had");
                self.machine(node).directories.remove(name);
                Outcome::Discarded
            }
        };
        if !matches!(outcome, Outcome::Failed { .. }) {
            self.sent.push((node, name, due.request.clone(), outcome.clone()));
        }
        if !self.fault(0.15) {
            self.report(node, name, &due.request, &outcome);
        }
    }

    fn report(&mut self, node: &str, name: &'static str, request: &str, outcome: &Outcome) {
        self.change(name, |volume| {
            volume.set_repository(Some("repository".into()));
            volume.report(node, request, outcome, 0);
        });
    }

    /// `rudder volume move`, which may be interrupted between the volumes.
    fn start_move(&mut self, to: &'static str) {
        let is_free =
            |one: &Volume| one.transfer.as_ref().is_none_or(|it| it.to.node == to && it.kind != Kind::Restore);
        let is_recovering = self.cluster.volumes.values().flat_map(|one| &one.transfer).any(Transfer::is_recovery);
        if is_recovering || !self.cluster.volumes.values().all(is_free) {
            return;
        }
        let names: Vec<&str> = VOLUMES.into_iter().filter(|name| self.cluster.volumes[*name].home.node != to).collect();
        for name in names.clone() {
            let volume = &self.cluster.volumes[name];
            let (Ok(place), None) = (self.cluster.check_target(volume, to, |_| true), &volume.transfer) else {
                continue;
            };
            let with = names.iter().filter(|other| **other != name).map(|other| (*other).to_owned()).collect();
            let transfer = Transfer::new(self.number().to_string(), Kind::Move { with }, place, None);
            self.change(name, |volume| volume.begin(transfer));
            if self.fault(0.1) {
                return;
            }
        }
    }

    fn start_restore(&mut self, name: &'static str, to: &'static str) {
        let volume = &self.cluster.volumes[name];
        let (Some(copy), None) = (choice::recorded(volume), &volume.transfer) else { return };
        let Ok(place) = self.cluster.check_target(volume, to, |_| true) else { return };
        self.may_split |= volume.home.node != to;
        let transfer = Transfer::new(self.number().to_string(), Kind::Restore, place, Some(copy.snapshot));
        self.change(name, |volume| volume.begin(transfer));
    }

    fn leave_foreign_directory(&mut self, node: &'static str, name: &'static str) {
        let is_involved = self.cluster.volumes[name].nodes().any(|other| other == node);
        if !is_involved && !self.machines[node].tasks.contains_key(name) {
            self.machine(node).directories.entry(name).or_insert(FOREIGN);
        }
    }

    fn set_power(&mut self, name: &'static str, is_on: bool) {
        self.machine(name).is_off = !is_on;
        self.cluster.nodes.insert(name.to_owned(), node(name, is_on));
        if is_on {
            let revision = self.number() as i64;
            self.cluster.heartbeats.insert(name.to_owned(), revision);
        } else {
            self.machine(name).tasks.clear();
            self.running.retain(|_, on| *on != name);
        }
    }

    fn delete_node(&mut self, name: &'static str) {
        self.set_power(name, false);
        self.cluster.nodes.remove(name);
        self.cluster.pods.retain(|pod| pod.spec.node_name != name);
        self.may_split = true;
    }

    /// All machines lose their disks, and `rudder restore` marks the volumes with their last copies.
    fn lose_all(&mut self) {
        let copies: Option<Vec<_>> = self.cluster.volumes.values().map(choice::recorded).collect();
        let Some(copies) = copies else { return };
        for name in NODES {
            self.set_power(name, false);
            self.machine(name).directories.clear();
        }
        self.may_split = true;
        for (name, copy) in VOLUMES.into_iter().zip(copies) {
            self.acknowledged.insert(name, self.snapshots[&copy.snapshot]);
            let revision = self.number() as i64;
            self.change(name, |volume| {
                volume.forget_work();
                volume.trash_request = Some("gone".into());
                let kind = Kind::Recovery { revision, grace_seconds: Some(120) };
                volume.begin(Transfer::new(revision.to_string(), kind, volume.home.clone(), Some(copy.snapshot)));
            });
        }
    }

    fn step(&mut self, loses_nodes: bool) {
        let node = NODES[self.random.random_range(0..3)];
        let name = VOLUMES[self.random.random_range(0..2)];
        match self.random.random_range(0..1000) {
            0..200 => self.control(name),
            200..450 => self.poll(node, name),
            450..700 => self.work(node, name),
            700..830 => self.run_pods(node),
            830..890 => self.schedule(node),
            890..900 => self.leave_foreign_directory(node, name),
            900..930 if !self.sent.is_empty() => {
                let (node, name, request, outcome) = self.sent[self.random.random_range(0..self.sent.len())].clone();
                self.report(node, name, &request, &outcome);
            }
            930..960 if self.machines[node].is_off => self.set_power(node, true),
            960..985 => self.start_move(node),
            985..990 => self.start_restore(name, if loses_nodes { node } else { "a" }),
            990..992 => self.change(name, |volume| {
                volume.transfer.iter_mut().filter(|one| !one.is_recovery()).for_each(|one| one.is_cancelled = true);
            }),
            992..998 => self.set_power(node, false),
            998 if loses_nodes => self.delete_node(node),
            999 if loses_nodes => self.lose_all(),
            _ => {}
        }
        self.check();
    }

    fn check(&self) {
        for name in VOLUMES {
            let volume = &self.cluster.volumes[name];
            let data = self.machines[volume.home.node.as_str()].directories.get(name);
            // A volume that has lost its disk has no directory until it is recovered.
            if data.is_some() || volume.trash_request.is_none() {
                assert_eq!(data, Some(&self.acknowledged[name]), "{volume:?}");
            }
            for node in NODES.into_iter().filter(|node| *node != volume.home.node) {
                let most = if destination(volume) == node { Access::Read } else { Access::None };
                assert!(volume.access(node) <= most, "{node}: {volume:?}");
            }
        }
    }

    fn settle(&mut self) {
        self.has_faults = false;
        NODES.into_iter().for_each(|node| self.set_power(node, true));
        for _ in 0..20 {
            VOLUMES.into_iter().for_each(|name| self.control(name));
            for node in NODES {
                self.schedule(node);
                self.run_pods(node);
                for name in VOLUMES {
                    self.poll(node, name);
                    self.work(node, name);
                }
            }
            self.check();
        }
    }
}

#[test]
fn no_fault_loses_a_write_or_runs_a_volume_twice_and_every_transfer_ends() {
    let mut arrivals = 0;
    for seed in 0..150 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..800).for_each(|_| world.step(seed % 2 == 0));
        world.settle();
        for stored in world.stored.values() {
            let volume = Volume::read(stored).unwrap();
            let is_clean = volume.transfer.is_none() && volume.leftovers.is_empty();
            assert!(is_clean && stored.metadata.finalizers.is_empty(), "{volume:?}");
        }
        let [first, second] = VOLUMES.map(|name| &world.cluster.volumes[name].home);
        assert!(world.may_split || (first == second && !world.running.is_empty()), "{:?}", world.cluster.volumes);
        arrivals += world.arrivals;
    }
    assert!(arrivals > 75, "only {arrivals} volumes have changed their node");
}
