//! Keeps a burst of writes from pushing the older backups out of the size limit.
//!
//! The log can only be removed from the start of a chain. So a member ends its chain when the log grows fast, and the
//! chains that hold nothing but the burst are removed before anything older:
//!
//! ```text
//! chain 1: six days, and the burst's start | chain 2: ten minutes | chain 3: ten minutes | chain 4: current
//!                                            removed first          removed next
//! ```

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    BackupError, Time, age,
    archive::{CHAIN_MANIFEST, bases, chains, segment_manifests},
    base::MANIFEST,
    manifest::{BaseManifest, ChainManifest, SegmentManifest, read_json},
    retention,
    room::{self, Room},
};

/// The `reason` of a chain that follows one which was ended for the size of its log.
pub const REASON: &str = "the log grew fast, and is kept in parts that can be removed before older backups";

/// A chain that took this fraction of the time between full backups to fill, or more, is a busy cluster's ordinary log.
const ORDINARY_DIVISOR: u32 = 12;

/// Like [`room::prune`], for a member that takes a full backup every `interval`.
pub fn prune(
    dir: &Path,
    member_dir: &Path,
    keep: usize,
    current: u64,
    interval: Duration,
) -> Result<Option<Room>, BackupError> {
    let chains = chains(member_dir)?;
    // The full backups that such chains begin with do not take the place of the regular ones.
    let mut extra = chains.iter().skip(1).filter(|(_, chain)| burst_began(chain).is_some()).count();
    let by_age = age::to_keep(member_dir, keep, Some(interval))?;
    retention::prune(member_dir, by_age.max(keep + extra), current)?;
    // Where the log always grows fast, the backups from before must not stay for ever.
    let retained = interval.saturating_mul(keep as u32 + 1);
    if oldest_base(member_dir)?.is_some_and(|oldest| between(oldest, Time::now()) < retained) {
        for chain in removable(member_dir, interval / ORDINARY_DIVISOR)? {
            if !Room::measure(dir, member_dir)?.is_some_and(|room| room.is_tight()) {
                break;
            }
            retention::remove_chain(&chain)?;
            extra = extra.saturating_sub(1);
            // This removes the shared files of a full backup from an earlier release.
            retention::prune(member_dir, by_age.max(keep + extra), current)?;
        }
    }
    room::prune(dir, member_dir, by_age.max(keep + extra), current)
}

/// The chains of bursts that lasted less than `duration`, and that a later full backup follows. Those that cover the
/// fewest hours come first, and among them the oldest.
fn removable(member_dir: &Path, duration: Duration) -> Result<Vec<PathBuf>, BackupError> {
    let mut found = Vec::new();
    let mut is_followed = false;
    for (number, chain) in chains(member_dir)?.into_iter().rev() {
        let has_base = !bases(&chain)?.is_empty();
        if is_followed
            && let Some(began) = burst_began(&chain)
            && let Some((_, last)) = segment_manifests(&chain)?.pop()
            && let Ok(Some(last)) = read_json::<SegmentManifest>(&last)
            && between(began, last.last_time) < duration
        {
            found.push((between(began, last.last_time).as_secs() / 3600, number, chain));
        }
        is_followed |= has_base;
    }
    found.sort();
    Ok(found.into_iter().map(|(_, _, chain)| chain).collect())
}

/// When a chain began, if that was for [`REASON`]. One whose manifest cannot be read gets no special treatment.
fn burst_began(chain: &Path) -> Option<Time> {
    let manifest = read_json::<ChainManifest>(&chain.join(CHAIN_MANIFEST)).ok()??;
    (manifest.reason == REASON).then_some(manifest.began)
}

fn oldest_base(member_dir: &Path) -> Result<Option<Time>, BackupError> {
    for (_, chain) in chains(member_dir)? {
        for (_, base) in bases(&chain)? {
            if let Ok(Some(manifest)) = read_json::<BaseManifest>(&base.join(MANIFEST)) {
                return Ok(Some(manifest.time));
            }
        }
    }
    Ok(None)
}

fn between(earlier: Time, later: Time) -> Duration {
    Duration::from_millis(later.unix_ms.saturating_sub(earlier.unix_ms).max(0) as u64)
}
