//! ReplicaSets, ReplicationControllers, StatefulSets and DaemonSets.

use api_types::{
    ApiObject, Condition as _,
    apps::{DaemonSet, ReplicaSet, ReplicaSetConditionType, StatefulSet},
    core::{Pod, ReplicationController},
    meta::LabelSelector,
};

use super::{ROLLOUT_STUCK, Replicas, admission, has_fault, not_observed, replicated};
use crate::{Finding, ObjectRef, explanation::Diagnosis, reader::Reader, text};

/// `is_awaited` says that its Deployment starts no pod until the terminating ones are gone.
pub async fn replica_set(reader: &mut Reader<'_>, set: &ReplicaSet, is_awaited: bool) -> Diagnosis {
    let status = &set.status;
    let wanted = set.spec.replicas.unwrap_or(1);
    let replicas = Replicas { wanted, existing: status.replicas, ready: status.ready_replicas, is_awaited };
    // The condition outlives the event that has the same message, and ends with the problem.
    let mut findings =
        replicated(reader, set, set.spec.selector.as_deref(), Replicas { existing: wanted, ..replicas }).await;
    let failure = status.conditions.find(ReplicaSetConditionType::ReplicaFailure).filter(|it| it.is_true());
    findings.splice(..0, failure.map(|failure| admission::finding(set.namespace(), &failure.message)));
    replicas.diagnosis(findings)
}

pub async fn replication_controller(reader: &mut Reader<'_>, controller: &ReplicationController) -> Diagnosis {
    let wanted = controller.spec.replicas.unwrap_or(1);
    let status = &controller.status;
    let replicas = Replicas::new(wanted, status.replicas, status.ready_replicas);
    let selector = LabelSelector { match_labels: controller.spec.selector.clone(), ..LabelSelector::default() };
    replicas.diagnosis(replicated(reader, controller, Some(&selector), replicas).await)
}

pub async fn stateful_set(reader: &mut Reader<'_>, set: &StatefulSet) -> Diagnosis {
    let wanted = set.spec.replicas.unwrap_or(1);
    let status = &set.status;
    let selector = set.spec.selector.as_deref();
    let replicas = Replicas::new(wanted, status.replicas, status.ready_replicas);
    let mut findings = replicated(reader, set, selector, replicas).await;
    if has_fault(&findings) {
        let pods = reader.owned::<Pod>(set, selector).await.unwrap_or_default();
        let is_outdated = |pod: &Pod| pod.label("controller-revision-hash") != Some(status.update_revision.as_str());
        if let Some(pod) = pods.iter().find(|pod| !pod.is_ready() && !pod.is_deleted() && is_outdated(pod)) {
            let cause = "A pod of an earlier template is not ready, and a StatefulSet waits for it before any update.";
            let pod = ObjectRef::of(&**pod);
            let next = format!("If the current template solves its problem, run {}.", pod.kubectl("delete"));
            findings.push(Finding::new(ROLLOUT_STUCK, cause, next).at(pod));
        } else if status.current_revision != status.update_revision && status.updated_replicas < wanted {
            findings.push(stuck(set, status.updated_replicas, wanted));
        }
    } else if status.observed_generation < set.metadata.generation {
        findings.push(not_observed());
    }
    replicas.diagnosis(findings)
}

pub async fn daemon_set(reader: &mut Reader<'_>, set: &DaemonSet) -> Diagnosis {
    let wanted = set.status.desired_number_scheduled;
    let status = &set.status;
    let replicas = Replicas::new(wanted, status.current_number_scheduled, status.number_ready);
    let mut findings = replicated(reader, set, set.spec.selector.as_deref(), replicas).await;
    if status.observed_generation < set.metadata.generation {
        findings.push(not_observed());
    } else if wanted == 0 {
        let cause = "No node matches its nodeSelector and affinity and has only taints that it tolerates.";
        let selector = &set.spec.template.spec.node_selector;
        let detail = (!selector.is_empty()).then(|| format!("Its nodeSelector: {}", text::labels(selector)));
        findings.push(Finding::new("NoNodes", cause, "Label a node, or correct the template.").with(detail));
    } else if has_fault(&findings) && status.updated_number_scheduled < replicas.existing {
        findings.push(stuck(set, status.updated_number_scheduled, wanted));
    }
    replicas.diagnosis(findings)
}

fn stuck(set: &dyn ApiObject, updated: i32, wanted: i32) -> Finding {
    let cause = format!("The rollout has stopped at {updated} of {}.", text::count(wanted, "pod"));
    let next = format!("Remove the cause above, or go back with {}.", ObjectRef::of(set).kubectl("rollout undo"));
    Finding::new(ROLLOUT_STUCK, cause, next)
}
