//! Patches of a pod's status. Each carries the pod's UID, so that it cannot hit a later pod with the same name.

use api_client::{Client, Error, Patch};
use api_types::{
    ApiObject, Json, Time,
    core::{Pod, PodCondition, PodConditionType},
    meta::ConditionStatus,
};
use serde_json::{Value, json};

use crate::preemption::PREEMPTION_BY_SCHEDULER;

/// Sets `PodScheduled` to false, and `nominatedNodeName` if one is given; an empty name clears it. Returns `None` if
/// the status would not change.
pub fn not_scheduled(pod: &Pod, reason: &str, message: &str, nominated: Option<&str>, now: Time) -> Option<Patch> {
    let nominated = nominated.filter(|node| pod.status.nominated_node_name != *node);
    let mut condition = PodCondition {
        type_: PodConditionType::PodScheduled,
        status: ConditionStatus::False,
        reason: reason.into(),
        message: message.into(),
        observed_generation: pod.metadata.generation,
        last_transition_time: Some(now),
        ..PodCondition::default()
    };
    let old = pod.status.conditions.find(PodConditionType::PodScheduled);
    if let Some(old) = old.filter(|old| old.status == ConditionStatus::False) {
        condition.last_transition_time = old.last_transition_time;
        let is_same = old.reason == reason && old.message == message;
        if is_same && old.observed_generation == condition.observed_generation && nominated.is_none() {
            return None;
        }
    }
    Some(patch(pod, Some(condition), nominated))
}

/// Sends a patch from [`not_scheduled`], unless a later attempt has bound the pod in the meantime.
pub async fn patch_if_pending(client: &Client, pod: &Pod, patch: Patch) -> Result<(), Error> {
    let patch = patch.with_resource_version(pod.resource_version());
    match client.api::<Pod>().patch_status(pod.namespace(), pod.name(), &patch).await {
        Err(error) if error.is_conflict() => {}
        result => return result.map(drop),
    }
    let live = client.api::<Pod>().get(pod.namespace(), pod.name()).await?;
    if live.uid() != pod.uid() || !live.spec.node_name.is_empty() {
        return Ok(());
    }
    let patch = patch.with_resource_version(live.resource_version());
    client.api::<Pod>().patch_status(pod.namespace(), pod.name(), &patch).await.map(drop)
}

/// Adds the `DisruptionTarget` condition to a preemption victim.
pub fn preempted(victim: &Pod, scheduler_name: &str, now: Time) -> Patch {
    let condition = PodCondition {
        type_: PodConditionType::DisruptionTarget,
        status: ConditionStatus::True,
        reason: PREEMPTION_BY_SCHEDULER.into(),
        message: format!("{scheduler_name}: preempting to accommodate a higher priority pod").into(),
        last_transition_time: Some(now),
        ..PodCondition::default()
    };
    patch(victim, Some(condition), None)
}

pub fn nominated(pod: &Pod, node_name: &str) -> Patch {
    patch(pod, None, Some(node_name))
}

pub fn nomination_cleared(pod: &Pod) -> Patch {
    patch(pod, None, Some(""))
}

/// This is not a diff, because the cached pod may not show the scheduler's own previous write yet.
fn patch(pod: &Pod, condition: Option<PodCondition>, nominated: Option<&str>) -> Patch {
    let conditions = condition.map(|condition| ("conditions", json!([condition.to_json()])));
    let nominated =
        nominated.map(|node| ("nominatedNodeName", if node.is_empty() { Value::Null } else { node.into() }));
    let status: Value = conditions.into_iter().chain(nominated).collect();
    Patch::Strategic(json!({"status": status})).with_uid(pod.uid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_status_is_not_written() {
        let now = Time::default();
        let decode = |patch: Option<Patch>| match patch {
            Some(Patch::Strategic(patch)) => Pod::from_json(&patch).unwrap(),
            _ => panic!("expected a strategic merge patch"),
        };
        let mut pod = Pod::from_json(&json!({"metadata": {"generation": 1, "uid": "1"}})).unwrap();
        let patch = decode(not_scheduled(&pod, "Unschedulable", "full", None, now));
        assert_eq!(patch.uid(), "1");
        pod.status.conditions = patch.status.conditions;
        assert!(not_scheduled(&pod, "Unschedulable", "full", None, now).is_none());
        let later = Time::from(now.datetime() + time::Duration::days(1));
        let patch = decode(not_scheduled(&pod, "Unschedulable", "fuller", None, later));
        assert_eq!(patch.status.conditions[0].last_transition_time.unwrap().to_string(), "1970-01-01T00:00:00Z");
        assert!(not_scheduled(&pod, "Unschedulable", "full", Some("n1"), now).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_failure_is_written_only_to_a_pod_that_is_still_pending() {
        let api = testkit_api::Api::on_this_runtime().await;
        for (name, change, is_written) in [
            ("changed", json!({"metadata": {"labels": {"a": "b"}}}), true),
            ("bound", json!({"spec": {"nodeName": "n"}}), false),
        ] {
            api.merge("pods", name, json!({}));
            let cached = Pod::from_json(&api.get("pods", name).unwrap()).unwrap();
            api.merge("pods", name, change);
            let patch = not_scheduled(&cached, "Unschedulable", "full", None, Time::default()).unwrap();
            patch_if_pending(&api.client(), &cached, patch).await.unwrap();
            assert_eq!(api.get("pods", name).unwrap().to_string().contains("Unschedulable"), is_written, "{name}");
        }
    }
}
