//! Single decisions of the controller, with three nodes and two volumes that the same pods use. What the disks hold is
//! the subject of `model`.

mod companions;
mod health;
mod images;
mod recovery;
mod replicas;
mod rules;

use api_types::{
    Json as _,
    core::{Node, PersistentVolume},
};
use local_volume::{
    state::{Backup, Check, Grace, Place, Source, Transfer},
    task::{Action, BackedUp, Consistency, Failure, Outcome},
};
use serde_json::json;

use super::*;
use crate::placement::{Refusal, destination};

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
    let annotations = json!({"pv.kubernetes.io/provisioned-by": "rudder.io/local-path", "rudder.io/node": "a", "rudder.io/provisioned-path": format!("/volumes/{name}")});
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

fn cluster() -> Cluster {
    Cluster::new(&VOLUMES.map(|name| Arc::new(stored(name))), NODES.map(|name| node(name, true)).into())
}

fn place(node: &str) -> Place {
    Place { node: node.into(), hostname: node.into() }
}

fn backup(volume: &str) -> Backup {
    Backup { volume: volume.into(), repository: "r".into(), snapshot: "0".repeat(64) }
}

fn failed() -> Outcome {
    Outcome::Failed { error: "the disk is full".into(), kind: Failure::Other }
}

fn backed_up(time: i64) -> BackedUp {
    BackedUp {
        snapshot: "1".repeat(64),
        time,
        bytes: 1,
        consistency: Consistency::Frozen,
        is_separate: false,
        doubt: None,
    }
}

/// A volume after its first backup, which was reported at the time 0.
fn copied(name: &str) -> Volume {
    let mut volume = Volume::read(&stored(name)).unwrap();
    volume.set_repository(Some("r".into()));
    volume.request_backup("first".into(), true, 0);
    assert!(volume.report("a", "first", &Outcome::BackedUp(backed_up(0)), 0));
    volume
}

/// The next state of a volume about whose disks nothing is known.
fn next(volume: &Volume, cluster: &Cluster, interval: Option<Duration>, now: i64) -> Volume {
    plan(volume, cluster, &Facts::default(), interval, Clock { now, waited: Duration::ZERO }, Id::from(1)).next
}
