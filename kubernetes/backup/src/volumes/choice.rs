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
    copies.iter().rfind(|copy| copy.time.unix_timestamp() <= moment).map(chosen)
}

fn chosen(copy: &VolumeCopy) -> Chosen {
    Chosen { repository: copy.repository.clone(), snapshot: copy.snapshot.clone(), time: copy.time.unix_timestamp() }
}

/// The newest of `own` that was captured with a copy of each partner, all by `moment`. `None` without partners.
pub fn together(own: &[VolumeCopy], partners: &[Vec<VolumeCopy>], moment: i64) -> Option<Chosen> {
    let is_early = |copy: &&VolumeCopy| copy.moment.is_some() && copy.time.unix_timestamp() <= moment;
    let is_shared = |copy: &&VolumeCopy| {
        partners.iter().all(|copies| copies.iter().filter(is_early).any(|other| other.moment == copy.moment))
    };
    own.iter().filter(is_early).rfind(is_shared).filter(|_| !partners.is_empty()).map(chosen)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_volumes_get_the_newest_moment_that_both_have() {
        let copies = |all: &[(i64, &str)]| -> Vec<VolumeCopy> {
            let copy = |(seconds, moment): &(i64, &str)| VolumeCopy {
                snapshot: (*moment).into(),
                repository: String::new(),
                place: String::new(),
                time: schema::time::Time::from_unix_timestamp(*seconds).unwrap(),
                bytes: 0,
                node: None,
                moment: (!moment.is_empty()).then(|| (*moment).into()),
            };
            all.iter().map(copy).collect()
        };
        let data = copies(&[(5, ""), (10, "a"), (20, "b"), (30, "c"), (40, "")]);
        let log = copies(&[(5, ""), (10, "a"), (21, "b"), (40, "")]);
        for (moment, expected) in [(9, None), (20, Some("a")), (21, Some("b")), (99, Some("b"))] {
            for (own, other) in [(&data, &log), (&log, &data)] {
                let found = together(own, std::slice::from_ref(other), moment);
                assert_eq!(found.as_ref().map(|copy| copy.snapshot.as_str()), expected, "at {moment}");
            }
        }
    }
}
