//! The ReplicaSet and ReplicationController controllers, which keep a number of identical pods
//! (`pkg/controller/replicaset/`).

use std::{marker::PhantomData, sync::Arc};

use api_client::{Delta, Key};
use api_types::{
    ApiObject,
    apps::{ReplicaSet, ReplicaSetCondition, ReplicaSetConditionType, ReplicaSetStatus},
    core::{Pod, PodTemplateSpec, ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus},
    meta::ConditionStatus,
};
use time::OffsetDateTime;

use crate::{
    objects::{
        controller_ref::{self, Claimed, ControllerRefManager, Owner},
        deletion_order::sort_for_deletion,
        pods,
        status::count,
    },
    runner::{Controller, Outcome, Plan, Planned, Step, View, Watch, Write},
};

/// The controller for ReplicaSets or ReplicationControllers.
#[derive(Default)]
pub struct ReplicaSets<K>(PhantomData<fn() -> K>);

/// As upstream, a ReplicationController is synced as if it were a ReplicaSet.
pub trait AsReplicaSet: Owner {
    fn replicas(&self) -> Option<i32>;
    fn min_ready_seconds(&self) -> i32;
    fn template(&self) -> Option<&PodTemplateSpec>;
    fn status(&self) -> ReplicaSetStatus;
    /// A copy with this status, unless the status would not change.
    fn with_status(&self, status: ReplicaSetStatus) -> Option<Self>;
}

impl<K: AsReplicaSet> Controller for ReplicaSets<K> {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, view| {
            if affects_owner(delta) { controller_ref::affected_owners::<Pod, K>(delta, view) } else { Vec::new() }
        });
        vec![Watch::each::<K>(), pods]
    }

    fn batches_updates(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(set) = view.by_key::<K>(key) else { return Ok(Plan::none()) };
        let active = match ControllerRefManager::new(&*set).claim(view, pods::is_active)? {
            Claimed::Objects(pods) => pods,
            Claimed::Pending(plan) => return Ok(plan),
        };
        let mut plan = Plan::none();
        let desired = usize::try_from(set.replicas().unwrap_or(1)).unwrap_or(0);
        // The garbage collector deletes the pods of a deleted set.
        if !set.is_deleted() {
            plan.steps.extend(manage_replicas(&*set, &active, desired, view, now));
        }
        let mut status = calculate_status(&*set, &active, view, now);
        if status.ready_replicas != status.available_replicas {
            pods::requeue_when_available(&mut plan, &active, set.min_ready_seconds(), now);
        }
        let is_scaling_up = active.len() < desired;
        plan.then(move |outcome| {
            set_failure_condition(&mut status, outcome, is_scaling_up, now);
            set.with_status(status).map(Write::update_status).into_iter().collect()
        });
        Ok(plan)
    }
}

/// Whether a change of a pod can change its owner's replica counts. Its binding and most status updates cannot.
fn affects_owner(delta: &Delta<Pod>) -> bool {
    let (Some(old), Some(new)) = (&delta.old, &delta.new) else { return true };
    old.is_deleted() != new.is_deleted()
        || old.is_terminal() != new.is_terminal()
        || old.is_ready() != new.is_ready()
        // The informer merges waiting updates, and a sync may have seen a readiness between the two states.
        || pods::ready_transition_time(old) != pods::ready_transition_time(new)
        || old.labels() != new.labels()
        || old.controller() != new.controller()
}

fn manage_replicas<K: AsReplicaSet>(
    set: &K,
    active: &[Arc<Pod>],
    desired: usize,
    view: &View,
    now: OffsetDateTime,
) -> Option<Step> {
    let difference = active.len().abs_diff(desired).min(pods::burst_size(active.len()));
    if difference == 0 {
        None
    } else if active.len() < desired {
        let pod = pods::from_template(set.template()?, set);
        let count = pods::creations(difference, pods::burst_size(active.len()), set.template()?);
        Some(Step::SlowStart((0..count).map(|_| pods::create(set, pod.clone())).collect()))
    } else {
        let surplus = pods_to_delete(set, active.to_vec(), difference, view, now);
        Some(Step::Parallel(surplus.iter().map(|pod| pods::delete(set, pod)).collect()))
    }
}

/// The ranking also considers the pods of the other ReplicaSets of the same Deployment.
fn pods_to_delete<K: AsReplicaSet>(
    set: &K,
    mut active: Vec<Arc<Pod>>,
    count: usize,
    view: &View,
    now: OffsetDateTime,
) -> Vec<Arc<Pod>> {
    if count < active.len() {
        let siblings =
            set.controller().map(|owner| view.controlled_by::<K>(set.namespace(), &owner.uid)).unwrap_or_default();
        let related: Vec<_> =
            siblings.iter().flat_map(|sibling| view.controlled_by(set.namespace(), sibling.uid())).collect();
        sort_for_deletion(&mut active, &related, now);
    }
    active.truncate(count);
    active
}

