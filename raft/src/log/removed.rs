//! Frees the space of purged segments, beside the writer.
//!
//! A removed file's blocks are freed when it is closed. Where the file system also discards them, the log's syncs wait
//! for that: up to 200 ms when several segments go together. So a file is first shortened in steps, with rests between.

use std::sync::Arc;

use storage::host;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::disk::DiskFile;

const STEP_BYTES: u64 = 4 << 20;
/// While more files wait, they are closed without steps, so that the space comes back as fast as it is used.
const WAITING_MAX: usize = 32;

/// The file of a purged segment.
pub(super) struct Purged {
    pub file: Arc<dyn DiskFile>,
    /// It becomes a segment again. Not every file system's count of links would tell.
    pub is_kept: bool,
}

/// Closes the files that the writer sends, until it has ended.
pub(super) async fn close(mut files: UnboundedReceiver<Purged>) {
    while let Some(Purged { file, is_kept }) = files.recv().await {
        // A read that began before the purge may still hold the file.
        while !is_kept && Arc::strong_count(&file) == 1 && files.len() <= WAITING_MAX && !files.is_closed() {
            let began = host::now();
            if !file.shorten_if_removed(STEP_BYTES) {
                break;
            }
            // A delay: the log gets the disk for half of the time.
            host::pause(host::now().saturating_duration_since(began)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, File},
        pin::pin,
    };

    use futures::poll;
    use tempfile::TempDir;
    use tokio::sync::mpsc;

    use super::*;
    use crate::disk::{Disk as _, FileSystem};

    #[tokio::test]
    async fn only_a_file_without_a_name_and_a_reader_is_shortened() {
        const BYTES: u64 = 2 * STEP_BYTES + 1;
        let dir = TempDir::new().unwrap();
        let (sender, files) = mpsc::unbounded_channel();
        let mut observers = Vec::new();
        let mut readers = Vec::new();
        for name in ["removed", "linked", "kept", "read"] {
            let path = dir.path().join(name);
            let observer = File::create(&path).unwrap();
            observer.set_len(BYTES).unwrap();
            observers.push(observer);
            let file = FileSystem.open(&path, false).unwrap();
            if name != "linked" {
                fs::remove_file(&path).unwrap();
            }
            if name == "read" {
                readers.push(file.clone());
            }
            sender.send(Purged { file, is_kept: name == "kept" }).unwrap();
        }
        // Outside of a simulation a pause blocks, so one poll does all that is queued.
        let mut closing = pin!(close(files));
        assert!(poll!(&mut closing).is_pending());
        let sizes: Vec<u64> = observers.iter().map(|file| file.metadata().unwrap().len()).collect();
        assert_eq!(sizes, [0, BYTES, BYTES, BYTES]);
        drop((sender, readers));
        closing.await;
    }
}
