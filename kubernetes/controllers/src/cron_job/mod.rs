//! CronJobs: a Job at each time of a schedule (`pkg/controller/cronjob/`).
//!
//! A Job's name holds its time, so that no time gets two. The status follows what Jobs there are: a new Job is first
//! seen, then noted as active and as the last scheduled.

use std::{collections::HashSet, sync::Arc, time::Duration};

use api_client::{
    DeleteOptions, Key,
    resource::{CRON_JOBS, JOBS},
};
use schema::{
    Object, ObjectExt,
    cron::{Schedule, TimeZone, time_zone},
    time::{Time, format},
};
use serde_json::{Value, json};
use time::Duration as Span;

use crate::{
    Controller, Event, Plan, Planned, Question, Step, Stop, View, Watch, Write, by_controller,
    status::{remove, time_at},
};

/// Clocks and timers differ by a little: rather late than early.
const DELAY: Span = Span::milliseconds(100);
/// From so many missed times on there is a warning.
const MISSED_MAX: i64 = 100;

pub struct CronJobs;

impl Controller for CronJobs {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&CRON_JOBS), Watch::owned(&JOBS, "CronJob")]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: Time) -> Planned {
        let Some(cron) = view.get(&CRON_JOBS, &key.namespace, &key.name) else { return Ok(Plan::none()) };
        let mut jobs = view.find(&JOBS, by_controller, cron.uid());
        jobs.sort_by_cached_key(|job| {
            let start = job.text("/status/startTime").to_owned();
            (start.is_empty(), start, job.name().to_owned())
        });
        let mut sync = Sync {
            status: cron["status"].clone(),
            cron: &cron,
            now,
            plan: Plan::none(),
            told: Vec::new(),
            status_step: 0,
        };
        sync.note_jobs(&jobs, view)?;
        sync.forget_old(&jobs);
        if !cron.is_deleted() {
            sync.start(view);
        }
        Ok(sync.finish())
    }
}

struct Sync<'a> {
    cron: &'a Arc<Object>,
    status: Value,
    now: Time,
    plan: Plan,
    /// Told with the status.
    told: Vec<Event>,
    /// How many steps come before the status is written.
    status_step: usize,
}

/// The end of the Job, if it has one: `Complete` or `Failed`.
fn end(job: &Object) -> Option<&'static str> {
    ["Complete", "Failed"].into_iter().find(|kind| job.is_condition_true(kind))
}

