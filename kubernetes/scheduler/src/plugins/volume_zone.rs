//! VolumeZone: the zone and region labels of a bound volume must match those of the node.

use api_types::{
    ApiObject,
    core::{Node, PersistentVolume},
};

use super::{Cycle, Filter};
use crate::{
    cache::{Cache, DerivedTables, is_bound},
    framework::{NodeIndex, Plugin, PodDelta, Rejection},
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

struct BoundVolumes<'a> {
    cache: &'a Cache,
    volumes: Vec<&'a PersistentVolume>,
}

pub(super) fn pre_filter<'a>(cycle: Cycle<'a>, _: &mut DerivedTables) -> Option<Box<dyn Filter + 'a>> {
    let storage = &cycle.cache.storage;
    let claims = cycle.pod.claims.iter().filter_map(|claim| storage.claim(&claim.key)).filter(|claim| is_bound(claim));
    let volumes: Vec<_> = claims.filter_map(|claim| Some(&*storage.volume(&claim.spec.volume_name)?.object)).collect();
    if volumes.is_empty() { None } else { Some(Box::new(BoundVolumes { cache: cycle.cache, volumes })) }
}

impl Filter for BoundVolumes<'_> {
    fn filter(&self, node: NodeIndex, _: PodDelta<'_>) -> Option<Rejection> {
        let node = self.cache.nodes()[node].object.as_ref()?;
        (!self.volumes.iter().all(|volume| is_in_zone(volume, node)))
            .then(|| Rejection::unresolvable(Plugin::VolumeZone, "node(s) had no available volume zone"))
    }
}

/// A node without any topology label is assumed to be in a single-zone cluster.
fn is_in_zone(volume: &PersistentVolume, node: &Node) -> bool {
    let matches = |(label, fallback): &(&str, &str)| {
        let Some(zones) = volume.label(label) else { return true };
        let own = node.label(label).or_else(|| node.label(fallback));
        zones.split("__").any(|zone| Some(zone.trim()) == own)
    };
    TOPOLOGY_LABELS.iter().all(matches) || TOPOLOGY_LABELS.iter().all(|(label, _)| node.label(label).is_none())
}
