//! GangScheduling: when a pod that waits for its group is retried. `event_loop/gang.rs` schedules the groups.

use super::ClusterEvent;
use crate::{cache::Cache, framework::PodInfo};

/// A new pending member needs no hint: its own attempt includes the others.
pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, _: &Cache) -> bool {
    match event {
        ClusterEvent::PodGroupChanged(group) => pod.group().as_ref() == Some(*group),
        ClusterEvent::AssignedPodAdded(other) => pod.group().is_some() && other.group() == pod.group(),
        _ => false,
    }
}
