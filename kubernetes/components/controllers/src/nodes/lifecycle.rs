//! The node lifecycle controller (`nodelifecycle/node_lifecycle_controller.go`). When a node's heartbeats stop, its
//! conditions become `Unknown` and its pods not ready. Taints follow from the conditions.
//!
//! Unlike upstream, it does not wait for the grace period if the servers agree that the machine is gone.

use api_client::{Delta, Key, Patch};
use api_types::{
    ApiObject, BuiltIn, Json, Labels, List, MicroTime, Time,
    coordination::Lease,
    core::{Node, NodeCondition, NodeConditionType, Pod, PodCondition, PodConditionType},
    meta::ConditionStatus,
};
use serde_json::json;
use time::{Duration, OffsetDateTime};

use super::{
    LEASE_NAMESPACE, NodeOptions, is_lost, is_ready,
    silence::{self, MACHINE_LOST},
    taints,
    zones::Zones,
};
use crate::{
    objects::pods,
    runner::{Controller, Event, Plan, Planned, Read, Step, Stop, View, Watch, Write},
    tuning::Tuning,
};

/// If a check comes later than this after its time, the clock has jumped, and the rest does not age a heartbeat.
const MAX_LATENESS: Duration = Duration::seconds(5);
/// The conditions that the kubelet reports.
const KUBELET_CONDITIONS: [NodeConditionType; 4] = [
    NodeConditionType::Ready,
    NodeConditionType::MemoryPressure,
    NodeConditionType::DiskPressure,
    NodeConditionType::PIDPressure,
];
/// Stable labels, and the beta labels that mirror them.
const MIRRORED_LABELS: [(&str, &str); 2] =
    [("kubernetes.io/os", "beta.kubernetes.io/os"), ("kubernetes.io/arch", "beta.kubernetes.io/arch")];

pub struct NodeLifecycle {
    zones: Zones,
    options: NodeOptions,
    monitor_period: std::time::Duration,
}

impl NodeLifecycle {
    pub fn new(options: &NodeOptions, tuning: Tuning) -> Self {
        Self { zones: Zones::new(tuning), options: options.clone(), monitor_period: tuning.node_monitor_period }
    }
}

/// The timestamps that a kubelet updates.
#[derive(Default, PartialEq)]
struct Heartbeat {
    lease: Option<MicroTime>,
    status: Option<Time>,
}

/// Upstream's `nodeHealthData`. The node's clock may be wrong, so a heartbeat ages from when it was first seen here.
struct NodeHealth {
    heartbeat: Heartbeat,
    age: Duration,
    checked_at: OffsetDateTime,
    /// The Lease's `renewTime` when it was last read from the API server.
    live_lease: Option<MicroTime>,
}

impl NodeHealth {
    fn probe(node: &Node, monitor_period: std::time::Duration, view: &View, now: OffsetDateTime) -> Self {
        let heartbeat = Heartbeat {
            lease: view.get::<Lease>(LEASE_NAMESPACE, node.name()).and_then(|lease| lease.spec.renew_time),
            status: node.status.conditions.find(NodeConditionType::Ready).and_then(|ready| ready.last_heartbeat_time),
        };
        let age = match view.state::<Self>() {
            Some(last) if last.heartbeat == heartbeat => {
                last.age + (now - last.checked_at).clamp(Duration::ZERO, MAX_LATENESS + monitor_period)
            }
            // The node has never sent a heartbeat.
            _ if heartbeat == Heartbeat::default() => {
                node.metadata.creation_timestamp.map_or(Duration::ZERO, |created| now - created.datetime())
            }
            _ => Duration::ZERO,
        };
        let live_lease = view.state::<Self>().and_then(|last| last.live_lease);
        Self { heartbeat, age, checked_at: now, live_lease }
    }

    /// Reads the Lease from the API server, because an informer that lags must not make a healthy node `Unknown`.
    fn refresh(&mut self, node: &Node, view: &View) -> Result<(), Stop> {
        let renewed = match view.read(Read::<Lease>::object(LEASE_NAMESPACE, node.name()))? {
            // Before Kubernetes 1.37, the default role of this controller does not allow the read.
            Err(error) if matches!(error.code(), Some(403 | 404)) => None,
            response => response?.spec.renew_time,
        };
        if renewed.is_some() && renewed != self.heartbeat.lease && renewed != self.live_lease {
            self.age = Duration::ZERO;
            self.live_lease = renewed;
        }
        Ok(())
    }
}

