//! The Job controller (`pkg/controller/job/`): runs pods until enough have succeeded or too many have failed.
//!
//! A Job finishes in two steps. First it gets an interim condition (`SuccessCriteriaMet` or `FailureTarget`) and its
//! active pods are deleted. When all pods have terminated and are counted, it becomes `Complete` or `Failed`.
//!
//! | part of a sync | where |
//! |---|---|
//! | the order of the steps, and the status update | `sync.rs` |
//! | succeeded and failed pods and indexes | `counting.rs` |
//! | whether and why the Job finishes | `conditions.rs`, `policy.rs` |
//! | pods to create and delete | `manage.rs`, `backoff.rs` |
//! | the tracking finalizer and `uncountedTerminatedPods` | `tracking.rs` |

mod backoff;
mod conditions;
mod counting;
mod indexes;
mod manage;
mod pod;
mod policy;
mod sync;
mod tracking;

use std::time::Duration;

use api_client::{Delta, Key};
use api_types::{
    ApiObject, BuiltIn, Str,
    batch::{CompletionMode, Job, JobCondition, JobConditionType},
    core::Pod,
};
use time::OffsetDateTime;

use crate::{
    objects::controller_ref::{self, Claimed, ControllerRefManager},
    runner::{Controller, Plan, Planned, Step, View, Watch},
};
use sync::JobSync;

const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
/// The value of `spec.managedBy` that selects this controller.
const CONTROLLER_NAME: &str = "kubernetes.io/job-controller";

pub struct Jobs;

/// The `Complete` or `Failed` condition of a finished Job.
pub fn finished_condition(job: &Job) -> Option<&JobCondition> {
    let conditions = &job.status.conditions;
    let type_ = [JobConditionType::Complete, JobConditionType::Failed].into_iter().find(|t| conditions.is_true(t))?;
    conditions.find(type_)
}

fn is_indexed(job: &Job) -> bool {
    job.spec.completion_mode == Some(CompletionMode::Indexed)
}

fn is_suspended(job: &Job) -> bool {
    job.spec.suspend == Some(true)
}

/// The first completion index that is out of range.
fn index_limit(job: &Job) -> i64 {
    job.spec.completions.unwrap_or(0).into()
}

/// Indexes pods with the tracking finalizer by `namespace/job`. The Job's name is empty for an orphan.
#[inline(never)]
fn tracked_by_job(pod: &Pod) -> Vec<Str> {
    if !pod::is_tracked(pod) {
        return Vec::new();
    }
    let job = match pod.controller() {
        Some(owner) if owner.kind == Job::KIND => owner.name.as_str(),
        Some(_) => return Vec::new(),
        None => "",
    };
    vec![format!("{}/{job}", pod.namespace()).into()]
}

impl Controller for Jobs {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, view: &View| {
            let mut keys = controller_ref::affected_owners::<Pod, Job>(delta, view);
            if delta.new.as_deref().is_some_and(|pod| pod::is_tracked(pod) && pod.controller().is_none()) {
                keys.push(Key::new(delta.object().namespace(), ""));
            }
            keys
        });
        vec![Watch::each::<Job>(), pods]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let tracked = || view.by_index(tracked_by_job, &format!("{}/{}", key.namespace, key.name));
        // No sync counts these pods, and a namespace's deletion reaches the Job only when they are gone.
        if view.is_unreadable::<Job>(key) {
            let terminating = tracked().into_iter().filter(|pod| pod.is_deleted());
            return Ok(Step::Parallel(terminating.map(|pod| tracking::remove_finalizer(&pod)).collect()).into());
        }
        let job = view.by_key::<Job>(key);
        let manager = job.as_ref().and_then(|job| job.spec.managed_by.as_ref()?.non_empty());
        if manager.is_some_and(|manager| manager != CONTROLLER_NAME) {
            return Ok(Plan::none());
        }
        let job = job.filter(|job| finished_condition(job).is_none());
        // No sync would remove the finalizer from pods whose Job is finished, deleted or replaced.
        let mut orphans = tracked();
        if let Some(job) = &job {
            orphans.retain(|pod| pod.controller().is_some_and(|owner| owner.uid != job.uid()));
        }
        let mut plan = match job {
            Some(job) => sync_job(&job, view, now)?,
            None => Plan::none(),
        };
        plan.regardless(Step::Parallel(orphans.iter().map(|pod| tracking::remove_finalizer(pod)).collect()));
        Ok(plan)
    }

    fn max_backoff(&self) -> Duration {
        Duration::from_secs(60)
    }
}

