//! The state of a pod as controllers see it, and the writes that create and delete pods (upstream's `PodControl`).

use std::{sync::Arc, time::Duration};

use api_types::{
    ApiObject, Json, Str,
    core::{Pod, PodConditionType, PodTemplateSpec},
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use super::status::until;
use crate::runner::{Event, Plan, Write};

const NAME_LENGTH_MAX: usize = 253;
/// A burst has fewer pods in proportion as their JSON is longer than this.
const USUAL_POD_BYTES: usize = 8 << 10;

/// Whether the pod is neither terminal nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !pod.is_terminal() && !pod.is_deleted()
}

/// Whether the pod is being deleted and its containers may still run.
pub fn is_terminating(pod: &Pod) -> bool {
    !pod.is_terminal() && pod.is_deleted()
}

/// When the Ready condition last changed.
pub fn ready_transition_time(pod: &Pod) -> Option<OffsetDateTime> {
    Some(pod.status.conditions.find(PodConditionType::Ready)?.last_transition_time?.datetime())
}

fn available_at(pod: &Pod, min_ready_seconds: i32) -> Option<OffsetDateTime> {
    ready_transition_time(pod)?.checked_add(time::Duration::seconds(min_ready_seconds.into()))
}

/// Whether the pod has been ready for `min_ready_seconds`.
pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: OffsetDateTime) -> bool {
    pod.is_ready() && (min_ready_seconds == 0 || available_at(pod, min_ready_seconds).is_some_and(|at| at <= now))
}

/// The time until the next of these pods becomes available, if it stays ready.
pub fn next_available<'a>(
    pods: impl IntoIterator<Item = &'a Arc<Pod>>,
    min_ready_seconds: i32,
    now: OffsetDateTime,
) -> Option<Duration> {
    let ready = pods.into_iter().filter(|pod| pod.is_ready());
    ready.filter_map(|pod| until(available_at(pod, min_ready_seconds)?, now)).min()
}

/// No event announces that a ready pod has become available, so its owner is requeued for that moment.
pub fn requeue_when_available(plan: &mut Plan, pods: &[Arc<Pod>], min_ready_seconds: i32, now: OffsetDateTime) {
    if min_ready_seconds > 0 {
        let longest = Duration::from_secs(min_ready_seconds.unsigned_abs().into());
        plan.requeue_after(next_available(pods, min_ready_seconds, now).unwrap_or(longest));
    }
}

/// How many pods one plan of an owner with this many pods creates or deletes. Each plan reads them all, so upstream's
/// fixed 500 would make scaling quadratic.
pub fn burst_size(pods: usize) -> usize {
    (pods / 16).max(500)
}

/// How many of a burst's pods one plan creates if each has this many bytes. It bounds the memory of the plan and of
/// its requests, and how long the owner keeps a worker from other owners.
pub fn limit_by_size(burst: usize, pod_bytes: usize) -> usize {
    (burst * USUAL_POD_BYTES / pod_bytes.max(USUAL_POD_BYTES)).max(1)
}

/// Like [`limit_by_size`], for at most `missing` pods from a template.
pub fn creations(missing: usize, burst: usize, template: &PodTemplateSpec) -> usize {
    if missing <= 1 { missing } else { missing.min(limit_by_size(burst, template.to_json_bytes().len())) }
}

/// Indexes the pods that are bound to a node by its name.
#[inline(never)]
pub fn by_node(pod: &Pod) -> Vec<Str> {
    if pod.spec.node_name.is_empty() { Vec::new() } else { vec![pod.spec.node_name.clone()] }
}

/// Indexes the terminating pods by `namespace/uid` of their controller.
#[inline(never)]
pub fn terminating_by_controller(pod: &Pod) -> Vec<Str> {
    let owner = pod.controller().filter(|_| is_terminating(pod));
    owner.map(|owner| Str::from(format!("{}/{}", pod.namespace(), owner.uid))).into_iter().collect()
}

/// A pod from the template, controlled by `owner`. The API server generates its name.
pub fn from_template(template: &PodTemplateSpec, owner: &dyn ApiObject) -> Pod {
    let name = owner.name();
    let metadata = ObjectMeta {
        namespace: owner.metadata().namespace.clone(),
        generate_name: if name.len() < NAME_LENGTH_MAX { format!("{name}-").into() } else { name.into() },
        owner_references: [owner.controller_reference()].into(),
        labels: template.metadata.labels.clone(),
        annotations: template.metadata.annotations.clone(),
        finalizers: template.metadata.finalizers.clone(),
        ..ObjectMeta::default()
    };
    Pod { metadata, spec: template.spec.clone(), ..Pod::default() }
}

/// Creates a pod, with an event on its owner.
pub fn create(owner: &dyn ApiObject, pod: Pod) -> Write {
    let created = Event::normal(owner, "SuccessfulCreate", format!("Created pod: {}", pod.name()));
    Write::create(pod).on_success(created).on_failure(Event::warning(owner, "FailedCreate", "Error creating: "))
}

/// Deletes a pod, with an event on its owner.
pub fn delete(owner: &dyn ApiObject, pod: &Pod) -> Write {
    Write::delete(pod)
        .on_success(Event::normal(owner, "SuccessfulDelete", format!("Deleted pod: {}", pod.name())))
        .on_failure(Event::warning(owner, "FailedDelete", "Error deleting: "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn availability_waits_for_min_ready_seconds() {
        let now = schema::time::parse("2026-01-01T12:00:00Z").unwrap();
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T11:59:50Z"});
        let pod = Arc::new(Pod::from_json(&json!({"status": {"conditions": [ready]}})).unwrap());
        assert!(is_available(&pod, 0, now) && is_available(&pod, 10, now) && !is_available(&pod, 11, now));
        assert_eq!(next_available([&pod], 15, now), Some(Duration::from_secs(5)));
        assert_eq!(next_available([&pod], 5, now), None);
    }
}
