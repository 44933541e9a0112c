//! Pods leave a node whose taint they do not tolerate, or not for longer (`tainteviction/taint_eviction.go`).

use std::time::Duration;

use api_client::{
    Change, Key, Patch,
    resource::{NODES, PODS},
};
use schema::{Object, ObjectExt, Taint, Toleration, taints::NO_EXECUTE};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    by_node,
    health::milliseconds,
    taints::{NOT_READY, UNREACHABLE},
};
use crate::{Controller, Event, Plan, Planned, View, Watch, Write};

const REASON: &str = "DeletionByTaintManager";
/// Any `tolerationSeconds` must fit a timer.
const LONGEST_TIMER: Duration = Duration::from_secs(86_400);

pub struct TaintEviction;

impl Controller for TaintEviction {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(&PODS, |change, _| {
            let pod = change.object();
            // A deleted pod is planned too, which drops its memory.
            let is_placed = !pod.text("/spec/nodeName").is_empty();
            if is_placed { vec![change.key()] } else { Vec::new() }
        });
        vec![pods, Watch::new(&NODES, pods_of_tainted)]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(pod) = view.get(&PODS, &key.namespace, &key.name).filter(|pod| !pod.is_deleted()) else {
            return Ok(plan);
        };
        let Some(node) = view.get(&NODES, "", pod.text("/spec/nodeName")) else { return Ok(plan) };
        let memory = view.memory();
        let seen = if memory["uid"] == pod.uid() { &memory["seen"] } else { &Value::Null };
        let Some((left, seen)) = time_left(&pod, &node, seen, now) else {
            if !seen.is_null() {
                plan.events.push(Event::normal(
                    &pod,
                    "TaintManagerEviction",
                    format!("Cancelling deletion of Pod {key}"),
                ));
            }
            return Ok(plan);
        };
        plan.memory = json!({"uid": pod.uid(), "seen": seen});
        // An eviction that a restart interrupted after its first write does not wait again.
        let target = pod.condition("DisruptionTarget");
        let has_begun = target.is_some_and(|target| target["status"] == "True" && target["reason"] == REASON);
        if !left.is_zero() && !has_begun {
            plan.again_in(left.min(LONGEST_TIMER));
            return Ok(plan);
        }
        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": REASON,
            "message": "Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": schema::time::format(now),
        });
        let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
        plan.events.push(Event::normal(&pod, "TaintManagerEviction", format!("Marking for deletion Pod {key}")));
        plan.write(Write::patch_status(&PODS, &pod, patch));
        plan.write(Write::delete(&PODS, &pod));
        Ok(plan)
    }

    fn workers(&self) -> usize {
        8
    }
}

fn pods_of_tainted(change: &Change, view: &dyn View) -> Vec<Key> {
    let taints = |node: &Object| -> Vec<Value> {
        node.items("/spec/taints").iter().filter(|taint| taint["effect"] == NO_EXECUTE).cloned().collect()
    };
    let before = change.old.as_deref().map(taints).unwrap_or_default();
    if change.new.as_deref().map(taints).unwrap_or_default() == before {
        return Vec::new();
    }
    view.find(&PODS, by_node, change.object().name()).iter().map(|pod| Key::of(pod)).collect()
}

/// How long the pod may stay, if not for ever, and the next `seen`: when each taint was first seen, in milliseconds.
/// A taint's `timeAdded` does not count, because kubectl sets none and a copied one may be of any age.
fn time_left(pod: &Object, node: &Object, seen: &Value, now: OffsetDateTime) -> Option<(Duration, Value)> {
    let tolerations = Toleration::of_pod(pod);
    let now = milliseconds(now);
    let mut next = json!({});
    let taints = node.items("/spec/taints").iter().filter(|taint| taint["effect"] == NO_EXECUTE);
    let lefts = taints.filter_map(|object| {
        let key = object.text("/key");
        let taint = Taint::new(key, object.text("/value"), NO_EXECUTE);
        let Some(toleration) = tolerations.iter().find(|toleration| toleration.tolerates(&taint)) else {
            return Some(0);
        };
        let seconds = toleration.seconds?;
        // A node that alternates between the two has been down since the first.
        let key = if key == UNREACHABLE { NOT_READY } else { key };
        let since = seen[key].as_i64().unwrap_or(now).min(now);
        next[key] = since.into();
        Some(seconds.saturating_mul(1000).saturating_sub(now - since))
    });
    let left = lefts.min()?;
    Some((Duration::from_millis(u64::try_from(left).unwrap_or(0)), next))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_toleration_counts_from_when_its_taint_was_seen() {
        let pod = json!({"spec": {"tolerations": [
            {"key": "a", "operator": "Exists", "tolerationSeconds": 300},
            {"key": "b", "operator": "Exists", "tolerationSeconds": 10},
            {"key": "c", "operator": "Exists"},
            {"key": "long", "operator": "Exists", "tolerationSeconds": i64::MAX},
            {"key": NOT_READY, "operator": "Exists", "tolerationSeconds": 300},
            {"key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300},
        ]}});
        let node = |keys: &[&str]| {
            let taint = |key: &&str| json!({"key": key, "effect": NO_EXECUTE, "timeAdded": "2020-01-01T00:00:00Z"});
            json!({"spec": {"taints": keys.iter().map(taint).collect::<Vec<_>>()}})
        };
        let start = schema::time::parse("2026-01-01T00:00:00Z").unwrap();
        // The seconds left when the node has had the `first` taints for 100 s and then gets the `second`.
        let left = |first: &[&str], second: &[&str]| {
            let seen = time_left(&pod, &node(first), &Value::Null, start).unwrap_or_default().1;
            time_left(&pod, &node(second), &seen, start + Duration::from_secs(100)).map(|(left, _)| left.as_secs())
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