fn sync_job(job: &Job, view: &View, now: OffsetDateTime) -> Planned {
    Ok(match ControllerRefManager::new(job).with_finalizer(TRACKING_FINALIZER).claim::<Pod>(view, |_| true)? {
        Claimed::Objects(pods) => JobSync::new(job, pods, now).plan(view.state()),
        Claimed::Pending(plan) => plan,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_types::{Json, salvage};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_job_that_cannot_be_decoded_releases_only_its_terminating_pods() {
        let job: Job = salvage(br#"{"metadata":{"namespace":"a","name":"j","uid":"u"},"spec":5}"#).unwrap();
        let pod = |name: &str, deleted: Option<&str>| {
            let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "u", "controller": true});
            let metadata = json!({
                "namespace": "a", "name": name, "deletionTimestamp": deleted,
                "ownerReferences": [owner], "finalizers": [TRACKING_FINALIZER],
            });
            Pod::from_json(&json!({"metadata": metadata})).unwrap()
        };
        let view = View::fixed().with(job).with(pod("running", None)).with(pod("old", Some("2026-01-01T00:00:00Z")));
        let plan = Jobs.plan(&Key::new("a", "j"), &view, OffsetDateTime::UNIX_EPOCH).unwrap();
        assert!(matches!(&plan.steps[..], [Step::Parallel(writes)] if writes.len() == 1));
    }

    /// A sync at 12:00 that has counted the pods.
    fn counted<'a>(job: &'a Job, pods: &[Value]) -> JobSync<'a> {
        let pods = pods.iter().map(|pod| Arc::new(Pod::from_json(pod).unwrap())).collect();
        let mut sync = JobSync::new(job, pods, schema::time::parse("2026-01-01T12:00:00Z").unwrap());
        sync.count_pods(None);
        sync
    }

    #[test]
    fn less_parallelism_deletes_the_newest_pod() {
        let pod = |uid: &str, created: &str| json!({"metadata": {"uid": uid, "creationTimestamp": created}});
        let pods = [pod("a", "2026-01-01T10:00:00Z"), pod("b", "2026-01-01T10:30:00Z")];
        assert_eq!(counted(&Job::default(), &pods).manage(0).0[0].uid(), "b");
    }

    #[test]
    fn pods_that_a_suspension_ended_cause_no_backoff() {
        let ended = json!({"metadata": {"deletionTimestamp": "2026-01-01T12:00:00Z"}, "status": {"phase": "Failed"}});
        assert_eq!(counted(&Job::default(), &[ended]).manage(0).1.len(), 1);
    }

    #[test]
    fn a_job_does_not_inherit_the_backoff_of_a_deleted_one() {
        let now = schema::time::parse("2026-01-01T12:00:00Z").unwrap();
        let record = backoff::BackoffRecord { failures: 1, last_failure: Some(now) };
        let state = backoff::BackoffState { job_uid: "old".into(), record, recorded_pods: [].into() };
        for (uid, created_pods) in [("old", 0), ("new", 1)] {
            let job = Job::from_json(&json!({"metadata": {"uid": uid}})).unwrap();
            let mut sync = JobSync::new(&job, Vec::new(), now);
            sync.count_pods(Some(&state));
            assert_eq!(sync.manage(0).1.len(), created_pods, "{uid}");
        }
    }

    #[test]
    fn a_pod_that_was_recorded_as_failed_does_not_complete_its_index() {
        let spec = json!({"completionMode": "Indexed", "completions": 1});
        let job = json!({"spec": spec, "status": {"uncountedTerminatedPods": {"failed": ["a"]}}});
        let annotations = json!({"batch.kubernetes.io/job-completion-index": "0"});
        let metadata = json!({"uid": "a", "annotations": annotations, "finalizers": [TRACKING_FINALIZER]});
        let pod = json!({"metadata": metadata, "status": {"phase": "Succeeded"}});
        assert_eq!(counted(&Job::from_json(&job).unwrap(), &[pod]).succeeded, 0);
    }

    #[test]
    fn a_pod_that_its_failing_job_deleted_does_not_fail_its_index() {
        let spec = json!({"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 0});
        let status = json!({"failedIndexes": "0", "uncountedTerminatedPods": {"failed": ["a"]}});
        let job = Job::from_json(&json!({"spec": spec, "status": status})).unwrap();
        for (uid, expected) in [("a", "0"), ("unrecorded", "0,1")] {
            let annotations = json!({"batch.kubernetes.io/job-completion-index": "1"});
            let metadata = json!({"uid": uid, "annotations": annotations, "finalizers": [TRACKING_FINALIZER]});
            let pod = json!({"metadata": metadata, "status": {"phase": "Failed"}});
            assert_eq!(counted(&job, &[pod]).failed_indexes.unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_long_name_is_cut_before_the_index() {
        let job = Job::from_json(&json!({"metadata": {"name": "j".repeat(60)}})).unwrap();
        let name = pod::new_indexed(&job, 12, None).metadata.generate_name;
        assert_eq!(name.as_str(), format!("{}-12-", "j".repeat(54)));
    }
}
