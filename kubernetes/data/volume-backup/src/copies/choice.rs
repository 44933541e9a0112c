//! Which of a volume's copies a command restores.

use anyhow::{Context as _, ensure};
use local_volume::{generation::Generation, state::Backup, task::Consistency};
use schema::time::{format, human_duration};

use super::VolumeCopy;
use local_volume::state::Volume;

/// How many seconds of a volume's data a restore gives up by itself, so that it fits the others of its pod or is
/// consistent. A much older copy may be of a database that was still empty.
const LAG_SECONDS_MAX: i64 = 3 * 3600;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chosen {
    pub repository: String,
    pub snapshot: String,
    /// In seconds since the epoch.
    pub time: i64,
    /// The size of all files.
    pub bytes: u64,
    pub may_be_inconsistent: bool,
}

impl Chosen {
    pub fn backup_of(&self, volume: &str) -> Backup {
        Backup { volume: volume.to_owned(), repository: self.repository.clone(), snapshot: self.snapshot.clone() }
    }
}

/// The copies without those of the data that was given up for `generation`, unless there are no others. The copy that
/// it was restored from stays.
pub(crate) fn of_line(copies: &[VolumeCopy], generation: &Generation) -> Vec<VolumeCopy> {
    let is_given_up = |copy: &VolumeCopy| match copy.generation {
        Some(id) => generation.replaces.contains(&id),
        None => generation.backup.is_some(),
    };
    let is_kept = |copy: &&VolumeCopy| !is_given_up(copy) || generation.backup.as_ref() == Some(&copy.snapshot);
    let line: Vec<VolumeCopy> = copies.iter().filter(is_kept).cloned().collect();
    if line.is_empty() { copies.to_vec() } else { line }
}

/// `copies` is sorted by time, and `moment` is in seconds since the epoch.
pub(crate) fn newest_at(copies: &[VolumeCopy], moment: i64) -> Option<Chosen> {
    copies.iter().rfind(|copy| copy.time.unix_timestamp() <= moment).map(chosen)
}

/// The last copy up to `moment` that is known to be consistent.
fn last_consistent(copies: &[VolumeCopy], moment: i64) -> Option<&VolumeCopy> {
    copies.iter().rfind(|copy| !copy.may_be_inconsistent && copy.time.unix_timestamp() <= moment)
}

/// The copies to choose from: none after the last consistent one, unless that is much older.
pub(crate) fn preferred(copies: &[VolumeCopy], moment: i64) -> &[VolumeCopy] {
    let Some((sound, newest)) = last_consistent(copies, moment).zip(newest_at(copies, moment)) else { return copies };
    let is_recent = newest.time - sound.time.unix_timestamp() <= LAG_SECONDS_MAX;
    if is_recent { &copies[..copies.partition_point(|copy| copy.time <= sound.time)] } else { copies }
}

pub fn chosen(copy: &VolumeCopy) -> Chosen {
    Chosen {
        repository: copy.repository.clone(),
        snapshot: copy.snapshot.clone(),
        time: copy.time.unix_timestamp(),
        bytes: copy.bytes,
        may_be_inconsistent: copy.may_be_inconsistent,
    }
}

/// The newest of `own` that was captured with a copy of each partner, all by `moment`. `None` without partners.
pub fn together(own: &[VolumeCopy], partners: &[Vec<VolumeCopy>], moment: i64) -> Option<Chosen> {
    let is_early = |copy: &&VolumeCopy| copy.moment.is_some() && copy.time.unix_timestamp() <= moment;
    let is_shared = |copy: &&VolumeCopy| {
        partners.iter().all(|copies| copies.iter().filter(is_early).any(|other| other.moment == copy.moment))
    };
    own.iter().filter(is_early).rfind(is_shared).filter(|_| !partners.is_empty()).map(chosen)
}

/// Like [`together`], but it fails if any of the volumes has a much later copy. So all of them get the same answer.
pub fn recently_together(own: &[VolumeCopy], partners: &[Vec<VolumeCopy>], moment: i64) -> anyhow::Result<Chosen> {
    let shared = together(own, partners, moment).context("they have no backups of one moment")?;
    let tag = own.iter().find(|copy| copy.snapshot == shared.snapshot).and_then(|copy| copy.moment.as_deref());
    let lag_of = |copies: &[VolumeCopy]| {
        let common = copies.iter().find(|copy| copy.moment.as_deref() == tag)?;
        Some(newest_at(copies, moment)?.time - common.time.unix_timestamp())
    };
    let lag = partners.iter().map(Vec::as_slice).chain([own]).filter_map(lag_of).max().unwrap_or(0);
    ensure!(
        lag <= LAG_SECONDS_MAX,
        "each gets its newest backup, since their last common moment is {} older (`rudder volume restore --together \
         --to TIME` goes back to it)",
        human_duration(lag)
    );
    Ok(shared)
}

