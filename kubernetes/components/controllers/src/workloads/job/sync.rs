//! One sync of a Job (upstream's `syncJob`).

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use api_client::Key;
use api_types::{
    ApiObject,
    batch::{CompletionMode, Job, JobConditionType, JobStatus},
    core::Pod,
};
use time::OffsetDateTime;

use super::{
    backoff::{BackoffRecord, BackoffState},
    conditions::Finish,
    index_limit,
    indexes::Indexes,
    is_indexed, is_suspended, pod, tracking,
};
use crate::{
    objects::{pods, status::count},
    runner::{Counter, Event, Plan, Step, Write},
};

pub struct JobSync<'a> {
    pub job: &'a Job,
    pub pods: Vec<Arc<Pod>>,
    pub active: Vec<Arc<Pod>>,
    pub now: OffsetDateTime,
    pub plan: Plan,
    /// The status to write.
    pub status: JobStatus,
    /// Totals that include the pods which the stored status does not count yet.
    pub succeeded: i64,
    pub failed: i64,
    /// `status.uncountedTerminatedPods` as it is stored.
    pub stored_uids: HashSet<&'a str>,
    /// `status.completedIndexes` as it is stored.
    pub stored_indexes: Indexes,
    pub succeeded_indexes: Indexes,
    /// `None` without `backoffLimitPerIndex`.
    pub failed_indexes: Option<Indexes>,
    /// The last failed pod of each index. It keeps its finalizer until its replacement has taken over the failure
    /// count (upstream's `podsWithDelayedDeletionPerIndex`).
    pub delayed_deletion: BTreeMap<i64, Arc<Pod>>,
    pub backoff: BackoffRecord,
    pub finish: Option<Finish>,
    /// Whether terminated pods remain to be counted after this sync.
    pub has_uncounted_pods: bool,
    /// Recorded once the status is written.
    pub status_event: Option<Event>,
}

impl<'a> JobSync<'a> {
    pub fn new(job: &'a Job, pods: Vec<Arc<Pod>>, now: OffsetDateTime) -> Self {
        let (succeeded, failed) = tracking::uncounted(job);
        Self {
            job,
            active: pods.iter().filter(|pod| pods::is_active(pod)).cloned().collect(),
            pods,
            now,
            plan: Plan::none(),
            status: job.status.clone(),
            succeeded: 0,
            failed: 0,
            stored_uids: succeeded.iter().chain(failed).map(|uid| uid.as_str()).collect(),
            stored_indexes: Indexes::parse(&job.status.completed_indexes, index_limit(job)),
            succeeded_indexes: Indexes::default(),
            failed_indexes: None,
            delayed_deletion: BTreeMap::new(),
            backoff: BackoffRecord::default(),
            finish: None,
            has_uncounted_pods: false,
            status_event: None,
        }
    }

    pub fn plan(mut self, state: Option<&BackoffState>) -> Plan {
        let job = self.job;
        self.count_pods(state);
        if self.status.start_time.is_none() && !is_suspended(job) {
            self.status.start_time = Some(self.now.into());
        }
        self.finish = self.find_finish();

        let mut terminating = self.pods.iter().filter(|pod| pods::is_terminating(pod)).count();
        let mut to_delete = Vec::new();
        let mut creates = Vec::new();
        if self.finish.is_some() {
            to_delete = self.active.clone();
        } else if !job.is_deleted() {
            (to_delete, creates) = self.manage(terminating);
            let has_completions = self.succeeded >= job.spec.completions.map_or(1, i64::from);
            if has_completions && self.active.len() == to_delete.len() && creates.is_empty() {
                self.finish = Some(Finish::success("CompletionsReached", "Reached expected number of succeeded pods"));
            } else {
                self.update_suspended_condition();
            }
        }
        let mut finalizer_removals: BTreeMap<Key, Write> =
            self.track().into_iter().map(|write| (write.key.clone(), write)).collect();
        // An excess pod must not count as failed, so it loses its finalizer before it is deleted.
        let is_failing = self.is_failing();
        let delete = |pod: &Arc<Pod>| {
            let excess = || (!is_failing && pod::is_tracked(pod)).then(|| tracking::remove_finalizer(pod));
            let removal = finalizer_removals.remove(&Key::from_object(&**pod)).or_else(excess);
            removal.into_iter().chain([pods::delete(job, pod)]).collect()
        };
        let deletes = to_delete.iter().map(delete).collect();
        terminating += to_delete.len();

        let deleted: HashSet<_> = to_delete.iter().map(|pod| pod.uid()).collect();
        let ready = self.active.iter().filter(|pod| pod.is_ready() && !deleted.contains(pod.uid())).count();
        self.status.ready = Some(count(ready));
        self.enact_finish(terminating);
        self.plan.attempt(Step::Parallel(finalizer_removals.into_values().collect()));
        self.plan.steps.extend([Step::ParallelChains(deletes), Step::SlowStart(creates)]);
        self.update_status(to_delete.len(), terminating)
    }

    /// `terminating` includes the `deleting` pods, which this plan deletes.
    fn update_status(self, deleting: usize, terminating: usize) -> Plan {
        let active = self.active.len() - deleting;
        let Self { job, mut status, mut plan, status_event, .. } = self;
        let mut job = job.clone();
        plan.then(move |outcome| {
            let not_deleted = if outcome.failed { deleting.saturating_sub(outcome.deleted) } else { 0 };
            status.active = count(active + not_deleted + outcome.created);
            status.terminating = Some(count(terminating - not_deleted));
            if status == job.status {
                return Vec::new();
            }
            let counts = metric_increments(&job, &status);
            job.status = status;
            let mut write = Write::update_status(job);
            write.counts = counts;
            vec![status_event.into_iter().fold(write, Write::on_success)]
        });
        plan
    }
}

/// What the metrics count when `status` replaces the Job's.
fn metric_increments(job: &Job, status: &JobStatus) -> Vec<(Counter, Vec<String>, u64)> {
    let mode = if is_indexed(job) { CompletionMode::Indexed } else { CompletionMode::NonIndexed };
    let mut increments = Vec::new();
    for (result, pods, type_) in [
        ("succeeded", status.succeeded - job.status.succeeded, JobConditionType::Complete),
        ("failed", status.failed - job.status.failed, JobConditionType::Failed),
    ] {
        if let Ok(pods @ 1..) = u64::try_from(pods) {
            increments.push((Counter::JobPodsFinished, vec![mode.to_string(), result.into()], pods));
        }
        if let Some(condition) = status.conditions.find(&type_).filter(|_| status.conditions.is_true(&type_)) {
            let labels = vec![mode.to_string(), result.into(), condition.reason.to_string()];
            increments.push((Counter::JobsFinished, labels, 1));
        }
    }
    increments
}
