//! A log file that only its owner may read. A full file is renamed with a timestamp, and old backups are deleted.
//!
//! ```text
//!  audit.log   audit-2026-01-31T10-20-30.123.log   audit-2026-01-30T08-10-20.456.log.gz
//! ```

use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use flate2::{Compression, write::GzEncoder};
use time::{OffsetDateTime, macros::format_description};
use tokio::{
    fs::{File, OpenOptions},
    io::AsyncWriteExt,
    task::{JoinHandle, spawn_blocking},
};
use tracing::warn;

const GZIP: &str = ".gz";

/// When a log is rotated, and which backups are kept. Zero means no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rotation {
    pub megabytes: u64,
    pub files: usize,
    pub days: u64,
    pub is_compressed: bool,
}

pub struct Log {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    size: u64,
    /// Compression of the latest backup runs in the background, so that it does not block logging.
    compressing: Option<JoinHandle<io::Result<()>>>,
}

async fn open(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path).await?;
    let size = file.metadata().await?.len();
    Ok((file, size))
}

/// Replaces a file with its gzipped form, which gets its final name only when it is complete.
fn compress(path: &Path) -> io::Result<()> {
    let mut compressed = path.as_os_str().to_owned();
    compressed.push(GZIP);
    atomic_file::replace_with(compressed.as_ref(), 0o600, |file| {
        let mut encoder = GzEncoder::new(file, Compression::default());
        io::copy(&mut std::fs::File::open(path)?, &mut encoder)?;
        encoder.try_finish()
    })?;
    std::fs::remove_file(path)
}

impl Log {
    pub async fn open(path: &Path, rotation: Rotation) -> io::Result<Log> {
        let (file, size) = open(path).await?;
        Ok(Log { path: path.to_owned(), rotation, file, size, compressing: None })
    }

    /// Appends whole lines, which are never split between two files.
    pub async fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let limit = self.rotation.megabytes << 20;
        if limit > 0 && self.size > 0 && self.size + lines.len() as u64 > limit {
            self.rotate().await?;
        }
        self.file.write_all(lines).await?;
        self.file.flush().await?;
        self.size += lines.len() as u64;
        Ok(())
    }

    /// The parts of a backup's file name before and after the timestamp.
    fn backup_affixes(&self) -> (String, String) {
        let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
        let stem = text(self.path.file_stem());
        let extension = text(self.path.extension());
        (format!("{stem}-"), if extension.is_empty() { extension } else { format!(".{extension}") })
    }

    async fn rotate(&mut self) -> io::Result<()> {
        let (start, end) = self.backup_affixes();
        let format = format_description!("[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]");
        let now = OffsetDateTime::now_utc().format(&format).map_err(io::Error::other)?;
        let backup = self.path.with_file_name(format!("{start}{now}{end}"));
        tokio::fs::rename(&self.path, &backup).await?;
        (self.file, self.size) = open(&self.path).await?;
        self.wait_for_compression().await;
        self.remove_old_backups(&start, &end).await?;
        self.compressing = self.rotation.is_compressed.then(|| spawn_blocking(move || compress(&backup)));
        Ok(())
    }

    /// Waits until the latest backup is compressed.
    async fn wait_for_compression(&mut self) {
        if let Some(compressing) = self.compressing.take()
            && let Ok(Err(error)) = compressing.await
        {
            warn!(%error, log = %self.path.display(), "failed to compress a rotated log");
        }
    }

    async fn remove_old_backups(&self, start: &str, end: &str) -> io::Result<()> {
        let directory = atomic_file::parent(&self.path);
        let mut entries = tokio::fs::read_dir(directory).await?;
        let mut backups: Vec<(String, SystemTime)> = Vec::new();
        while let Some(entry) = entries.next_entry().await? {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_backup =
                name.trim_end_matches(GZIP).strip_prefix(start).and_then(|rest| rest.strip_suffix(end)).is_some_and(
                    |time| time.len() == 23 && time.bytes().all(|byte| byte.is_ascii_digit() || b"-T.".contains(&byte)),
                );
            if is_backup {
                backups.push((name, entry.metadata().await?.modified()?));
            }
        }
        // The names contain timestamps, so this sorts the newest first.
        backups.sort_by(|(a, _), (b, _)| b.cmp(a));
        let age = Duration::from_secs(self.rotation.days * 86_400);
        for (at, (name, written)) in backups.iter().enumerate() {
            let is_too_many = self.rotation.files > 0 && at >= self.rotation.files;
            let is_too_old = self.rotation.days > 0 && written.elapsed().is_ok_and(|elapsed| elapsed > age);
            if is_too_many || is_too_old {
                tokio::fs::remove_file(directory.join(name)).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_rotated_log_is_compressed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        let line = vec![b'a'; 700 << 10];
        let rotation = Rotation { megabytes: 1, is_compressed: true, ..Rotation::default() };
        let mut log = Log::open(&path, rotation).await.unwrap();
        log.write(&line).await.unwrap();
        log.write(&line).await.unwrap();
        log.wait_for_compression().await;
        let files = std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
        let [backup] = &files.filter(|file| *file != path).collect::<Vec<PathBuf>>()[..] else {
            panic!("expected one backup")
        };
        assert!(backup.to_str().unwrap().ends_with(".log.gz"));
        let unpacked = io::read_to_string(flate2::read::GzDecoder::new(std::fs::File::open(backup).unwrap()));
        assert_eq!(unpacked.unwrap().as_bytes(), line);
    }

    #[tokio::test]
    async fn a_full_log_is_rotated_and_the_oldest_backup_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let rotation = Rotation { megabytes: 1, files: 2, ..Rotation::default() };
        let mut log = Log::open(&directory.path().join("audit.log"), rotation).await.unwrap();
        for _ in 0..5 {
            log.write(&vec![b'a'; 700 << 10]).await.unwrap();
            // Backup names have millisecond resolution and must differ.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let mut names: Vec<String> = std::fs::read_dir(directory.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names.len(), 3, "{names:?}");
        assert!(names[0].starts_with("audit-20") && names[0].ends_with(".log") && names[2] == "audit.log");
    }
}
