//! Validation of PodDisruptionBudget (`pkg/apis/policy/validation`).

use super::at::At;
use super::workloads::{at_most_all, int_or_percent};
use super::{amounts, formats, internal, meta, pod};

pub fn disruption_budget(budget: At<'_>, old: Option<At<'_>>) {
    let spec = budget.at("spec");
    let (least, most) = (spec.at("minAvailable"), spec.at("maxUnavailable"));
    if least.is_set() && most.is_set() {
        let shown = internal::shown(spec.value, "policy/v1.PodDisruptionBudgetSpec");
        spec.invalid_text(&shown, "minAvailable and maxUnavailable cannot be both set");
    }
    for bound in [least, most].into_iter().filter(|bound| bound.is_set()) {
        int_or_percent(bound);
        at_most_all(bound);
    }
    let before = old.and_then(|old| old.at("spec").value.get("selector"));
    meta::label_selector(spec.at("selector"), meta::Leniency { invalid_values: meta::has_invalid_values(before) });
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

pub fn priority_class(class: At<'_>, old: Option<At<'_>>) {
    let (value, policy) = (class.at("value"), class.at("preemptionPolicy"));
    if let Some(old) = old {
        meta::updated(class.at("metadata"), old.at("metadata"));
        if value.int() != old.at("value").int() {
            value.forbidden("may not be changed in an update.");
        }
        return policy.unchanged(old.at("preemptionPolicy"));
    }
    meta::created(class.at("metadata"), false, formats::dns_subdomain);
    let name = class.at("metadata").at("name");
    if name.text().starts_with("system-") {
        let known = match name.text() {
            "system-node-critical" => Some(2_000_001_000),
            "system-cluster-critical" => Some(2_000_000_000),
            _ => None,
        };
        let text = name.text();
        let why = match known {
            None => Some(format!("{text} is not a known system priority class")),
            Some(known) if known != value.int() => Some(format!("value of {text} PriorityClass must be {known}")),
            Some(_) if class.at("globalDefault").flag() => {
                Some(format!("globalDefault of {text} PriorityClass must be false"))
            }
            Some(_) => None,
        };
        if let Some(why) = why {
            name.forbidden(&format!(
                "priority class names with 'system-' prefix are reserved for system use only. error: {why}"
            ));
        }
    } else if value.int() > 1_000_000_000 {
        value.forbidden("maximum allowed value of a user defined priority is 1000000000");
    }
    if policy.is_set() && policy.need() {
        policy.one_of(&["PreemptLowerPriority", "Never"]);
    }
}

pub fn runtime_class(class: At<'_>, old: Option<At<'_>>) {
    let handler = class.at("handler");
    if let Some(old) = old {
        meta::updated(class.at("metadata"), old.at("metadata"));
        return handler.unchanged_text(old.at("handler"));
    }
    meta::created(class.at("metadata"), false, formats::dns_subdomain);
    if handler.need() {
        handler.checked(formats::dns_label);
    }
    for (name, amount) in class.at("overhead").at("podFixed").entries() {
        let amount = amount.under(class.at("overhead").at("limits"), name).as_key(name);
        amounts::container_resource_name(amount, name);
        amounts::amount(amount, name);
    }
    let scheduling = class.at("scheduling");
    meta::labels(scheduling.at("nodeSelector"));
    let tolerations = scheduling.at("tolerations");
    pod::tolerations(tolerations);
    let mut seen: Vec<[&str; 4]> = Vec::new();
    for toleration in tolerations.items() {
        let this = ["key", "operator", "value", "effect"].map(|name| toleration.at(name).text());
        if seen.contains(&this) {
            toleration.duplicate_text(&internal::shown(toleration.value, "core/v1.Toleration"));
        }
        seen.push(this);
    }
}

pub fn lease(lease: At<'_>, old: Option<At<'_>>) {
    match old {
        Some(old) => meta::updated(lease.at("metadata"), old.at("metadata")),
        None => meta::created(lease.at("metadata"), true, formats::dns_subdomain),
    }
    let spec = lease.at("spec");
    let (seconds, strategy, holder) =
        (spec.at("leaseDurationSeconds"), spec.at("strategy"), spec.at("preferredHolder"));
    if seconds.is_set() && seconds.int() <= 0 {
        seconds.invalid("must be greater than 0");
    }
    spec.at("leaseTransitions").not_negative();
    if strategy.is_set() {
        let place = strategy.under(strategy, "strategy");
        if strategy.text().contains('/') {
            place.checked(formats::qualified_name);
        } else {
            place.one_of(&["OldestEmulationVersion"]);
        }
    }
    if !holder.is_empty() && strategy.is_empty() {
        holder.forbidden("may only be specified if `strategy` is defined");
    }
}
