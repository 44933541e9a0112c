//! NodeResourcesBalancedAllocation: prefers nodes on which the pod evens out the utilization of the resources.

use super::{NodeContext, node_resources::is_native};
use crate::framework::MAX_NODE_SCORE;

pub(super) fn score(context: &NodeContext<'_>) -> i64 {
    let (requests, used, allocatable) = (&context.pod.requests, &context.usage.requested, &context.info.allocatable);
    let resources = context.profile.balanced.iter();
    if resources.clone().all(|name| requests.get(name) == 0) {
        return 0;
    }
    let resources = resources.filter(|name| allocatable.get(name) > 0 && (is_native(name) || requests.get(name) > 0));
    let count = resources.clone().count().max(1) as f64;
    let balance = |added_pods: i64| {
        let fractions = resources.clone().map(|name| {
            let requested = used.get(name).saturating_add(added_pods * requests.get(name));
            (requested as f64 / allocatable.get(name) as f64).min(1.0)
        });
        let mean = fractions.clone().sum::<f64>() / count;
        let deviation = (fractions.map(|fraction| (fraction - mean).powi(2)).sum::<f64>() / count).sqrt();
        ((1.0 - deviation) * MAX_NODE_SCORE as f64) as i64
    };
    MAX_NODE_SCORE / 2 + (MAX_NODE_SCORE / 2 + balance(1) - balance(0)) / 2
}
