//! NodeResourcesBalancedAllocation: prefers nodes on which the pod evens out the utilization of the resources.

use super::{NodeContext, node_resources::is_native};
use crate::framework::MAX_NODE_SCORE;

pub(super) fn score(context: &NodeContext<'_>) -> i64 {
    let requests = &context.pod.requests;
    let used = &context.usage.requested;
    let allocatable = &context.info.allocatable;
    let resources = &context.profile.balanced;
    if resources.iter().all(|name| requests.get(name) == 0) {
        return 0;
    }
    // The utilization of each resource without and with the pod.
    let mut fractions = Vec::with_capacity(resources.len());
    for name in resources {
        let request = requests.get(name);
        let used = used.get(name);
        let allocatable = allocatable.get(name);
        if allocatable > 0 && (request > 0 || is_native(name)) {
            fractions
                .push([used, used.saturating_add(request)].map(|used| (used as f64 / allocatable as f64).min(1.0)));
        }
    }
    let balance = |side: usize| {
        let deviation = match &fractions[..] {
            [] | [_] => 0.0,
            // Upstream has this case too, and it rounds differently than the general formula.
            [first, second] => ((first[side] - second[side]) / 2.0).abs(),
            all => {
                let mean = all.iter().map(|own| own[side]).sum::<f64>() / all.len() as f64;
                (all.iter().map(|own| (own[side] - mean).powi(2)).sum::<f64>() / all.len() as f64).sqrt()
            }
        };
        ((1.0 - deviation) * MAX_NODE_SCORE as f64) as i64
    };
    MAX_NODE_SCORE / 2 + (MAX_NODE_SCORE / 2 + balance(1) - balance(0)) / 2
}