fn calculate_status<K: AsReplicaSet>(
    set: &K,
    active: &[Arc<Pod>],
    view: &View,
    now: OffsetDateTime,
) -> ReplicaSetStatus {
    let number = |counts: &dyn Fn(&Pod) -> bool| count(active.iter().filter(|pod| counts(pod)).count());
    let labels = set.template().map(|template| &template.metadata.labels);
    let terminating = view.by_index(pods::terminating_by_controller, &format!("{}/{}", set.namespace(), set.uid()));
    let terminating = terminating.iter().filter(|pod| set.selects(pod.labels()));
    ReplicaSetStatus {
        observed_generation: set.metadata().generation,
        replicas: count(active.len()),
        fully_labeled_replicas: number(&|pod| labels.is_some_and(|labels| pod.labels().contains_all(labels))),
        ready_replicas: number(&Pod::is_ready),
        available_replicas: number(&|pod| pods::is_available(pod, set.min_ready_seconds(), now)),
        terminating_replicas: Some(count(terminating.count())),
        ..set.status()
    }
}

fn set_failure_condition(status: &mut ReplicaSetStatus, outcome: &Outcome, is_scaling_up: bool, now: OffsetDateTime) {
    let type_ = ReplicaSetConditionType::ReplicaFailure;
    let Some(error) = &outcome.error else { return status.conditions.unset(type_) };
    if status.conditions.find(&type_).is_some() {
        return;
    }
    let (reason, message) = if is_scaling_up {
        ("FailedCreate", error.to_string())
    } else {
        ("FailedDelete", format!("unable to delete pods: {error}"))
    };
    status.conditions.push(ReplicaSetCondition {
        type_,
        status: ConditionStatus::True,
        last_transition_time: Some(now.into()),
        reason: reason.into(),
        message: message.into(),
        ..ReplicaSetCondition::default()
    });
}

impl AsReplicaSet for ReplicaSet {
    fn replicas(&self) -> Option<i32> {
        self.spec.replicas
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        Some(&self.spec.template)
    }

    fn status(&self) -> ReplicaSetStatus {
        self.status.clone()
    }

    fn with_status(&self, status: ReplicaSetStatus) -> Option<Self> {
        (status != self.status).then(|| Self { status, ..self.clone() })
    }
}

/// Converts between the statuses of the two kinds, whose fields have the same names.
macro_rules! convert_status {
    ($from:expr, $status:ident, $condition:ident $(, $field:ident: $value:expr)?) => {
        $status {
            replicas: $from.replicas,
            fully_labeled_replicas: $from.fully_labeled_replicas,
            ready_replicas: $from.ready_replicas,
            available_replicas: $from.available_replicas,
            observed_generation: $from.observed_generation,
            conditions: Iterator::collect($from.conditions.iter().map(|condition| $condition {
                type_: condition.type_.as_str().into(),
                status: condition.status.clone(),
                last_transition_time: condition.last_transition_time,
                reason: condition.reason.clone(),
                message: condition.message.clone(),
                unknown_fields: condition.unknown_fields.clone(),
            })),
            unknown_fields: $from.unknown_fields.clone(),
            $($field: $value,)?
        }
    };
}

impl AsReplicaSet for ReplicationController {
    fn replicas(&self) -> Option<i32> {
        self.spec.replicas
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds
    }

    fn template(&self) -> Option<&PodTemplateSpec> {
        self.spec.template.as_deref()
    }

    fn status(&self) -> ReplicaSetStatus {
        convert_status!(self.status, ReplicaSetStatus, ReplicaSetCondition, terminating_replicas: None)
    }

    fn with_status(&self, status: ReplicaSetStatus) -> Option<Self> {
        let status = convert_status!(status, ReplicationControllerStatus, ReplicationControllerCondition);
        (status != self.status).then(|| Self { status, ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_readiness_flap_that_the_informer_merged_affects_the_owner() {
        for status in ["True", "False"] {
            let since = |time: &str| {
                let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": time});
                Some(Arc::new(Pod::from_json(&json!({"status": {"conditions": [ready]}})).unwrap()))
            };
            let old = since("2026-01-01T12:00:00Z");
            assert!(!affects_owner(&Delta { old: old.clone(), new: old.clone() }), "Ready={status}");
            assert!(affects_owner(&Delta { old, new: since("2026-01-01T12:05:00Z") }), "Ready={status}");
        }
    }
}
