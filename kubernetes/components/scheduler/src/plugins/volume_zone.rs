//! VolumeZone: the zone and region labels of a bound volume must match those of the node.

use std::sync::Arc;

use api_types::{ApiObject, core::PersistentVolumeClaim};

use super::{Cycle, Filter};
use crate::{
    cache::{Cache, NO_DOMAIN, Topology, is_bound},
    framework::{FitError, NodeIndex, Plugin, PodDelta, PodInfo, Rejection},
};

const ZONE: &str = "topology.kubernetes.io/zone";
const REGION: &str = "topology.kubernetes.io/region";
/// Each label, and the label that is used instead if the node lacks it.
const TOPOLOGY_LABELS: [(&str, &str); 4] = [
    (ZONE, ZONE),
    (REGION, REGION),
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
];

struct VolumeZones {
    /// For each topology label of each volume, the domains that it allows: of that label, and of its fallback.
    requirements: Vec<[(Arc<Topology>, Vec<bool>); 2]>,
    topologies: [Arc<Topology>; TOPOLOGY_LABELS.len()],
}

pub(super) fn check_pod(pod: &PodInfo, cache: &Cache) -> Result<(), FitError> {
    let mut names = bound_claims(pod, cache).map(|claim| &claim.spec.volume_name);
    let Some(name) = names.find(|name| cache.storage.volumes.get(name).is_none()) else { return Ok(()) };
    Err(FitError::pre_filter(cache.node_count(), Plugin::VolumeZone, format!("persistentvolume {name:?} not found")))
}

pub(super) fn pre_filter(Cycle { pod, cache, .. }: Cycle<'_>) -> Option<Box<dyn Filter + '_>> {
    let mut requirements = Vec::new();
    for volume in bound_claims(pod, cache).filter_map(|claim| cache.storage.volumes.get(&claim.spec.volume_name)) {
        for (label, fallback) in TOPOLOGY_LABELS {
            let Some(zones) = volume.object.label(label) else { continue };
            requirements.push([label, fallback].map(|key| {
                let topology = cache.topology(key);
                let is_allowed = topology.select(zones.split("__").map(str::trim));
                (topology, is_allowed)
            }));
        }
    }
    if requirements.is_empty() {
        return None;
    }
    Some(Box::new(VolumeZones { requirements, topologies: TOPOLOGY_LABELS.map(|(label, _)| cache.topology(label)) }))
}

fn bound_claims<'a>(pod: &'a PodInfo, cache: &'a Cache) -> impl Iterator<Item = &'a Arc<PersistentVolumeClaim>> {
    pod.claims.iter().filter_map(|claim| cache.storage.claim(&claim.key)).filter(|claim| is_bound(claim))
}

impl VolumeZones {
    /// A node without any topology label is assumed to be in a single-zone cluster.
    fn allow(&self, node: NodeIndex) -> bool {
        let matches = |labels: &[(Arc<Topology>, Vec<bool>); 2]| {
            let mut domains = labels.iter().map(|(topology, is_allowed)| (topology.domain(node), is_allowed));
            domains.find(|(domain, _)| *domain != NO_DOMAIN).is_some_and(|(domain, is_allowed)| is_allowed[domain])
        };
        self.requirements.iter().all(matches) || self.topologies.iter().all(|own| own.domain(node) == NO_DOMAIN)
    }
}

impl Filter for VolumeZones {
    fn filter(&self, node: NodeIndex, _: PodDelta<'_>) -> Option<Rejection> {
        (!self.allow(node)).then(|| Rejection::unresolvable(Plugin::VolumeZone, "node(s) had no available volume zone"))
    }

    fn retain_feasible(&self, nodes: &mut Vec<NodeIndex>) {
        nodes.retain(|node| self.allow(*node));
    }
}