/// Like [`newest_at`], but a node's clock that is behind does not hide the `last` copy, which is the [`recorded`] one.
pub fn choose(copies: &[VolumeCopy], last: Option<Chosen>, moment: i64) -> Option<Chosen> {
    let last = last.filter(|last| last.time <= moment && copies.iter().any(|copy| copy.snapshot == last.snapshot));
    last.into_iter().chain(newest_at(copies, moment)).max_by_key(|copy| copy.time)
}

/// What a volume gets if its data is gone after a restore of the cluster to `moment`.
pub fn fallback(copies: &[VolumeCopy], volume: &Volume, moment: i64) -> Option<Chosen> {
    let line = of_line(copies, &volume.pointer().to.generation);
    choose(preferred(&line, moment), recorded(volume), moment)
}

/// The last copy that the volume itself records, for a command that cannot read the repository. It may have expired.
pub fn recorded(volume: &Volume) -> Option<Chosen> {
    let repository = volume.backups.repository.clone()?;
    let last = volume.backups.last.as_ref()?;
    Some(Chosen {
        repository,
        snapshot: last.snapshot.clone(),
        time: last.moment.unwrap_or(last.time),
        bytes: last.bytes,
        may_be_inconsistent: last.doubt.is_some() || last.consistency == Consistency::None,
    })
}

/// Says that the copy may be inconsistent, or that a newer one was passed over for that, and how to get the other.
pub fn warning(copies: &[VolumeCopy], copy: &Chosen, moment: i64) -> Option<String> {
    let command = |other: &VolumeCopy| {
        let together = if other.moment.is_some() { " --together" } else { "" };
        format!("rudder volume restore CLAIM --to {}{together}", format(other.time))
    };
    if copy.may_be_inconsistent {
        let sound = last_consistent(copies, copy.time).filter(|sound| sound.snapshot != copy.snapshot);
        let cure = sound.map_or(String::new(), |sound| format!("; `{}` takes the last consistent one", command(sound)));
        return Some(format!("WARNING: this backup may be inconsistent, since its pods were writing{cure}"));
    }
    let newest = copies.iter().rfind(|other| other.time.unix_timestamp() <= moment)?;
    newest.may_be_inconsistent.then(|| {
        let command = command(newest);
        format!(
            "WARNING: a newer backup may be inconsistent, and is not used; `{command} --allow-inconsistent` takes it"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copies(all: &[(i64, &str)]) -> Vec<VolumeCopy> {
        let copy = |(seconds, moment): &(i64, &str)| VolumeCopy {
            snapshot: (*moment).into(),
            repository: String::new(),
            place: String::new(),
            time: schema::time::Time::from_unix_timestamp(*seconds).unwrap(),
            bytes: 0,
            node: None,
            generation: None,
            may_be_inconsistent: false,
            moment: (!moment.is_empty()).then(|| (*moment).into()),
        };
        all.iter().map(copy).collect()
    }

    #[test]
    fn a_consistent_copy_is_preferred_for_three_hours_and_the_other_one_is_named() {
        let limit = 10 + LAG_SECONDS_MAX;
        let mut all = copies(&[(5, "a"), (10, "sound"), (limit, "b"), (limit + 1, "c")]);
        all.iter_mut().for_each(|copy| copy.may_be_inconsistent = copy.snapshot != "sound");
        for (moment, snapshot, said) in [
            (5, "a", "this backup may be inconsistent"),
            (limit, "sound", "--allow-inconsistent"),
            (limit + 1, "c", "--to 1970-01-01T00:00:10Z"),
        ] {
            let copy = choose(preferred(&all, moment), newest_at(&all, moment), moment).unwrap();
            assert_eq!(copy.snapshot, snapshot);
            assert!(warning(&all, &copy, moment).unwrap().contains(said), "at {moment}");
        }
        assert_eq!(warning(&all, &chosen(&all[1]), 10), None);
    }

    #[test]
    fn both_volumes_give_up_a_common_moment_that_is_much_older_than_a_copy() {
        let limit = 10 + LAG_SECONDS_MAX;
        let data = copies(&[(10, "a"), (limit, ""), (limit + 1, "b")]);
        let log = copies(&[(12, "a")]);
        for (own, other) in [(&data, &log), (&log, &data)] {
            let at = |moment| recently_together(own, std::slice::from_ref(other), moment);
            assert_eq!(at(limit).unwrap().snapshot, "a");
            assert!(at(limit + 1).unwrap_err().to_string().contains("each gets its newest backup"));
            assert!(at(11).unwrap_err().to_string().contains("no backups of one moment"));
        }
    }

    #[test]
    fn both_volumes_get_the_newest_moment_that_both_have() {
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
