//! NodeVolumeLimits: a node takes no more volumes of a CSI driver than its CSINode allows, and none if it lacks a
//! driver that has `preventPodSchedulingIfMissing`.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
};

use super::{ClusterEvent, Cycle, Filter, volume_binding};
use crate::{
    cache::{Cache, Storage},
    framework::{NodeIndex, Plugin, PodDelta, PodInfo, Rejection},
};

struct VolumeLimits<'a> {
    cache: &'a Cache,
    /// The driver and the handle of each volume of the pod.
    volumes: HashSet<(&'a str, &'a str)>,
    /// For each of those drivers, how many more volumes each node takes at least.
    slots: Vec<Arc<Vec<i32>>>,
    /// Those of the drivers that must be installed on the node.
    required: Vec<&'a str>,
}

pub(super) fn pre_filter(cycle: Cycle<'_>) -> Option<Box<dyn Filter + '_>> {
    let volumes: HashSet<_> = volume_handles(cycle.pod, &cycle.cache.storage).collect();
    if volumes.is_empty() {
        return None;
    }
    let drivers: BTreeSet<_> = volumes.iter().map(|(driver, _)| *driver).collect();
    let checks_drivers = cycle.profile.checks_missing_drivers;
    let is_required = |driver: &&str| checks_drivers && cycle.cache.storage.must_be_installed(driver);
    let required = drivers.iter().copied().filter(is_required).collect();
    let slots = drivers.into_iter().map(|driver| cycle.cache.volume_slots(driver)).collect();
    Some(Box::new(VolumeLimits { cache: cycle.cache, volumes, slots, required }))
}

impl Filter for VolumeLimits<'_> {
    #[inline]
    fn filter(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        let is_missing = |driver: &&&str| !self.cache.storage.is_installed(&self.cache.nodes()[node].name, driver);
        if let Some(driver) = self.required.iter().find(is_missing) {
            let reasons = vec![format!("{driver} CSI driver is not installed on the node").into()];
            return Some(Rejection { plugin: Plugin::NodeVolumeLimits, is_unresolvable: false, reasons });
        }
        let most_new = self.volumes.len() + delta.added.iter().map(|pod| pod.claims.len()).sum::<usize>();
        let has_room = self.slots.iter().all(|slots| i64::from(slots[node]) >= most_new as i64);
        (!has_room && self.exceeds_limit(node, delta))
            .then(|| Rejection::unschedulable(Plugin::NodeVolumeLimits, "node(s) exceed max volume count"))
    }
}

impl VolumeLimits<'_> {
    fn exceeds_limit(&self, node: NodeIndex, delta: PodDelta<'_>) -> bool {
        let node = &self.cache.nodes()[node];
        let storage = &self.cache.storage;
        let is_removed = |pod: &PodInfo| delta.removed.iter().any(|removed| std::ptr::eq(*removed, pod));
        let remaining = node.pods.iter().map(|pod| &**pod).filter(|pod| !is_removed(pod));
        let mut existing: HashSet<_> =
            remaining.chain(delta.added.iter().copied()).flat_map(|pod| volume_handles(pod, storage)).collect();
        let new: Vec<_> = self.volumes.difference(&existing).copied().collect();
        // As upstream, an attachment counts until it is deleted, even if it is a victim's or for one of the new volumes.
        existing.extend(storage.attached_volumes(&node.name));
        new.iter().any(|(driver, _)| {
            let count = existing.iter().chain(&new).filter(|(own, _)| own == driver).count() as i64;
            storage.volume_limit(&node.name, driver).is_some_and(|limit| count > limit.into())
        })
    }
}

fn volume_handles<'a>(pod: &'a PodInfo, storage: &'a Storage) -> impl Iterator<Item = (&'a str, &'a str)> {
    pod.claims.iter().filter_map(|claim| storage.volume_handle(&claim.key))
}

pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, cache: &Cache) -> bool {
    matches!(event, ClusterEvent::VolumeAttachmentDeleted) || volume_binding::queueing_hint(event, pod, cache)
}
