//! Validation of Job and CronJob (`pkg/apis/batch/validation`).

mod status;

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::{formats, internal, meta, pod, schedule};
use crate::go_format::quote;
use crate::{LabelSelector, ObjectExt};
pub use status::job_status;

const ACTIONS: [&str; 4] = ["Count", "FailIndex", "FailJob", "Ignore"];

pub fn job(job: At<'_>) {
    meta::create(job.at("metadata"), true, formats::dns_subdomain);
    generated_selector(job);
    spec(job.at("spec"), None);
    selector(job.at("spec"));
    let spec = job.at("spec");
    let name = job.at("metadata").at("name");
    let completions = spec.at("completions").int();
    if spec.at("completionMode").text() == "Indexed" && completions > 0 {
        let host = format!("{}-{}", name.text(), completions - 1);
        if !formats::dns_label(&host).is_empty() {
            name.invalid(&format!("will not able to create pod with invalid DNS label: {host}"));
        }
    }
}

/// Validates the selector and the pod labels that the API server generates for a Job.
fn generated_selector(job: At<'_>) {
    let spec = job.at("spec");
    let metadata = job.at("metadata");
    if spec.at("manualSelector").flag() || !spec.at("selector").is_set() {
        return;
    }
    let uid = metadata.at("uid");
    let name = metadata.at("name").text();
    uid.require();
    let labels = spec.at("template").at("metadata").at("labels");
    let expected = [
        ("controller-uid", uid.text()),
        ("job-name", name),
        ("batch.kubernetes.io/controller-uid", uid.text()),
        ("batch.kubernetes.io/job-name", name),
    ];
    for (key, value) in expected {
        match labels.value.get(key).and_then(Value::as_str) {
            None => labels.key(key).required(&format!("must be '{value}'")),
            Some(found) if found != value => {
                labels.key(key).invalid_as(labels.value.clone(), &format!("must be '{value}'"));
            }
            Some(_) => {}
        }
    }
    let label = |key: &str| expected.iter().find(|(expected, _)| *expected == key).map(|(_, value)| *value);
    if LabelSelector::from_object(spec.at("selector").value).is_ok_and(|selector| !selector.matches_by(label)) {
        spec.at("selector").invalid("`selector` not auto-generated");
    }
}

fn selector(spec: At<'_>) {
    let selector = spec.at("selector");
    if selector.is_set() {
        meta::label_selector(selector, meta::Options::default());
    } else {
        selector.required("");
    }
    if let Ok(found) = LabelSelector::from_object(selector.value) {
        let labels = spec.at("template").at("metadata").at("labels");
        if !found.matches_labels(labels.value.as_object()) {
            labels.invalid_as(labels.value.clone(), "`selector` does not match template `labels`");
        }
    }
}

fn spec(at: At<'_>, old_template: Option<&Value>) {
    const COUNTS: [&str; 7] = [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ];
    COUNTS.iter().for_each(|name| at.at(name).not_negative());
    let per_index = at.at("backoffLimitPerIndex");
    let failed = at.at("maxFailedIndexes");
    if failed.is_set() && !per_index.is_set() {
        per_index.required("when maxFailedIndexes is specified");
    }
    let manager = at.at("managedBy");
    if manager.is_set() {
        formats::domain_prefixed_path(manager);
        if manager.len() > 63 {
            manager.too_long(63);
        }
    }
    let mode = at.at("completionMode");
    if mode.is_set() {
        mode.one_of(&["NonIndexed", "Indexed"]);
    }
    if mode.text() == "Indexed" {
        indexed(at);
    } else if !mode.is_set() || mode.text() == "NonIndexed" {
        for limit in [per_index, failed].into_iter().filter(|limit| limit.is_set()) {
            limit.invalid("requires indexed completion mode");
        }
    }
    let failure = at.at("podFailurePolicy");
    let success = at.at("successPolicy");
    if failure.is_set() {
        failure_policy(failure, at);
    }
    if success.is_set() {
        if mode.text() == "Indexed" {
            success_policy(success, at.at("completions").int());
        } else {
            let rendered = internal::rendered(success.value, "batch/v1.SuccessPolicy");
            success.invalid_text(&rendered, "requires indexed completion mode");
        }
    }
    let replacement = at.at("podReplacementPolicy");
    if replacement.is_set() {
        replacement.one_of(if failure.is_set() { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] });
    }
    pod::template(at.at("template"), old_template);
    let restart = at.at("template").at("spec").at("restartPolicy");
    match restart.text() {
        "Always" | "" => restart.required("valid values: \"OnFailure\", \"Never\""),
        "Never" => {}
        "OnFailure" => {
            if failure.is_set() {
                restart.invalid("only \"Never\" is supported when podFailurePolicy is specified");
            }
        }
        _ => restart.unsupported(&["OnFailure", "Never"]),
    }
}

