//! Sets the conditions of nodes without heartbeats to `Unknown` (upstream's `monitorNodeHealth`).
//!
//! One plan checks all nodes in each monitor period, so a healthy node costs no sync of its own. A node that cannot be
//! read must therefore never fail the plan.

use std::collections::HashMap;

use api_client::Key;
use api_types::{
    ApiObject, List, MicroTime, Str, Time,
    coordination::Lease,
    core::{Node, NodeCondition, NodeConditionType},
    meta::ConditionStatus,
};
use time::{Duration, OffsetDateTime};

use super::{LEASE_NAMESPACE, NodeOptions, is_ready, patch_conditions};
use crate::runner::{Event, Plan, Planned, Read, Step, View, Write};

/// If a check comes later than this after its time, the clock has jumped, and the rest does not age a heartbeat.
const MAX_LATENESS: Duration = Duration::seconds(5);
/// The conditions that the kubelet reports.
const KUBELET_CONDITIONS: [NodeConditionType; 4] = [
    NodeConditionType::Ready,
    NodeConditionType::MemoryPressure,
    NodeConditionType::DiskPressure,
    NodeConditionType::PIDPressure,
];

/// The timestamps that a kubelet updates.
#[derive(Clone, Copy, Default, PartialEq)]
struct Heartbeat {
    lease: Option<MicroTime>,
    status: Option<Time>,
}

/// Upstream's `nodeHealthData`. The node's clock may be wrong, so a heartbeat ages from when it was first seen here.
#[derive(Clone, Copy)]
struct NodeHealth {
    heartbeat: Heartbeat,
    age: Duration,
    /// The Lease's `renewTime` when it was last read from the API server.
    live_lease: Option<MicroTime>,
}

struct Check {
    at: OffsetDateTime,
    by_node: HashMap<Str, NodeHealth>,
}

/// The key of the check. No Node has a namespace.
pub fn key() -> Key {
    Key::new(LEASE_NAMESPACE, "heartbeats")
}

pub fn plan(options: &NodeOptions, period: std::time::Duration, view: &View, now: OffsetDateTime) -> Planned {
    let last = view.state::<Check>();
    let passed = last.map_or(Duration::ZERO, |last| (now - last.at).clamp(Duration::ZERO, MAX_LATENESS + period));
    let nodes = view.list::<Node>("");
    let mut by_node = HashMap::with_capacity(nodes.len());
    let mut overdue = Vec::new();
    for node in nodes.iter().filter(|node| !node.is_unreadable()) {
        let lease = view.cached::<Lease>(LEASE_NAMESPACE, node.name());
        if lease.as_ref().is_some_and(|lease| lease.is_unreadable()) {
            continue;
        }
        let ready = node.status.conditions.find(NodeConditionType::Ready);
        let heartbeat = Heartbeat {
            lease: lease.and_then(|lease| lease.spec.renew_time),
            status: ready.and_then(|ready| ready.last_heartbeat_time),
        };
        let before = last.and_then(|last| last.by_node.get(node.name()));
        let age = match before {
            Some(before) if before.heartbeat == heartbeat => before.age + passed,
            // The node has never sent a heartbeat.
            _ if heartbeat == Heartbeat::default() => {
                node.metadata.creation_timestamp.map_or(Duration::ZERO, |created| now - created.datetime())
            }
            _ => Duration::ZERO,
        };
        let live_lease = before.and_then(|before| before.live_lease);
        by_node.insert(node.metadata.name.clone(), NodeHealth { heartbeat, age, live_lease });
        let grace = if ready.is_some() { options.monitor_grace_period } else { options.startup_grace_period };
        if age > grace {
            let changed = unknown_conditions(node, now);
            overdue.extend((!changed.is_empty()).then_some((node, changed)));
        }
    }

    // An informer that lags must not make a healthy node `Unknown`.
    let reads = overdue.iter().map(|(node, _)| Read::<Lease>::object(LEASE_NAMESPACE, node.name()));
    let leases = view.read_all(reads.collect())?;
    let mut plan = Plan::none();
    let mut writes = Vec::new();
    for ((node, changed), lease) in overdue.into_iter().zip(leases) {
        let renewed = match lease {
            Ok(lease) => lease.spec.renew_time,
            // Before Kubernetes 1.37, the default role of this controller does not allow the read.
            Err(error) if matches!(error.code(), Some(403 | 404)) => None,
            Err(error) => {
                plan.fail(error);
                continue;
            }
        };
        let health = by_node.get_mut(node.name()).expect("an overdue node has been checked");
        if renewed.is_some() && renewed != health.heartbeat.lease && renewed != health.live_lease {
            health.age = Duration::ZERO;
            health.live_lease = renewed;
        } else {
            writes.push(mark_unknown(node, &changed));
        }
    }
    plan.steps.push(Step::Parallel(writes));
    plan.set_state(Check { at: now, by_node });
    plan.requeue_after(period);
    Ok(plan)
}

