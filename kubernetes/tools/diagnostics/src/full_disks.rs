//! The findings about disks that `rudder status` and `rudder doctor` share. They need no running `rudder`.

use std::io;

use cluster_config::data_dir::DataDir;
use kubelet::inspect::{ClaimDisks, disk};

use crate::findings::{Finding, size};

/// With less than this free, the store may be unable to start.
const FULL_BYTES: i64 = 16 << 20;
const CLAIM_CURE: &str = "free space on that disk or enlarge it, or raise the claim's request with `kubectl edit pvc` \
                          (its class needs `allowVolumeExpansion: true`). \
                          Pods that wait for the claim then start by themselves";

/// Names each short disk of volumes, with its claims.
pub fn of_claims(disks: &io::Result<ClaimDisks>) -> Vec<Finding> {
    match disks {
        Ok(disks) => disks.shortages.iter().map(|message| Finding::error(message, CLAIM_CURE)).collect(),
        Err(error) => vec![Finding::warning(format!("the claims' disks are not known: {error}"), "delete that file")],
    }
}

/// Names the disk of the data directory or of the store, if it is full.
pub fn of_data_dir(data_dir: &DataDir) -> Option<Finding> {
    [data_dir.path().to_owned(), data_dir.store()].into_iter().find_map(|path| {
        let found = disk(&path).ok()?;
        let lacks_inodes = found.inodes > 0 && found.inodes_free == 0;
        let free = if lacks_inodes { "no inodes".to_owned() } else { size(found.available) };
        (lacks_inodes || found.available < FULL_BYTES).then(|| {
            Finding::error(
                format!("the disk of {} is full: it has {free} free, and rudder needs room to run", path.display()),
                "free space on that disk or enlarge it, but leave the store's files alone. The service keeps trying \
                 to start, unless it was stopped",
            )
        })
    })
}
