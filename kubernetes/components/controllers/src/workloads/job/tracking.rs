//! Counts each pod exactly once, even across restarts: the tracking finalizer holds a pod until the stored status has
//! it (upstream's `trackJobStatusAndRemoveFinalizers`).
//!
//! ```text
//! pod finishes ──> uid in uncountedTerminatedPods ──> finalizer removed ──> uid replaced by a count
//! ```
//!
//! A sync moves a pod by one step. An indexed Job records successes in `completedIndexes` instead of by uid.

use std::collections::HashSet;

use api_client::Patch;
use api_types::{ApiObject, List, Str, batch::Job, core::Pod};
use serde_json::json;

use super::{
    TRACKING_FINALIZER, is_indexed, pod,
    policy::{self, FailureAction},
    sync::JobSync,
};
use crate::{objects::status::count, runner::Write};

/// Limits the size of the status.
const MAX_UNCOUNTED_PODS: usize = 500;

/// The next step for a pod with the tracking finalizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    /// The pod is still active, or its replacement needs its failure count.
    Wait,
    RecordSucceeded,
    RecordFailed,
    RecordIndex(i64),
    /// The pod is recorded, or does not count.
    RemoveFinalizer,
}

/// The uids of the succeeded and the failed pods in the stored status.
pub fn uncounted(job: &Job) -> (&[Str], &[Str]) {
    match &job.status.uncounted_terminated_pods {
        Some(uncounted) => (&uncounted.succeeded, &uncounted.failed),
        None => (&[], &[]),
    }
}

pub fn remove_finalizer(pod: &Pod) -> Write {
    let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": [TRACKING_FINALIZER]}});
    Write::patch(pod, Patch::Strategic(patch))
}

impl JobSync<'_> {
    fn next_step(&self, pod: &Pod) -> NextStep {
        let job = self.job;
        let has_succeeded = pod::has_succeeded(pod);
        let has_failed = pod::has_failed(pod, job);
        let delayed = || self.delayed_deletion.get(&pod::index(pod, job)?);
        let is_delayed = has_failed && delayed().is_some_and(|delayed| delayed.uid() == pod.uid());
        let is_done = job.is_deleted() || self.finish.is_some() || has_succeeded || has_failed && !is_delayed;
        if !is_done {
            return NextStep::Wait;
        }
        if self.stored_uids.contains(pod.uid()) {
            return NextStep::RemoveFinalizer;
        }
        let index = pod::index(pod, job);
        if has_succeeded {
            return match index {
                _ if !is_indexed(job) => NextStep::RecordSucceeded,
                Some(index) if !self.stored_indexes.contains(index) => NextStep::RecordIndex(index),
                _ => NextStep::RemoveFinalizer,
            };
        }
        // When the Job fails, its active pods count as failed too.
        let counts = (has_failed || self.is_failing())
            && policy::match_failure(job, pod) != FailureAction::Ignore
            && (index.is_some() || !is_indexed(job));
        if counts { NextStep::RecordFailed } else { NextStep::RemoveFinalizer }
    }

    /// Records finished pods in the status, and returns the finalizer removals that the stored status allows.
    pub fn track(&mut self) -> Vec<Write> {
        let tracked: Vec<_> = self.pods.iter().filter(|pod| pod::is_tracked(pod)).collect();
        let tracked_uids: HashSet<&str> = tracked.iter().map(|pod| pod.uid()).collect();
        // A pod without the finalizer is never recorded again, so its uid can become a count.
        let count_untracked = |uids: &mut List<Str>| {
            let before = uids.len();
            uids.retain(|uid| tracked_uids.contains(uid.as_str()));
            count(before - uids.len())
        };
        let mut uncounted = self.status.uncounted_terminated_pods.clone().unwrap_or_default();
        self.status.succeeded = self.status.succeeded.saturating_add(count_untracked(&mut uncounted.succeeded));
        self.status.failed = self.status.failed.saturating_add(count_untracked(&mut uncounted.failed));

        let mut indexes = Vec::new();
        let mut removals = Vec::new();
        for pod in tracked {
            let recorded = uncounted.succeeded.len() + uncounted.failed.len() + indexes.len();
            match self.next_step(pod) {
                NextStep::Wait => {}
                NextStep::RemoveFinalizer => removals.push(remove_finalizer(pod)),
                _ if recorded >= MAX_UNCOUNTED_PODS => self.has_uncounted_pods = true,
                NextStep::RecordSucceeded => uncounted.succeeded.push(pod.metadata.uid.clone()),
                NextStep::RecordFailed => uncounted.failed.push(pod.metadata.uid.clone()),
                NextStep::RecordIndex(index) => indexes.push(index),
            }
        }
        self.has_uncounted_pods |=
            uncounted.succeeded.len() + uncounted.failed.len() + indexes.len() + removals.len() > 0;
        self.status.uncounted_terminated_pods = Some(uncounted);
        if is_indexed(self.job) {
            let completed = self.stored_indexes.with(indexes);
            self.status.succeeded = completed.len().try_into().unwrap_or(i32::MAX);
            self.status.completed_indexes = completed.to_string().into();
            if let Some(failed) = &self.failed_indexes {
                self.status.failed_indexes = Some(failed.to_string().into());
            }
        }
        removals
    }
}
