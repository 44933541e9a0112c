//! The access log: a line of JSON for each request. A thread of its own writes it, so a slow disk costs only lines.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    net::{IpAddr, SocketAddr},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::Serialize;

use crate::config::Source;

/// A file that would grow beyond this replaces the one with the suffix `.1`.
const MAX_FILE: u64 = 50 << 20;
/// Lines that find this much waiting are lost.
const MAX_WAITING: usize = 4 << 20;
const BATCH_TIME: Duration = Duration::from_millis(50);

/// It has no query, since those often carry tokens.
#[derive(Serialize)]
pub struct Line<'a> {
    pub time: String,
    pub client: IpAddr,
    pub port: u16,
    pub host: Option<&'a str>,
    pub method: Option<&'a str>,
    pub path: Option<&'a str>,
    pub protocol: &'static str,
    pub status: u16,
    pub bytes: u64,
    pub seconds: f64,
    pub route: Option<&'a Source>,
    pub endpoint: Option<SocketAddr>,
    pub user_agent: Option<&'a str>,
}

pub struct AccessLog {
    /// Whether requests are logged unless their route says otherwise.
    pub is_default: AtomicBool,
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    /// The waiting lines. It is `Some` while a writer runs.
    waiting: Mutex<Option<Vec<u8>>>,
    lost: AtomicU64,
}

impl AccessLog {
    pub fn new(path: PathBuf) -> Self {
        let shared = Shared { path, waiting: Mutex::default(), lost: AtomicU64::new(0) };
        Self { is_default: AtomicBool::new(false), shared: Arc::new(shared) }
    }

    pub fn write(&self, line: &impl Serialize) {
        let Ok(line) = serde_json::to_vec(line) else { return };
        let mut waiting = self.shared.waiting.lock();
        if waiting.is_none() {
            let shared = self.shared.clone();
            *waiting = std::thread::Builder::new().spawn(move || shared.write_all()).ok().map(|_| Vec::new());
        }
        match waiting.as_mut().filter(|lines| lines.len() < MAX_WAITING) {
            Some(lines) => lines.extend(line.iter().chain(b"\n")),
            None => drop(self.shared.lost.fetch_add(1, Relaxed)),
        }
    }

    pub fn lost_lines(&self) -> u64 {
        self.shared.lost.load(Relaxed)
    }
}

impl Shared {
    /// Returns when no line waits.
    fn write_all(&self) {
        loop {
            let mut waiting = self.waiting.lock();
            let Some(lines) = waiting.take().filter(|lines| !lines.is_empty()) else { return };
            *waiting = Some(Vec::new());
            drop(waiting);
            if append(&self.path, &lines, MAX_FILE).is_err() {
                self.lost.fetch_add(lines.iter().filter(|byte| **byte == b'\n').count() as u64, Relaxed);
            }
            // Waiting for time instead of the next line makes one write of many lines.
            std::thread::sleep(BATCH_TIME);
        }
    }
}

/// Opens the file each time, since an operator or a draining predecessor may have moved it.
fn append(path: &Path, lines: &[u8], max_size: u64) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|file| file.len() + lines.len() as u64 > max_size) {
        fs::rename(path, path.with_extension("log.1"))?;
    }
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)?.write_all(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_lines_are_kept_in_two_files() {
        let directory = tempfile::tempdir().unwrap();
        (1..=7).for_each(|n| append(&directory.path().join("access.log"), format!("{n}\n").as_bytes(), 6).unwrap());
        let files = ["access.log.1", "access.log"].map(|name| fs::read_to_string(directory.path().join(name)).unwrap());
        assert_eq!(files, ["4\n5\n6\n", "7\n"]);
    }

    #[test]
    fn a_hung_disk_loses_lines_and_blocks_nobody() {
        let log = AccessLog::new(PathBuf::new());
        // This is the state while the writer is within a write.
        *log.shared.waiting.lock() = Some(Vec::new());
        (0..6).for_each(|_| log.write(&"x".repeat(MAX_WAITING / 4)));
        assert_eq!(log.lost_lines(), 2);
    }
}
