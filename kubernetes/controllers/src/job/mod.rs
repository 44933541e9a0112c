//! Jobs: pods that run until enough of them have succeeded, or too many failed (`pkg/controller/job/`).
//!
//! A Job ends in two steps. First its status says why (`SuccessCriteriaMet` or `FailureTarget`) and the pods that still
//! run are ended; when all are gone and counted, it is `Complete` or `Failed`.

mod backoff;
mod indexes;
mod manage;
mod pod;
mod policy;
mod tracking;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{
    Key,
    resource::{JOBS, PODS},
};
use schema::{Object, ObjectExt, time::Time};
use serde_json::{Value, json};
use time::Duration as Span;

use crate::{
    Controller, Counter, Event, Plan, Planned, Step, View, Watch, Write,
    claims::{self, Claimant, Claimed},
    pods,
    status::{condition, condition_of, remove, set_count, time_at, until},
};
use backoff::Failures;
use indexes::Indexes;
use tracking::Uncounted;

const FINALIZER: &str = "batch.kubernetes.io/job-tracking";

pub struct Jobs;

pub fn is_indexed(job: &Object) -> bool {
    job["spec"]["completionMode"] == "Indexed"
}

pub fn is_finished(job: &Object) -> bool {
    job.is_condition_true("Complete") || job.is_condition_true("Failed")
}

fn is_suspended(job: &Object) -> bool {
    job.flag("/spec/suspend")
}

/// An index: pods with the finalizer, by the name of their Job. Those without a Job are under the namespace alone.
fn by_job(pod: &Object) -> Vec<String> {
    let job = match pod.controller() {
        Some(owner) if owner["kind"] == "Job" => owner.text("/name"),
        Some(_) => return Vec::new(),
        None => "",
    };
    if pod::has_finalizer(pod) { vec![format!("{}/{job}", pod.namespace())] } else { Vec::new() }
}

impl Controller for Jobs {
    fn watches(&self) -> Vec<Watch> {
        let claims = claims::watch(&PODS, &JOBS).keys;
        let pods = Watch::new(&PODS, move |change, view| {
            let mut keys = claims(change, view);
            if change.new.as_deref().is_some_and(|pod| pod.controller().is_none() && pod::has_finalizer(pod)) {
                keys.push(Key::new(change.object().namespace(), ""));
            }
            keys
        });
        vec![Watch::each(&JOBS), pods]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: Time) -> Planned {
        let job = view.get(&JOBS, &key.namespace, &key.name);
        let manager = job.as_ref().map_or("", |job| job.text("/spec/managedBy"));
        if !manager.is_empty() && manager != "kubernetes.io/job-controller" {
            return Ok(Plan::none());
        }
        // Nobody else would let these pods go.
        let job = job.filter(|job| !is_finished(job));
        let mut tracked = view.find(&PODS, by_job, &format!("{}/{}", key.namespace, key.name));
        tracked.retain(|pod| {
            job.as_ref().is_none_or(|job| pod.controller().is_some_and(|owner| owner["uid"] != job["metadata"]["uid"]))
        });
        let mut plan = match job {
            Some(job) => plan_job(&job, view, now)?,
            None => Plan::none(),
        };
        plan.regardless(Step::Together(tracked.iter().map(|pod| tracking::release(pod)).collect()));
        Ok(plan)
    }

    fn longest_retry(&self) -> Duration {
        Duration::from_secs(60)
    }
}

fn plan_job(job: &Arc<Object>, view: &dyn View, now: Time) -> Planned {
    let selector = claims::selector(job);
    let selects = |pod: &Object| selector.matches(pod);
    let claimant = Claimant { owner: job, resource: &JOBS, selects: &selects, finalizer: Some(FINALIZER) };
    Ok(match claimant.claim(view, &PODS, |_| true)? {
        Claimed::Objects(pods) => Sync::new(job, pods, now).plan(view.memory()),
        Claimed::First(plan) => plan,
    })
}

