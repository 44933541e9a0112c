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

/// Like [`newest_at`], but a node's clock that is behind does not hide the `last` copy, which is the [`recorded`] one.
pub fn choose(copies: &[VolumeCopy], last: Option<Chosen>, moment: i64) -> Option<Chosen> {
    let last = last.filter(|last| last.time <= moment && copies.iter().any(|copy| copy.snapshot == last.snapshot));
    last.into_iter().chain(newest_at(copies, moment)).max_by_key(|copy| copy.time)
}

/// The last copy that the volume itself records, for a command that cannot read the repository. It may have expired.
pub fn recorded(volume: &Volume) -> Option<Chosen> {
    let (repository, last) = (volume.backups.repository.clone()?, volume.backups.last.as_ref()?);
    Some(Chosen { repository, snapshot: last.snapshot.clone(), time: last.moment.unwrap_or(last.time) })
}
