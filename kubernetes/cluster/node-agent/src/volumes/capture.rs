//! Pins the moment of a backup, and does without the freeze where nothing has changed, or it would exceed its limit.
//!
//! After an overrun, the changes are pinned while the pods run. That *rehearsal* gives a copy, with what a pre hook has
//! written, and shows whether a freeze would fit again.

use std::time::Duration;

use api_types::{ApiObject as _, core::Pod};
use futures::future::try_join_all;
use kubelet::{LocalVolume, Protection, VolumeError};
use local_volume::task::Consistency;
use restic::Backup;
use tokio::time::Instant;

const OVERRUN: &str = "pinning the changes takes longer than the pods may be frozen; raise the pod annotation \
                       rudder.io/backup-freeze, or have pre.hook.backup.velero.io/command write a directory, as with \
                       pg_basebackup, and name that in rudder.io/backup-from";

const HOOKS: [&str; 2] = ["pre.hook.backup.velero.io/command", "post.hook.backup.velero.io/command"];

#[derive(Clone, Debug, PartialEq)]
pub struct Captured {
    pub consistency: Consistency,
    /// Why the pods were not kept as still as they have asked for.
    pub doubt: Option<String>,
}

impl Captured {
    fn new(protection: Protection, doubt: Option<String>) -> Self {
        let consistency = match protection {
            Protection::Unused => Consistency::Unused,
            Protection::Frozen => Consistency::Frozen,
            Protection::Hooks => Consistency::Hooks,
            Protection::None => Consistency::None,
        };
        Self { consistency, doubt }
    }
}

/// Whether a backup of the claim runs a hook in this pod.
pub fn has_hook(pod: &Pod, claim: &str) -> bool {
    let mut claims = pod.spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    claims.any(|own| own.claim_name == claim) && HOOKS.iter().any(|hook| pod.annotation(hook).is_some())
}

/// `Some` if no volume has changed since its first pass. All were then as they were read at the end of the last pass,
/// so a freeze would add nothing. Do not call it for pods with hooks: [`run`] would run those again.
pub async fn unchanged(volumes: &[LocalVolume], backups: &mut [Backup]) -> Option<Captured> {
    let others = Vec::from_iter(&volumes[1..]);
    let compared = volumes[0].unfrozen(&others, move |_, _| are_unchanged(backups));
    // An error is left for `run` to meet and report.
    let Ok((protection, Some(Ok(true)))) = compared.await else { return None };
    Some(Captured::new(protection.min(Protection::Frozen), None))
}

async fn are_unchanged(backups: &mut [Backup]) -> Result<bool, restic::Error> {
    for backup in backups {
        if !backup.is_unchanged().await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Captures the `backups` of `volumes` in one pause. With `rehearses` the pods are frozen only after a quick rehearsal.
pub async fn run(volumes: &[LocalVolume], backups: &mut [Backup], rehearses: bool) -> Result<Captured, VolumeError> {
    let first = &volumes[0];
    let others = Vec::from_iter(&volumes[1..]);
    if rehearses && let (captured, false) = rehearse(first, &others, backups).await? {
        return Ok(captured);
    }
    let all = &mut *backups;
    match first.paused(&others, move |limit| pin(all, limit)).await {
        Err(VolumeError::FreezeExceeded(_)) => Ok(rehearse(first, &others, backups).await?.0),
        paused => judge(paused, None),
    }
}

/// Also returns whether a freeze is worth a try.
async fn rehearse(
    first: &LocalVolume,
    others: &[&LocalVolume],
    backups: &mut [Backup],
) -> Result<(Captured, bool), VolumeError> {
    let mut left_out = None;
    let pause = first.unfrozen(others, |limit, freeze| {
        left_out = freeze;
        pin(backups, limit)
    });
    let paused = pause.await;
    let fits = match (&paused, left_out) {
        // The margin keeps a volume near the limit from overrunning every other time.
        (Ok((_, Some(Ok(took)))), Some(limit)) => *took <= limit * 3 / 4,
        _ => false,
    };
    Ok((judge(paused, left_out.map(|_| OVERRUN.to_owned()))?, fits))
}

/// The time that pinning took.
type Pinned = Result<Duration, restic::Error>;

async fn pin(backups: &mut [Backup], limit: Duration) -> Pinned {
    let start = Instant::now();
    let mut captures = Vec::new();
    for backup in backups {
        // The pause keeps the limit itself.
        captures.push(backup.capture(2 * limit));
    }
    try_join_all(captures).await.map(|_| start.elapsed())
}

/// Changes that cannot be pinned leave the first pass as the copy.
fn judge(
    paused: Result<(Protection, Option<Pinned>), VolumeError>,
    doubt: Option<String>,
) -> Result<Captured, VolumeError> {
    let cause = match paused {
        Ok((_, Some(Err(error)))) => error.to_string(),
        Ok((protection, _)) => return Ok(Captured::new(protection, doubt)),
        Err(error @ VolumeError::TooSlow(_)) => doubt.unwrap_or_else(|| error.to_string()),
        Err(error @ VolumeError::NoSpace(_)) => error.to_string(),
        Err(error) => return Err(error),
    };
    let doubt = format!("it was read while its pods were writing, and lacks what they wrote afterwards: {cause}");
    Ok(Captured::new(Protection::None, Some(doubt)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_time_or_space_leaves_a_marked_copy_and_a_failed_hook_none() {
        let unpinned = Ok((Protection::Frozen, Some(Err(restic::Error::Failed("no space".into())))));
        for paused in [unpinned, Err(VolumeError::NoSpace("/a".into())), Err(VolumeError::TooSlow(Duration::ZERO))] {
            assert!(matches!(judge(paused, None), Ok(Captured { consistency: Consistency::None, doubt: Some(_) })));
        }
        let doubt = judge(Err(VolumeError::TooSlow(Duration::ZERO)), None).unwrap().doubt.unwrap();
        assert!(doubt.contains("lacks what they wrote afterwards"), "{doubt}");
        let hook = VolumeError::Hook { pod: "db".into(), phase: "pre", cause: "exit code 1".into() };
        assert!(judge(Err(hook), None).is_err() && judge(Err(VolumeError::Interrupted), None).is_err());
    }
}
