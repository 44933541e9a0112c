//! The node lifecycle controller (`nodelifecycle/node_lifecycle_controller.go`). When a node's heartbeats stop, its
//! conditions become `Unknown` and its pods not ready. Taints follow from the conditions.
//!
//! Unlike upstream, it does not wait for the grace period if the servers agree that the machine is gone.

use api_client::{Delta, Key, Patch};
use api_types::{
    ApiObject, Labels, List,
    coordination::Lease,
    core::{Node, NodeCondition, NodeConditionType, Pod, PodCondition, PodConditionType},
    meta::ConditionStatus,
};
use serde_json::json;
use time::OffsetDateTime;

use super::{
    LEASE_NAMESPACE, NodeOptions, heartbeats, is_lost, is_ready, patch_conditions,
    silence::{self, MACHINE_LOST},
    taints,
    zones::Zones,
};
use crate::{
    objects::pods,
    runner::{Controller, Event, Plan, Planned, Read, Step, Stop, View, Watch, Write},
    tuning::Tuning,
};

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

impl Controller for NodeLifecycle {
    fn watches(&self) -> Vec<Watch> {
        let node_changed = |delta: &Delta<Node>, _: &View| [vec![delta.key()], silence::accused(delta)].concat();
        vec![Watch::new(node_changed), Watch::cache_only::<Lease>(), Watch::cache_only::<Pod>()]
    }

    fn initial_keys(&self) -> Vec<Key> {
        vec![heartbeats::key()]
    }

    /// Failures must not suspend the check of the heartbeats.
    fn max_backoff(&self) -> std::time::Duration {
        self.monitor_period
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        if *key == heartbeats::key() {
            return heartbeats::plan(&self.options, self.monitor_period, view, now);
        }
        let mut plan = Plan::none();
        let Some(node) = view.by_key::<Node>(key) else { return Ok(plan) };
        let node = &*node;
        // The plan of such a node also depends on its Lease, its pods and other nodes, whose changes do not queue it.
        if !is_ready(node) || is_lost(node) || silence::has_votes_against(node, view) {
            // Checks on whole seconds share one wake-up among all nodes.
            let fraction = std::time::Duration::from_nanos(now.nanosecond().into());
            let period = self.monitor_period;
            plan.requeue_after(if period > fraction { period.saturating_sub(fraction) } else { period });
        }

        let witnesses = confirmed_witnesses(node, view)?;
        let mut changed = if witnesses.is_empty() { List::new() } else { heartbeats::unknown_conditions(node, now) };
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
            plan.write(heartbeats::mark_unknown(node, &changed));
            return Ok(plan);
        }

        let ready = node.status.conditions.find(NodeConditionType::Ready);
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

fn mark_not_ready(pod: &Pod, now: OffsetDateTime) -> Write {
    let condition = PodCondition {
        type_: PodConditionType::Ready,
        status: ConditionStatus::False,
        last_transition_time: Some(now.into()),
        ..PodCondition::default()
    };
    patch_conditions(pod, &List::from([condition])).on_success(Event::warning(pod, "NodeNotReady", "Node is not ready"))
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
    use api_types::Json;

    use super::*;

    #[test]
    fn only_a_node_that_is_not_ready_or_is_accused_has_periodic_syncs() {
        let node = |name: &str, ready: &str| {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            Node::from_json(&json!({"metadata": {"name": name}, "status": status})).unwrap()
        };
        let mut server = node("server", "True");
        server.metadata.labels.insert(silence::SERVER_LABEL, "");
        server.metadata.annotations.insert(silence::VOTES, r#"{"accused":"earlier"}"#);
        let nodes = [server, node("healthy", "True"), node("accused", "True"), node("broken", "False")];
        let view = nodes.into_iter().fold(View::fixed(), View::with);
        let controller = NodeLifecycle::new(&NodeOptions::default(), Tuning::default());
        let is_periodic = |name| {
            controller.plan(&Key::new("", name), &view, OffsetDateTime::UNIX_EPOCH).unwrap().requeue_after.is_some()
        };
        assert_eq!(["server", "healthy", "accused", "broken"].map(is_periodic), [false, false, true, true]);
    }
}
