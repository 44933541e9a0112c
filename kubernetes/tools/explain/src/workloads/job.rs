//! Jobs and CronJobs.

use std::{sync::Arc, time::Duration};

use api_types::{
    ApiObject, Condition as _,
    batch::{ConcurrencyPolicy, CronJob, Job, JobConditionType, PodReplacementPolicy},
    core::{Pod, PodPhase, RestartPolicy},
};
use schema::cron::{Schedule, time_zone};

use super::{admission, refused};
use crate::{
    Finding, ObjectRef,
    events::{self, Events},
    explanation::{Diagnosis, through},
    machine, pod,
    reader::Reader,
    text,
};

/// The largest difference between two time zones. A schedule without one has the server's, which is not known here.
const ZONES_APART: Duration = Duration::from_secs(26 * 3600);

pub async fn diagnose(reader: &mut Reader<'_>, job: &Job) -> Diagnosis {
    let this = ObjectRef::of(job);
    let status = &job.status;
    let holds = |type_: JobConditionType| status.conditions.find(type_).filter(|condition| condition.is_true());
    if holds(JobConditionType::Complete).or(holds(JobConditionType::SuccessCriteriaMet)).is_some() {
        return Diagnosis { state: "it has completed".into(), findings: Vec::new() };
    }
    let failure = holds(JobConditionType::Failed).or(holds(JobConditionType::FailureTarget));
    if failure.is_none() && job.spec.suspend == Some(true) {
        return Diagnosis { state: "it is suspended".into(), findings: vec![suspended(&this)] };
    }
    let mut pods = reader.owned::<Pod>(job, job.spec.selector.as_deref()).await.unwrap_or_default();
    let left_behind = machine::take_left_behind(reader, &mut pods).await;
    pods.retain(|pod| !pod.is_deleted());
    if failure.is_none() {
        let retried = take_retried(&mut pods);
        let hints = pod::group::findings(reader, &retried).await;
        reader.hint(&this, hints);
    }
    if failure.is_some() || status.active == 0 || job.spec.pod_replacement_policy == Some(PodReplacementPolicy::Failed)
    {
        pods.splice(..0, left_behind);
    } else {
        machine::hint_replaced(reader, &this, &left_behind).await;
    }
    let mut findings = pod::group::findings(reader, &pods).await;
    if let Some(failure) = failure {
        let were_deleted = pods.is_empty() && job.spec.template.spec.restart_policy == RestartPolicy::OnFailure;
        let hint = were_deleted.then_some("Its pods and logs are deleted. With restartPolicy: Never they would stay.");
        let cause = format!("The Job has failed for good ({}), and starts no more pods.", failure.reason);
        let finding = Finding::new("JobFailed", cause, "Remove the cause, then delete the Job and create it again.");
        findings.push(finding.with([&failure.message]).with(hint));
        return Diagnosis { state: "it has failed".into(), findings };
    }
    if status.active < job.spec.parallelism.unwrap_or(1) {
        findings.splice(..0, refused(reader, job).await);
    }
    if findings.is_empty() && status.active == 0 && status.succeeded == 0 {
        let controller = job.spec.managed_by.as_deref().unwrap_or("the Job controller");
        let next = format!("If it is new, ask again. Otherwise check its parallelism, and that {controller} runs.");
        findings.push(Finding::new("NotReady", "It has no active pod.", next));
    }
    if findings.is_empty() {
        pod::group::add_hints(reader, &pods).await;
    }
    let active = text::count(status.active, "pod");
    Diagnosis { state: format!("{active} active, {} succeeded, {} failed", status.succeeded, status.failed), findings }
}

/// Removes and returns the failed pods that were followed by one that has not failed.
fn take_retried(pods: &mut Vec<Arc<Pod>>) -> Vec<Arc<Pod>> {
    let others = pods.iter().filter(|pod| pod.status.phase != PodPhase::Failed);
    let newest = others.filter_map(|pod| pod.metadata.creation_timestamp).max();
    pods.extract_if(.., |pod| pod.status.phase == PodPhase::Failed && pod.metadata.creation_timestamp < newest)
        .collect()
}

