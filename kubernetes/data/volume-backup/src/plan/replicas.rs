//! The servers' own decisions about a replicated volume: failover, and the place of its second copy.

use std::path::Path;

use api_types::core::Pod;
use local_volume::{
    replicas::{DiskState, Replica, Status},
    state::Volume,
};

use super::Plan;
use crate::{
    placement::Cluster,
    rooms::{Lack, Need},
};

/// How long a copy may be away before it is rebuilt elsewhere. A reboot takes less. Longhorn waits as long.
const REBUILD_SECONDS: u64 = 600;

/// Whether the next step depends on the volume's pods, and on the nodes' room.
pub fn is_unsettled(volume: &Volume, cluster: &Cluster) -> bool {
    let copies = &volume.replicas.copies;
    let is_well = |copy: &Replica| copy.is_current && cluster.working_node(copy.node()).is_ok();
    volume.is_replicated() && !(copies.len() == 2 && copies.iter().all(is_well))
}

/// A port that no other volume has. An undelete may have brought back one that was given away meanwhile.
pub fn choose_port(volume: &Volume, cluster: &Cluster) -> Option<u16> {
    let others = || cluster.volumes.values().filter(|other| other.name != volume.name);
    let own = volume.replicas.port;
    if own != 0 && others().all(|other| other.replicas.port != own || other.name > volume.name) {
        return Some(own);
    }
    network::replicas::PORTS.into_iter().find(|port| others().all(|other| other.replicas.port != *port))
}

pub(super) fn apply(volume: &Volume, cluster: &Cluster, now: i64, plan: &mut Plan) {
    let next = &mut plan.next;
    if next.replicas.copies.is_empty() {
        next.start_replicas("", false);
    }
    next.replicas.port = choose_port(next, cluster).unwrap_or(0);
    next.replicas.dropped.retain(|dropped| cluster.nodes.contains_key(&dropped.node));
    if volume.is_reclaimed {
        return next.keep_one_copy();
    }
    plan.delete.extend(cluster.users(volume).into_iter().filter(|pod| has_lost_device(pod, volume)).cloned());
    // The pods follow only once the write that has changed the home has succeeded.
    if next.home != volume.home || next.replicas != volume.replicas || !volume.replicas.is_confirmed() {
        return;
    }
    next.fail_over(|node| cluster.working_node(node).is_ok());
    if next.home == volume.home && next.hold().is_none() {
        rebuild(next, cluster, now);
        plan.delete.extend(cluster.users(volume).into_iter().filter(|pod| is_fenced(pod, volume, cluster)).cloned());
    }
}

fn has_run(pod: &Pod) -> bool {
    let mut containers = pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses);
    containers.any(|container| !container.container_id.is_empty())
}

/// Whether all of the pod's I/O fails. The device can be repaired only once no pod has it.
fn has_lost_device(pod: &Pod, volume: &Volume) -> bool {
    let is_dead =
        |status: &Status| status.has_pods && status.disk == DiskState::Diskless && !status.link.is_connected();
    has_run(pod) && volume.replicas.on(&pod.spec.node_name).is_some_and(|copy| copy.reports(is_dead))
}

/// Whether the pod is on a node that is not the home, and cannot become it. Such a pod can write nothing that the home
/// lacks, so its successor need not wait until its node confirms its end.
fn is_fenced(pod: &Pod, volume: &Volume, cluster: &Cluster) -> bool {
    let copy = volume.replicas.on(&pod.spec.node_name).filter(|copy| copy.node() != volume.home.node);
    copy.is_some_and(|copy| cluster.working_node(copy.node()).is_err() || (has_run(pod) && !copy.is_current))
}

fn rebuild(volume: &mut Volume, cluster: &Cluster, now: i64) {
    let home = volume.home.node.clone();
    let other = volume.replicas.beside(&home).cloned();
    let first = volume.replicas.on(&home).filter(|first| first.is_trusted() && cluster.working_node(&home).is_ok());
    let is_linked = |status: &Status| status.link.is_connected() && status.peer_disk != DiskState::Diskless;
    let is_syncing = first.is_some_and(|first| first.reports(is_linked));
    let is_whole = first.is_some_and(|first| first.reports(|status| status.disk == DiskState::UpToDate));
    let is_well = |other: &Replica| cluster.working_node(other.node()).is_ok() && (other.is_current || is_syncing);
    if first.is_none() || !volume.has_directory || other.as_ref().is_some_and(is_well) {
        volume.replicas.stalled_since = None;
        volume.replicas.obstacle = None;
        return;
    }
    let since = *volume.replicas.stalled_since.get_or_insert(now);
    let is_gone = other.as_ref().is_none_or(|other| !cluster.nodes.contains_key(other.node()));
    let Some(image) = volume.image.clone().filter(|_| is_whole && (is_gone || now.abs_diff(since) >= REBUILD_SECONDS))
    else {
        return;
    };
    // A node that has lost its directory can make another.
    let avoid = other.as_ref().filter(|other| !other.reports(|status| status.is_missing)).map(Replica::node);
    let root = Path::new(&volume.directory).parent().and_then(Path::to_str).unwrap_or_default();
    let class = cluster.classes.get(&volume.class).map(AsRef::as_ref);
    let need = Need { root, image: &image, class, claim: (&volume.namespace, &volume.claim) };
    match cluster.choose_node(&need, Some(&home), avoid) {
        Ok(place) => volume.replace_copy(Some(&place)),
        Err(Lack::Unknown) => {}
        // The room of a missing copy is still promised to it.
        Err(Lack::Known(_)) if other.is_some() && avoid.is_none() => volume.replace_copy(None),
        // The text has each node's free space, and every change of it would be a write.
        Err(Lack::Known(obstacle)) => drop(volume.replicas.obstacle.get_or_insert(obstacle)),
    }
}