/// Why a Job ends.
#[derive(Clone, Debug)]
pub struct End {
    /// `SuccessCriteriaMet` or `FailureTarget`.
    kind: &'static str,
    reason: String,
    message: String,
    /// The status says so already.
    is_known: bool,
}

impl End {
    fn new(kind: &'static str, reason: &str, message: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), message: message.into(), is_known: false }
    }

    fn failure(reason: &str, message: &str) -> Option<Self> {
        Some(Self::new("FailureTarget", reason, message))
    }

    fn is_success(&self) -> bool {
        self.kind == "SuccessCriteriaMet"
    }

    fn known(job: &Object, kind: &'static str) -> Option<Self> {
        let there = job.condition(kind).filter(|condition| condition["status"] == "True")?;
        Some(Self { is_known: true, ..Self::new(kind, there.text("/reason"), there.text("/message")) })
    }
}

pub struct Sync<'a> {
    job: &'a Arc<Object>,
    pods: Vec<Arc<Object>>,
    active: Vec<Arc<Object>>,
    now: Time,
    plan: Plan,
    status: Value,
    /// As the stored status has them.
    uncounted: Uncounted,
    succeeded: i64,
    failed: i64,
    succeeded_indexes: Indexes,
    /// Where failures count by index.
    failed_indexes: Option<Indexes>,
    /// The last failed pod of each index that waits for its replacement, which needs its count.
    delayed: BTreeMap<i64, Arc<Object>>,
    failures: Failures,
    end: Option<End>,
    /// Pods are not all counted yet.
    is_behind: bool,
    /// Told with the status.
    event: Option<Event>,
}

impl<'a> Sync<'a> {
    fn new(job: &'a Arc<Object>, pods: Vec<Arc<Object>>, now: Time) -> Self {
        let active = pods.iter().filter(|pod| pods::is_active(pod)).cloned().collect();
        let uncounted = Uncounted::read(&job["status"]);
        Self {
            job,
            pods,
            active,
            now,
            plan: Plan::none(),
            status: job["status"].clone(),
            uncounted,
            succeeded: 0,
            failed: 0,
            succeeded_indexes: Indexes::default(),
            failed_indexes: None,
            delayed: BTreeMap::new(),
            failures: Failures::default(),
            end: None,
            is_behind: false,
            event: None,
        }
    }

    fn plan(mut self, memory: &Value) -> Plan {
        let job = self.job;
        let completions = job.int("/spec/completions");
        let completed = Indexes::parse(job.text("/status/completedIndexes"), completions.unwrap_or(0));
        self.count(&completed, memory);
        if self.status["startTime"].is_null() && !is_suspended(job) {
            self.status["startTime"] = schema::time::format(self.now).into();
        }
        self.end = self.find_end();

        let mut terminating = self.pods.iter().filter(|pod| pods::is_terminating(pod)).count();
        let mut ending = Vec::new();
        let mut creates = Vec::new();
        if self.end.is_some() {
            ending = self.active.clone();
        } else if !job.is_deleted() {
            (ending, creates) = self.manage(terminating);
            let is_enough = match completions {
                Some(completions) => self.succeeded >= completions,
                None => self.succeeded > 0,
            };
            if is_enough && self.active.len() == ending.len() && creates.is_empty() {
                let text = "Reached expected number of succeeded pods";
                self.end = Some(End::new("SuccessCriteriaMet", "CompletionsReached", text));
            } else {
                self.note_suspension();
            }
        }
        let mut released: BTreeMap<Key, Write> =
            self.track(&completed).into_iter().map(|write| (write.key(), write)).collect();
        // A pod that is ended because it is too many must not count as failed: its finalizer goes first.
        let fails = self.end.as_ref().is_some_and(|end| !end.is_success());
        let end = |pod: &Arc<Object>| {
            let excess = || (!fails && pod::has_finalizer(pod)).then(|| tracking::release(pod));
            released.remove(&Key::of(pod)).or_else(excess).into_iter().chain([pods::delete(job, pod)]).collect()
        };
        let deletes = ending.iter().map(end).collect();
        terminating += ending.len();

        let gone: HashSet<_> = ending.iter().map(|pod| pod.uid()).collect();
        let ready = self.active.iter().filter(|pod| pods::is_ready(pod) && !gone.contains(pod.uid())).count();
        self.status["ready"] = ready.into();
        self.note_end(terminating);
        self.plan.attempt(Step::Together(released.into_values().collect()));
        self.plan.steps.extend([Step::Chains(deletes), Step::Slowly(creates)]);
        self.finish(ending.len(), terminating)
    }

