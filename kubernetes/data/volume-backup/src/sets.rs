//! Volumes that share a pod are copied at one moment, as a *set*: a database's data and its log are of use only so.
//!
//! One volume gets a request that names the set, and the controller passes it on to the others. The endpoint lists
//! their tasks only together, and the node tags the snapshots of one capture alike.

use crate::placement::Cluster;
use local_volume::state::{Set, Volume};

/// Each member has a worker process until all are captured. Larger groups are copied one volume at a time.
const MEMBERS_MAX: usize = 16;

/// The volumes that are to be copied with this one, and itself. `cluster` needs the pods of its namespace.
pub fn members<'a>(volume: &'a Volume, cluster: &'a Cluster) -> Vec<&'a Volume> {
    if is_too_large(volume, cluster) { vec![volume] } else { wanted(volume, cluster) }
}

pub fn is_too_large(volume: &Volume, cluster: &Cluster) -> bool {
    wanted(volume, cluster).len() > MEMBERS_MAX
}

fn wanted<'a>(volume: &'a Volume, cluster: &'a Cluster) -> Vec<&'a Volume> {
    let mut group = cluster.group(volume);
    // The pod may be between two runs, and come back before the last copy is made.
    if cluster.users(volume).is_empty() {
        group.extend(volume.partners().filter_map(|name| cluster.volumes.get(name)));
    }
    let is_wanted = |other: &Volume| can_follow(other, volume) && !cluster.excluded.contains(&other.name);
    group.retain(|other| other.name == volume.name || is_wanted(other));
    group
}

/// The other volumes that a restore can take back with this one. Either side's record counts: after a restore that
/// failed for one, the other is copied without it.
pub fn copied_with<'a>(volume: &Volume, cluster: &'a Cluster) -> Vec<&'a Volume> {
    let names = |one: &Volume, other: &Volume| one.partners().any(|name| *name == other.name);
    let is_partner = |other: &&Volume| {
        (names(volume, other) || names(other, volume))
            && other.is_bound
            && other.namespace == volume.namespace
            && !other.backups.is_excluded
    };
    cluster.volumes.values().filter(is_partner).collect()
}

/// Requests a backup of a volume and the other `members`. The schedule asks only when it is their turn.
pub fn request(volume: &mut Volume, members: &[&Volume], token: String, is_scheduled: bool, now: i64) {
    volume.request_backup(token.clone(), is_scheduled, now);
    volume.backups.is_queued = !is_scheduled;
    let volumes: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
    volume.backups.set = (volumes.len() > 1).then_some(Set { request: token, volumes });
}

fn can_follow(volume: &Volume, leader: &Volume) -> bool {
    volume.is_bound
        && volume.has_directory
        && volume.transfer.is_none()
        && volume.generations.check.is_none()
        && !volume.backups.is_excluded
        && (&volume.home.node, &volume.namespace) == (&leader.home.node, &leader.namespace)
}

/// The set of the backup that is due.
fn pending(volume: &Volume) -> Option<&Set> {
    let is_due = |set: &&Set| volume.transfer.is_none() && volume.backups.request.as_ref() == Some(&set.request);
    volume.backups.set.as_ref().filter(is_due)
}

/// Whether the leader's backup waits until this volume has its request.
pub fn is_awaited(volume: &Volume, leader: &Volume) -> bool {
    pending(leader).is_some_and(|set| set.volumes.contains(&volume.name) && volume.backups.set.as_ref() != Some(set))
        && can_follow(volume, leader)
}

/// Gives the volume the request of a set that waits for it. Of two that are due, the later one wins.
pub fn follow(volume: &mut Volume, cluster: &Cluster) {
    let rank = |one: &Volume| pending(one).map(|set| (one.backups.requested_at, set.request.clone()));
    let leaders = cluster.volumes.values().filter(|leader| !leader.backups.is_queued && is_awaited(volume, leader));
    if let Some(leader) = leaders.max_by_key(|leader| rank(leader)).filter(|leader| rank(leader) > rank(volume))
        && let Some(set) = pending(leader)
    {
        volume.request_backup(set.request.clone(), leader.backups.is_scheduled, leader.backups.requested_at);
        volume.backups.set = Some(set.clone());
    }
}