impl Sync<'_> {
    fn warn(&mut self, reason: &'static str, text: String) {
        self.plan.events.push(Event::warning(self.cron, reason, text));
    }

    /// When the schedule made this Job.
    fn time_of(&self, job: &Object) -> Option<Time> {
        let minutes: i64 = job.name().strip_prefix(self.cron.name())?.strip_prefix('-')?.parse().ok()?;
        Time::from_unix_timestamp(minutes.checked_mul(60)?).ok()
    }

    fn active(&self) -> &[Value] {
        self.status.items("/active")
    }

    /// The status says which Jobs are active, and the times of the last ones.
    fn note_jobs(&mut self, jobs: &[Arc<Object>], view: &dyn View) -> Result<(), Stop> {
        let last = time_at(self.cron, "/status/lastScheduleTime");
        let was_active: HashSet<String> = self.active().iter().map(|job| job.text("/uid").to_owned()).collect();
        let mut active = self.active().to_vec();
        for job in jobs {
            let is_new = self.time_of(job).filter(|time| last.is_none_or(|last| *time > last));
            if let Some(time) = is_new {
                let noted = time_at(&self.status, "/lastScheduleTime");
                self.status["lastScheduleTime"] = format(noted.map_or(time, |noted| noted.max(time))).into();
            }
            let is_known = was_active.contains(job.uid());
            match end(job) {
                None if is_known => {}
                None if is_new.is_some() => active.push(json!({
                    "kind": "Job",
                    "namespace": job.namespace(),
                    "name": job.name(),
                    "uid": job.uid(),
                    "apiVersion": "batch/v1",
                    "resourceVersion": job.resource_version(),
                })),
                None => {
                    let name = job.name();
                    self.warn(
                        "UnexpectedJob",
                        format!("Saw a job that the controller did not create or forgot: {name}"),
                    );
                }
                Some(end) => {
                    if is_known || is_new.is_some() {
                        active.retain(|known| known["uid"] != job["metadata"]["uid"]);
                        let text = format!("Saw completed job: {}, condition: {end}", job.name());
                        self.told.push(Event::normal(self.cron, "SawCompletedJob", text));
                    }
                    let completed = time_at(job, "/status/completionTime").filter(|_| end == "Complete");
                    if completed > time_at(&self.status, "/lastSuccessfulTime") {
                        self.status["lastSuccessfulTime"] = job["status"]["completionTime"].clone();
                    }
                }
            }
        }
        for known in active.clone() {
            if jobs.iter().any(|job| job["metadata"]["uid"] == known["uid"]) {
                continue;
            }
            let name = known.text("/name");
            let there = view.ask(Question::object(&JOBS, self.cron.namespace(), name))?;
            match &*there {
                Ok(job) if known["uid"] == job.uid() => {}
                Err(error) if !error.is_not_found() => return Err(Stop::Retry(error.to_string())),
                _ => {
                    active.retain(|active| active["uid"] != known["uid"]);
                    self.told.push(Event::normal(self.cron, "MissingJob", format!("Active job went missing: {name}")));
                }
            }
        }
        self.set_active(active);
        Ok(())
    }

    fn set_active(&mut self, active: Vec<Value>) {
        if active.is_empty() { remove(&mut self.status, "active") } else { self.status["active"] = active.into() }
    }

    /// `jobs` are in the order of their start.
    fn forget_old(&mut self, jobs: &[Arc<Object>]) {
        let last = time_at(self.cron, "/status/lastScheduleTime");
        for (kind, limit) in [("Complete", "successfulJobsHistoryLimit"), ("Failed", "failedJobsHistoryLimit")] {
            let Some(limit) = self.cron["spec"][limit].as_u64() else { continue };
            let ended: Vec<_> = jobs.iter().filter(|job| end(job) == Some(kind)).collect();
            let surplus = ended.len().saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
            for job in ended.into_iter().take(surplus).filter(|job| !job.is_deleted()) {
                // Its time must be noted first, or it would be made again.
                if self.time_of(job).is_none_or(|time| last.is_some_and(|last| time <= last)) {
                    let delete = self.delete(job);
                    self.plan.attempt(Step::One(delete));
                }
            }
        }
    }

    fn delete(&self, job: &Object) -> Write {
        let options = DeleteOptions { propagation: Some("Background"), ..DeleteOptions::default() };
        Write::delete_with(&JOBS, job, options)
            .done(Event::normal(self.cron, "SuccessfulDelete", format!("Deleted job {}", job.name())))
            .failed(Event::warning(self.cron, "FailedDelete", "Deleted job: "))
    }

    fn schedule(&mut self, zone: TimeZone) -> Option<Schedule> {
        let text = self.cron.text("/spec/schedule").to_owned();
        if text.contains("TZ") {
            let page = "https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/";
            let fault = format!(
                "CRON_TZ or TZ used in schedule {text:?} is not officially supported, see {page} for more details"
            );
            self.warn("UnsupportedSchedule", fault);
        }
        match Schedule::parse(&text, zone) {
            Ok(schedule) => Some(schedule),
            Err(error) => {
                self.warn("UnparseableSchedule", format!("unparseable schedule: {text:?} : {error}"));
                None
            }
        }
    }

    fn start(&mut self, view: &dyn View) {
        let cron = self.cron;
        let name = cron["spec"]["timeZone"].as_str();
        let zone = match time_zone(name) {
            Ok(zone) => zone,
            Err(error) => {
                let name = name.unwrap_or("");
                return self.warn("UnknownTimeZone", format!("invalid timeZone: {name:?}: {error}"));
            }
        };
        if cron.flag("/spec/suspend") {
            return;
        }
        let Some(schedule) = self.schedule(zone.clone()) else { return };

        // With a new schedule, times before the change were not missed.
        let text = json!([cron["spec"]["schedule"], cron["spec"]["timeZone"]]);
        let memory = view.memory();
        let is_changed = !memory.is_null() && memory["schedule"] != text;
        let since = if is_changed { format(self.now).into() } else { memory["since"].clone() };
        self.plan.memory = json!({"schedule": text, "since": since});

        let created = time_at(cron, "/metadata/creationTimestamp").unwrap_or(self.now);
        let last = time_at(&self.status, "/lastScheduleTime").unwrap_or(created);
        let last = time_at(&self.plan.memory, "/since").map_or(last, |since| since.max(last));
        let deadline = cron.int("/spec/startingDeadlineSeconds").map(Span::seconds);
        let earliest = deadline.map_or(last, |deadline| last.max(self.now - deadline));
        let (due, missed) = latest(&schedule, earliest, self.now);
        let next = schedule.next(self.now);
        if let Some(next) = next {
            self.plan.again_in(Duration::try_from(next + DELAY - self.now).unwrap_or_default());
        }
        let Some(due) = due else { return };
        if missed > MISSED_MAX {
            let text = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
            self.warn("TooManyMissedTimes", text.into());
        }
        if deadline.is_some_and(|deadline| due + deadline < self.now) {
            let text = format!("Missed scheduled time to start a job: {}", rfc1123(due));
            return self.warn("MissSchedule", text);
        }
        let name = format!("{}-{}", cron.name(), due.unix_timestamp() / 60);
        if time_at(&self.status, "/lastScheduleTime") == Some(due) || view.get(&JOBS, cron.namespace(), &name).is_some()
        {
            return;
        }
        let policy = cron.text("/spec/concurrencyPolicy");
        if policy == "Forbid" && !self.active().is_empty() {
            let text = "Not starting job because prior execution is running and concurrency policy is Forbid";
            self.plan.events.push(Event::normal(cron, "JobAlreadyActive", text));
            return;
        }
        if policy == "Replace" {
            // The status forgets a Job only after it is deleted, so that a failure in between never leaves two running.
            let deletes = self.active().iter().map(|known| {
                self.delete(
                    &json!({"metadata": {"namespace": cron.namespace(), "name": known["name"], "uid": known["uid"]}}),
                )
            });
            let deletes = Step::Together(deletes.collect());
            self.plan.steps.insert(0, deletes);
            self.status_step = 1;
            self.set_active(Vec::new());
        }
        let zone = if cron["spec"]["timeZone"].is_string() { zone } else { TimeZone::UTC };
        let job = new_job(cron, &name, due, &zone);
        let write = Write::create(&JOBS, job)
            .done(Event::normal(cron, "SuccessfulCreate", format!("Created job {name}")))
            .failed(Event::warning(cron, "FailedCreate", "Error creating job: "));
        self.plan.write(write);
    }

    fn finish(self) -> Plan {
        let Self { cron, status, mut plan, told, status_step, .. } = self;
        if status != cron["status"] {
            let mut cron = (**cron).clone();
            cron["status"] = status;
            let mut write = Write::update_status(&CRON_JOBS, cron);
            write.done = told;
            // Before old Jobs are deleted and the new one is created, so that neither is taken for news.
            plan.steps.insert(status_step, Step::One(write));
        }
        plan
    }
}