    /// What the pods come to, with those that are not counted yet.
    fn count(&mut self, completed: &Indexes, memory: &Value) {
        let job = self.job;
        let counts =
            |pod: &&Arc<Object>| pod::has_finalizer(pod) && (!is_indexed(job) || pod::index(pod, job).is_some());
        let has_succeeded = |pod: &&Arc<Object>| pod.text("/status/phase") == "Succeeded";
        let tracked: Vec<_> = self.pods.iter().filter(counts).collect();
        let is_stored = |pod: &Object| {
            self.uncounted.has(pod) || pod::index(pod, job).is_some_and(|index| is_indexed(job) && completed.has(index))
        };

        // Pods that the stored status has are remembered once, the others count for this plan only.
        let remembered = memory.items("/pods");
        let (stored, new): (Vec<_>, Vec<_>) = tracked.iter().copied().partition(|pod| is_stored(pod));
        let fresh: Vec<_> =
            stored.iter().copied().filter(|pod| !remembered.contains(&pod["metadata"]["uid"])).collect();
        let after = |failures: Failures, pods: &[&Arc<Object>]| {
            let succeeded = pods.iter().copied().filter(has_succeeded).map(|pod| &**pod);
            let failed = pods.iter().copied().filter(|pod| pod::has_failed(pod, job)).map(|pod| &**pod);
            failures.after(succeeded, failed)
        };
        // After a restart the pods that were counted before say what happened.
        let is_past = |pod: &&Arc<Object>| memory.is_null() && pods::is_finished(pod) && !pod::has_finalizer(pod);
        let past: Vec<_> = self.pods.iter().filter(is_past).chain(fresh).collect();
        let known = after(Failures::read(memory), &past);
        self.failures = after(known, &new);
        if known.count > 0 || !stored.is_empty() {
            let mut memory = known.write();
            memory["pods"] = stored.iter().map(|pod| pod["metadata"]["uid"].clone()).collect();
            self.plan.memory = memory;
        }

        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let is_counted = |pod: &&&Arc<Object>| policy::judge(job, pod) != policy::Verdict::Ignore;
        let new_failed = new.iter().filter(|pod| pod::has_failed(pod, job)).filter(is_counted).count();
        self.failed = job.int("/status/failed").unwrap_or(0) + number(new_failed + self.uncounted.failed.len());
        if !is_indexed(job) {
            let new_succeeded = new.iter().copied().filter(has_succeeded).count();
            let before = job.int("/status/succeeded").unwrap_or(0);
            self.succeeded = before + number(new_succeeded + self.uncounted.succeeded.len());
            return;
        }
        let mut indexes: Vec<_> =
            tracked.iter().copied().filter(has_succeeded).filter_map(|pod| pod::index(pod, job)).collect();
        indexes.sort_unstable();
        self.succeeded_indexes = completed.with(indexes);
        self.succeeded = self.succeeded_indexes.len();
        if let Some(limit) = job.int("/spec/backoffLimitPerIndex") {
            let tracked: Vec<_> = tracked.into_iter().cloned().collect();
            self.count_failed_indexes(&tracked, limit);
        }
    }

