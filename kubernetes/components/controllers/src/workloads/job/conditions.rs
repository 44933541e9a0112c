//! Decides whether a Job finishes, and sets its conditions.

use api_types::{
    Str,
    batch::{Job, JobCondition, JobConditionType},
    core::{PodPhase, RestartPolicy},
    meta::ConditionStatus,
};
use time::Duration;

use super::{
    index_limit, is_indexed, is_suspended, pod,
    policy::{self, FailureAction},
    sync::JobSync,
};
use crate::{objects::status::until, runner::Event};

const POD_FAILURE_POLICY: &str = "PodFailurePolicy";
const BACKOFF_LIMIT_EXCEEDED: &str = "BackoffLimitExceeded";
const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";
const MAX_FAILED_INDEXES_EXCEEDED: &str = "MaxFailedIndexesExceeded";
const FAILED_INDEXES: &str = "FailedIndexes";

/// Why a Job finishes (upstream's `finishedCondition`).
#[derive(Clone, Debug)]
pub struct Finish {
    /// `SuccessCriteriaMet` or `FailureTarget`.
    interim: JobConditionType,
    reason: Str,
    message: Str,
    /// Whether the stored status has the interim condition.
    is_stored: bool,
}

impl Finish {
    pub fn success(reason: &str, message: &str) -> Self {
        Self { interim: JobConditionType::SuccessCriteriaMet, ..Self::failure(reason, message) }
    }

    fn failure(reason: &str, message: &str) -> Self {
        Self {
            interim: JobConditionType::FailureTarget,
            reason: reason.into(),
            message: message.into(),
            is_stored: false,
        }
    }

    fn stored(job: &Job, interim: JobConditionType) -> Option<Self> {
        let condition = job.status.conditions.find(&interim).filter(|found| found.status == ConditionStatus::True)?;
        Some(Self { interim, reason: condition.reason.clone(), message: condition.message.clone(), is_stored: true })
    }

    /// The reason of the warning event. A stored condition may have a reason that this controller never gives.
    fn event_reason(&self) -> &'static str {
        [POD_FAILURE_POLICY, BACKOFF_LIMIT_EXCEEDED, DEADLINE_EXCEEDED, MAX_FAILED_INDEXES_EXCEEDED, FAILED_INDEXES]
            .into_iter()
            .find(|known| self.reason == *known)
            .unwrap_or("Failed")
    }
}

impl JobSync<'_> {
    pub fn is_failing(&self) -> bool {
        self.finish.as_ref().is_some_and(|finish| finish.interim == JobConditionType::FailureTarget)
    }

    /// The first reason that applies, in upstream's order.
    pub fn find_finish(&mut self) -> Option<Finish> {
        let job = self.job;
        let stored = Finish::stored(job, JobConditionType::SuccessCriteriaMet)
            .or_else(|| Finish::stored(job, JobConditionType::FailureTarget));
        if stored.is_some() {
            return stored;
        }
        for pod in self.pods.iter().filter(|pod| pod::has_failed(pod, job)) {
            if let FailureAction::FailJob(message) = policy::match_failure(job, pod) {
                return Some(Finish::failure(POD_FAILURE_POLICY, &message));
            }
        }
        let limit = job.spec.backoff_limit.unwrap_or(6).into();
        if self.failed > limit || self.is_past_backoff_limit_on_failure(limit) {
            return Some(Finish::failure(BACKOFF_LIMIT_EXCEEDED, "Job has reached the specified backoff limit"));
        }
        if let (Some(seconds), Some(start)) = (job.spec.active_deadline_seconds, self.status.start_time)
            && !is_suspended(job)
        {
            match until(start.datetime().saturating_add(Duration::seconds(seconds)), self.now) {
                Some(left) => self.plan.requeue_after(left),
                None => {
                    return Some(Finish::failure(DEADLINE_EXCEEDED, "Job was active longer than specified deadline"));
                }
            }
        }
        if !is_indexed(job) {
            return None;
        }
        if let Some(failed) = &self.failed_indexes {
            if job.spec.max_failed_indexes.is_some_and(|max| failed.len() > max.into()) {
                let message = "Job has exceeded the specified maximal number of failed indexes";
                return Some(Finish::failure(MAX_FAILED_INDEXES_EXCEEDED, message));
            }
            if !failed.is_empty() && failed.len() + self.succeeded >= index_limit(job) {
                return Some(Finish::failure(FAILED_INDEXES, "Job has failed indexes"));
            }
        }
        policy::match_success(job, &self.succeeded_indexes).map(|message| Finish::success("SuccessPolicy", &message))
    }

    /// With the restart policy `OnFailure`, container restarts count against the backoff limit.
    fn is_past_backoff_limit_on_failure(&self, limit: i64) -> bool {
        if self.job.spec.template.spec.restart_policy != RestartPolicy::OnFailure {
            return false;
        }
        let live = self.pods.iter().filter(|pod| matches!(pod.status.phase, PodPhase::Running | PodPhase::Pending));
        let containers =
            live.flat_map(|pod| pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses));
        let restarts: i64 = containers.map(|container| i64::from(container.restart_count)).sum();
        restarts > 0 && restarts >= limit
    }

    pub fn update_suspended_condition(&mut self) {
        let suspended = is_suspended(self.job);
        let current = self.status.conditions.find(JobConditionType::Suspended);
        if current.map_or(&ConditionStatus::False, |current| &current.status) == &ConditionStatus::from(suspended) {
            return;
        }
        let (reason, message, event) = if suspended {
            ("JobSuspended", "Job suspended", "Suspended")
        } else {
            ("JobResumed", "Job resumed", "Resumed")
        };
        self.set_condition(JobConditionType::Suspended, suspended, reason, message);
        self.status_event = Some(Event::normal(self.job, event, message));
        self.status.start_time = (!suspended).then(|| self.now.into());
    }

    /// Sets the interim condition, and the final one once no pod is terminating or uncounted.
    pub fn enact_finish(&mut self, terminating: usize) {
        let Some(finish) = self.finish.clone() else { return };
        if !finish.is_stored {
            self.set_condition(finish.interim.clone(), true, &finish.reason, &finish.message);
        }
        if self.has_uncounted_pods || terminating > 0 {
            return;
        }
        if self.is_failing() {
            self.set_condition(JobConditionType::Failed, true, &finish.reason, &finish.message);
            self.status_event = Some(Event::warning(self.job, finish.event_reason(), finish.message));
            return;
        }
        self.set_condition(JobConditionType::Complete, true, &finish.reason, &finish.message);
        self.status.completion_time = Some(self.now.into());
        if self.job.spec.completions.is_some_and(|completions| self.status.succeeded > completions) {
            let message = "Too many succeeded pods running after completion count reached";
            self.plan.events.push(Event::warning(self.job, "TooManySucceededPods", message));
        }
        self.status_event = Some(Event::normal(self.job, "Completed", "Job completed"));
    }

    fn set_condition(&mut self, type_: JobConditionType, holds: bool, reason: &str, message: &str) {
        let now = Some(self.now.into());
        self.status.conditions.set(JobCondition {
            type_,
            status: holds.into(),
            last_probe_time: now,
            last_transition_time: now,
            reason: reason.into(),
            message: message.into(),
            ..JobCondition::default()
        });
    }
}