fn indexed(at: At<'_>) {
    const MANY: i64 = 100_000;
    const FEW: i64 = 10_000;
    let completions = at.at("completions");
    let parallelism = at.at("parallelism");
    let failed = at.at("maxFailedIndexes");
    if !completions.is_set() {
        completions.required("when completion mode is Indexed");
    }
    if parallelism.int() > MANY {
        parallelism.invalid(&format!("must be less than or equal to {MANY} when completion mode is Indexed"));
    }
    if completions.is_set() && failed.int() > completions.int() {
        failed.invalid("must be less than or equal to completions");
    }
    if failed.int() > MANY {
        failed.invalid(&format!("must be less than or equal to {MANY}"));
    }
    if completions.int() > MANY && at.at("backoffLimitPerIndex").is_set() {
        if !failed.is_set() {
            failed.required(&format!("must be specified when completions is above {MANY}"));
        }
        for limit in [parallelism, failed].into_iter().filter(|limit| limit.int() > FEW) {
            limit.invalid(&format!("must be less than or equal to {FEW} when completions are above {MANY} and used with backoff limit per index"));
        }
    }
}

/// Formats the detail of a `Required value` error: `valid values: ["A" "B"]`.
fn valid_values(values: &[&str]) -> String {
    let values: Vec<String> = values.iter().map(|value| quote(value)).collect();
    format!("valid values: [{}]", values.join(" "))
}

fn required_enum(at: At<'_>, values: &[&str]) {
    if at.is_empty() {
        at.required(&valid_values(values));
    } else {
        at.one_of(values);
    }
}

fn failure_policy(policy: At<'_>, spec: At<'_>) {
    let rules = policy.at("rules");
    let pod = spec.at("template").at("spec");
    if rules.len() > 20 {
        rules.too_many(20);
    }
    let containers = ["containers", "initContainers"].into_iter().flat_map(|kind| pod.at(kind).items());
    let names: HashSet<&str> = containers.map(|container| container.at("name").text()).collect();
    let is_container = |name: &str| names.contains(name);
    for rule in rules.items() {
        let action = rule.at("action");
        let codes = rule.at("onExitCodes");
        let conditions = rule.at("onPodConditions");
        if action.text() == "FailIndex" {
            if !spec.at("backoffLimitPerIndex").is_set() {
                action.invalid("requires the backoffLimitPerIndex to be set");
            }
        } else {
            required_enum(action, &ACTIONS);
        }
        if codes.is_set() {
            required_enum(codes.at("operator"), &["In", "NotIn"]);
            let container = codes.at("containerName");
            if container.is_set() && !is_container(container.text()) {
                container.invalid("must be one of the container or initContainer names in the pod template");
            }
            exit_codes(codes.at("values"), codes.at("operator").text());
        }
        if conditions.len() > 20 {
            conditions.too_many(20);
        }
        for condition in conditions.items() {
            condition.at("type").check_format(formats::qualified_name);
            required_enum(condition.at("status"), &["False", "True", "Unknown"]);
        }
        match (codes.is_set(), !conditions.is_empty()) {
            (true, true) => {
                rule.invalid_without_value("specifying both OnExitCodes and OnPodConditions is not supported")
            }
            (false, false) => {
                rule.invalid_without_value("specifying one of OnExitCodes and OnPodConditions is required")
            }
            _ => {}
        }
    }
}