    fn count_failed_indexes(&mut self, tracked: &[Arc<Object>], limit: i64) {
        let job = self.job;
        let failed = || tracked.iter().filter(|pod| pod::has_failed(pod, job));
        let is_over = |pod: &&Arc<Object>| match policy::judge(job, pod) {
            policy::Verdict::FailIndex => true,
            policy::Verdict::Ignore => false,
            _ => pod::failures_before(pod) >= limit,
        };
        let mut indexes: Vec<_> = failed().filter(is_over).filter_map(|pod| pod::index(pod, job)).collect();
        indexes.sort_unstable();
        let before = Indexes::parse(job.text("/status/failedIndexes"), job.int("/spec/completions").unwrap_or(0));
        let over = before.with(indexes);
        let busy: Vec<_> = self.active.iter().filter_map(|pod| pod::index(pod, job)).collect();
        for pod in failed() {
            let Some(index) = pod::index(pod, job) else { continue };
            if self.succeeded_indexes.has(index) || over.has(index) || busy.contains(&index) {
                continue;
            }
            let rank = |pod: &Object| (pod::all_failures_before(pod), backoff::finished_at(pod));
            if self.delayed.get(&index).is_none_or(|last| rank(last) <= rank(pod)) {
                self.delayed.insert(index, pod.clone());
            }
        }
        self.failed_indexes = Some(over);
    }

    /// The first reason counts.
    fn find_end(&mut self) -> Option<End> {
        let job = self.job;
        let known = End::known(job, "SuccessCriteriaMet").or_else(|| End::known(job, "FailureTarget"));
        if known.is_some() {
            return known;
        }
        let failed = self.pods.iter().filter(|pod| pod::has_failed(pod, job));
        let verdict = failed.map(|pod| policy::judge(job, pod)).find_map(|verdict| match verdict {
            policy::Verdict::FailJob(text) => Some(text),
            _ => None,
        });
        if let Some(text) = verdict {
            return End::failure("PodFailurePolicy", &text);
        }
        let limit = job.int("/spec/backoffLimit").unwrap_or(6);
        if self.failed > limit || self.has_restarted_too_often(limit) {
            return End::failure("BackoffLimitExceeded", "Job has reached the specified backoff limit");
        }
        if let (Some(seconds), Some(start), false) =
            (job.int("/spec/activeDeadlineSeconds"), time_at(&self.status, "/startTime"), is_suspended(job))
        {
            match until(start + Span::seconds(seconds), self.now) {
                None => return End::failure("DeadlineExceeded", "Job was active longer than specified deadline"),
                Some(left) => self.plan.again_in(left),
            }
        }
        if !is_indexed(job) {
            return None;
        }
        if let Some(failed) = &self.failed_indexes {
            if job.int("/spec/maxFailedIndexes").is_some_and(|max| failed.len() > max) {
                let text = "Job has exceeded the specified maximal number of failed indexes";
                return End::failure("MaxFailedIndexesExceeded", text);
            }
            if !failed.is_empty() && failed.len() + self.succeeded >= job.int("/spec/completions").unwrap_or(0) {
                return End::failure("FailedIndexes", "Job has failed indexes");
            }
        }
        let text = policy::succeeds(job, &self.succeeded_indexes)?;
        Some(End::new("SuccessCriteriaMet", "SuccessPolicy", text))
    }

    /// Containers that are started again in their pod count, too.
    fn has_restarted_too_often(&self, limit: i64) -> bool {
        if self.job.text("/spec/template/spec/restartPolicy") != "OnFailure" {
            return false;
        }
        let live = self.pods.iter().filter(|pod| matches!(pod.text("/status/phase"), "Running" | "Pending"));
        let containers = live.flat_map(|pod| {
            pod.items("/status/initContainerStatuses").iter().chain(pod.items("/status/containerStatuses"))
        });
        let restarts: i64 = containers.filter_map(|container| container.int("/restartCount")).sum();
        restarts > 0 && restarts >= limit
    }

    fn note_suspension(&mut self) {
        let (is, reason, text, event) = if is_suspended(self.job) {
            ("True", "JobSuspended", "Job suspended", "Suspended")
        } else {
            ("False", "JobResumed", "Job resumed", "Resumed")
        };
        let there = condition_of(&self.status, "Suspended").map_or("False", |condition| condition.text("/status"));
        if there == is {
            return;
        }
        self.set_condition("Suspended", is, reason, text);
        self.event = Some(Event::normal(self.job, event, text));
        if is == "True" {
            remove(&mut self.status, "startTime");
        } else {
            self.status["startTime"] = schema::time::format(self.now).into();
        }
    }

