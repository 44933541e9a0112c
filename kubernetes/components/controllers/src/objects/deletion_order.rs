//! Which pods are deleted first when a workload scales down (`ActivePods` and `ActivePodsWithRanks` in
//! `pkg/controller/controller_utils.go`).

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use api_types::{
    ApiObject, Str, Time,
    core::{ContainerStatus, Pod, PodPhase},
};
use time::OffsetDateTime;

use super::pods;

/// Puts the pods to delete first. `related` are the pods of the same workload: a pod goes earlier if many of them run
/// on its node.
pub fn sort_for_deletion(pods: &mut [Arc<Pod>], related: &[Arc<Pod>], now: OffsetDateTime) {
    let mut on_node: HashMap<&str, usize> = HashMap::new();
    for pod in related.iter().filter(|pod| pods::is_active(pod)) {
        *on_node.entry(&pod.spec.node_name).or_default() += 1;
    }
    // Ages are compared by powers of two (upstream's `LogarithmicScaleDown`), so similar pods go in random order.
    let age = |since: OffsetDateTime| (now - since).whole_nanoseconds().checked_ilog2().map_or(-1, i64::from);
    pods.sort_by_cached_key(|pod| Rank::of(pod, on_node.get(&*pod.spec.node_name).copied().unwrap_or(0), age));
}

/// Like [`sort_for_deletion`], with exact ages: a Job gives up the pods that have done the least work.
pub fn sort_by_progress(pods: &mut [Arc<Pod>]) {
    pods.sort_by_cached_key(|pod| Rank::of(pod, 0, |since| -since.unix_timestamp()));
}

/// The pod with the lowest rank is deleted first. Upstream's comparison is not transitive, on which a sort may panic.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_scheduled: bool,
    phase: u8,
    is_ready: bool,
    deletion_cost: i32,
    related_on_node: Reverse<usize>,
    ready_age: Option<i64>,
    restarts: Reverse<(i32, i32)>,
    age: Option<i64>,
    uid: Str,
}

impl Rank {
    fn of(pod: &Pod, related_on_node: usize, age: impl Fn(OffsetDateTime) -> i64 + Copy) -> Self {
        let is_ready = pod.is_ready();
        Self {
            is_scheduled: !pod.spec.node_name.is_empty(),
            phase: match pod.status.phase {
                PodPhase::Running => 2,
                PodPhase::Unknown => 1,
                _ => 0,
            },
            is_ready,
            deletion_cost: deletion_cost(pod),
            related_on_node: Reverse(related_on_node),
            ready_age: pods::ready_transition_time(pod).filter(|_| is_ready).map(age),
            restarts: Reverse(restarts(pod)),
            age: pod.metadata.creation_timestamp.map(Time::datetime).map(age),
            uid: pod.metadata.uid.clone(),
        }
    }
}

fn deletion_cost(pod: &Pod) -> i32 {
    let cost = pod.annotation("controller.kubernetes.io/pod-deletion-cost").unwrap_or("0");
    // Upstream ignores a cost with a plus sign or leading zeros.
    let is_plain = !cost.starts_with('+') && (cost == "0" || !cost.trim_start_matches('-').starts_with('0'));
    if is_plain { cost.parse().unwrap_or(0) } else { 0 }
}

/// The highest restart count among the containers, and among the sidecars.
fn restarts(pod: &Pod) -> (i32, i32) {
    let is_sidecar = |status: &&ContainerStatus| pod.spec.sidecars().any(|sidecar| sidecar.name == status.name);
    let containers = pod.status.container_statuses.iter().map(|status| status.restart_count).max();
    let sidecars =
        pod.status.init_container_statuses.iter().filter(is_sidecar).map(|status| status.restart_count).max();
    (containers.unwrap_or(0), sidecars.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn pods_are_deleted_in_upstreams_order() {
        let now = schema::time::parse("2026-01-01T12:00:00Z").unwrap();
        let pod = |name: &str, node: &str, ready: &str, changes: Value| {
            let mut pod = json!({
                "metadata": {"name": name, "uid": name, "creationTimestamp": "2026-01-01T10:00:00Z"},
                "spec": {"nodeName": node},
                "status": {"phase": "Running", "conditions": [
                    if ready.is_empty() {
                        json!({"type": "Ready", "status": "False"})
                    } else {
                        json!({"type": "Ready", "status": "True", "lastTransitionTime": ready})
                    },
                ]},
            });
            for (pointer, value) in changes.as_object().unwrap() {
                let (parent, field) = pointer.rsplit_once('/').unwrap();
                pod.pointer_mut(parent).unwrap()[field] = value.clone();
            }
            Arc::new(Pod::from_json(&pod).unwrap())
        };
        let long = "2026-01-01T10:00:00Z";
        let cost = json!({"/metadata/annotations": {"controller.kubernetes.io/pod-deletion-cost": "-5"}});
        let expected = [
            pod("unscheduled", "", "", json!({"/status/phase": "Pending"})),
            pod("pending", "a", "", json!({"/status/phase": "Pending"})),
            pod("unready", "a", "", json!({})),
            pod("cheap", "b", long, cost),
            pod("crowded-1", "a", "2026-01-01T11:59:00Z", json!({})),
            pod("crowded-2", "a", long, json!({})),
            pod("fresh", "c", "2026-01-01T11:59:00Z", json!({})),
            pod("restarted", "d", long, json!({"/status/containerStatuses": [{"restartCount": 3}]})),
            pod("young", "e", long, json!({"/metadata/creationTimestamp": "2026-01-01T11:50:00Z"})),
            pod("old", "f", long, json!({})),
        ];
        let names = |pods: &[Arc<Pod>]| pods.iter().map(|pod| pod.name().to_owned()).collect::<Vec<_>>();
        let mut sorted = expected.to_vec();
        sorted.reverse();
        sort_for_deletion(&mut sorted, &expected, now);
        assert_eq!(names(&sorted), names(&expected));
    }

    #[test]
    fn pods_that_were_created_within_seconds_have_a_total_order() {
        let now = schema::time::parse("2026-01-01T12:00:00Z").unwrap();
        let pod = |number: usize| {
            let uid = format!("{:03}", number * 37 % 200);
            let created = format!("2026-01-01T10:00:0{}Z", number % 3);
            Arc::new(Pod::from_json(&json!({"metadata": {"uid": uid, "creationTimestamp": created}})).unwrap())
        };
        let mut pods: Vec<_> = (0..200).map(pod).collect();
        sort_for_deletion(&mut pods, &[], now);
        assert!(pods.iter().map(|pod| pod.uid()).is_sorted());
    }
}