/// The last time of the schedule up to now, and about how many there were since `earliest`.
fn latest(schedule: &Schedule, earliest: Time, now: Time) -> (Option<Time>, i64) {
    let Some(first) = schedule.next(earliest).filter(|first| *first <= now) else { return (None, 0) };
    let Some(second) = schedule.next(first).filter(|second| *second <= now) else { return (Some(first), 1) };
    let pause = (second - first).whole_seconds().max(1);
    let missed = (now - first).whole_seconds() / pause + 1;
    if schedule.is_constant_delay() {
        return (Some(first + Span::seconds((missed - 1) * pause)), missed);
    }
    // Pauses differ, so the search goes back until it finds a time, and on from there.
    let mut back = Span::seconds(pause);
    while now - back > first && schedule.next(now - back).is_none_or(|time| time > now) {
        back *= 2;
    }
    let mut last = None;
    let mut next = schedule.next((now - back).max(first));
    while let Some(time) = next.filter(|time| *time <= now) {
        last = Some(time);
        next = schedule.next(time);
    }
    (last, missed)
}

fn new_job(cron: &Object, name: &str, due: Time, zone: &TimeZone) -> Object {
    let template = &cron["spec"]["jobTemplate"];
    let mut metadata = json!({
        "name": name,
        "namespace": cron.namespace(),
        "ownerReferences": [CRON_JOBS.owner_reference(cron, true)],
        "annotations": template["metadata"]["annotations"],
    });
    if let Some(labels) = template.pointer("/metadata/labels") {
        metadata["labels"] = labels.clone();
    }
    metadata["annotations"]["batch.kubernetes.io/cronjob-scheduled-timestamp"] = local(due, zone).into();
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": template["spec"]})
}

/// RFC 3339 by the clocks of the zone.
fn local(time: Time, zone: &TimeZone) -> String {
    let Ok(timestamp) = jiff::Timestamp::from_second(time.unix_timestamp()) else { return format(time) };
    let time = timestamp.to_zoned_datetime(zone.clone());
    let offset = if time.offset().is_zero() { "Z".to_owned() } else { time.strftime("%:z").to_string() };
    format!("{}{offset}", time.strftime("%Y-%m-%dT%H:%M:%S"))
}

/// `Mon, 02 Jan 2006 15:04:05 +0000`
fn rfc1123(time: Time) -> String {
    let timestamp = jiff::Timestamp::from_second(time.unix_timestamp()).unwrap_or_default();
    timestamp.strftime("%a, %d %b %Y %H:%M:%S +0000").to_string()
}

#[cfg(test)]
mod tests {
    use schema::time::parse;

    use super::*;

    #[test]
    fn the_last_missed_time_is_found_between_uneven_pauses() {
        for (schedule, expected) in [("0 1,2 * * *", "2026-01-07T02:00:00Z"), ("@every 7h", "2026-01-07T08:00:00Z")] {
            let schedule = Schedule::parse(schedule, TimeZone::UTC).unwrap();
            let (earliest, now) = (parse("2026-01-05T00:00:00Z").unwrap(), parse("2026-01-07T12:00:00Z").unwrap());
            assert_eq!(latest(&schedule, earliest, now).0, parse(expected));
        }
    }
}
