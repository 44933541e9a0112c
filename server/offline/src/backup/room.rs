//! The size limit of a backup directory. The file `max-bytes` in it holds a number of bytes, which applies to each
//! member's folder. Full backups leave a reserve on their file system, and with a limit the log does too.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd as _,
    path::Path,
};

use super::{
    At as _, BackupError,
    archive::{bases, chains, segments},
    manifest::write_file,
    retention,
};

const LIMIT_FILE: &str = "max-bytes";
/// The reserve is 5 % of the file system, where a kubelet begins to evict pods, and a margin of at most this.
const MARGIN_BYTES: u64 = 256 << 20;
/// On a large disk 5 % is ample room, and no reason to stop the backups and remove the older ones.
const RESERVE_MAX_BYTES: u64 = 2 << 30;
/// What the headroom leaves free, for the store's own writes.
const FREE_MIN_BYTES: i64 = 16 << 20;
/// With two full backups, a restore survives damage in one.
const KEPT_MIN: usize = 2;
const SEGMENT_MIN_BYTES: u64 = 256 << 10;

/// Sets the limit. A running member follows it from its next write on.
pub fn set_limit(dir: &Path, bytes: u64) -> Result<(), BackupError> {
    match limit(dir) {
        Ok(Some(found)) if found == bytes => Ok(()),
        _ => write_file(&dir.join(LIMIT_FILE), format!("{bytes}\n").as_bytes()),
    }
}

fn limit(dir: &Path) -> Result<Option<u64>, BackupError> {
    let path = dir.join(LIMIT_FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.at(&path)?,
    };
    let bytes = text.trim_start_matches('\u{feff}').trim().parse();
    bytes.map(Some).map_err(|_| BackupError::Refused(format!("{}: this is not a number of bytes", path.display())))
}

/// How much a member's backups take, and may take.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    limit: u64,
    used: u64,
    /// The bytes that may be written now: those beyond the file system's reserve, or what it has of the headroom.
    spare: i64,
    /// What the backups may add even within the reserve, so that they go on when another program has filled the disk.
    headroom: i64,
    /// Bytes of the segments that began after the newest full backup.
    new_log: u64,
}

impl Room {
    /// None if the directory has no limit.
    pub fn measure(dir: &Path, member_dir: &Path) -> Result<Option<Room>, BackupError> {
        let Some(limit) = limit(dir)? else { return Ok(None) };
        let mut new_log = 0;
        if member_dir.exists()
            && let Some((_, chain)) = chains(member_dir)?.pop()
        {
            let base = bases(&chain)?.pop().map_or(0, |(index, _)| index);
            new_log = segments(&chain)?.iter().filter(|(first, _)| *first > base).map(|(_, path)| size(path)).sum();
        }
        let (_, reserve) = free_and_reserve(dir).at(dir)?;
        Ok(Some(Room::new(limit, size(member_dir), new_log, spare(dir).at(dir)?, reserve)))
    }

    fn new(limit: u64, used: u64, new_log: u64, beyond_reserve: i64, reserve: i64) -> Room {
        let headroom = reserve / 8 - new_log as i64;
        let usable = beyond_reserve + reserve - FREE_MIN_BYTES;
        Room { limit, used, spare: beyond_reserve.max(headroom.min(usable)), headroom, new_log }
    }

    /// The limit, or less on a disk that is nearly full.
    fn budget(&self) -> u64 {
        self.limit.min(self.used.saturating_add_signed(self.spare.max(self.headroom)))
    }

    /// Old backups are removed from here on, so that the log finds room meanwhile.
    pub(super) fn is_tight(&self) -> bool {
        self.used > self.budget() / 4 * 3
    }

    /// Whether a full backup is due before its time. Only a full backup lets the log before it be removed.
    pub fn needs_base(&self) -> bool {
        self.new_log > self.budget() / 4 || (self.is_tight() && self.new_log > 0)
    }

    /// Whether the log since the newest full backup is large enough to end its chain ([`super::burst`]).
    pub fn has_burst(&self) -> bool {
        self.new_log > self.budget() / 8
    }

    pub fn needs_attention(&self) -> bool {
        self.is_tight() || self.needs_base()
    }

    /// The log is removed in whole segments, so they must be small next to the limit.
    pub fn segment_bytes(&self) -> u64 {
        (self.budget() / 16).max(SEGMENT_MIN_BYTES)
    }

    /// Whether so much log does not fit, and may not fit after old backups are removed either.
    pub fn is_outrun_by(&self, bytes: u64) -> bool {
        bytes > self.limit / 4 && self.used + bytes > self.limit
    }

    /// # Errors
    /// If so many more bytes of log do not fit.
    pub fn admit_log(&self, bytes: u64) -> Result<(), BackupError> {
        check_spare(self.spare, bytes)?;
        if bytes > 0 && self.used + bytes > self.limit {
            return Err(BackupError::Refused(format!("the backups have reached their limit of {} bytes", self.limit)));
        }
        Ok(())
    }

