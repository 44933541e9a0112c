//! The StatefulSet controller (`pkg/controller/statefulset/`). Its pods have ordinals, and keep their names and
//! volumes.
//!
//! | file | job |
//! |---|---|
//! | `control.rs` | creates, scales down and updates the pods in order |
//! | `identity.rs` | a pod's ordinal, name and labels |
//! | `storage.rs` | a pod's claims and their retention policy |

mod control;
mod identity;
mod storage;

use std::{cell::LazyCell, collections::HashSet, sync::Arc};

use api_client::Key;
use api_types::{
    ApiObject,
    apps::{ControllerRevision, StatefulSet, StatefulSetStatus},
    core::{Pod, PodPhase},
};
use time::OffsetDateTime;

use crate::{
    objects::{
        controller_ref::{self, Claimed, ControllerRefManager},
        pods,
        status::count,
    },
    runner::{Controller, Plan, Planned, Step, View, Watch, Write},
    workloads::history::History,
};
use control::Control;
use identity::revision_of;

pub struct StatefulSets {
    /// The gate `MaxUnavailableStatefulSet`.
    pub has_max_unavailable: bool,
}

impl Controller for StatefulSets {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each::<StatefulSet>(),
            controller_ref::watch::<Pod, StatefulSet>(),
            Watch::new(storage::sets_waiting_for),
            controller_ref::watch::<ControllerRevision, StatefulSet>(),
        ]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(set) = view.by_key::<StatefulSet>(key) else { return Ok(Plan::none()) };
        let history = match History::claim(&*set, view)? {
            Ok(history) => history,
            Err(pending) => return Ok(pending),
        };
        let is_member = |pod: &Pod| identity::is_member_of(pod, &set);
        let pods = match ControllerRefManager::new(&*set).claim_matching(view, |_| true, is_member)? {
            Claimed::Objects(pods) => pods,
            Claimed::Pending(plan) => return Ok(plan),
        };

        let update = history.update_revision(&*set, view);
        let current = history.by_name(&set.status.current_revision).unwrap_or(&update.revision);
        let mut status = calculate_status(&set, &pods, current, &update.revision, now);
        status.collision_count = Some(update.collision_count);
        let writes_revision = update.write.is_some();
        // A deleted set must not replace the revisions that the garbage collector deletes or orphans.
        let mut plan = update.write.filter(|_| !set.is_deleted()).map_or_else(Plan::none, Plan::from);
        if !set.is_deleted() {
            let control = Control::new(&set, &pods, current, &update.revision, view, now, self.has_max_unavailable);
            if control.scale(&mut plan) {
                status.current_replicas = (status.current_replicas - count(control.update(&mut plan))).max(0);
            }
        }
        let in_use = LazyCell::new(|| {
            let of_pods = pods.iter().map(|pod| revision_of(pod));
            of_pods.chain([current.name(), update.revision.name()]).collect::<HashSet<_>>()
        });
        let is_live = |revision: &ControllerRevision| in_use.contains(revision.name());
        plan.regardless(Step::Parallel(history.truncate(&*set, is_live)));
        if status.ready_replicas != status.available_replicas {
            pods::requeue_when_available(&mut plan, &pods, set.spec.min_ready_seconds, now);
        }
        plan.then(move |outcome| {
            // The status must not name a revision that may not have been stored.
            if status == set.status || outcome.failed && writes_revision {
                return Vec::new();
            }
            vec![Write::update_status(StatefulSet { status, ..(*set).clone() })]
        });
        Ok(plan)
    }
}

fn calculate_status(
    set: &StatefulSet,
    pods: &[Arc<Pod>],
    current: &ControllerRevision,
    update: &ControllerRevision,
    now: OffsetDateTime,
) -> StatefulSetStatus {
    let number = |counts: &dyn Fn(&Pod) -> bool| count(pods.iter().filter(|pod| counts(pod)).count());
    let is_ready = |pod: &Pod| pod.status.phase == PodPhase::Running && pod.is_ready();
    let at = |revision: &ControllerRevision| number(&|pod| !pod.is_deleted() && revision_of(pod) == revision.name());
    let mut status = StatefulSetStatus {
        observed_generation: set.metadata.generation,
        current_revision: current.metadata.name.clone(),
        update_revision: update.metadata.name.clone(),
        replicas: count(pods.len()),
        ready_replicas: number(&is_ready),
        available_replicas: number(&|pod| is_ready(pod) && pods::is_available(pod, set.spec.min_ready_seconds, now)),
        current_replicas: at(current),
        updated_replicas: at(update),
        ..set.status.clone()
    };
    let is_complete =
        [status.updated_replicas, status.ready_replicas, status.replicas] == [set.spec.replicas.unwrap_or(1); 3];
    if is_complete {
        status.current_replicas = status.updated_replicas;
        status.current_revision = status.update_revision.clone();
    }
    status
}

#[cfg(test)]
mod status_tests {
    use api_types::{Json, meta::ObjectMeta};
    use serde_json::json;

    use super::*;

    #[test]
    fn an_update_on_delete_is_complete_when_all_pods_are_replaced() {
        let set = StatefulSet::from_json(&json!({"spec": {"replicas": 2, "updateStrategy": {"type": "OnDelete"}}}));
        let set = set.unwrap();
        let revision = |name: &str| ControllerRevision { metadata: ObjectMeta::named("", name), ..Default::default() };
        let pod = |revision: &str| {
            let metadata = json!({"labels": {"controller-revision-hash": revision}});
            let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
            Arc::new(Pod::from_json(&json!({"metadata": metadata, "status": status})).unwrap())
        };
        for (pods, current) in [(["old", "new"], "old"), (["new", "new"], "new")] {
            let now = OffsetDateTime::UNIX_EPOCH;
            let status = calculate_status(&set, &pods.map(pod), &revision("old"), &revision("new"), now);
            assert_eq!(status.current_revision, current);
        }
    }
}
