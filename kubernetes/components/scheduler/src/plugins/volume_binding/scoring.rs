//! The score of VolumeBinding: how much of a node's storage the pod's unbound claims would use, for each class.

use std::collections::BTreeMap;

use api_types::core::Node;

use super::PodVolumeClaims;
use crate::{
    framework::{MAX_NODE_SCORE, NodeIndex},
    plugins::{
        Cycle,
        node_resources::{interpolate, share},
    },
};

/// The node with the most free capacity wins.
const DEFAULT_SHAPE: [(i64, i64); 2] = [(0, MAX_NODE_SCORE), (100, 0)];

/// The bytes of one storage class.
#[derive(Default)]
struct Usage {
    requested: i64,
    capacity: i64,
}

impl Usage {
    fn percentage(&self) -> i64 {
        if self.requested < self.capacity { share(self.requested, self.capacity.max(1), 100) } else { 100 }
    }
}

pub fn score(cycle: Cycle<'_>, feasible: &[NodeIndex]) -> Option<Vec<i64>> {
    let claims = PodVolumeClaims::new(cycle.pod, cycle.cache).ok()?;
    if !claims.delayed.iter().any(|claim| claim.has_known_capacity()) {
        return None;
    }
    let shape = cycle.profile.storage_shape.as_deref().unwrap_or(&DEFAULT_SHAPE);
    let score = |node: &Node| {
        let classes = usage_by_class(&claims, node);
        let sum: i64 = classes.values().map(|usage| interpolate(shape, usage.percentage())).sum();
        (sum as f64 / classes.len().max(1) as f64).round() as i64
    };
    Some(feasible.iter().map(|node| cycle.cache.nodes()[*node].object.as_deref().map_or(0, score)).collect())
}

/// As upstream, the claims whose volumes are to be provisioned count only if no claim gets an existing volume.
fn usage_by_class<'a>(claims: &PodVolumeClaims<'a>, node: &Node) -> BTreeMap<&'a str, Usage> {
    let volumes = claims.match_volumes(node).unwrap_or_default();
    let provisions_all = volumes.iter().all(Option::is_none);
    let mut classes: BTreeMap<&str, Usage> = BTreeMap::new();
    for (claim, volume) in claims.delayed.iter().zip(volumes) {
        let capacity = if provisions_all { claim.capacity_for(node) } else { volume.map(|volume| volume.size()) };
        let Some(capacity) = capacity else { continue };
        let usage = classes.entry(claim.class_name()).or_default();
        usage.requested = usage.requested.saturating_add(claim.size.value());
        // Existing volumes add up, while new ones share the capacity of their class.
        let earlier = if provisions_all { 0 } else { usage.capacity };
        usage.capacity = earlier.saturating_add(capacity.value());
    }
    classes
}
