//! Counts a Job's succeeded and failed pods and indexes, including those that its status does not have yet.

use std::sync::Arc;

use api_types::{ApiObject, core::Pod};

use super::{
    backoff::{self, BackoffRecord, BackoffState},
    index_limit,
    indexes::Indexes,
    is_indexed, pod,
    policy::{self, FailureAction},
    sync::JobSync,
    tracking,
};
use crate::objects::status::count;

impl JobSync<'_> {
    pub fn count_pods(&mut self, state: Option<&BackoffState>) {
        let job = self.job;
        let is_valid = |pod: &&Arc<Pod>| pod::is_tracked(pod) && (!is_indexed(job) || pod::index(pod, job).is_some());
        let tracked: Vec<_> = self.pods.iter().filter(is_valid).cloned().collect();
        let is_stored = |pod: &&Pod| {
            self.stored_uids.contains(pod.uid())
                || is_indexed(job) && pod::index(pod, job).is_some_and(|index| self.stored_indexes.contains(index))
        };
        let (stored, new): (Vec<&Pod>, Vec<&Pod>) = tracked.iter().map(Arc::as_ref).partition(is_stored);
        self.update_backoff(state, &stored, &new);

        let (uncounted_succeeded, uncounted_failed) = tracking::uncounted(job);
        let total = |counted: i32, more: usize| i64::from(counted) + i64::from(count(more));
        let is_failure =
            |pod: &&&Pod| pod::has_failed(pod, job) && policy::match_failure(job, pod) != FailureAction::Ignore;
        self.failed = total(job.status.failed, new.iter().filter(is_failure).count() + uncounted_failed.len());
        if !is_indexed(job) {
            let new_succeeded = new.iter().filter(|pod| pod::has_succeeded(pod)).count();
            self.succeeded = total(job.status.succeeded, new_succeeded + uncounted_succeeded.len());
            return;
        }
        // A terminating pod that was recorded as failed may still succeed, but never enters `completedIndexes`.
        let succeeded = new.iter().filter(|pod| pod::has_succeeded(pod));
        self.succeeded_indexes = self.stored_indexes.with(succeeded.filter_map(|pod| pod::index(pod, job)));
        self.succeeded = self.succeeded_indexes.len();
        if let Some(limit) = job.spec.backoff_limit_per_index {
            self.count_failed_indexes(&tracked, limit.into());
        }
    }

    /// Pods that the stored status has enter the saved record once. The `new` ones count for this sync only.
    fn update_backoff(&mut self, state: Option<&BackoffState>, stored: &[&Pod], new: &[&Pod]) {
        let job = self.job;
        let with = |record: BackoffRecord, pods: &[&Pod]| {
            let pods = pods.iter().copied();
            record
                .with(pods.clone().filter(|pod| pod::has_succeeded(pod)), pods.filter(|pod| pod::has_failed(pod, job)))
        };
        let record = match state.filter(|state| state.job_uid == job.uid()) {
            Some(state) => {
                let unseen = stored.iter().copied().filter(|pod| !state.recorded_pods.contains(pod.uid()));
                with(state.record, &unseen.collect::<Vec<_>>())
            }
            // After a restart the record is rebuilt from the pods that were counted before. A deleted pod may never
            // have counted: a suspension ends pods as failed.
            None => {
                let untracked = self.pods.iter().map(Arc::as_ref).filter(|pod| !pod::is_tracked(pod));
                let counted = untracked.filter(|pod| pod.is_terminal() && !pod.is_deleted());
                with(BackoffRecord::default(), &counted.chain(stored.iter().copied()).collect::<Vec<_>>())
            }
        };
        self.backoff = with(record, new);
        if record.failures > 0 || !stored.is_empty() {
            let recorded_pods = stored.iter().map(|pod| pod.metadata.uid.clone()).collect();
            self.plan.set_state(BackoffState { job_uid: job.metadata.uid.clone(), record, recorded_pods });
        }
    }

    fn count_failed_indexes(&mut self, tracked: &[Arc<Pod>], limit: i64) {
        let job = self.job;
        let failed_pods = || tracked.iter().filter(|pod| pod::has_failed(pod, job));
        let fails_index = |pod: &&Arc<Pod>| match policy::match_failure(job, pod) {
            FailureAction::FailIndex => true,
            FailureAction::Ignore => false,
            FailureAction::Count | FailureAction::FailJob(_) => pod::index_failure_count(pod) >= limit,
        };
        let stored = Indexes::parse(job.status.failed_indexes.as_deref().unwrap_or_default(), index_limit(job));
        // A recorded pod has been judged. If a failing Job deleted it while it was active, its index has not failed.
        let unrecorded = failed_pods().filter(|pod| !self.stored_uids.contains(pod.uid()));
        let failed = stored.with(unrecorded.filter(fails_index).filter_map(|pod| pod::index(pod, job)));
        let active = Indexes::default().with(self.active.iter().filter_map(|pod| pod::index(pod, job)));
        for pod in failed_pods() {
            let Some(index) = pod::index(pod, job) else { continue };
            if self.succeeded_indexes.contains(index) || failed.contains(index) || active.contains(index) {
                continue;
            }
            let rank = |pod: &Pod| (pod::index_absolute_failure_count(pod), backoff::finished_at(pod));
            if self.delayed_deletion.get(&index).is_none_or(|last| rank(last) <= rank(pod)) {
                self.delayed_deletion.insert(index, pod.clone());
            }
        }
        self.failed_indexes = Some(failed);
    }
}
