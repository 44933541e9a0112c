//! Names, removes and compresses the backups of a log.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use flate2::{Compression, write::GzEncoder};

use super::Rotation;

const GZIP: &str = ".gz";
pub const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A backup has the log's name, with a timestamp before the extension.
#[derive(Clone)]
pub struct Backups {
    directory: PathBuf,
    prefix: String,
    suffix: String,
    mode: u32,
    rotation: Rotation,
}

impl Backups {
    pub fn of(log: &Path, mode: u32, rotation: Rotation) -> Backups {
        Backups {
            directory: atomic_file::parent(log).to_owned(),
            prefix: format!("{}-", log.file_stem().unwrap_or_default().display()),
            suffix: log.extension().map(|extension| format!(".{}", extension.display())).unwrap_or_default(),
            mode,
            rotation,
        }
    }

    /// The path of a new backup. The time is advanced if another backup has the same millisecond.
    pub fn unused_path(&self, mut time: SystemTime) -> PathBuf {
        loop {
            let name = format!("{}{}{}", self.prefix, timestamp(time, self.rotation.is_local_time), self.suffix);
            let path = self.directory.join(name);
            if !path.exists() && !compressed_path(&path).exists() {
                return path;
            }
            time += Duration::from_millis(1);
        }
    }

    /// Removes the backups that are too old or too many. Only then does it compress the others, which needs space.
    pub fn tidy(&self, now: SystemTime) -> io::Result<()> {
        let Rotation { files, days, is_compressed, is_local_time, .. } = self.rotation;
        let age = DAY * u32::try_from(days).unwrap_or(u32::MAX);
        let oldest = now.checked_sub(age).filter(|_| days > 0).map(|time| timestamp(time, is_local_time));
        let mut kept = Vec::new();
        for (newer, (time, paths)) in self.list()?.into_iter().rev().enumerate() {
            let is_too_many = files > 0 && newer >= files;
            let is_too_old = oldest.as_ref().is_some_and(|oldest| time < *oldest);
            if is_too_many || is_too_old {
                paths.iter().try_for_each(|path| remove(path))?;
            } else {
                kept.extend(paths);
            }
        }
        if is_compressed {
            kept.retain(|path| !path.to_string_lossy().ends_with(GZIP));
            kept.iter().try_for_each(|path| self.compress(path))?;
        }
        Ok(())
    }

    /// The files by timestamp, which sorts as time does. A backup has two files if its compression was interrupted.
    fn list(&self) -> io::Result<BTreeMap<String, Vec<PathBuf>>> {
        let mut backups: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if let Some(time) = self.timestamp_in(&entry.file_name()) {
                backups.entry(time.to_owned()).or_default().push(entry.path());
            }
        }
        Ok(backups)
    }

    /// `None` if the file is not a backup of this log.
    pub fn timestamp_in<'a>(&self, name: &'a OsStr) -> Option<&'a str> {
        let name = name.to_str()?;
        let name = name.strip_suffix(GZIP).unwrap_or(name);
        name.strip_prefix(&self.prefix)?.strip_suffix(&self.suffix).filter(|time| is_timestamp(time))
    }

    /// Replaces a file with its gzipped form, which gets its final name only when it is complete.
    fn compress(&self, path: &Path) -> io::Result<()> {
        atomic_file::replace_with(&compressed_path(path), self.mode, |file| {
            let mut encoder = GzEncoder::new(file, Compression::default());
            io::copy(&mut File::open(path)?, &mut encoder)?;
            encoder.try_finish()
        })?;
        fs::remove_file(path)
    }
}

fn remove(backup: &Path) -> io::Result<()> {
    // This file exists only if the process has ended while it compressed the backup.
    let _ = fs::remove_file(atomic_file::temporary_path(&compressed_path(backup)));
    fs::remove_file(backup)
}

pub fn compressed_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(GZIP);
    name.into()
}

/// A time as the names have it: `2026-11-21T11-14-31.483`.
pub fn timestamp(time: SystemTime, is_local: bool) -> String {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let seconds = since.as_secs() as libc::time_t;
    // SAFETY: all zeros are a valid tm, and both functions write only to the one they are given.
    let tm = unsafe {
        let mut tm: libc::tm = std::mem::zeroed();
        match is_local {
            true => libc::localtime_r(&seconds, &mut tm),
            false => libc::gmtime_r(&seconds, &mut tm),
        };
        tm
    };
    format!(
        "{:04}-{:02}-{:02}T{:02}-{:02}-{:02}.{:03}",
        tm.tm_year + 1900,
        tm.tm_mon + 1,
        tm.tm_mday,
        tm.tm_hour,
        tm.tm_min,
        tm.tm_sec,
        since.subsec_millis()
    )
}

pub fn is_timestamp(text: &str) -> bool {
    let shape = b"0000-00-00T00-00-00.000";
    let fits = |(byte, shape): (u8, u8)| if shape == b'0' { byte.is_ascii_digit() } else { byte == shape };
    text.len() == shape.len() && text.bytes().zip(shape.iter().copied()).all(fits)
}
