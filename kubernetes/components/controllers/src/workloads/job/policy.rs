//! A Job's pod failure policy and success policy (`pod_failure_policy.go`, `success_policy.go`).

use api_types::{
    ApiObject,
    batch::{
        Job, PodFailurePolicyAction, PodFailurePolicyOnExitCodesOperator, PodFailurePolicyOnExitCodesRequirement,
        PodFailurePolicyOnPodConditionsPattern, SuccessPolicyRule,
    },
    core::{Pod, PodCondition},
    meta::ConditionStatus,
};

use super::{index_limit, indexes::Indexes};

/// What a pod's failure means for its Job.
#[derive(Debug, PartialEq, Eq)]
pub enum FailureAction {
    /// The failure counts against the backoff limits.
    Count,
    Ignore,
    /// The pod's index gets no new pod.
    FailIndex,
    /// The Job fails with this message.
    FailJob(String),
}

/// The action of the first rule that matches the failed pod.
pub fn match_failure(job: &Job, pod: &Pod) -> FailureAction {
    for (at, rule) in job.spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules).enumerate() {
        let cause = match &rule.on_exit_codes {
            Some(requirement) => match_exit_codes(pod, requirement),
            None => match_conditions(pod, &rule.on_pod_conditions),
        };
        let Some(cause) = cause else { continue };
        return match rule.action {
            PodFailurePolicyAction::Ignore => FailureAction::Ignore,
            PodFailurePolicyAction::FailIndex => FailureAction::FailIndex,
            PodFailurePolicyAction::FailJob => {
                FailureAction::FailJob(format!("{cause} matching FailJob rule at index {at}"))
            }
            _ => FailureAction::Count,
        };
    }
    FailureAction::Count
}

/// Describes the first container that matches.
fn match_exit_codes(pod: &Pod, requirement: &PodFailurePolicyOnExitCodesRequirement) -> Option<String> {
    let containers = pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses);
    let only = requirement.container_name.as_ref().and_then(|name| name.non_empty());
    let is_negated = requirement.operator == PodFailurePolicyOnExitCodesOperator::NotIn;
    containers.filter(|container| only.is_none_or(|name| container.name == name)).find_map(|container| {
        let code = container.state.terminated.as_ref()?.exit_code;
        (code != 0 && requirement.values.contains(&code) != is_negated).then(|| {
            let name = &container.name;
            let namespace = pod.namespace();
            let pod = pod.name();
            format!("Container {name} for pod {namespace}/{pod} failed with exit code {code}")
        })
    })
}

/// Describes the first condition that matches.
fn match_conditions(pod: &Pod, patterns: &[PodFailurePolicyOnPodConditionsPattern]) -> Option<String> {
    let matches = |condition: &&PodCondition| {
        patterns.iter().any(|pattern| {
            let status =
                if pattern.status == ConditionStatus::Unset { &ConditionStatus::True } else { &pattern.status };
            pattern.type_ == condition.type_ && condition.status == *status
        })
    };
    let condition = pod.status.conditions.iter().find(matches)?;
    Some(format!("Pod {}/{} has condition {}", pod.namespace(), pod.name(), condition.type_))
}

/// The message for the first rule that the succeeded indexes satisfy.
pub fn match_success(job: &Job, succeeded: &Indexes) -> Option<String> {
    let is_met = |rule: &SuccessPolicyRule| {
        let reaches_count = |found: i64| rule.succeeded_count.is_some_and(|count| found >= count.into());
        let Some(text) = &rule.succeeded_indexes else { return reaches_count(succeeded.len()) };
        let required = Indexes::parse(text, index_limit(job));
        let found = required.overlap(succeeded);
        !required.is_empty() && (found == required.len() || reaches_count(found))
    };
    let at = job.spec.success_policy.as_ref()?.rules.iter().position(is_met).filter(|_| !succeeded.is_empty())?;
    Some(format!("Matched rules at index {at}"))
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_matching_rule_decides_about_a_failure() {
        let job = Job::from_json(&json!({"spec": {"podFailurePolicy": {"rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
            {"action": "FailJob", "onExitCodes": {"containerName": "c", "operator": "In", "values": [42]}},
            {"action": "FailIndex", "onExitCodes": {"operator": "NotIn", "values": [1]}},
        ]}}}))
        .unwrap();
        let pod = |code: i64, condition: &str| {
            Pod::from_json(&json!({
                "metadata": {"name": "p", "namespace": "ns"},
                "status": {
                    "conditions": [{"type": condition, "status": "True"}],
                    "containerStatuses": [{"name": "c", "state": {"terminated": {"exitCode": code}}}],
                },
            }))
            .unwrap()
        };
        assert_eq!(match_failure(&job, &pod(42, "DisruptionTarget")), FailureAction::Ignore);
        let text = "Container c for pod ns/p failed with exit code 42 matching FailJob rule at index 1";
        assert_eq!(match_failure(&job, &pod(42, "Ready")), FailureAction::FailJob(text.into()));
        assert_eq!(match_failure(&job, &pod(3, "Ready")), FailureAction::FailIndex);
        assert_eq!(match_failure(&job, &pod(1, "Ready")), FailureAction::Count);
    }

    #[test]
    fn a_success_rule_may_need_only_some_indexes() {
        let job = Job::from_json(&json!({"spec": {"completions": 10, "successPolicy": {"rules": [
            {"succeededIndexes": "0-2", "succeededCount": 2},
            {"succeededCount": 5},
        ]}}}))
        .unwrap();
        let succeeds = |text: &str| match_success(&job, &Indexes::parse(text, 10));
        assert_eq!(succeeds("0,5-7"), None);
        assert_eq!(succeeds("0,2").unwrap(), "Matched rules at index 0");
        assert_eq!(succeeds("2,5-8").unwrap(), "Matched rules at index 1");
    }
}
