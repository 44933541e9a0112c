//! The taint eviction controller (`tainteviction/taint_eviction.go`): deletes pods from a node with a `NoExecute` taint
//! that they do not tolerate, or whose `tolerationSeconds` have passed.
//!
//! Unlike upstream, it does not wait for the default toleration of a replaceable pod on a lost machine.

use std::{collections::HashMap, time::Duration};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    apps::{Deployment, ReplicaSet},
    core::{Node, PersistentVolume, PersistentVolumeClaim, Pod, PodConditionType, PodStatus, Taint, TaintEffect},
    meta::ConditionStatus,
};
use time::OffsetDateTime;

use super::{
    disruption_target, is_lost, patch_pod_status,
    replaceable::is_replaceable,
    taints::{NOT_READY, UNREACHABLE},
};
use crate::{
    objects::pods,
    runner::{Controller, Event, Plan, Planned, View, Watch, Write},
};

const CONDITION_REASON: &str = "DeletionByTaintManager";
const EVENT_REASON: &str = "TaintManagerEviction";
/// `tolerationSeconds` can be longer than a timer can run.
const MAX_REQUEUE_DELAY: Duration = Duration::from_secs(86_400);

pub struct TaintEviction;

/// When each taint was first seen, by its key.
type FirstSeen = HashMap<Str, OffsetDateTime>;

struct ScheduledEviction {
    pod_uid: Str,
    first_seen: FirstSeen,
}

impl Controller for TaintEviction {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::new(pod_changed),
            Watch::new(node_changed),
            Watch::cache_only::<Deployment>(),
            Watch::cache_only::<ReplicaSet>(),
            Watch::cache_only::<PersistentVolumeClaim>(),
            Watch::cache_only::<PersistentVolume>(),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(pod) = view.by_key::<Pod>(key).filter(|pod| !pod.is_deleted()) else { return Ok(plan) };
        let pod = &*pod;
        let Some(node) = view.get::<Node>("", &pod.spec.node_name) else { return Ok(plan) };
        let scheduled = view.state::<ScheduledEviction>().filter(|scheduled| scheduled.pod_uid == pod.uid());
        let Some((left, first_seen)) = time_left(pod, &node, scheduled.map(|scheduled| &scheduled.first_seen), now)
        else {
            if scheduled.is_some() {
                plan.events.push(Event::normal(pod, EVENT_REASON, format!("Cancelling deletion of Pod {key}")));
            }
            return Ok(plan);
        };
        plan.set_state(ScheduledEviction { pod_uid: pod.metadata.uid.clone(), first_seen });
        // An eviction that a restart interrupted after its first write does not wait again.
        let target = pod.status.conditions.find(PodConditionType::DisruptionTarget);
        let has_begun =
            target.is_some_and(|target| target.status == ConditionStatus::True && target.reason == CONDITION_REASON);
        // The taint shows that the zone's rate limit has let this node through.
        let is_abandoned = is_lost(&node) && no_execute_taints(&node).any(|taint| taint.key == UNREACHABLE);
        let may_stay = !(has_begun || is_abandoned && is_replaceable(pod, view));
        if !left.is_zero() && may_stay {
            plan.requeue_after(left.min(MAX_REQUEUE_DELAY));
            return Ok(plan);
        }
        let mut condition = disruption_target(CONDITION_REASON, "Taint manager: deleting due to NoExecute taint", now);
        condition.observed_generation = pod.metadata.generation;
        plan.events.push(Event::normal(pod, EVENT_REASON, format!("Marking for deletion Pod {key}")));
        plan.write(patch_pod_status(pod, &PodStatus { conditions: [condition].into(), ..PodStatus::default() }));
        plan.write(Write::delete(pod));
        Ok(plan)
    }

    fn workers(&self) -> usize {
        8
    }
}

fn no_execute_taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.taints.iter().filter(|taint| taint.effect == TaintEffect::NoExecute)
}