impl Controller for NodeLifecycle {
    fn watches(&self) -> Vec<Watch> {
        let node_changed = |delta: &Delta<Node>, _: &View| [vec![delta.key()], silence::accused(delta)].concat();
        vec![Watch::new(node_changed), Watch::cache_only::<Lease>(), Watch::cache_only::<Pod>()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(node) = view.by_key::<Node>(key) else { return Ok(plan) };
        let node = &*node;
        // Checks on whole seconds share one wake-up among all nodes.
        let fraction = std::time::Duration::from_nanos(now.nanosecond().into());
        let period = self.monitor_period;
        plan.requeue_after(if period > fraction { period.saturating_sub(fraction) } else { period });

        let ready = node.status.conditions.find(NodeConditionType::Ready);
        let grace = if ready.is_some() { self.options.monitor_grace_period } else { self.options.startup_grace_period };
        let mut health = NodeHealth::probe(node, self.monitor_period, view, now);
        if health.age > grace && ready.is_none_or(|ready| ready.status != ConditionStatus::Unknown) {
            health.refresh(node, view)?;
        }
        let witnesses = confirmed_witnesses(node, view)?;
        let is_silent = health.age > grace || !witnesses.is_empty();
        let mut changed = if is_silent { unknown_conditions(node, now) } else { List::new() };
        plan.set_state(health);
        if witnesses.is_empty() && is_lost(node) {
            let deletion = json!({"status": {"conditions": [{"type": MACHINE_LOST, "$patch": "delete"}]}});
            plan.write(Write::patch_status(node, Patch::Strategic(deletion)));
            return Ok(plan);
        }
        if !witnesses.is_empty() && !is_lost(node) {
            let condition = lost_condition(&witnesses, now);
            plan.events.push(Event::warning(node, MACHINE_LOST, condition.message.as_str()));
            changed.push(condition);
        }
        if !changed.is_empty() {
            if is_ready(node) {
                let message = format!("Node {} status is now: NodeNotReady", key.name);
                plan.events.push(Event::normal(node, "NodeNotReady", message));
            }
            plan.write(patch_conditions(node, &changed));
            // Pods and taints are handled when the cache shows the new conditions.
            return Ok(plan);
        }

        if ready.is_some_and(|ready| ready.status == ConditionStatus::Unknown) {
            let pods = view.by_index(pods::by_node, &key.name);
            let ready_pods = pods.iter().filter(|pod| pod.is_ready());
            plan.attempt(Step::Parallel(ready_pods.map(|pod| mark_not_ready(pod, now)).collect()));
        }
        let (taints, recheck) = taints::desired(node, &self.zones, self.monitor_period, view, now);
        if let Some(delay) = recheck {
            plan.requeue_after(delay);
        }
        let labels = with_beta_labels(node.labels());
        if taints != node.spec.taints || labels != *node.labels() {
            let mut node = node.clone();
            (node.spec.taints, node.metadata.labels) = (taints, labels);
            plan.write(Write::update(node));
        }
        Ok(plan)
    }
}

/// Before a machine is declared lost, its Lease is read from the API server, because the informer may lag.
fn confirmed_witnesses(node: &Node, view: &View) -> Result<Vec<String>, Stop> {
    let witnesses = silence::witnesses(node, view.get::<Lease>(LEASE_NAMESPACE, node.name()).as_deref(), view);
    if witnesses.is_empty() || is_lost(node) {
        return Ok(witnesses);
    }
    match view.read(Read::<Lease>::object(LEASE_NAMESPACE, node.name()))? {
        Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(Vec::new()),
        response => Ok(silence::witnesses(node, Some(&*response?), view)),
    }
}

fn lost_condition(witnesses: &[String], now: OffsetDateTime) -> NodeCondition {
    let servers = if witnesses.len() == 1 { "server" } else { "servers" };
    NodeCondition {
        type_: MACHINE_LOST.into(),
        status: ConditionStatus::True,
        reason: "NoAnswer".into(),
        message: format!("The machine does not answer the {servers} {}.", witnesses.join(", ")).into(),
        last_heartbeat_time: Some(now.into()),
        last_transition_time: Some(now.into()),
        ..NodeCondition::default()
    }
}

/// New values for the kubelet's conditions that are not `Unknown` yet.
fn unknown_conditions(node: &Node, now: OffsetDateTime) -> List<NodeCondition> {
    let unknown = |type_: NodeConditionType| {
        let (reason, message, last_heartbeat_time) = match node.status.conditions.find(&type_) {
            Some(current) if current.status == ConditionStatus::Unknown => return None,
            Some(current) => ("NodeStatusUnknown", "Kubelet stopped posting node status.", current.last_heartbeat_time),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status.", node.metadata.creation_timestamp),
        };
        Some(NodeCondition {
            type_,
            status: ConditionStatus::Unknown,
            reason: reason.into(),
            message: message.into(),
            last_heartbeat_time,
            last_transition_time: Some(now.into()),
            ..NodeCondition::default()
        })
    };
    KUBELET_CONDITIONS.into_iter().filter_map(unknown).collect()
}

fn mark_not_ready(pod: &Pod, now: OffsetDateTime) -> Write {
    let condition = PodCondition {
        type_: PodConditionType::Ready,
        status: ConditionStatus::False,
        last_transition_time: Some(now.into()),
        ..PodCondition::default()
    };
    patch_conditions(pod, &List::from([condition])).on_success(Event::warning(pod, "NodeNotReady", "Node is not ready"))
}

/// The patch conflicts if the kubelet has reported since `object` was cached.
fn patch_conditions<K: BuiltIn>(object: &K, conditions: &dyn Json) -> Write {
    let patch = Patch::Strategic(json!({"status": {"conditions": conditions.to_json()}}));
    Write::patch_status(object, patch.with_resource_version(object.resource_version()))
}

fn with_beta_labels(labels: &Labels) -> Labels {
    let mut mirrored = labels.clone();
    for (stable, beta) in MIRRORED_LABELS {
        if let Some(value) = labels.get(stable).filter(|value| labels.get(beta) != Some(value)) {
            mirrored.insert(beta, value);
        }
    }
    mirrored
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a node becomes `Unknown` if the informers show no heartbeat after the first.
    fn unknown_after(period_ms: u64, live: Result<Lease, api_client::Error>) -> i64 {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"});
        let node = Node::from_json(&json!({"metadata": {"name": "a"}, "status": {"conditions": [ready]}})).unwrap();
        let node_monitor_period = std::time::Duration::from_millis(period_ms);
        let tuning = Tuning { node_monitor_period, ..Tuning::default() };
        let controller = NodeLifecycle::new(&NodeOptions::default(), tuning);
        let mut view = View::fixed().with(node).with_response(Read::object(LEASE_NAMESPACE, "a"), live);
        let mut now = OffsetDateTime::UNIX_EPOCH;
        for _ in 0..1000 {
            let plan = controller.plan(&Key::new("", "a"), &view, now).unwrap();
            if plan.events.iter().any(|event| event.reason == "NodeNotReady") {
                break;
            }
            now += plan.requeue_after.unwrap();
            view = view.after(plan);
        }
        now.unix_timestamp()
    }

    #[test]
    fn a_silent_node_becomes_unknown_with_the_first_check_after_the_grace_period() {
        for (period_ms, expected) in [(100, 50), (2000, 52), (5000, 55), (30_000, 60)] {
            assert_eq!(unknown_after(period_ms, Ok(Lease::default())), expected, "every {period_ms} ms");
        }
    }

    #[test]
    fn a_renewal_that_the_informer_has_missed_counts_once() {
        let lease = Lease::from_json(&json!({"spec": {"renewTime": "2026-01-01T00:00:40.000000Z"}})).unwrap();
        assert_eq!(unknown_after(5000, Ok(lease)), 110);
    }

    #[test]
    fn the_informer_decides_if_the_lease_is_missing_or_forbidden() {
        for code in [403, 404] {
            assert_eq!(unknown_after(5000, Err(api_client::Error::from_status(code, json!({})))), 55);
        }
    }
}