fn exit_codes(at: At<'_>, operator: &str) {
    if at.is_empty() {
        at.invalid_as(at.value.clone(), "at least one value is required");
    } else if at.len() > 255 {
        at.too_many(255);
    }
    let mut seen = HashSet::new();
    let mut last = i64::MIN;
    let mut is_ordered = true;
    for code in at.items() {
        if operator == "In" && code.int() == 0 {
            code.invalid("must not be 0 for the In operator");
        }
        if !seen.insert(code.int()) {
            code.duplicate();
        }
        is_ordered &= last <= code.int();
        last = code.int();
    }
    if !is_ordered {
        at.invalid("must be ordered");
    }
}

fn success_policy(policy: At<'_>, completions: i64) {
    let rules = policy.at("rules");
    if rules.is_empty() {
        rules.required("at least one rules must be specified when the successPolicy is specified");
    }
    if rules.len() > 20 {
        rules.too_many(20);
    }
    for rule in rules.items() {
        let count = rule.at("succeededCount");
        let indexes = rule.at("succeededIndexes");
        if !count.is_set() && !indexes.is_set() {
            rule.required("at least one of succeededCount or succeededIndexes must be specified");
        }
        let mut total = 0;
        if indexes.is_set() {
            if indexes.len() > 64 << 10 {
                indexes.too_long(64 << 10);
            }
            match index_count(indexes.text(), completions) {
                Ok(found) => total = found,
                Err(detail) => indexes.invalid(&format!("error parsing succeededIndexes: {detail}")),
            }
        }
        if count.is_set() {
            count.not_negative();
            if count.int() > completions {
                count.invalid(&format!(
                    "must be less than or equal to {completions} (the number of specified completions)"
                ));
            }
            if indexes.is_set() && count.int() > total {
                count.invalid(&format!("must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"));
            }
        }
    }
}

/// An error in a list of completion indexes. The messages are upstream's.
#[derive(Debug, thiserror::Error)]
enum IndexesError {
    #[error("cannot convert string to integer for index: {}", quote(.0))]
    NotAnInteger(String),
    #[error("too large index: {}", quote(.0))]
    TooLarge(String),
    #[error(
        "the fragment {} violates the requirement that an index interval can have at most two parts separated by '-'",
        quote(.0)
    )]
    TooManyParts(String),
    #[error("non-increasing order, previous: {previous}, current: {current}")]
    NotIncreasing { previous: i64, current: i64 },
}

/// Counts the completion indexes in a list of intervals such as `1,3-5`.
fn index_count(text: &str, completions: i64) -> Result<i64, IndexesError> {
    let number = |text: &str| {
        let number: i64 = text.parse().map_err(|_| IndexesError::NotAnInteger(text.to_owned()))?;
        if number >= completions { Err(IndexesError::TooLarge(text.to_owned())) } else { Ok(number) }
    };
    let mut total = 0;
    let mut last = None;
    for interval in text.split(',').filter(|_| !text.is_empty()) {
        let parts: Vec<&str> = interval.split('-').collect();
        if parts.len() > 2 {
            return Err(IndexesError::TooManyParts(interval.to_owned()));
        }
        let first = number(parts[0])?;
        let end = parts.get(1).map_or(Ok(first), |end| number(end))?;
        let previous = if parts.len() > 1 && first >= end { Some((first, end)) } else { None };
        let previous = previous.or_else(|| last.filter(|last| *last >= first).map(|last| (last, first)));
        if let Some((previous, current)) = previous {
            return Err(IndexesError::NotIncreasing { previous, current });
        }
        total += end - first + 1;
        last = Some(end);
    }
    Ok(total)
}

pub fn job_update(job: At<'_>, old: At<'_>) {
    meta::update(job.at("metadata"), old.at("metadata"));
    let new = job.at("spec");
    let before = old.at("spec");
    spec(new, Some(before.at("template").value));
    selector(new);
    let completions = new.at("completions");
    let was = before.at("completions");
    if new.at("completionMode").text() != "Indexed" {
        completions.immutable(was);
    } else if completions.is_set() && completions.value != was.value && completions.int() != new.at("parallelism").int()
    {
        completions.invalid("can only be modified in tandem with spec.parallelism");
    }
    new.at("selector").immutable(before.at("selector"));
    template_update(new, old);
    for (name, kind) in [
        ("completionMode", "*s"),
        ("podFailurePolicy", "*batch/v1.PodFailurePolicy"),
        ("backoffLimitPerIndex", "*n"),
        ("managedBy", "*s"),
        ("successPolicy", "*batch/v1.SuccessPolicy"),
    ] {
        internal::immutable(new.at(name), before.at(name), kind);
    }
}

