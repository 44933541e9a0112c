//! The CronJob controller (`pkg/controller/cronjob/`): creates a Job at each scheduled time.
//!
//! A Job's name contains its scheduled time, so no time gets two Jobs. The status is derived from the Jobs that exist:
//! a new Job enters `active` and `lastScheduleTime` in the sync that first sees it.

mod times;

use std::sync::Arc;

use api_client::{DeleteOptions, Key};
use api_types::{
    ApiObject, List, Str, Time,
    batch::{ConcurrencyPolicy, CronJob, CronJobStatus, Job, JobConditionType},
    core::ObjectReference,
    meta::ObjectMeta,
};
use schema::cron::{Schedule, TimeZone, time_zone};
use time::{Duration, OffsetDateTime};

use crate::{
    runner::{Controller, Event, Plan, Planned, Step, Stop, View, Watch, Write},
    workloads::job::finished_condition,
};

/// Added to each requeue, so that clock skew cannot wake the controller just before the scheduled time.
const NEXT_SCHEDULE_DELTA: Duration = Duration::milliseconds(100);
/// A last scheduled time that is further ahead is wrong, unless a Job has it.
const CLOCK_SKEW_MAX: Duration = Duration::days(7);
/// More missed times than this cause a warning.
const MANY_MISSED: i64 = 100;
const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

pub struct CronJobs;

impl Controller for CronJobs {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<CronJob>(), Watch::owned::<Job, CronJob>()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(cron_job) = view.by_key::<CronJob>(key) else { return Ok(Plan::none()) };
        let mut jobs = view.controlled_by::<Job>(cron_job.namespace(), cron_job.uid());
        jobs.sort_by_key(|job| (job.status.start_time.is_none(), job.status.start_time, job.metadata.name.clone()));
        let mut sync = CronJobSync {
            cron_job: &cron_job,
            status: cron_job.status.clone(),
            now,
            plan: Plan::none(),
            status_events: Vec::new(),
            steps_before_status: 0,
        };
        sync.observe_jobs(&jobs);
        sync.remove_missing_jobs(&jobs, view)?;
        sync.clean_up_finished_jobs(&jobs);
        if !cron_job.is_deleted() {
            sync.start_job(view);
        }
        Ok(sync.finish())
    }
}

/// The schedule that the previous sync saw. Times before a change of the schedule do not count as missed.
struct SeenSchedule {
    schedule: Str,
    time_zone: Option<Str>,
    changed_at: Option<Time>,
}

struct CronJobSync<'a> {
    cron_job: &'a CronJob,
    /// The status to write.
    status: CronJobStatus,
    now: OffsetDateTime,
    plan: Plan,
    /// Recorded once the status is written.
    status_events: Vec<Event>,
    steps_before_status: usize,
}

