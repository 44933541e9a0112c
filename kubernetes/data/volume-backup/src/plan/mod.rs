//! The controller's decisions for one volume, without I/O. This file says when a backup is due.
//!
//! | file | job |
//! |---|---|
//! | `reconcile` | brings the state in line with what the disks hold |
//! | `replicas` | the failover of a replicated volume, and the place of its second copy |
//! | `transfer` | the next step of a move, a restore or a choice |

mod reconcile;
pub(crate) mod replicas;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;

use std::{sync::Arc, time::Duration};

use api_types::core::Pod;
use local_volume::{
    generation::Id,
    state::{Phase, Volume},
};

use self::{reconcile::Reconcile, transfer::Step};
use crate::{placement::Cluster, sets, survey::Facts};

/// The pause before a scheduled backup that failed is tried again, unless the interval is shorter.
const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(300);
/// How long a backup holds up those of its replicas. One whose disk hangs must not leave them all without copies.
const TURN_SECONDS: u64 = 3600;
/// A request that lies further in the future was made under a wrong date, or is read under one.
const CLOCK_SKEW_SECONDS: i64 = 60;

#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// In seconds since the epoch. It may jump.
    pub now: i64,
    /// For how long the volume has been at its [`Stage`], by a monotonic clock.
    pub waited: Duration,
}

/// The pods are deleted and evicted before the volume is written.
pub struct Plan {
    pub next: Volume,
    pub evict: Vec<Arc<Pod>>,
    /// Pods that are deleted without waiting for their node.
    pub delete: Vec<Arc<Pod>>,
}

/// Changes whenever what was known about a volume's disks may have become outdated.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stage {
    generation: Id,
    has_directory: bool,
    check: Option<String>,
    leftovers: usize,
    /// A transfer's generation, phase and number of failures.
    transfer: Option<(Id, Phase, u32)>,
}

impl Stage {
    pub fn of(volume: &Volume) -> Self {
        Self {
            generation: volume.pointer().to.generation.id,
            has_directory: volume.has_directory,
            check: volume.generations.check.as_ref().map(|check| check.id.clone()),
            leftovers: volume.generations.leftovers.len(),
            transfer: volume.transfer.as_ref().map(|one| (one.generation.id, one.phase.clone(), one.failures)),
        }
    }
}

/// `facts` must be newer than the volume's [`Stage`]. `interval` is that of the scheduled backups, and `new_id` is
/// random.
pub fn plan(
    volume: &Volume,
    cluster: &Cluster,
    facts: &Facts,
    interval: Option<Duration>,
    clock: Clock,
    new_id: Id,
) -> Plan {
    let mut plan = Plan { next: volume.clone(), evict: Vec::new(), delete: Vec::new() };
    let backups = &mut plan.next.backups;
    backups.is_excluded = cluster.excluded.contains(&volume.name);
    if backups.is_excluded && backups.is_scheduled {
        backups.request = None;
    }
    backups.is_queued &= volume.wants_copy();
    if backups.is_queued && has_turn(&cluster.group(volume), cluster, clock.now) {
        (backups.is_queued, backups.requested_at) = (false, clock.now);
    }
    let waited = clock.waited;
    match &volume.transfer {
        Some(transfer) => Step { volume, transfer, cluster, facts, waited }.take(&mut plan),
        None => Reconcile { volume, cluster, facts, waited, new_id }.apply(&mut plan),
    }
    if volume.is_replicated() {
        replicas::apply(volume, cluster, clock.now, &mut plan);
    }
    if volume.generations.check.is_some() && (!volume.is_replicated() || volume.replicas.is_confirmed()) {
        // A rollback brings back the pods of a former node, which could never start.
        let is_stranded = |pod: &&Arc<Pod>| {
            let node = pod.spec.node_name.as_str();
            !["", &plan.next.home.node].contains(&node) && !plan.next.replicas.is_current_on(node)
        };
        plan.delete.extend(cluster.users(volume).into_iter().filter(is_stranded).cloned());
    }
    let is_idle = volume.transfer.is_none() && plan.next.transfer.is_none();
    if is_idle && interval.is_some_and(|interval| is_backup_due(volume, cluster, interval, clock.now)) {
        let members = sets::members(volume, cluster);
        if members.iter().all(|member| member.backups.request.is_none()) && has_turn(&members, cluster, clock.now) {
            sets::request(&mut plan.next, &members, new_id.to_string(), true, clock.now);
            plan.next.backups.is_set_too_large = sets::is_too_large(volume, cluster);
        }
    }
    sets::follow(&mut plan.next, cluster);
    plan.next.generations.leftovers.retain(|leftover| cluster.nodes.contains_key(&leftover.node));
    plan
}

pub fn is_backup_due(volume: &Volume, cluster: &Cluster, interval: Duration, now: i64) -> bool {
    let backups = &volume.backups;
    let pause = match &backups.last {
        // The newest copy would otherwise stay damaged, or the data that was rolled back.
        _ if backups.is_outdated => Duration::ZERO,
        _ if backups.has_stalled => interval,
        _ if backups.error.is_some() => interval.min(BACKUP_RETRY_DELAY),
        Some(_) => interval,
        None => Duration::ZERO,
    };
    let age = now.saturating_sub(backups.requested_at);
    volume.is_bound
        && volume.has_directory
        && volume.generations.check.is_none()
        && !cluster.excluded.contains(&volume.name)
        && backups.request.is_none()
        && (age < -CLOCK_SKEW_SECONDS || u64::try_from(age).is_ok_and(|age| age >= pause.as_secs()))
        && cluster.working_node(&volume.home.node).is_ok()
}

/// Whether no other replica of these volumes' workloads is being copied. Such a one may be frozen at any time.
fn has_turn(own: &[&Volume], cluster: &Cluster, now: i64) -> bool {
    !cluster.volumes.values().any(|other| {
        other.wants_copy()
            && !other.backups.is_queued
            && now.abs_diff(other.backups.requested_at) < TURN_SECONDS
            && cluster.working_node(&other.home.node).is_ok()
            && own.iter().all(|volume| volume.name != other.name)
            && own.iter().any(|volume| volume.namespace == other.namespace && cluster.are_replicas(volume, other))
    })
}
