//! Reads the files that the backup settings name: the passphrase, the credentials and the S3 server's CA.
//!
//! They are often on a network mount, and one that hangs must not hold up a server. A command has no time limit, since
//! its passphrase may come through a pipe from a program that asks the user.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use anyhow::{anyhow, ensure};
use cluster_config::yaml;
use parking_lot::Mutex;

const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

static IS_SERVER: AtomicBool = AtomicBool::new(false);
/// The files with a read that has exceeded its time and not returned yet.
static HUNG: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// Limits the time of all further reads of this process.
pub fn limit_reads() {
    IS_SERVER.store(true, Ordering::Relaxed);
}

/// It blocks.
pub fn read_text(file: &Path) -> anyhow::Result<String> {
    if IS_SERVER.load(Ordering::Relaxed) { read_within(file, SERVER_TIMEOUT) } else { yaml::read_text(file) }
}

/// A file that hangs costs that time and a thread only once.
fn read_within(file: &Path, timeout: Duration) -> anyhow::Result<String> {
    let no_answer = || anyhow!("{}: the file does not answer; its disk or mount may hang", file.display());
    ensure!(!HUNG.lock().contains(file), no_answer());
    let (sender, receiver) = mpsc::channel();
    let path = file.to_owned();
    thread::Builder::new().spawn(move || {
        let text = yaml::read_text(&path);
        let mut hung = HUNG.lock();
        hung.remove(&path);
        // The caller may have stopped waiting.
        let _ = sender.send(text);
    })?;
    if let Ok(text) = receiver.recv_timeout(timeout) {
        return text;
    }
    // The thread sends while it holds the lock, so an entry that is added here is removed later.
    let mut hung = HUNG.lock();
    if let Ok(text) = receiver.try_recv() {
        return text;
    }
    hung.insert(file.to_owned());
    Err(no_answer())
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[test]
    fn a_file_that_hangs_fails_at_once_until_it_answers() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("passphrase");
        assert!(Command::new("mkfifo").arg(&file).status().unwrap().success());
        for timeout in [Duration::from_millis(1), Duration::MAX] {
            let error = read_within(&file, timeout).unwrap_err().to_string();
            assert!(error.contains("does not answer"), "{error}");
        }
        fs::write(&file, "late").unwrap();
        fs::remove_file(&file).unwrap();
        fs::write(&file, "sesame").unwrap();
        while HUNG.lock().contains(&file) {
            thread::yield_now();
        }
        assert_eq!(read_within(&file, Duration::MAX).unwrap(), "sesame");
    }
}
