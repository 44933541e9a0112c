//! Replays what kube-scheduler did in random clusters, as `script/long-run scheduler-differential` records it. Each pod must get
//! the same feasible nodes with the same scores, or the same message and victims.
//!
//! Each cluster is reached through a different earlier state, so a cached result that misses a change fails too.

use std::{collections::BTreeMap, io::BufRead, sync::Arc};

use api_client::Delta;
use api_types::{
    ApiObject, Json,
    apps::{ReplicaSet, StatefulSet},
    core::{Namespace, Pod},
};
use schema::ObjectExt;
use serde_json::{Value, json};

use super::{Algorithm, Nomination};
use crate::{
    cache::{Cache, NominatedPod},
    config::Options,
    framework::{ObjectKey, PodInfo, PodParser, Profile, fixtures::decode, parse_selector},
    plugins::find_volume_bindings,
};

#[derive(Default)]
struct Replay {
    cache: Cache,
    algorithm: Algorithm,
    parser: PodParser,
    pending: BTreeMap<String, Arc<PodInfo>>,
}

/// An object's earlier and new state.
struct Change<'a>(Option<&'a Value>, Option<&'a Value>);

impl Change<'_> {
    fn delta<K: Json + Default>(&self) -> Delta<K> {
        Delta { old: self.0.map(decode), new: self.1.map(decode) }
    }
}

/// The earlier state of a cluster: of four objects, one is missing, one has the content of the next one of its kind, one
/// has other labels and no status, and one is unchanged but has a twin. Returns the earlier and the final states.
fn history<'a>(objects: &[&'a Value]) -> Vec<(Option<Value>, Option<&'a Value>)> {
    let mut changes = Vec::new();
    for (at, object) in objects.iter().copied().enumerate() {
        let next = objects[at + 1..].iter().copied().find(|other| other["kind"] == object["kind"]).unwrap_or(object);
        let mut earlier = if at % 4 == 1 { next.clone() } else { object.clone() };
        match at % 4 {
            0 => earlier = Value::Null,
            1 => {
                earlier["metadata"] = object["metadata"].clone();
                earlier["metadata"]["uid"] = "earlier".into();
            }
            2 => {
                earlier["metadata"]["labels"] = next["metadata"]["labels"].clone();
                earlier["status"] = json!({});
            }
            _ => {
                let mut twin = object.clone();
                twin["metadata"]["name"] = format!("{}-twin", object.name()).into();
                changes.push((Some(twin), None));
            }
        }
        changes.push(((!earlier.is_null()).then_some(earlier), Some(object)));
    }
    changes
}

impl Replay {
    fn new(objects: &[Value], profile: &Profile) -> Self {
        let is_pending = |object: &&Value| object["kind"] == "Pod" && object["spec"]["nodeName"].is_null();
        let (pending, others): (Vec<_>, Vec<_>) = objects.iter().partition(is_pending);
        let mut replay = Self::default();
        let history = history(&others);
        for (earlier, _) in history.iter().filter(|(earlier, _)| earlier.is_some()) {
            replay.apply(&Change(None, earlier.as_ref()));
        }
        for object in pending {
            let pod = replay.parser.parse(decode(object));
            let _ = replay.algorithm.schedule_pod(&pod, (0, profile), &replay.cache);
            if !pod.nominated_node_name().is_empty() {
                replay.cache.nominate(NominatedPod { node_name: pod.nominated_node_name().clone(), pod: pod.clone() });
            }
            replay.pending.insert(pod.key().to_string(), pod);
        }
        history.iter().for_each(|(earlier, object)| replay.apply(&Change(earlier.as_ref(), *object)));
        replay
    }

    fn apply(&mut self, change: &Change<'_>) {
        let cache = &mut self.cache;
        let object = change.1.or(change.0).unwrap();
        match object.text("/kind") {
            "Node" if change.1.is_none() => cache.remove_node(object.name()),
            "Node" => _ = cache.set_node(decode(object)),
            "Pod" if change.1.is_none() => _ = cache.remove_pod(&ObjectKey::of(&*decode::<Pod>(object))),
            "Pod" => _ = cache.set_pod(self.parser.parse(decode(object)), &object.text("/spec/nodeName").into()),
            "Namespace" => {
                let namespace = change.delta::<Namespace>().new;
                cache.set_namespace_labels(&object.name().into(), namespace.as_ref().map(|own| own.labels()));
            }
            "Service" => cache.workloads.update_service(&change.delta()),
            "ReplicaSet" => cache
                .workloads
                .update_controller(&change.delta(), |set: &ReplicaSet| parse_selector(set.spec.selector.as_ref())),
            "StatefulSet" => cache
                .workloads
                .update_controller(&change.delta(), |set: &StatefulSet| parse_selector(set.spec.selector.as_ref())),
            "PodDisruptionBudget" => cache.disruption_budgets.update(&change.delta()),
            "StorageClass" => cache.storage.update_class(&change.delta()),
            "CSIDriver" => cache.storage.update_csi_driver(&change.delta()),
            "CSINode" => cache.update_csi_node(&change.delta()),
            "CSIStorageCapacity" => cache.storage.update_capacity(&change.delta()),
            "PersistentVolume" => cache.storage.volumes.update(&change.delta()),
            "PersistentVolumeClaim" => cache.update_claim(&change.delta()),
            "VolumeAttachment" => cache.update_attachment(&change.delta()),
            kind => panic!("unexpected kind {kind}"),
        }
    }