impl CronJobSync<'_> {
    fn warn(&mut self, reason: &'static str, message: String) {
        self.plan.events.push(Event::warning(self.cron_job, reason, message));
    }

    fn job_name(&self, scheduled: OffsetDateTime) -> String {
        format!("{}-{}", self.cron_job.name(), scheduled.unix_timestamp() / 60)
    }

    /// `None` for a Job that a user made from the template or copied.
    fn scheduled_time(&self, job: &Job) -> Option<Time> {
        let time = schema::time::parse(job.annotation(SCHEDULED_TIMESTAMP)?)?;
        (job.name() == self.job_name(time)).then(|| time.into())
    }

    /// Updates the active list and the last times from the Jobs in the cache.
    fn observe_jobs(&mut self, jobs: &[Arc<Job>]) {
        let stored = &self.cron_job.status;
        // Earlier releases took a number in a manual Job's name for a time. Counting from now repeats no run.
        if stored.last_schedule_time.is_some_and(|last| last.datetime() - self.now > CLOCK_SKEW_MAX) {
            self.status.last_schedule_time = Some(self.now.into());
        }
        for job in jobs {
            let scheduled = self.scheduled_time(job);
            let is_new = scheduled > stored.last_schedule_time;
            self.status.last_schedule_time = self.status.last_schedule_time.max(scheduled);
            let is_listed = stored.active.iter().any(|active| active.uid == job.uid());
            match finished_condition(job) {
                None if is_listed => {}
                None if is_new => self.status.active.push(job.object_reference()),
                None => {
                    let message = format!("Saw a job that the controller did not create or forgot: {}", job.name());
                    self.warn("UnexpectedJob", message);
                }
                Some(finished) => {
                    if is_listed || is_new {
                        self.status.active.retain(|active| active.uid != job.uid());
                        let message = format!("Saw completed job: {}, condition: {}", job.name(), finished.type_);
                        self.status_events.push(Event::normal(self.cron_job, "SawCompletedJob", message));
                    }
                    if finished.type_ == JobConditionType::Complete {
                        self.status.last_successful_time =
                            self.status.last_successful_time.max(job.status.completion_time);
                    }
                }
            }
        }
    }

    /// Removes deleted Jobs from the active list. The cache may be stale, so the API server must confirm.
    fn remove_missing_jobs(&mut self, jobs: &[Arc<Job>], view: &View) -> Result<(), Stop> {
        for ObjectReference { name, uid, .. } in &self.status.active.clone() {
            let is_same = |job: &Arc<Job>| job.metadata.uid == *uid;
            if !jobs.iter().any(is_same) && !view.get_live::<Job>(self.cron_job.namespace(), name)?.iter().any(is_same)
            {
                self.status.active.retain(|active| active.uid != *uid);
                let message = format!("Active job went missing: {name}");
                self.status_events.push(Event::normal(self.cron_job, "MissingJob", message));
            }
        }
        Ok(())
    }

    /// Applies the history limits. `jobs` are sorted by start time.
    fn clean_up_finished_jobs(&mut self, jobs: &[Arc<Job>]) {
        let CronJob { spec, status: stored, .. } = self.cron_job;
        for (type_, limit) in [
            (JobConditionType::Complete, spec.successful_jobs_history_limit),
            (JobConditionType::Failed, spec.failed_jobs_history_limit),
        ] {
            let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { continue };
            let has_type = |job: &&Arc<Job>| finished_condition(job).is_some_and(|finished| finished.type_ == type_);
            let finished: Vec<_> = jobs.iter().filter(has_type).collect();
            for job in finished.iter().take(finished.len().saturating_sub(limit)).filter(|job| !job.is_deleted()) {
                // A Job whose time the stored status does not have yet would be created again.
                if self.scheduled_time(job) <= stored.last_schedule_time {
                    let delete = self.delete(job);
                    self.plan.attempt(Step::One(delete));
                }
            }
        }
    }

    fn delete(&self, job: &Job) -> Write {
        let options = DeleteOptions { propagation: Some("Background"), ..DeleteOptions::default() };
        Write::delete_with(job, options)
            .on_success(Event::normal(self.cron_job, "SuccessfulDelete", format!("Deleted job {}", job.name())))
            .on_failure(Event::warning(self.cron_job, "FailedDelete", "Deleted job: "))
    }

    fn parse_schedule(&mut self, zone: TimeZone) -> Option<Schedule> {
        let text = &self.cron_job.spec.schedule;
        if text.contains("TZ") {
            let page = "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/";
            let message = format!(
                "CRON_TZ or TZ used in schedule {text:?} is not officially supported, see {page} for more details"
            );
            self.warn("UnsupportedSchedule", message);
        }
        Schedule::parse(text, zone)
            .inspect_err(|error| self.warn("UnparseableSchedule", format!("unparseable schedule: {text:?} : {error}")))
            .ok()
    }

    /// The scheduled time that needs a Job now, if any. Requeues the CronJob for the next one.
    fn due_time(&mut self, schedule: &Schedule, seen: Option<&SeenSchedule>) -> Option<OffsetDateTime> {
        let CronJob { metadata, spec, .. } = self.cron_job;
        let changed_at = seen.and_then(|seen| {
            let is_same = seen.schedule == spec.schedule && seen.time_zone == spec.time_zone;
            if is_same { seen.changed_at } else { Some(self.now.into()) }
        });
        let time_zone = spec.time_zone.clone();
        self.plan.set_state(SeenSchedule { schedule: spec.schedule.clone(), time_zone, changed_at });

        let last = self.status.last_schedule_time.or(metadata.creation_timestamp).map_or(self.now, Time::datetime);
        let last = changed_at.map_or(last, |changed_at| changed_at.datetime().max(last));
        let cutoff = spec.starting_deadline_seconds.map(|seconds| self.now.saturating_sub(Duration::seconds(seconds)));
        let (due, missed) = times::most_recent(schedule, cutoff.map_or(last, |cutoff| cutoff.max(last)), self.now);
        // An `@every` schedule counts from its last time, not from this sync.
        let upcoming = [due.unwrap_or(last), self.now].into_iter().filter_map(|time| schedule.next(time));
        if let Some(next) = upcoming.filter(|next| *next > self.now).min() {
            self.plan.requeue_after((next + NEXT_SCHEDULE_DELTA - self.now).try_into().unwrap_or_default());
        } else {
            self.warn("InvalidSchedule", format!("invalid schedule: {} : no date matches it", spec.schedule));
        }
        let due = due?;
        if missed > MANY_MISSED {
            let message =
                "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", message.into());
        }
        Some(due)
    }

    fn start_job(&mut self, view: &View) {
        let cron_job = self.cron_job;
        let zone_name = cron_job.spec.time_zone.as_deref();
        let zone = match time_zone(zone_name) {
            Ok(zone) => zone,
            Err(error) => {
                let name = zone_name.unwrap_or_default();
                return self.warn("UnknownTimeZone", format!("invalid timeZone: {name:?}: {error}"));
            }
        };
        if cron_job.spec.suspend == Some(true) {
            return;
        }
        let Some(schedule) = self.parse_schedule(zone.clone()) else { return };
        let Some(due) = self.due_time(&schedule, view.state()) else { return };
        let name = self.job_name(due);
        if view.get::<Job>(cron_job.namespace(), &name).is_some() {
            return;
        }
        match cron_job.spec.concurrency_policy {
            ConcurrencyPolicy::Forbid if !self.status.active.is_empty() => {
                let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
                return self.plan.events.push(Event::normal(cron_job, "JobAlreadyActive", message));
            }
            ConcurrencyPolicy::Replace => self.delete_active_jobs(),
            _ => {}
        }
        let zone = if zone_name.is_some() { zone } else { TimeZone::UTC };
        let create = Write::create(new_job(cron_job, &name, &times::rfc3339(due, &zone)))
            .on_success(Event::normal(cron_job, "SuccessfulCreate", format!("Created job {name}")))
            .on_failure(Event::warning(cron_job, "FailedCreate", "Error creating job: "));
        self.plan.write(create);
    }

    /// The Jobs leave the status only after they are deleted, so that a failure in between never leaves two running.
    fn delete_active_jobs(&mut self) {
        let deletes = self.status.active.iter().map(|active| {
            let named = ObjectMeta::named(self.cron_job.namespace(), &active.name);
            self.delete(&Job { metadata: ObjectMeta { uid: active.uid.clone(), ..named }, ..Job::default() })
        });
        let deletes = Step::Parallel(deletes.collect());
        self.plan.steps.insert(0, deletes);
        self.steps_before_status = 1;
        self.status.active = List::new();
    }

    fn finish(self) -> Plan {
        let Self { cron_job, status, mut plan, status_events, steps_before_status, .. } = self;
        if status != cron_job.status {
            let update = Write::update_status(CronJob { status, ..cron_job.clone() });
            let update = status_events.into_iter().fold(update, Write::on_success);
            // The status is written before the history is trimmed and the new Job is created, so that the next sync
            // does not report either as unexpected.
            plan.steps.insert(steps_before_status, Step::One(update));
        }
        plan
    }
}

