//! Whether a workload that lacks pods is only on its way to them.

use api_client::Resource;
use api_types::Time;
use schema::{Object, ObjectExt as _};

use super::ROLLING_OUT;
use crate::{Finding, pod, text};

/// The controllers and the scheduler act on a change within this time.
const REACTION_SECONDS: i64 = 30;

pub fn rolls_out(resource: &Resource) -> bool {
    matches!(
        (&*resource.group, &*resource.kind),
        ("apps", "DaemonSet" | "Deployment" | "ReplicaSet" | "StatefulSet") | ("", "ReplicationController")
    )
}

/// A pod that is missing or not scheduled right after a change is part of the rollout.
pub fn allow_for_reaction(workload: &Object, findings: &mut [Finding]) {
    if has_just_changed(workload) {
        for finding in findings.iter_mut().filter(|finding| matches!(finding.reason, "NotReady" | "NotScheduled")) {
            finding.reason = ROLLING_OUT;
        }
    }
}

/// Whether the findings are only the steps of a rollout that its controller follows and has not given up.
pub fn is_progressing(workload: &Object, findings: &[Finding]) -> bool {
    let is_observed = workload.int("/status/observedGeneration") >= workload.int("/metadata/generation");
    let is_stalled = workload.condition("Progressing").is_some_and(|condition| condition.text("/status") == "False");
    is_starting(findings) && (is_observed && !is_stalled || !is_observed && has_just_changed(workload))
}

pub fn is_starting(findings: &[Finding]) -> bool {
    !findings.is_empty() && findings.iter().all(|finding| matches!(finding.reason, pod::STARTING | ROLLING_OUT))
}

/// Writes of the status count too.
fn has_just_changed(workload: &Object) -> bool {
    let writes = workload.items("/metadata/managedFields").iter().map(|entry| entry.text("/time"));
    let last = writes.chain([workload.text("/metadata/creationTimestamp")]).filter_map(schema::time::parse).max();
    last.is_some_and(|last| text::seconds_since(Some(Time::from(last))) < REACTION_SECONDS)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollout_progresses_until_it_has_a_fault_or_nothing_happens() {
        for (reasons, age, observed, progressing, expected) in [
            (&["Starting", "RollingOut"][..], 300, 2, "True", true),
            (&["Starting", "ImagePull"], 1, 2, "True", false),
            (&["Starting"], 1, 2, "False", false),
            (&["NotReady", "NotScheduled"], 1, 2, "True", true),
            (&["NotReady"], 300, 2, "True", false),
            (&["RollingOut"], 1, 1, "False", true),
            (&["RollingOut"], 300, 1, "True", false),
            (&[], 1, 2, "True", false),
        ] {
            let time = schema::time::format(schema::time::now() - Duration::from_secs(age));
            let conditions = json!([{"type": "Progressing", "status": progressing}]);
            let workload = json!({
                "metadata": {"generation": 2, "managedFields": [{"time": time}]},
                "status": {"observedGeneration": observed, "conditions": conditions},
            });
            let mut findings = Vec::from_iter(reasons.iter().map(|reason| Finding::new(reason, "", "")));
            allow_for_reaction(&workload, &mut findings);
            assert_eq!(is_progressing(&workload, &findings), expected, "{reasons:?} {workload}");
        }
    }
}