/// Writes conditions that include the [`unknown_conditions`]. Pods and taints follow when the cache shows them.
pub fn mark_unknown(node: &Node, changed: &List<NodeCondition>) -> Write {
    let write = patch_conditions(node, changed);
    if !is_ready(node) {
        return write;
    }
    write.on_success(Event::normal(node, "NodeNotReady", format!("Node {} status is now: NodeNotReady", node.name())))
}

/// New values for the kubelet's conditions that are not `Unknown` yet.
pub fn unknown_conditions(node: &Node, now: OffsetDateTime) -> List<NodeCondition> {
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

#[cfg(test)]
mod tests {
    use api_types::{Json, salvage};
    use serde_json::json;

    use super::*;

    const PERIOD: std::time::Duration = std::time::Duration::from_secs(5);

    fn with_node(view: View, name: &str, live: Result<Lease, api_client::Error>) -> View {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"});
        let node = Node::from_json(&json!({"metadata": {"name": name}, "status": {"conditions": [ready]}})).unwrap();
        view.with(node).with_response(Read::object(LEASE_NAMESPACE, name), live)
    }

    /// The second at which nodes first become `Unknown` if the informers show no further heartbeat, and their names.
    fn first_unknown(mut view: View, period: std::time::Duration) -> (i64, Vec<String>) {
        let mut now = OffsetDateTime::UNIX_EPOCH;
        for _ in 0..1000 {
            let plan = plan(&NodeOptions::default(), period, &view, now).unwrap();
            let [Step::Parallel(writes)] = plan.steps.as_slice() else { panic!("one step is planned") };
            if !writes.is_empty() {
                return (now.unix_timestamp(), writes.iter().map(|write| write.key.name.to_string()).collect());
            }
            now += plan.requeue_after.unwrap();
            view = view.after(plan);
        }
        panic!("no node has become Unknown");
    }

    fn unknown_after(period: std::time::Duration, live: Result<Lease, api_client::Error>) -> i64 {
        first_unknown(with_node(View::fixed(), "a", live), period).0
    }

    #[test]
    fn a_silent_node_becomes_unknown_with_the_first_check_after_the_grace_period() {
        for (period_ms, expected) in [(100, 50), (2000, 52), (5000, 55), (30_000, 60)] {
            let period = std::time::Duration::from_millis(period_ms);
            assert_eq!(unknown_after(period, Ok(Lease::default())), expected, "every {period_ms} ms");
        }
    }

    #[test]
    fn a_renewal_that_the_informer_has_missed_counts_once() {
        let lease = Lease::from_json(&json!({"spec": {"renewTime": "2026-01-01T00:00:40.000000Z"}})).unwrap();
        assert_eq!(unknown_after(PERIOD, Ok(lease)), 110);
    }

    #[test]
    fn the_informer_decides_if_the_lease_is_missing_or_forbidden() {
        for code in [403, 404] {
            assert_eq!(unknown_after(PERIOD, Err(api_client::Error::from_status(code, json!({})))), 55);
        }
    }

    #[test]
    fn a_lease_that_cannot_be_read_spares_only_its_own_node() {
        let broken = json!({"metadata": {"namespace": LEASE_NAMESPACE, "name": "b"}, "spec": {"renewTime": 1}});
        let view = View::fixed().with(salvage::<Lease>(broken.to_string().as_bytes()).unwrap());
        let view = with_node(view, "a", Err(api_client::Error::from_status(500, json!({}))));
        let view = with_node(with_node(view, "b", Ok(Lease::default())), "c", Ok(Lease::default()));
        assert_eq!(first_unknown(view, PERIOD), (55, vec!["c".to_owned()]));
    }
}
