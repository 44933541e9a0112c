//! A log file that is rotated by size, with the rules of Go's lumberjack.
//!
//! ```text
//! app.log                                the file that is written
//! app-2026-11-21T11-14-31.483.log        a backup, named after the time of its rotation
//! app-2026-11-20T09-00-00.001.log.gz     a compressed backup
//! ```
//!
//! Opening and writing block. A thread removes and compresses backups after each rotation, so that no writer waits for
//! that.

mod backups;

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::SystemTime,
};

use self::backups::Backups;

/// When a log is rotated, and which backups are kept. Zero means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rotation {
    pub megabytes: u64,
    pub files: usize,
    pub days: u64,
    pub is_compressed: bool,
    /// Whether backups are named in local time instead of UTC.
    pub is_local_time: bool,
}

/// An open log. What one call writes is never split between two files.
pub struct Log {
    path: PathBuf,
    mode: u32,
    file: File,
    size_bytes: u64,
    limit_bytes: u64,
    backups: Backups,
    /// A message asks the thread to tidy the backups. If the queue is full, a request is waiting, which is enough.
    tidy: mpsc::SyncSender<()>,
}

impl Log {
    /// Appends to the file, unless it is full already. New files and compressed backups get `mode`, less the umask.
    pub fn open(path: &Path, mode: u32, rotation: Rotation) -> io::Result<Log> {
        let file = open(path, mode)?;
        let size_bytes = file.metadata()?.len();
        let limit_bytes = if rotation.megabytes == 0 { u64::MAX } else { rotation.megabytes.saturating_mul(1 << 20) };
        let backups = Backups::of(path, mode, rotation);
        let tidy = spawn_tidier(path.to_owned(), backups.clone())?;
        let mut log = Log { path: path.to_owned(), mode, file, size_bytes, limit_bytes, backups, tidy };
        if size_bytes >= limit_bytes {
            log.rotate()?;
        }
        Ok(log)
    }

    fn rotate(&mut self) -> io::Result<()> {
        fs::rename(&self.path, self.backups.unused_path(SystemTime::now()))?;
        self.file = open(&self.path, self.mode)?;
        self.size_bytes = 0;
        let _ = self.tidy.try_send(());
        Ok(())
    }
}

impl Write for Log {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        if self.size_bytes > 0 && self.size_bytes + lines.len() as u64 > self.limit_bytes {
            self.rotate()?;
        }
        self.file.write_all(lines)?;
        self.size_bytes += lines.len() as u64;
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn open(path: &Path, mode: u32) -> io::Result<File> {
    File::options().create(true).append(true).mode(mode).open(path)
}

/// The thread ends when the sender is dropped.
fn spawn_tidier(log: PathBuf, backups: Backups) -> io::Result<mpsc::SyncSender<()>> {
    let (sender, requests) = mpsc::sync_channel(1);
    thread::Builder::new().name("log-rotation".into()).spawn(move || {
        for () in requests {
            if let Err(error) = backups.tidy(SystemTime::now()) {
                tracing::warn!(%error, log = %log.display(), "failed to remove or compress a rotated log");
            }
        }
    })?;
    Ok(sender)
}

#[cfg(test)]
mod tests;