    /// A full backup may exceed the limit until the one that it replaces is removed.
    ///
    /// # Errors
    /// If the full backup of a store of this size does not fit.
    pub fn admit_base(&self, bytes: u64) -> Result<(), BackupError> {
        if bytes > self.limit / 2 {
            return Err(BackupError::Refused(format!(
                "the backups' limit of {} bytes must be at least twice the store's size of {bytes}",
                self.limit
            )));
        }
        check_spare(self.spare, bytes)
    }
}

/// For a copy into a directory that may have no limit.
///
/// # Errors
/// If so many more bytes would use the reserve of the file system.
pub(crate) fn check_reserve(dir: &Path, bytes: u64) -> Result<(), BackupError> {
    check_spare(spare(dir).at(dir)?, bytes)
}

/// For a full backup in a directory without a limit. If it does not fit, the oldest ones make room, down to two.
/// Otherwise no full backup would ever be taken again, and the log after the last one would fill the disk.
///
/// # Errors
/// If it still does not fit.
pub fn make_room(member_dir: &Path, bytes: u64, current: u64) -> Result<(), BackupError> {
    prune_until(member_dir, current, || check_reserve(member_dir, bytes))
}

pub(super) fn prune_until(
    member_dir: &Path,
    current: u64,
    fits: impl Fn() -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    for keep in (KEPT_MIN..count_bases(member_dir)?).rev() {
        if !matches!(fits(), Err(BackupError::Refused(_))) {
            break;
        }
        retention::prune(member_dir, keep, current)?;
    }
    fits()
}

fn count_bases(member_dir: &Path) -> Result<usize, BackupError> {
    chains(member_dir)?.iter().map(|(_, chain)| Ok(bases(chain)?.len())).sum()
}

fn check_spare(spare: i64, bytes: u64) -> Result<(), BackupError> {
    match bytes == 0 || bytes as i64 <= spare {
        true => Ok(()),
        false => Err(BackupError::Refused("the disk is nearly full, and backups leave the rest to others".into())),
    }
}

/// Keeps the newest `keep` full backups, or fewer if the room is tight, but at least one. Returns the room afterwards.
pub fn prune(dir: &Path, member_dir: &Path, keep: usize, current: u64) -> Result<Option<Room>, BackupError> {
    retention::prune(member_dir, keep, current)?;
    let mut count = count_bases(member_dir)?;
    loop {
        match Room::measure(dir, member_dir)? {
            Some(room) if room.is_tight() && count > 1 => count -= 1,
            room => return Ok(room),
        }
        retention::prune(member_dir, count, current)?;
    }
}

/// The bytes of all files in `path`. What is removed meanwhile counts as empty.
pub fn size(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => {
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| size(&entry.path())).sum()
        }
        found => found.map_or(0, |found| found.len()),
    }
}

/// Free bytes of the file system beyond its reserve; negative if the reserve is in use.
fn spare(dir: &Path) -> io::Result<i64> {
    free_and_reserve(dir).map(|(free, reserve)| free - reserve)
}

fn free_and_reserve(dir: &Path) -> io::Result<(i64, i64)> {
    let file = File::open(dir)?;
    // SAFETY: the descriptor is open as long as `file` is, and the struct is plain numbers that the call fills in.
    let (result, stat) = unsafe {
        let mut stat: libc::statvfs = std::mem::zeroed();
        (libc::fstatvfs(file.as_raw_fd(), &mut stat), stat)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    // Some network file systems report no size.
    if stat.f_blocks == 0 {
        return Ok((i64::MAX, 0));
    }
    let free = i64::try_from(stat.f_bavail.saturating_mul(stat.f_frsize)).unwrap_or(i64::MAX);
    Ok((free, reserve(stat.f_blocks.saturating_mul(stat.f_frsize)) as i64))
}

fn reserve(disk_bytes: u64) -> u64 {
    let twentieth = disk_bytes / 20;
    (twentieth + twentieth.min(MARGIN_BYTES)).min(RESERVE_MAX_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_go_on_within_a_reserve_that_another_program_has_taken() {
        let reserve = reserve(20 << 30) as i64;
        let room = |free: i64, new_log: u64| Room::new(4 << 30, 200 << 20, new_log, free - reserve, reserve);
        let short = room(900 << 20, 0);
        assert!(short.admit_log(1 << 20).is_ok());
        assert!(short.admit_base(50 << 20).is_ok());
        assert!(!short.needs_attention());
        assert!(short.admit_base(161 << 20).is_err());
        assert!(room(900 << 20, 160 << 20).admit_log(1).is_err());
        let full = room(FREE_MIN_BYTES, 0);
        assert!(full.admit_log(1).is_err());
        assert!(!full.is_tight());
    }

    #[test]
    fn a_nearly_full_disk_counts_before_the_limit() {
        let room = Room { limit: 1000, used: 100, spare: 20, headroom: 0, new_log: 0 };
        assert!(room.admit_log(20).is_ok() && room.is_tight());
        assert!(room.admit_log(21).unwrap_err().to_string().contains("nearly full"));
        assert!(room.admit_base(21).is_err());
        let room = Room { spare: 1 << 40, ..room };
        assert!(room.admit_log(900).is_ok() && !room.needs_attention());
        assert!(room.admit_log(901).unwrap_err().to_string().contains("limit of 1000"));
        assert!(room.admit_base(501).unwrap_err().to_string().contains("twice"));
    }
}
