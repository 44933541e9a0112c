//! VolumeRestrictions: a disk has one writer on a node, and a `ReadWriteOncePod` claim one user in the cluster.

use api_types::core::PersistentVolumeAccessMode::ReadWriteOncePod;

use super::{Cycle, Filter, NodeContext};
use crate::framework::{NodeIndex, ObjectKey, Plugin, PodDelta, PodInfo, Rejection};

const CLAIM_IN_USE: &str =
    "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

pub(super) fn filter_disks(context: &NodeContext<'_>) -> Option<Rejection> {
    let used = &context.usage.disks;
    let has_conflict = context.pod.disks.iter().any(|disk| used.iter().any(|used| used.conflicts_with(disk)));
    has_conflict.then(|| Rejection::unschedulable(Plugin::VolumeRestrictions, "node(s) had no available disk"))
}

struct ExclusiveClaims<'a> {
    claims: Vec<&'a ObjectKey>,
    users: i64,
}

pub(super) fn pre_filter(cycle: Cycle<'_>) -> Option<Box<dyn Filter + '_>> {
    let is_exclusive = |key: &&ObjectKey| {
        cycle.cache.storage.claim(key).is_some_and(|claim| claim.spec.access_modes.contains(&ReadWriteOncePod))
    };
    let claims: Vec<_> = cycle.pod.claims.iter().map(|claim| &claim.key).filter(is_exclusive).collect();
    if claims.is_empty() {
        return None;
    }
    let users = claims.iter().map(|key| cycle.cache.claim_users(key)).sum::<usize>() as i64;
    // As upstream, nominated pods alone do not hold a claim, unless the plugin runs anyway for the pod's disks.
    if users == 0 && cycle.pod.signature.disks.is_empty() {
        return None;
    }
    Some(Box::new(ExclusiveClaims { claims, users }))
}

impl Filter for ExclusiveClaims<'_> {
    fn filter(&self, _: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        let users = |key: &&ObjectKey| {
            let is_user = |pod: &PodInfo| pod.claims.iter().any(|claim| claim.key == **key);
            delta.net_count(is_user)
        };
        (self.users + self.claims.iter().map(users).sum::<i64>() > 0)
            .then(|| Rejection::unschedulable(Plugin::VolumeRestrictions, CLAIM_IN_USE))
    }
}
