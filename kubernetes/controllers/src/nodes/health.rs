//! A node that says nothing for long is taken for dead: its conditions become unknown, its pods not ready, and taints
//! keep pods away and drive them off (`nodelifecycle/node_lifecycle_controller.go`).

use std::{sync::Arc, time::Duration};

use api_client::{
    Key, Patch, Resource,
    resource::{LEASES, NODES, PODS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{NodeOptions, by_node, taints, zones::Zones};
use crate::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

const CHECKED_EVERY: Duration = Duration::from_secs(5);
/// As much silence as one check can find. Where more time has passed since the last one, the clock has jumped.
const SILENCE_STEP_MAX: i64 = 10_000;
const CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

pub struct NodeHealth {
    zones: Zones,
    options: NodeOptions,
}

impl NodeHealth {
    pub fn new(options: &NodeOptions) -> Self {
        Self { zones: Zones::default(), options: options.clone() }
    }
}

impl Controller for NodeHealth {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&NODES), Watch::silent(&LEASES), Watch::silent(&PODS)]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let Some(node) = view.get(&NODES, "", &key.name) else { return Ok(Plan::none()) };
        let mut plan = Plan::none();
        plan.again_in(CHECKED_EVERY);

        // Clocks differ: what counts is for how long its signs of life have been the same here.
        let ready = node.condition("Ready");
        let lease = view.get(&LEASES, "kube-node-lease", &key.name);
        let sign = json!([
            lease.map(|lease| lease["spec"]["renewTime"].clone()),
            ready.map(|ready| ready["lastHeartbeatTime"].clone()),
        ]);
        let now_ms = milliseconds(now);
        let memory = view.memory();
        let silence = match memory.int("/checked") {
            Some(checked) if memory["sign"] == sign => {
                memory.int("/silence").unwrap_or(0) + (now_ms - checked).clamp(0, SILENCE_STEP_MAX)
            }
            // Nothing was ever heard of it.
            _ if sign == json!([null, null]) => {
                let created = schema::time::parse(node.text("/metadata/creationTimestamp"));
                created.map_or(0, |created| now_ms - milliseconds(created))
            }
            _ => 0,
        };
        plan.memory = json!({"sign": sign, "checked": now_ms, "silence": silence});
        let grace = if ready.is_some() { self.options.monitor_grace_period } else { self.options.startup_grace_period };
        if time::Duration::milliseconds(silence) > grace {
            let unknown = unknown_conditions(&node, now);
            if !unknown.is_empty() {
                if node.is_condition_true("Ready") {
                    let text = format!("Node {} status is now: NodeNotReady", key.name);
                    plan.events.push(Event::normal(&node, "NodeNotReady", text));
                }
                plan.write(set_conditions(&NODES, &node, unknown));
                // What follows from them is planned when they are there.
                return Ok(plan);
            }
        }

        if ready.is_some_and(|ready| ready["status"] == "Unknown") {
            let pods = view.find(&PODS, by_node, &key.name);
            plan.attempt(Step::Together(pods.iter().filter_map(|pod| not_ready(pod, now)).collect()));
        }
        let (wanted, wait) = taints::wanted(&node, &self.zones, view, now);
        if let Some(wait) = wait {
            plan.again_in(wait);
        }
        let labels = labels(&node);
        if wanted.is_some() || labels.is_some() {
            let mut next = (*node).clone();
            if let Some(wanted) = wanted {
                next["spec"]["taints"] = if wanted.is_empty() { Value::Null } else { wanted.into() };
            }
            if let Some(labels) = labels {
                next["metadata"]["labels"] = labels;
            }
            plan.write(Write::update(&NODES, next));
        }
        Ok(plan)
    }
}

pub fn milliseconds(time: OffsetDateTime) -> i64 {
    i64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(i64::MAX)
}

/// Those that do not say yet that nothing is known.
fn unknown_conditions(node: &Object, now: OffsetDateTime) -> Vec<Value> {
    let condition = |kind: &&str| {
        let before = node.condition(kind);
        if before.is_some_and(|before| before["status"] == "Unknown") {
            return None;
        }
        let (reason, message, heartbeat) = match before {
            Some(before) => {
                ("NodeStatusUnknown", "Kubelet stopped posting node status.", before["lastHeartbeatTime"].clone())
            }
            None => {
                let created = node["metadata"]["creationTimestamp"].clone();
                ("NodeStatusNeverUpdated", "Kubelet never posted node status.", created)
            }
        };
        Some(json!({
            "type": kind,
            "status": "Unknown",
            "reason": reason,
            "message": message,
            "lastHeartbeatTime": heartbeat,
            "lastTransitionTime": schema::time::format(now),
        }))
    };
    CONDITIONS.iter().filter_map(condition).collect()
}

fn not_ready(pod: &Arc<Object>, now: OffsetDateTime) -> Option<Write> {
    if !pod.is_condition_true("Ready") {
        return None;
    }
    let condition = json!({"type": "Ready", "status": "False", "lastTransitionTime": schema::time::format(now)});
    let event = Event::warning(pod, "NodeNotReady", "Node is not ready");
    Some(set_conditions(&PODS, pod, vec![condition]).done(event))
}

/// Conflicts if the kubelet has reported since `object` was cached.
fn set_conditions(resource: &Resource, object: &Object, conditions: Vec<Value>) -> Write {
    let metadata = json!({"resourceVersion": object.resource_version()});
    let patch = Patch::Strategic(json!({"metadata": metadata, "status": {"conditions": conditions}}));
    Write::patch_status(resource, object, patch)
}

/// The old names of two labels follow the new ones.
fn labels(node: &Object) -> Option<Value> {
    let mut labels = node["metadata"]["labels"].clone();
    for name in ["os", "arch"] {
        if let Some(value) = node.label(&format!("kubernetes.io/{name}")) {
            labels[format!("beta.kubernetes.io/{name}")] = value.into();
        }
    }
    (labels != node["metadata"]["labels"]).then_some(labels)
}
