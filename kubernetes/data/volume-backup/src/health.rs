//! Whether a volume is "ok", without I/O: it has a working node and a recent copy, and no damage is known.

use std::time::Duration;

use schema::time::human_duration;

use crate::placement::{Cluster, Refusal};
use local_volume::state::{LastCopy, Volume};

/// A copy is old after two intervals and this time, which lets a short interval have a long backup.
const GRACE: Duration = Duration::from_secs(600);
/// What counts as the interval where no copies are scheduled.
const USUAL_INTERVAL: Duration = Duration::from_secs(3600);

/// Why a volume is not "ok".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Concern<'a> {
    #[error("a move or restore is under way")]
    Transfer,
    #[error("recovering: {0}")]
    Unconfirmed(String),
    #[error("waiting: {0}")]
    Waiting(String),
    #[error("degraded: {0}")]
    Degraded(String),
    #[error("not bound")]
    NotBound,
    #[error("{0}")]
    Node(Refusal),
    #[error("the last backup failed: {0}")]
    Failed(&'a str),
    #[error("damaged until the next backup: {0}")]
    Damaged(&'a str),
    #[error("its backups could not be verified, and wait for another attempt")]
    Unverified,
    #[error("a backup waits until no other replica is being backed up")]
    Queued,
    #[error("a backup is due")]
    Due,
    #[error("node {0} has yet to retire a former generation")]
    Leftover(&'a str),
    #[error("the last move or restore was abandoned: {0}")]
    Abandoned(&'a str),
    #[error("excluded from scheduled backups")]
    Excluded,
    #[error("it has no backup")]
    NoCopy,
    #[error("the last backup is {} old", human_duration(*.0))]
    Old(i64),
    #[error("the last backup may be inconsistent: {0}")]
    Inconsistent(&'a str),
    #[error("the last restore left files incomplete: {0}")]
    Incomplete(&'a str),
}

/// Returns the copy that makes the volume "ok". `interval` is that of the scheduled backups, and `now` is in seconds
/// since the epoch.
pub fn check<'a>(
    volume: &'a Volume,
    cluster: &Cluster,
    interval: Option<Duration>,
    now: i64,
) -> Result<&'a LastCopy, Concern<'a>> {
    let backups = &volume.backups;
    let refuse = |concern: Option<Concern<'a>>| concern.map_or(Ok(()), Err);
    refuse(volume.transfer.as_ref().map(|_| Concern::Transfer))?;
    refuse(volume.generations.check.as_ref().and_then(|_| volume.hold()).map(Concern::Unconfirmed))?;
    refuse(volume.obstacle(|node| cluster.working_node(node).is_ok()).map(Concern::Waiting))?;
    refuse((!volume.is_bound).then_some(Concern::NotBound))?;
    cluster.working_node(&volume.home.node).map_err(Concern::Node)?;
    refuse(volume.degradation(|node| cluster.working_node(node).is_ok()).map(Concern::Degraded))?;
    refuse(backups.error.as_deref().filter(|_| !(backups.is_excluded && backups.is_scheduled)).map(Concern::Failed))?;
    refuse(backups.read_back.damage.as_deref().map(Concern::Damaged))?;
    refuse(backups.is_queued.then_some(Concern::Queued))?;
    refuse(backups.request.as_ref().map(|_| Concern::Due))?;
    refuse(backups.read_back.is_requested.then_some(Concern::Unverified))?;
    refuse(volume.generations.leftovers.first().map(|leftover| Concern::Leftover(&leftover.node)))?;
    refuse(volume.failure.as_deref().map(Concern::Abandoned))?;
    refuse(backups.is_excluded.then_some(Concern::Excluded))?;
    let last = backups.last.as_ref().ok_or(Concern::NoCopy)?;
    refuse(last.doubt.as_deref().map(Concern::Inconsistent))?;
    refuse(backups.incomplete.as_deref().map(Concern::Incomplete))?;
    let age = now.saturating_sub(last.time);
    if is_recent(age, interval.unwrap_or(USUAL_INTERVAL)) { Ok(last) } else { Err(Concern::Old(age)) }
}

pub fn is_recent(age_seconds: i64, interval: Duration) -> bool {
    age_seconds.unsigned_abs() <= interval.saturating_mul(2).saturating_add(GRACE).as_secs()
}
