//! Which of a volume's copies a command restores.

use super::{copies::VolumeCopy, state::Volume};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub repository: String,
    pub snapshot: String,
    /// In seconds since the epoch.
    pub time: i64,
}

/// `copies` is sorted by time, and `moment` is in seconds since the epoch.
pub fn newest_at(copies: &[VolumeCopy], moment: i64) -> Option<Chosen> {
    let copy = copies.iter().rfind(|copy| copy.time.unix_timestamp() <= moment)?;
    Some(Chosen {
        repository: copy.repository.clone(),
        snapshot: copy.snapshot.clone(),
        time: copy.time.unix_timestamp(),
    })
}

/// The last copy that the volume itself records, for a command that cannot read the repository. It may have expired.
pub fn recorded(volume: &Volume) -> Option<Chosen> {
    let (repository, last) = (volume.backups.repository.clone()?, volume.backups.last.as_ref()?);
    Some(Chosen { repository, snapshot: last.snapshot.clone(), time: last.time })
}