    /// Returns the own result in the form of `attempt`, and then does what kube-scheduler did.
    fn attempt(&mut self, attempt: &Value, profile: &Profile) -> Value {
        let pod = self.pending[attempt.text("/pod")].clone();
        let mut own = json!({"pod": attempt["pod"]});
        let mut keeps_nomination = false;
        match self.algorithm.find_and_score_nodes(&pod, (0, profile), &self.cache) {
            Ok(scored) => {
                let name = |node: usize| self.cache.nodes()[node].name.to_string();
                own["scores"] =
                    scored.nodes.iter().map(|node| name(*node)).zip(scored.scores.iter().copied()).collect();
                // kube-scheduler picks one of the best nodes at random.
                let best = name(scored.best(0));
                let is_tie = attempt["scores"][&best] == attempt["scores"][attempt.text("/node")];
                own["node"] = if is_tie { attempt["node"].clone() } else { best.into() };
            }
            Err(unschedulable) => {
                own["message"] = unschedulable.error.to_string().into();
                keeps_nomination = matches!(unschedulable.nomination, Nomination::Keep);
                if let Nomination::Preempt(candidate) = unschedulable.nomination {
                    own["nominated"] = self.cache.nodes()[candidate.node].name.clone().into();
                    own["victims"] = candidate.victims.iter().map(|victim| victim.key().to_string()).collect();
                }
            }
        }
        if !keeps_nomination {
            self.cache.remove_nomination(&pod.key());
        }
        if let Some(node) = self.cache.node_index(attempt.text("/node")) {
            let info = &self.cache.nodes()[node];
            let name = info.name.clone();
            let bindings = find_volume_bindings(&pod, info.object.as_ref().unwrap(), &self.cache);
            self.cache.storage.assume(&bindings, &name);
            self.cache.set_pod(pod, &name);
        } else if let Some(node) = attempt["nominated"].as_str() {
            self.cache.nominate(NominatedPod { node_name: node.into(), pod });
        }
        own
    }
}

/// kube-scheduler deletes the victims in parallel.
fn with_sorted_victims(mut attempt: Value) -> Value {
    if let Some(Value::Array(victims)) = attempt.get_mut("victims") {
        victims.sort_by_key(Value::to_string);
    }
    attempt
}

/// Removes the parts of the message that only Kubernetes 1.36, or only later versions, have.
fn with_common_message(mut attempt: Value) -> Value {
    if let Some(Value::String(message)) = attempt.get_mut("message") {
        *message = message.replace(" no new claims to deallocate,", "").replace(" no new claims to deallocate", "");
        message.truncate(message.find(" preemption: found a potential placement").unwrap_or(message.len()));
    }
    attempt
}

#[test]
fn the_results_are_those_of_kube_scheduler() {
    let default = concat!(env!("CARGO_MANIFEST_DIR"), "/src/schedule/recorded.jsonl");
    let file = std::fs::File::open(std::env::var("SCHEDULER_BATCHES").unwrap_or(default.into())).unwrap();
    let mut pods = 0;
    let mut differences = 0;
    for line in std::io::BufReader::new(file).lines() {
        let batch: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let mut options = Options::default();
        options.apply_config(&batch["config"]).unwrap();
        // The recordings are made with this gate off.
        options.apply_feature_gates(&["StorageCapacityScoring=false".to_owned()]).unwrap();
        let mut replay = Replay::new(batch.items("/objects"), &options.profiles[0]);
        for attempt in batch.items("/attempts") {
            let own = with_common_message(with_sorted_victims(replay.attempt(attempt, &options.profiles[0])));
            let upstream = with_common_message(with_sorted_victims(attempt.clone()));
            pods += 1;
            if own != upstream {
                differences += 1;
                println!("--seed {}\n  upstream: {upstream}\n  own:      {own}", batch["seed"]);
            }
        }
    }
    assert!(pods > 0 && differences == 0, "{differences} of {pods} pods differ");
}
