//! NodeResourcesFit: the node must have enough unrequested resources, and is scored by its utilization.

use std::borrow::Cow;

use super::NodeContext;
use crate::framework::{MAX_NODE_SCORE, Plugin, Rejection, Shape};

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    let mut rejection = Rejection { plugin: Plugin::NodeResourcesFit, is_unresolvable: false, reasons: Vec::new() };
    if context.usage.pod_count >= context.info.allowed_pods {
        rejection.reasons.push("Too many pods".into());
    }
    let requests = &context.pod.requests;
    let used = &context.usage.requested;
    let allocatable = &context.info.allocatable;
    let mut check = |name: &str, reason: &dyn Fn() -> Cow<'static, str>| {
        let request = requests.get(name);
        if request > 0 && request > allocatable.get(name) - used.get(name) {
            rejection.is_unresolvable |= request > allocatable.get(name);
            rejection.reasons.push(reason());
        }
    };
    check("cpu", &|| "Insufficient cpu".into());
    check("memory", &|| "Insufficient memory".into());
    check("ephemeral-storage", &|| "Insufficient ephemeral-storage".into());
    for (name, _) in &requests.scalars {
        let group = name.split_once('/').map(|(group, _)| group);
        let needs_claim =
            context.profile.is_enabled(Plugin::DynamicResources) && context.info.device_class_for(name).is_some();
        if !needs_claim
            && !context
                .profile
                .ignored_resources
                .iter()
                .any(|ignored| ignored == name || Some(ignored.as_str()) == group)
        {
            check(name, &|| format!("Insufficient {name}").into());
        }
    }
    (!rejection.reasons.is_empty()).then_some(rejection)
}

pub(super) fn score(context: &NodeContext<'_>) -> i64 {
    let strategy = &context.profile.strategy;
    let is_ratio = matches!(strategy.shape, Shape::RequestedToCapacityRatio(_));
    let requests = context.pod.container_requests.as_ref().unwrap_or(&context.pod.requests);
    let mut sum = 0;
    let mut weights = 0;
    for (name, weight) in &strategy.resources {
        let request = requests.get_non_zero(name);
        let allocatable = context.info.allocatable.get(name);
        // An extended resource that the pod does not request must not affect the score.
        if allocatable == 0 || (request == 0 && !is_native(name)) {
            continue;
        }
        let used = context.usage.requested.get_non_zero(name).saturating_add(request).min(allocatable);
        let score = match &strategy.shape {
            Shape::LeastAllocated => share(allocatable - used, allocatable, MAX_NODE_SCORE),
            Shape::MostAllocated => share(used, allocatable, MAX_NODE_SCORE),
            Shape::RequestedToCapacityRatio(points) => interpolate(points, share(used, allocatable, 100)),
        };
        if !is_ratio || score > 0 {
            sum += score * weight;
            weights += weight;
        }
    }
    match weights {
        0 => 0,
        _ if is_ratio => (sum as f64 / weights as f64).round() as i64,
        _ => sum / weights,
    }
}

/// `part * scale / whole`. The product needs more than 64 bits from 92 petabytes on.
pub(super) fn share(part: i64, whole: i64, scale: i64) -> i64 {
    match part.checked_mul(scale) {
        Some(product) => product / whole,
        None => i64::try_from(i128::from(part) * i128::from(scale) / i128::from(whole)).unwrap_or(scale),
    }
}

pub(super) fn is_native(resource: &str) -> bool {
    matches!(resource, "cpu" | "memory" | "ephemeral-storage")
}

/// Upstream's `BuildBrokenLinearFunction`.
pub(super) fn interpolate(points: &[(i64, i64)], utilization: i64) -> i64 {
    match points.iter().position(|(at, _)| utilization <= *at) {
        Some(0) => points[0].1,
        Some(next) => {
            let (from, low) = points[next - 1];
            let (to, high) = points[next];
            low + (high - low) * (utilization - from) / (to - from).max(1)
        }
        None => points.last().map_or(0, |(_, score)| *score),
    }
}

#[cfg(test)]
mod tests {
    use api_types::core::Node;

    use super::*;
    use crate::{
        framework::{NodeInfo, NodeUsage, Profile, Resource, ScoringStrategy, Signature},
        plugins::{NodeScore, balanced_allocation},
    };

    fn resource(cpu: i64, memory: i64) -> Resource {
        Resource { cpu, memory, non_zero_cpu: cpu, non_zero_memory: memory, ..Resource::default() }
    }

    #[test]
    fn free_and_balanced_nodes_score_higher() {
        let info = NodeInfo { allocatable: resource(4000, 10_000), ..NodeInfo::default() };
        let pod = Signature { requests: resource(3000, 5000), ..Signature::default() };
        let run = |score: NodeScore, profile: &Profile, usage: &NodeUsage| {
            score(&NodeContext { profile, pod: &pod, node: &Node::default(), info: &info, usage })
        };
        let with_strategy = |strategy| Profile { strategy, ..Profile::default() };
        let default = Profile::default();
        let empty = NodeUsage::default();
        assert_eq!(run(score, &default, &empty), 37);
        assert_eq!(run(balanced_allocation::score, &default, &empty), 50 + (50 + 87 - 100) / 2);
        let used = NodeUsage { requested: resource(1000, 5000), ..NodeUsage::default() };
        assert_eq!(run(score, &default, &used), 0);
        let most = with_strategy(ScoringStrategy { shape: Shape::MostAllocated, ..ScoringStrategy::default() });
        assert_eq!(run(score, &most, &used), 100);
        let shape = Shape::RequestedToCapacityRatio(vec![(0, 0), (50, 100), (100, 0)]);
        let ratio = with_strategy(ScoringStrategy { shape, resources: vec![("cpu".into(), 1)] });
        assert_eq!(run(score, &ratio, &empty), 50);
        assert_eq!(run(balanced_allocation::score, &default, &used), 50 + (50 + 100 - 87) / 2);
        let only_cpu = Profile { balanced: vec!["cpu".into()], ..Profile::default() };
        assert_eq!(run(balanced_allocation::score, &only_cpu, &used), 75);
    }
}
