//! Validation of Job status updates. Most rules apply only when the fields that they cover change.

use std::collections::HashSet;

use super::index_count;
use crate::ObjectExt;
use crate::validate::at::At;
use crate::validate::meta;

const MET: &str = "SuccessCriteriaMet";

pub fn job_status(job: At<'_>, old: At<'_>) {
    meta::update(job.at("metadata"), old.at("metadata"));
    let status = job.at("status");
    ["active", "succeeded", "failed", "ready", "terminating"].iter().for_each(|name| status.at(name).not_negative());
    let mut seen: HashSet<&str> = HashSet::new();
    for uid in uncounted(status) {
        if uid.is_empty() {
            uid.invalid("must not be empty");
        } else if seen.contains(&uid.text()) {
            uid.duplicate();
        }
        seen.insert(uid.text());
    }
    terminal_conditions(job, old);
    finished_job(job, old);
    if has_changed(job, old, &["completedIndexes", "failedIndexes"]) {
        indexes(status, job.at("spec"));
    }
    let ready = status.at("ready");
    if has_changed(job, old, &["ready", "active"]) && ready.is_set() && ready.int() > status.at("active").int() {
        ready.invalid("cannot set more ready pods than active");
    }
    irreversible_transitions(job, old);
}

fn uncounted(status: At<'_>) -> impl Iterator<Item = At<'_>> {
    ["succeeded", "failed"].into_iter().flat_map(move |kind| status.at("uncountedTerminatedPods").at(kind).items())
}

/// Whether any of the named status fields or conditions changed.
fn has_changed(job: At<'_>, old: At<'_>, names: &[&str]) -> bool {
    let new = job.value;
    let old = old.value;
    names.iter().any(|name| {
        new["status"][name] != old["status"][name] || new.is_condition_true(name) != old.is_condition_true(name)
    })
}

fn terminal_conditions(job: At<'_>, old: At<'_>) {
    let is = |kind: &str| job.value.is_condition_true(kind);
    let [conditions, start, end] = ["conditions", "startTime", "completionTime"].map(|name| job.at("status").at(name));
    for (good, bad) in [("Complete", "Failed"), ("Complete", "FailureTarget"), (MET, "Failed"), (MET, "FailureTarget")]
    {
        if is(good) && is(bad) && has_changed(job, old, &[good, bad]) {
            conditions.invalid_without_value(&format!("cannot set {good}=True and {bad}=true conditions"));
        }
    }
    if has_changed(job, old, &["Complete", "completionTime", "startTime"]) {
        match (end.is_set(), is("Complete")) {
            (true, false) => end.invalid("cannot set completionTime when there is no Complete=True condition"),
            (false, true) => end.required("completionTime is required for Complete jobs"),
            _ => {}
        }
        if end.is_set() && end.text() < start.text() {
            end.invalid("must be equal to or after `startTime`");
        }
    }
    for (last, first) in [("Failed", "FailureTarget"), ("Complete", MET)] {
        if is(last) && !is(first) && has_changed(job, old, &[last]) {
            conditions
                .invalid_without_value(&format!("cannot set {last}=True condition without the {first}=true condition"));
        }
    }
}

fn finished_job(job: At<'_>, old: At<'_>) {
    let status = job.at("status");
    let spec = job.at("spec");
    let is_finished = job.value.is_condition_true("Complete") || job.value.is_condition_true("Failed");
    let counts = |name: &str| is_finished && has_changed(job, old, &["Complete", "Failed", name]);
    for name in ["active", "terminating"].into_iter().filter(|name| counts(name) && status.at(name).int() > 0) {
        status.at(name).invalid(&format!("{name}>0 is invalid for finished job"));
    }
    let never_starts = spec.at("suspend").flag() && spec.at("completions").value == 0;
    if counts("startTime") && !status.at("startTime").is_set() && !never_starts {
        status.at("startTime").required("startTime is required for finished job");
    }
    if counts("uncountedTerminatedPods") && uncounted(status).next().is_some() {
        status.at("uncountedTerminatedPods").invalid("must be empty for finished job");
    }
}

fn indexes(status: At<'_>, spec: At<'_>) {
    let completed = status.at("completedIndexes");
    let failed = status.at("failedIndexes");
    let completions = spec.at("completions");
    for name in ["completedIndexes", "failedIndexes"].into_iter().filter(|_| completions.is_set()) {
        if let Err(detail) = index_count(status.at(name).text(), completions.int()) {
            status.at(name).invalid(&format!("error parsing {name}: {detail}"));
        }
    }
    if !completed.is_empty() && spec.at("completionMode").text() != "Indexed" {
        completed.invalid("cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if failed.is_set() && !spec.at("backoffLimitPerIndex").is_set() {
        failed.invalid("cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }
    let interval = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        first.parse().ok().zip(last.parse().ok())
    };
    let mut all: Vec<(i64, i64)> =
        completed.text().split(',').chain(failed.text().split(',')).filter_map(interval).collect();
    all.sort_unstable();
    if let Some(pair) = all.windows(2).find(|pair| pair[1].0 <= pair[0].1).filter(|_| status.count() == 0) {
        failed.invalid(&format!("failedIndexes and completedIndexes overlap at index: {}", pair[1].0));
    }
}

fn irreversible_transitions(job: At<'_>, old: At<'_>) {
    let status = job.at("status");
    let before = old.at("status");
    let spec = job.at("spec");
    let ends = |kind: &str| old.value.is_condition_true(kind) && !job.value.is_condition_true(kind);
    for kind in ["Failed", "Complete", "FailureTarget", MET].into_iter().filter(|kind| ends(kind)) {
        let terminal = if kind == MET { "" } else { "terminal " };
        status.at("conditions").invalid_without_value(&format!("cannot disable the {terminal}{kind}=True condition"));
    }
    // An elastic Indexed Job may scale down, which drops the removed indexes from `succeeded`.
    let is_elastic =
        spec.at("completionMode").text() == "Indexed" && spec.at("completions").value == spec.at("parallelism").value;
    for name in ["failed", "succeeded"].into_iter().filter(|name| *name == "failed" || !is_elastic) {
        if status.at(name).int() < before.at(name).int() {
            status.at(name).invalid_as(status.at(name).int(), &format!("cannot decrease the {name} counter"));
        }
    }
    let start = status.at("startTime");
    let end = status.at("completionTime");
    if end.is_set() && before.at("completionTime").is_set() {
        end.immutable(before.at("completionTime"));
    }
    let may_restart = spec.at("suspend").flag() || ends("Suspended");
    if before.at("startTime").is_set() && has_changed(job, old, &["startTime"]) && !may_restart {
        start.invalid_as(start.value.clone(), "field is immutable for unsuspended job once set");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::validate::at::Report;

    #[test]
    fn succeeded_decreases_only_in_elastic_jobs_and_indexes_may_not_overlap() {
        let errors = |parallelism: u8, status: Value| {
            let spec = json!({"completionMode": "Indexed", "completions": 3, "parallelism": parallelism, "backoffLimitPerIndex": 1});
            let job = |status: Value| json!({"metadata": {"resourceVersion": "1"}, "spec": spec, "status": status});
            let new = job(status);
            let old = job(json!({"succeeded": 2}));
            let report = Report::default();
            job_status(report.root(&new), report.root(&old));
            report.take().into_iter().map(|cause| cause.field).collect::<String>()
        };
        assert_eq!(errors(3, json!({"succeeded": 1})), "");
        assert_eq!(errors(2, json!({"succeeded": 1})), "status.succeeded");
        assert_eq!(errors(3, json!({"completedIndexes": "0-2", "failedIndexes": "1"})), "status.failedIndexes");
    }
}