/// A CronJob is as healthy as its latest Job, unless it has failed to start one since.
pub async fn cron_job(reader: &mut Reader<'_>, cron_job: &CronJob) -> Diagnosis {
    let mut findings = Vec::new();
    findings.extend((cron_job.spec.suspend == Some(true)).then(|| suspended(&ObjectRef::of(cron_job))));
    let jobs = reader.owned::<Job>(cron_job, None).await.unwrap_or_default();
    let latest = jobs.into_iter().max_by_key(|job| job.metadata.creation_timestamp);
    let since = latest.as_ref().and_then(|job| job.metadata.creation_timestamp);
    let events = Events::of(reader, &cron_job.metadata).await;
    let scheduled = cron_job.status.last_schedule_time;
    for event in events.warnings().into_iter().filter(|event| events::last_seen(event) > since.max(scheduled)) {
        match event.reason.as_str() {
            "FailedCreate" => findings.push(admission::finding(cron_job.namespace(), &event.message)),
            _ => reader.hint(&ObjectRef::of(cron_job), [events::finding(event)]),
        }
    }
    if cron_job.spec.suspend != Some(true) {
        match blocked(cron_job, events.newest("JobAlreadyActive").and_then(events::last_seen) > since.max(scheduled)) {
            Some(finding) => findings.push(finding),
            None => reader.hint(&ObjectRef::of(cron_job), missed_deadline(cron_job)),
        }
    }
    // With successfulJobsHistoryLimit: 0, only failed Jobs stay, however old they are.
    if scheduled > since && cron_job.status.last_successful_time >= scheduled {
        let state = format!("its latest Job started {} ago; it has completed", text::age(scheduled));
        return Diagnosis { state, findings };
    }
    let Some(job) = latest else {
        return Diagnosis { state: format!("it has the schedule {:?} and no Job", cron_job.spec.schedule), findings };
    };
    let of_job = diagnose(reader, &job).await;
    findings.splice(..0, through(&ObjectRef::of(&*job), of_job.findings));
    Diagnosis { state: format!("its latest Job started {} ago; {}", text::age(since), of_job.state), findings }
}

/// `has_event` says that the controller has reported a skipped run. Events expire, so the schedule counts too.
fn blocked(cron_job: &CronJob, has_event: bool) -> Option<Finding> {
    let spec = &cron_job.spec;
    let job = cron_job.status.active.first()?;
    let margin = if spec.time_zone.is_some() { Duration::ZERO } else { ZONES_APART };
    let has_skipped = has_event || seconds_overdue(cron_job, margin) > Some(0);
    let cause = format!("It skips runs: its concurrencyPolicy is Forbid, and the Job {} is still active.", job.name);
    let next = "If that Job hangs, delete it, and set activeDeadlineSeconds in the jobTemplate.";
    (spec.concurrency_policy == ConcurrencyPolicy::Forbid && has_skipped)
        .then(|| Finding::new("RunsSkipped", cause, next))
}

/// A guess, since the schedule may have been changed or suspended meanwhile.
fn missed_deadline(cron_job: &CronJob) -> Option<Finding> {
    let deadline = cron_job.spec.starting_deadline_seconds?;
    let cause = format!("A run was due, and has not started within the startingDeadlineSeconds of {deadline}.");
    (seconds_overdue(cron_job, Duration::ZERO)? > deadline)
        .then(|| Finding::new("RunsSkipped", cause, "Raise or remove that deadline."))
}

/// For how long the next run has been due at least, if the schedule's clock may be off by `margin`.
fn seconds_overdue(cron_job: &CronJob, margin: Duration) -> Option<i64> {
    let zone = time_zone(cron_job.spec.time_zone.as_deref()).ok()?;
    let last = cron_job.status.last_schedule_time.or(cron_job.metadata.creation_timestamp)?.datetime();
    let due = Schedule::parse(&cron_job.spec.schedule, zone).ok()?.next(last.checked_add(margin.try_into().ok()?)?)?;
    Some((schema::time::now() - due - margin).whole_seconds())
}

fn suspended(this: &ObjectRef) -> Finding {
    let next = format!("Set spec.suspend to false with {}.", this.kubectl("edit"));
    Finding::new("Suspended", "It is suspended, so it starts nothing.", next)
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_job_blocks_its_cron_job_once_the_next_run_is_due_for_certain() {
        let is_blocked = |policy: &str, zone: Option<&str>, hours: u64, has_event: bool| {
            let last = schema::time::format(schema::time::now() - Duration::from_secs(hours * 3600));
            let spec = json!({"schedule": "@every 2h", "timeZone": zone, "concurrencyPolicy": policy});
            let status = json!({"active": [{"name": "a"}], "lastScheduleTime": last});
            blocked(&CronJob::from_json(&json!({"spec": spec, "status": status})).unwrap(), has_event).is_some()
        };
        assert!(is_blocked("Forbid", Some("UTC"), 3, false) && !is_blocked("Forbid", Some("UTC"), 1, false));
        assert!(is_blocked("Forbid", None, 3, true) && !is_blocked("Forbid", None, 3, false));
        assert!(is_blocked("Forbid", None, 60, false) && !is_blocked("Allow", None, 60, true));
    }

    #[test]
    fn a_failed_pod_counts_until_a_later_one_has_not_failed() {
        let retried = |phases: &[&str]| {
            let pods = phases.iter().enumerate().map(|(minute, phase)| {
                let metadata = json!({"creationTimestamp": format!("2026-01-01T00:0{minute}:00Z")});
                Arc::new(Pod::from_json(&json!({"metadata": metadata, "status": {"phase": phase}})).unwrap())
            });
            take_retried(&mut Vec::from_iter(pods)).len()
        };
        assert_eq!(retried(&["Failed", "Failed", "Running"]), 2);
        assert_eq!(retried(&["Failed", "Succeeded", "Failed"]), 1);
        assert_eq!(retried(&["Failed", "Failed"]), 0);
    }
}
