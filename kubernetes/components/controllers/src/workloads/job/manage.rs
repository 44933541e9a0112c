//! Chooses the pods to create and to delete (upstream's `manageJob`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api_types::core::Pod;

use super::{
    backoff::{BackoffRecord, finished_at},
    index_limit, is_indexed, is_suspended, pod,
    sync::JobSync,
};
use crate::{
    objects::{deletion_order::sort_by_progress, pods},
    runner::Write,
};

impl JobSync<'_> {
    /// Returns the active pods to delete, and the creations.
    pub fn manage(&mut self, terminating: usize) -> (Vec<Arc<Pod>>, Vec<Write>) {
        let job = self.job;
        if is_suspended(job) {
            return (self.active.clone(), Vec::new());
        }
        let active = self.active.len();
        let parallelism = usize::try_from(job.spec.parallelism.unwrap_or(1)).unwrap_or(0);
        let wanted = match job.spec.completions {
            Some(completions) => usize::try_from(i64::from(completions) - self.succeeded).unwrap_or(0).min(parallelism),
            // In a work queue the first success stops new pods, and the active ones may finish.
            None if self.succeeded > 0 => active,
            None => parallelism,
        };
        let mut excess = self.active_pods_for_removal(active.saturating_sub(wanted));
        if !excess.is_empty() {
            excess.truncate(pods::burst_size(self.pods.len()));
            return (excess, Vec::new());
        }
        let awaited = if pod::only_replaces_failed_pods(job) { terminating } else { 0 };
        let missing = wanted.saturating_sub(active + awaited);
        let missing = pods::creations(missing, pods::burst_size(self.pods.len()), &job.spec.template);
        (Vec::new(), self.pods_to_create(missing).into_iter().map(|pod| pods::create(job, pod)).collect())
    }

    /// At most `missing` new pods. Requeues the Job if the backoff holds all of them back.
    fn pods_to_create(&mut self, missing: usize) -> Vec<Pod> {
        let job = self.job;
        if missing == 0 {
            return Vec::new();
        }
        if let Some(delay) = self.backoff.remaining(self.now).filter(|_| self.failed_indexes.is_none()) {
            self.plan.requeue_after(delay);
            return Vec::new();
        }
        if !is_indexed(job) {
            return vec![pod::new(job); missing];
        }
        let mut indexes = self.first_pending_indexes(missing);
        let shortest_delay = indexes.iter().filter_map(|index| self.remaining_backoff(*index)).min();
        indexes.retain(|index| self.remaining_backoff(*index).is_none());
        if let Some(delay) = shortest_delay.filter(|_| indexes.is_empty()) {
            self.plan.requeue_after(delay);
        }
        let replaced = |index: i64| self.delayed_deletion.get(&index).map(Arc::as_ref);
        indexes.into_iter().map(|index| pod::new_indexed(job, index, replaced(index))).collect()
    }

    fn remaining_backoff(&self, index: i64) -> Option<Duration> {
        let last = self.delayed_deletion.get(&index)?;
        let failures = pod::index_absolute_failure_count(last) + 1;
        BackoffRecord { failures, last_failure: Some(finished_at(last)) }.remaining(self.now)
    }

    /// The first `count` indexes that have not finished and have no pod.
    fn first_pending_indexes(&self, count: usize) -> Vec<i64> {
        let job = self.job;
        let awaits_termination = pod::only_replaces_failed_pods(job);
        let running =
            self.pods.iter().filter(|pod| pods::is_active(pod) || awaits_termination && pods::is_terminating(pod));
        let mut not_pending = self.succeeded_indexes.with(running.filter_map(|pod| pod::index(pod, job)));
        if let Some(failed) = &self.failed_indexes {
            not_pending = not_pending.union(failed);
        }
        not_pending.missing(count, index_limit(job))
    }

    /// At least `count` active pods. Pods with a duplicate or invalid index are always among them.
    fn active_pods_for_removal(&self, count: usize) -> Vec<Arc<Pod>> {
        let mut excess = Vec::new();
        let mut rest = Vec::new();
        if is_indexed(self.job) {
            let mut by_index: BTreeMap<i64, Vec<Arc<Pod>>> = BTreeMap::new();
            for pod in &self.active {
                match pod::index(pod, self.job) {
                    Some(index) => by_index.entry(index).or_default().push(pod.clone()),
                    None => excess.push(pod.clone()),
                }
            }
            for mut pods in by_index.into_values() {
                sort_by_progress(&mut pods);
                rest.extend(pods.pop());
                excess.extend(pods);
            }
        } else {
            rest.clone_from(&self.active);
        }
        if excess.len() < count {
            sort_by_progress(&mut rest);
            excess.extend(rest.into_iter().take(count - excess.len()));
        }
        excess
    }
}
