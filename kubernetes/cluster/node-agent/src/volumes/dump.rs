//! The directory that a pre hook writes to be copied in its volume's place, as with `pg_basebackup`.
//!
//! Without reflinks, a freeze lasts as long as reading every file that has changed. A dump does not change, so it needs
//! no freeze at any size. It becomes the top of the snapshot, so a restored pod starts on it without further steps.

use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context as _, ensure};
use kubelet::{LocalVolume, Protection};

pub struct Dump {
    pub name: String,
    version: Version,
}

/// The directory's inode and ctime.
type Version = (u64, i64, i64);

async fn version_of(volume: &LocalVolume, name: &str) -> anyhow::Result<Option<Version>> {
    Ok(volume.dump_metadata(name).await?.map(|found| (found.ino(), found.ctime(), found.ctime_nsec())))
}

impl Dump {
    /// Call it after the upload, which skips files that vanish.
    pub async fn check_is_unchanged(&self, volume: &LocalVolume) -> anyhow::Result<()> {
        let name = &self.name;
        ensure!(version_of(volume, name).await? == Some(self.version), "{name} changed while it was copied");
        Ok(())
    }
}

/// Runs the hooks once, and returns each volume's dump. `None` if the volumes are to be copied themselves: no pod asks
/// for a dump, none runs, or one runs without a pre hook that has succeeded.
pub async fn write(volumes: &[&LocalVolume]) -> anyhow::Result<Option<Vec<Dump>>> {
    let mut former = Vec::new();
    for volume in volumes {
        let Some(name) = volume.dump_name().await? else { return Ok(None) };
        former.push((version_of(volume, &name).await?, name));
    }
    let Some((first, others)) = volumes.split_first() else { return Ok(None) };
    if first.unfrozen(others, |_, _| async {}).await?.0 != Protection::Hooks {
        return Ok(None);
    }
    let mut dumps = Vec::new();
    for (volume, (before, name)) in volumes.iter().zip(former) {
        // An old dump would pass for a new copy every hour.
        let version = version_of(volume, &name).await?.filter(|now| Some(*now) != before).with_context(|| {
            format!("the pre hook must create the directory {name} anew, at the top of each of the pod's claims")
        })?;
        dumps.push(Dump { name, version });
    }
    Ok(Some(dumps))
}