    /// Changed in its place; new ones go to the end.
    fn set_condition(&mut self, kind: &str, is: &str, reason: &str, message: &str) {
        let mut next = condition(kind, is, reason, message, self.now);
        next["lastProbeTime"] = next["lastTransitionTime"].clone();
        match self.status["conditions"].as_array_mut() {
            None => self.status["conditions"] = json!([next]),
            Some(conditions) => match conditions.iter_mut().find(|condition| condition["type"] == kind) {
                Some(there) => *there = next,
                None => conditions.push(next),
            },
        }
    }

    /// `left` pods have to go before the Job is over.
    fn note_end(&mut self, left: usize) {
        let Some(end) = self.end.clone() else { return };
        if !end.is_known {
            self.set_condition(end.kind, "True", &end.reason, &end.message);
        }
        if self.is_behind || left > 0 {
            return;
        }
        if end.is_success() {
            self.set_condition("Complete", "True", &end.reason, &end.message);
            self.status["completionTime"] = schema::time::format(self.now).into();
            let wanted = self.job.int("/spec/completions").unwrap_or(i64::MAX);
            if self.status.int("/succeeded").unwrap_or(0) > wanted {
                let text = "Too many succeeded pods running after completion count reached";
                self.plan.events.push(Event::warning(self.job, "TooManySucceededPods", text));
            }
            self.event = Some(Event::normal(self.job, "Completed", "Job completed"));
        } else {
            self.set_condition("Failed", "True", &end.reason, &end.message);
            self.event = Some(Event::warning(self.job, fixed(&end.reason), end.message));
        }
    }

    /// `terminating` includes the `ending` pods, which this plan deletes.
    fn finish(self, ending: usize, terminating: usize) -> Plan {
        let active = self.active.len() - ending;
        let Self { job, mut status, mut plan, event, .. } = self;
        let job = job.clone();
        plan.then = Some(Box::new(move |outcome| {
            let refused = if outcome.failed { ending.saturating_sub(outcome.deleted) } else { 0 };
            set_count(&mut status, "active", active + refused + outcome.created);
            status["terminating"] = (terminating - refused).into();
            if status == job["status"] {
                return Vec::new();
            }
            let was = job;
            let mut job = (*was).clone();
            job["status"] = status;
            let counts = counts(&was, &job);
            let mut write = Write::update_status(&JOBS, job);
            write.counts = counts;
            write.done.extend(event);
            vec![write]
        }));
        plan
    }
}

/// For the metrics: what this status says first.
fn counts(was: &Object, is: &Object) -> Vec<(Counter, Vec<String>, u64)> {
    let mode = if is_indexed(is) { "Indexed" } else { "NonIndexed" };
    let mut counts = Vec::new();
    for field in ["succeeded", "failed"] {
        let number = |job: &Object| job["status"][field].as_u64().unwrap_or(0);
        let more = number(is).saturating_sub(number(was));
        if more > 0 {
            counts.push((Counter::JobPodsFinished, vec![mode.into(), field.into()], more));
        }
    }
    for (kind, result) in [("Complete", "succeeded"), ("Failed", "failed")] {
        if is.is_condition_true(kind) {
            let reason = is.condition(kind).map_or("", |condition| condition.text("/reason"));
            counts.push((Counter::JobsFinished, vec![mode.into(), result.into(), reason.into()], 1));
        }
    }
    counts
}

/// Events have the reasons that this controller gives.
fn fixed(reason: &str) -> &'static str {
    let all =
        ["PodFailurePolicy", "BackoffLimitExceeded", "DeadlineExceeded", "MaxFailedIndexesExceeded", "FailedIndexes"];
    all.into_iter().find(|known| *known == reason).unwrap_or("Failed")
}
