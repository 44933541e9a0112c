//! Cells of workloads: jobs, autoscalers, controller revisions and pod groups.

use serde_json::Value;

use super::cell::{CellContext, Function, first, plain};
use crate::object::ObjectExt;
use crate::time;

/// All that the cells of Jobs read.
pub(super) const JOB_PATHS: &[&str] = &["metadata.deletionTimestamp", "spec.completions", "spec.parallelism", "status"];

pub(super) fn function(name: &str) -> Option<Function> {
    Some(match name {
        "job_status" => job_status,
        "job_completions" => job_completions,
        "job_duration" => |context| {
            let Some(start) = time::parse(context.object.text("/status/startTime")) else { return Value::Null };
            let end = time::parse(context.object.text("/status/completionTime")).unwrap_or(context.now);
            time::human_duration((end - start).whole_seconds()).into()
        },
        "metrics" => metrics,
        "controller" => |context| {
            let Some(owner) = context.object.controller() else { return "<none>".into() };
            let kind = owner.text("/kind").to_lowercase();
            match owner.text("/apiVersion").split_once('/') {
                Some((group, _)) => format!("{kind}.{group}/{}", owner.text("/name")).into(),
                None => format!("{kind}/{}", owner.text("/name")).into(),
            }
        },
        "group_policy" => |context| {
            let is_gang = context.object.pointer("/spec/schedulingPolicy/gang").is_some_and(|gang| !gang.is_null());
            if is_gang { "Gang" } else { "Basic" }.into()
        },
        "group_status" => |context| {
            if let Some(condition) = context.object.condition("DisruptionTarget") {
                return condition["reason"].clone();
            }
            match context.object.condition("PodGroupScheduled") {
                Some(condition) if condition["status"] == "True" => "Scheduled".into(),
                Some(_) => "Unschedulable".into(),
                None => "Pending".into(),
            }
        },
        _ => return None,
    })
}

fn job_status(context: &CellContext<'_>) -> Value {
    let job = context.object;
    let among = |names: &[&'static str]| names.iter().copied().find(|name| job.is_condition_true(name));
    let deleted = job.is_deleted().then_some("Terminating");
    let status = among(&["Complete", "Failed"]).or(deleted);
    status.or_else(|| among(&["Suspended", "FailureTarget", "SuccessCriteriaMet"])).unwrap_or("Running").into()
}

fn job_completions(context: &CellContext<'_>) -> Value {
    let succeeded = context.object.int("/status/succeeded").unwrap_or(0);
    let parallel = context.object.int("/spec/parallelism").unwrap_or(0);
    match context.object.int("/spec/completions") {
        Some(wanted) => format!("{succeeded}/{wanted}"),
        None if parallel > 1 => format!("{succeeded}/1 of {parallel}"),
        None => format!("{succeeded}/1"),
    }
    .into()
}

/// Formats the current and target values of an autoscaler's metrics.
fn metrics(context: &CellContext<'_>) -> Value {
    let current = context.object.items("/status/currentMetrics");
    let metrics = context.object.items("/spec/metrics");
    if metrics.is_empty() {
        return "<none>".into();
    }
    let texts = metrics.iter().enumerate().map(|(at, metric)| {
        let field = match metric.text("/type") {
            "External" => "external",
            "Pods" => "pods",
            "Object" => "object",
            "Resource" => "resource",
            "ContainerResource" => "containerResource",
            _ => return "<unknown type>".to_owned(),
        };
        let source = &metric[field];
        let now = |part: &str| {
            current
                .get(at)
                .and_then(|metric| metric.get(field)?.get("current")?.get(part))
                .filter(|value| !value.is_null())
        };
        let unknown = || "<unknown>".to_owned();
        let target = &source["target"];
        let average = &source["target"]["averageValue"];
        let pair = match field {
            "resource" | "containerResource" if average.is_null() => {
                let percent = |value: &Value| format!("{value}%");
                let wanted = target.get("averageUtilization").filter(|value| !value.is_null());
                let wanted = wanted.map_or_else(|| "<auto>".to_owned(), percent);
                format!("{}/{wanted}", now("averageUtilization").map_or_else(unknown, percent))
            }
            "external" | "object" if average.is_null() => {
                format!("{}/{}", now("value").map_or_else(unknown, plain), plain(&target["value"]))
            }
            _ => format!("{}/{}", now("averageValue").map_or_else(unknown, plain), plain(average)),
        };
        match field {
            "resource" | "containerResource" => format!("{}: {pair}", source.text("/name")),
            "external" | "object" if !average.is_null() => format!("{pair} (avg)"),
            _ => pair,
        }
    });
    first(texts.collect(), 2, ", ").into()
}
