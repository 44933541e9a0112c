//! The pods of a Job and their completion indexes.

use api_types::{
    ApiObject,
    batch::{Job, PodReplacementPolicy},
    core::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod, PodPhase},
};

use super::{
    TRACKING_FINALIZER, index_limit, is_indexed,
    policy::{self, FailureAction},
};
use crate::objects::pods;

const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";
const COMPLETION_INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The longest `generateName` that leaves room for the random suffix.
const GENERATE_NAME_MAX: usize = 58;

/// The pod's completion index, if it has one that is in range.
pub fn index(pod: &Pod, job: &Job) -> Option<i64> {
    let index = pod.annotation(COMPLETION_INDEX)?.parse().ok()?;
    (0..index_limit(job)).contains(&index).then_some(index)
}

pub fn is_tracked(pod: &Pod) -> bool {
    pod.has_finalizer(TRACKING_FINALIZER)
}

pub fn has_succeeded(pod: &Pod) -> bool {
    pod.status.phase == PodPhase::Succeeded
}

/// A terminating pod counts as failed, unless the Job replaces only pods in the phase `Failed`.
pub fn has_failed(pod: &Pod, job: &Job) -> bool {
    match pod.status.phase {
        PodPhase::Failed => true,
        PodPhase::Succeeded => false,
        _ => pod.is_deleted() && !only_replaces_failed_pods(job),
    }
}

pub fn only_replaces_failed_pods(job: &Job) -> bool {
    job.spec.pod_replacement_policy == Some(PodReplacementPolicy::Failed) || job.spec.pod_failure_policy.is_some()
}

fn annotated_count(pod: &Pod, annotation: &str) -> i64 {
    pod.annotation(annotation).and_then(|text| text.parse::<i32>().ok()).map_or(0, |count| count.max(0).into())
}

/// How many earlier pods of this index failed, without the failures that the pod failure policy ignores.
pub fn index_failure_count(pod: &Pod) -> i64 {
    annotated_count(pod, FAILURE_COUNT)
}

/// Like [`index_failure_count`], with the ignored failures.
pub fn index_absolute_failure_count(pod: &Pod) -> i64 {
    index_failure_count(pod) + annotated_count(pod, IGNORED_FAILURE_COUNT)
}

pub fn new(job: &Job) -> Pod {
    let mut pod = pods::from_template(&job.spec.template, job);
    if !is_tracked(&pod) {
        pod.metadata.finalizers.push(TRACKING_FINALIZER.into());
    }
    if is_indexed(job) {
        pod.spec.init_containers.iter_mut().chain(&mut pod.spec.containers).for_each(add_index_variable);
    }
    pod
}

/// With `backoffLimitPerIndex`, the new pod continues the failure counts of the `replaced` one.
pub fn new_indexed(job: &Job, index: i64, replaced: Option<&Pod>) -> Pod {
    let mut pod = new(job);
    let name = job.name();
    let suffix = format!("-{index}-");
    let prefix = &name[..name.len().min(GENERATE_NAME_MAX - suffix.len())];
    pod.metadata.generate_name = format!("{prefix}{suffix}").into();
    pod.metadata.labels.insert(COMPLETION_INDEX, index.to_string());
    pod.metadata.annotations.insert(COMPLETION_INDEX, index.to_string());
    pod.spec.hostname = format!("{name}-{index}").into();
    if job.spec.backoff_limit_per_index.is_some() {
        let mut failures = 0;
        let mut ignored = 0;
        if let Some(replaced) = replaced {
            (failures, ignored) = (index_failure_count(replaced), annotated_count(replaced, IGNORED_FAILURE_COUNT));
            if policy::match_failure(job, replaced) == FailureAction::Ignore { ignored += 1 } else { failures += 1 }
        }
        pod.metadata.annotations.insert(FAILURE_COUNT, failures.to_string());
        if ignored > 0 {
            pod.metadata.annotations.insert(IGNORED_FAILURE_COUNT, ignored.to_string());
        }
    }
    pod
}

fn add_index_variable(container: &mut Container) {
    if container.env.iter().any(|variable| variable.name == COMPLETION_INDEX_VARIABLE) {
        return;
    }
    let field_path = format!("metadata.labels['{COMPLETION_INDEX}']").into();
    let field = ObjectFieldSelector { field_path, ..ObjectFieldSelector::default() };
    let source = EnvVarSource { field_ref: Some(field.into()), ..EnvVarSource::default() };
    let name = COMPLETION_INDEX_VARIABLE.into();
    container.env.push(EnvVar { name, value_from: Some(source.into()), ..EnvVar::default() });
}