/// Rejects changes to the pod template. A suspended Job may still change scheduling directives and resources.
fn template_update(new: At<'_>, old: At<'_>) {
    let before = old.at("spec");
    let template = new.at("template");
    let was = before.at("template");
    let mut allowed = was.value.clone();
    let status = old.at("status");
    let is_idle = !status.at("startTime").is_set() || old.value.is_condition_true("Suspended");
    if before.at("suspend").flag() && is_idle && status.at("active").int() == 0 {
        for name in ["annotations", "labels"] {
            if let Some(metadata) = allowed.get_mut("metadata") {
                pod::reset_field(metadata, template.at("metadata").value, name);
            }
        }
        if let Some(spec) = allowed.get_mut("spec") {
            let wanted = template.at("spec");
            for name in ["nodeSelector", "tolerations", "schedulingGates"] {
                pod::reset_field(spec, wanted.value, name);
            }
            let mut affinity = spec.get("affinity").cloned().unwrap_or_else(|| serde_json::json!({}));
            pod::reset_field(&mut affinity, wanted.at("affinity").value, "nodeAffinity");
            let is_nothing =
                affinity.as_object().is_some_and(serde_json::Map::is_empty) && !wanted.at("affinity").is_set();
            spec["affinity"] = affinity;
            if is_nothing && let Some(fields) = spec.as_object_mut() {
                fields.remove("affinity");
            }
            for kind in ["/containers", "/initContainers"] {
                let wanted = wanted.value.items(kind);
                let Some(containers) = spec.pointer_mut(kind).and_then(Value::as_array_mut) else { continue };
                for (container, wanted) in containers.iter_mut().zip(wanted).filter(|(a, b)| a["name"] == b["name"]) {
                    pod::reset_field(container, wanted, "resources");
                }
            }
        }
        let field_path = template.at("spec").renamed("template.spec");
        let allowed = allowed.get("spec").unwrap_or(&Value::Null);
        if field_path.value != allowed {
            let rendered = internal::rendered(field_path.value, "core/v1.PodSpec");
            template.renamed("template.spec").invalid_text(&rendered, "field is immutable");
        }
        return;
    }
    if *template.value != allowed {
        let rendered = internal::rendered(template.value, "core/v1.PodTemplateSpec");
        template.invalid_text(&rendered, "field is immutable");
    }
}

pub fn cron_job(job: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::update(job.at("metadata"), old.at("metadata")),
        None => meta::create(job.at("metadata"), true, formats::dns_subdomain),
    }
    let at = job.at("spec");
    let before = old.map(|old| old.at("spec"));
    let when = at.at("schedule");
    let zone = at.at("timeZone");
    if when.require() {
        if let Err(detail) = schedule::parse(when.text()) {
            when.invalid(&detail.to_string());
        }
        let had_zone = before.is_some_and(|before| before.at("schedule").text().contains("TZ"));
        if when.text().contains("TZ") {
            if !had_zone {
                when.invalid("cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
            } else if zone.is_set() {
                when.invalid("cannot use both timeZone field and TZ or CRON_TZ in schedule");
            }
        }
    }
    at.at("startingDeadlineSeconds").not_negative();
    if zone.is_set() && before.is_none_or(|before| before.at("timeZone").value != zone.value) {
        schedule::time_zone(zone);
    }
    let policy = at.at("concurrencyPolicy");
    if policy.require() {
        policy.one_of(&["Allow", "Forbid", "Replace"]);
    }
    let template = at.at("jobTemplate").at("spec");
    spec(template, before.map(|before| before.at("jobTemplate").at("spec").at("template").value));
    if template.at("selector").is_set() {
        template.at("selector").invalid("`selector` will be auto-generated");
    }
    if template.at("manualSelector").flag() {
        template.at("manualSelector").unsupported(&["nil", "false"]);
    }
    at.at("successfulJobsHistoryLimit").not_negative();
    at.at("failedJobsHistoryLimit").not_negative();
    let name = job.at("metadata").at("name");
    if old.is_none() && name.len() > 52 {
        name.invalid("must be no more than 52 characters");
    }
}
