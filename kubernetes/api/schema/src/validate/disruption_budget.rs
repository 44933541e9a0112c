//! Validation of PodDisruptionBudget (`pkg/apis/policy/validation`).

use super::at::At;
use super::workloads::{at_most_100_percent, int_or_percent};
use super::{internal, meta};

pub fn disruption_budget(budget: At<'_>, old: Option<At<'_>>) {
    let spec = budget.at("spec");
    let min = spec.at("minAvailable");
    let max = spec.at("maxUnavailable");
    if min.is_set() && max.is_set() {
        let rendered = internal::rendered(spec.value, "policy/v1.PodDisruptionBudgetSpec");
        spec.invalid_text(&rendered, "minAvailable and maxUnavailable cannot be both set");
    }
    for bound in [min, max].into_iter().filter(|bound| bound.is_set()) {
        int_or_percent(bound);
        at_most_100_percent(bound);
    }
    let before = old.and_then(|old| old.at("spec").value.get("selector"));
    meta::label_selector(spec.at("selector"), meta::Options { invalid_values: meta::has_invalid_values(before) });
    if spec.at("unhealthyPodEvictionPolicy").is_set() {
        spec.at("unhealthyPodEvictionPolicy").one_of(&["AlwaysAllow", "IfHealthyBudget"]);
    }
}

pub fn disruption_budget_status(budget: At<'_>) {
    let status = budget.at("status");
    meta::conditions(status.at("conditions"));
    for name in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        status.at(name).not_negative();
    }
}
