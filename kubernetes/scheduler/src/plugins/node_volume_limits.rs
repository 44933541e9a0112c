//! NodeVolumeLimits: a node takes no more volumes of a CSI driver than its CSINode allows.

use std::collections::HashSet;

use super::{ClusterEvent, Cycle, Filter, volume_binding};
use crate::{
    cache::{Cache, DerivedTables, Storage},
    framework::{NodeIndex, Plugin, PodDelta, PodInfo, Rejection},
};

struct VolumeLimits<'a> {
    cache: &'a Cache,
    /// The driver and the handle of each volume of the pod.
    volumes: HashSet<(&'a str, &'a str)>,
}

pub(super) fn pre_filter<'a>(cycle: Cycle<'a>, _: &mut DerivedTables) -> Option<Box<dyn Filter + 'a>> {
    let volumes: HashSet<_> = volume_handles(cycle.pod, &cycle.cache.storage).collect();
    if volumes.is_empty() { None } else { Some(Box::new(VolumeLimits { cache: cycle.cache, volumes })) }
}

impl Filter for VolumeLimits<'_> {
    fn filter(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        let (node, storage) = (&self.cache.nodes()[node], &self.cache.storage);
        let limit = |driver: &str| storage.volume_limit(&node.name, driver);
        if self.volumes.iter().all(|(driver, _)| limit(driver).is_none()) {
            return None;
        }
        let mut existing: HashSet<_> = storage.attached_volumes(&node.name).collect();
        // The volumes of preemption victims will be detached.
        for volume in delta.removed.iter().flat_map(|pod| volume_handles(pod, storage)) {
            existing.remove(&volume);
        }
        let is_removed = |pod: &PodInfo| delta.removed.iter().any(|removed| std::ptr::eq(*removed, pod));
        let remaining = node.pods.iter().map(|pod| &**pod).filter(|pod| !is_removed(pod));
        existing.extend(remaining.chain(delta.added.iter().copied()).flat_map(|pod| volume_handles(pod, storage)));
        let count = |driver: &str| existing.union(&self.volumes).filter(|(own, _)| *own == driver).count() as i64;
        let mut new = self.volumes.difference(&existing);
        new.any(|(driver, _)| limit(driver).is_some_and(|limit| count(driver) > limit.into()))
            .then(|| Rejection::unschedulable(Plugin::NodeVolumeLimits, "node(s) exceed max volume count"))
    }
}

fn volume_handles<'a>(pod: &'a PodInfo, storage: &'a Storage) -> impl Iterator<Item = (&'a str, &'a str)> {
    pod.claims.iter().filter_map(|claim| storage.volume_handle(&claim.key))
}

pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, cache: &Cache) -> bool {
    matches!(event, ClusterEvent::VolumeAttachmentDeleted) || volume_binding::queueing_hint(event, pod, cache)
}