/// Pods on untainted nodes are skipped: [`node_changed`] queues them when the taints change.
fn pod_changed(delta: &Delta<Pod>, view: &View) -> Vec<Key> {
    let Some(node) = delta.object().spec.node_name.non_empty() else { return Vec::new() };
    // A deleted pod is planned once more, which drops its state.
    let matters =
        delta.new.is_none() || view.get::<Node>("", node).is_some_and(|node| no_execute_taints(&node).next().is_some());
    if matters { vec![delta.key()] } else { Vec::new() }
}

fn node_changed(delta: &Delta<Node>, view: &View) -> Vec<Key> {
    let [old, new] = [&delta.old, &delta.new].map(|node| node.as_deref().into_iter().flat_map(no_execute_taints));
    if old.eq(new) && delta.old.as_deref().map(is_lost) == delta.new.as_deref().map(is_lost) {
        return Vec::new();
    }
    view.by_index(pods::by_node, delta.object().name()).iter().map(|pod| Key::from_object(&**pod)).collect()
}

/// How long the pod may stay, or `None` if it may stay forever, and the next value of `seen`.
/// A taint's `timeAdded` is not used, because kubectl sets none and a copied one may be of any age.
fn time_left(pod: &Pod, node: &Node, seen: Option<&FirstSeen>, now: OffsetDateTime) -> Option<(Duration, FirstSeen)> {
    let mut next = FirstSeen::new();
    let remaining = no_execute_taints(node).filter_map(|taint| {
        let Some(toleration) = pod.spec.tolerations.iter().find(|toleration| toleration.tolerates(taint)) else {
            return Some(Duration::ZERO);
        };
        let tolerated = Duration::from_secs(toleration.toleration_seconds?.try_into().unwrap_or(0));
        // A node that alternates between the two taints has been down since the first.
        let key = if taint.key == UNREACHABLE { NOT_READY } else { &taint.key };
        let since = seen.and_then(|seen| seen.get(key)).map_or(now, |since| now.min(*since));
        next.insert(key.into(), since);
        Some(tolerated.saturating_sub((now - since).unsigned_abs()))
    });
    remaining.min().map(|left| (left, next))
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_shortest_toleration_counts_from_when_its_taint_was_seen() {
        let pod = Pod::from_json(&json!({"spec": {"tolerations": [
            {"key": "a", "operator": "Exists", "tolerationSeconds": 300},
            {"key": "b", "operator": "Exists", "tolerationSeconds": 10},
            {"key": "c", "operator": "Exists"},
            {"key": "long", "operator": "Exists", "tolerationSeconds": i64::MAX},
            {"key": NOT_READY, "operator": "Exists", "tolerationSeconds": 300},
            {"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300},
        ]}}))
        .unwrap();
        let node = |keys: &[&str]| {
            let taint = |key: &&str| json!({"key": key, "effect": "NoExecute", "timeAdded": "2020-01-01T00:00:00Z"});
            Node::from_json(&json!({"spec": {"taints": keys.iter().map(taint).collect::<Vec<_>>()}})).unwrap()
        };
        let start = schema::time::parse("2026-01-01T00:00:00Z").unwrap();
        // The seconds left when the node has had the `first` taints for 100 s and then gets the `second`.
        let left = |first: &[&str], second: &[&str]| {
            let seen = time_left(&pod, &node(first), None, start).unwrap_or_default().1;
            time_left(&pod, &node(second), Some(&seen), start + Duration::from_secs(100))
                .map(|(left, _)| left.as_secs())
        };
        assert_eq!(left(&[], &["a"]), Some(300));
        assert_eq!(left(&["a"], &["a"]), Some(200));
        assert_eq!(left(&["a"], &["a", "b"]), Some(10));
        assert_eq!(left(&["b"], &["b"]), Some(0));
        assert_eq!(left(&["c"], &["c"]), None);
        assert_eq!(left(&["a"], &["a", "d"]), Some(0));
        assert_eq!(left(&["long"], &["a", "long"]), Some(300));
        assert_eq!(left(&[NOT_READY], &[UNREACHABLE]), Some(200));
    }
}