fn new_job(cron_job: &CronJob, name: &str, scheduled_time: &str) -> Job {
    let template = &cron_job.spec.job_template;
    let mut metadata = ObjectMeta {
        labels: template.metadata.labels.clone(),
        annotations: template.metadata.annotations.clone(),
        owner_references: [cron_job.controller_reference()].into(),
        ..ObjectMeta::named(cron_job.namespace(), name)
    };
    metadata.annotations.insert(SCHEDULED_TIMESTAMP, scheduled_time);
    Job { metadata, spec: template.spec.clone(), ..Job::default() }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    fn cron_job(schedule: &str) -> CronJob {
        let metadata = json!({"namespace": "a", "name": "c", "uid": "1", "creationTimestamp": "2026-01-01T00:00:30Z"});
        CronJob::from_json(&json!({"metadata": metadata, "spec": {"schedule": schedule}})).unwrap()
    }

    fn plan_at(view: &View, time: &str) -> Plan {
        CronJobs.plan(&Key::new("a", "c"), view, schema::time::parse(time).unwrap()).unwrap()
    }

    fn only_write<K: ApiObject>(plan: &Plan) -> &K {
        let [Step::One(write)] = &plan.steps[..] else { panic!("expected one write") };
        write.object().expect("another kind was written")
    }

    #[test]
    fn a_number_in_the_name_of_a_manual_job_is_not_a_scheduled_time() {
        let cron_job = cron_job("0 * * * *");
        let mut manual = new_job(&cron_job, "c-1767225700", "");
        manual.metadata.annotations.remove(SCHEDULED_TIMESTAMP);
        let plan = plan_at(&View::fixed().with(cron_job).with(manual), "2026-01-01T01:00:00Z");
        assert_eq!(only_write::<Job>(&plan).annotation(SCHEDULED_TIMESTAMP), Some("2026-01-01T01:00:00Z"));
    }

    #[test]
    fn the_last_schedule_time_keeps_its_seconds() {
        let view = View::fixed().with(cron_job("@every 70s"));
        let due = "2026-01-01T00:01:40Z";
        let job = only_write::<Job>(&plan_at(&view, due)).clone();
        let plan = plan_at(&view.with(job), due);
        assert_eq!(only_write::<CronJob>(&plan).status.to_json()["lastScheduleTime"], due);
    }

    #[test]
    fn a_schedule_that_never_fires_gets_a_warning() {
        for (schedule, warnings) in [("0 0 30 2 *", 1), ("0 0 29 2 *", 0)] {
            let plan = plan_at(&View::fixed().with(cron_job(schedule)), "2026-01-01T00:50:30Z");
            let invalid = plan.events.iter().filter(|event| event.reason == "InvalidSchedule");
            assert_eq!(invalid.count(), warnings, "{schedule}");
        }
    }

    #[test]
    fn a_restart_does_not_postpone_an_interval() {
        let plan = plan_at(&View::fixed().with(cron_job("@every 1h")), "2026-01-01T00:50:30Z");
        assert_eq!(plan.requeue_after.unwrap().as_secs(), 600);
    }

    #[test]
    fn a_last_schedule_time_in_the_far_future_is_reset() {
        let plan_with = |last: &str| {
            let status = CronJobStatus::from_json(&json!({"lastScheduleTime": last})).unwrap();
            plan_at(&View::fixed().with(CronJob { status, ..cron_job("* * * * *") }), "2026-01-01T05:00:30Z")
        };
        assert!(plan_with("2026-01-02T00:00:00Z").steps.is_empty());
        let reset = only_write::<CronJob>(&plan_with("5330-01-01T00:00:00Z")).clone();
        let due = "2026-01-01T05:01:00Z";
        let plan = plan_at(&View::fixed().with(reset), due);
        assert_eq!(only_write::<Job>(&plan).annotation(SCHEDULED_TIMESTAMP), Some(due));
    }
}
