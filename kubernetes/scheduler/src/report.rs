//! What a pod's object says about its way to a node.

use api_client::Patch;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::pod::Pod;

/// The patch of the pod's status that says why it has no node, and where room is made for it (`nominated`, if that
/// changes). `None` if the pod says it already.
pub fn not_scheduled(
    pod: &Object,
    reason: &str,
    message: &str,
    nominated: Option<&str>,
    now: OffsetDateTime,
) -> Option<Patch> {
    let nominated = nominated.filter(|node| *node != pod.text("/status/nominatedNodeName"));
    let mut condition = json!({
        "type": "PodScheduled",
        "status": "False",
        "reason": reason,
        "message": message,
        "lastProbeTime": null,
        "lastTransitionTime": schema::time::format(now),
    });
    if let Some(generation) = pod.int("/metadata/generation") {
        condition["observedGeneration"] = generation.into();
    }
    if let Some(before) = pod.condition("PodScheduled").filter(|before| before["status"] == "False") {
        condition["lastTransitionTime"] = before["lastTransitionTime"].clone();
        let fields = ["reason", "message", "observedGeneration"];
        if nominated.is_none() && fields.iter().all(|field| before[field] == condition[field]) {
            return None;
        }
    }
    let mut status = json!({"conditions": [condition]});
    if let Some(node) = nominated {
        status["nominatedNodeName"] = if node.is_empty() { json!(null) } else { node.into() };
    }
    Some(status_patch(pod.uid(), status))
}

/// The patch that says why a pod has to go.
pub fn displaced(uid: &str, scheduler: &str, now: OffsetDateTime) -> Patch {
    status_patch(
        uid,
        json!({"conditions": [{
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "PreemptionByScheduler",
            "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
            "lastProbeTime": null,
            "lastTransitionTime": schema::time::format(now),
        }]}),
    )
}

/// The uid keeps the patch off a later pod with the same name.
pub fn status_patch(uid: &str, status: Value) -> Patch {
    Patch::Strategic(json!({"metadata": {"uid": uid}, "status": status}))
}

/// Enough of a pod for an event about it.
pub fn reference(pod: &Pod) -> Object {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"namespace": pod.key.namespace, "name": pod.key.name, "uid": pod.uid},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_written_twice() {
        let now = OffsetDateTime::UNIX_EPOCH;
        let mut pod = json!({"metadata": {"generation": 1, "uid": "1"}, "status": {}});
        let Some(Patch::Strategic(patch)) = not_scheduled(&pod, "Unschedulable", "full", None, now) else { panic!() };
        assert_eq!(patch.uid(), "1");
        pod["status"]["conditions"] = patch["status"]["conditions"].clone();
        assert!(not_scheduled(&pod, "Unschedulable", "full", None, now).is_none());
        let later = now + time::Duration::days(1);
        let Some(Patch::Strategic(patch)) = not_scheduled(&pod, "Unschedulable", "fuller", None, later) else {
            panic!()
        };
        assert_eq!(patch["status"]["conditions"][0]["lastTransitionTime"], "1970-01-01T00:00:00Z");
        assert!(not_scheduled(&pod, "Unschedulable", "full", Some("n1"), now).is_some());
    }
}
