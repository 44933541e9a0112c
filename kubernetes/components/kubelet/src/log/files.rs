//! The successive files of a log that is being rotated.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use inotify::{EventMask, EventStream, Inotify, WatchDescriptor, WatchMask};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc};

/// How many rotations a reader may fall behind without losing lines. The files keep their disk space that long.
const MAX_ROTATIONS_BEHIND: usize = 8;

/// By default Linux allows 128 inotify instances for all of root's processes together. Further readers poll.
static INSTANCES: Semaphore = Semaphore::const_new(32);
const POLL_PERIOD: Duration = Duration::from_millis(250);

/// Opens a log, which is missing for a moment during each rotation.
pub async fn open(path: &Path) -> io::Result<File> {
    for _ in 0..20 {
        match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tokio::time::sleep(Duration::from_millis(50)).await
            }
            opened => return opened,
        }
    }
    File::open(path)
}

pub struct Part {
    pub file: File,
    closed: Arc<AtomicBool>,
}

impl Part {
    /// Whether the writer has closed the file.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }
}

/// Opens each new file as it appears, also while the reader is held up by a slow client.
pub struct Tracker {
    path: PathBuf,
    events: Option<(EventStream<[u8; 1024]>, SemaphorePermit<'static>)>,
    /// The newest file, kept open so that its inode number is not reused.
    newest: File,
    unclosed: Vec<(WatchDescriptor, Arc<AtomicBool>)>,
    later: mpsc::Sender<Part>,
}

impl Tracker {
    /// Also returns the first part, and a receiver for the later ones.
    pub fn new(path: &Path, first: File) -> io::Result<(Self, Part, mpsc::Receiver<Part>)> {
        let events = INSTANCES.try_acquire().ok().and_then(|permit| {
            let events = Inotify::init().ok()?.into_event_stream([0; 1024]).ok()?;
            let directory = path.parent().unwrap_or(Path::new("."));
            events.watches().add(directory, WatchMask::CREATE | WatchMask::MOVED_TO).ok()?;
            Some((events, permit))
        });
        let (later, parts) = mpsc::channel(MAX_ROTATIONS_BEHIND);
        let mut tracker = Self { path: path.into(), events, newest: first.try_clone()?, unclosed: Vec::new(), later };
        let first = tracker.watch(first)?;
        Ok((tracker, first, parts))
    }

    fn watch(&mut self, file: File) -> io::Result<Part> {
        let closed = Arc::new(AtomicBool::new(false));
        let Some((events, _)) = &self.events else { return Ok(Part { file, closed }) };
        // The watch goes through the descriptor, since the file may have been renamed already.
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let watch = events.watches().add(path, WatchMask::MODIFY | WatchMask::CLOSE_WRITE)?;
        self.unclosed.retain(|(_, closed)| Arc::strong_count(closed) > 1);
        self.unclosed.push((watch, closed.clone()));
        Ok(Part { file, closed })
    }

    /// Notifies `changed` of each change. Returns only with an error.
    pub async fn run(mut self, changed: &Notify) -> io::Result<()> {
        loop {
            let newest = self.newest.metadata()?.ino();
            if self.later.capacity() > 0
                && fs::metadata(&self.path).is_ok_and(|found| found.ino() != newest)
                && let Ok(file) = File::open(&self.path)
                && file.metadata()?.ino() != newest
            {
                self.newest = file.try_clone()?;
                let part = self.watch(file)?;
                let _ = self.later.try_send(part);
            }
            changed.notify_one();
            let Some((events, _)) = &mut self.events else {
                // Without an inotify instance there is no event to wait for.
                tokio::time::sleep(POLL_PERIOD).await;
                continue;
            };
            let event = tokio::select! {
                event = events.next() => event.ok_or(io::ErrorKind::BrokenPipe)??,
                _ = self.later.reserve(), if self.later.capacity() == 0 => continue,
            };
            if event.mask.contains(EventMask::CLOSE_WRITE) {
                let own = self.unclosed.iter().filter(|(watch, _)| *watch == event.wd);
                own.for_each(|(_, closed)| closed.store(true, Ordering::Relaxed));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_rotation_is_found_without_inotify() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("0.log");
        fs::write(&path, "old").unwrap();
        let (mut tracker, _, mut later) = Tracker::new(&path, File::open(&path).unwrap()).unwrap();
        tracker.events = None;
        let changed = Notify::new();
        let rotate = async {
            changed.notified().await;
            fs::rename(&path, directory.path().join("0.log.1")).unwrap();
            fs::write(&path, "new").unwrap();
            io::read_to_string(later.recv().await.unwrap().file).unwrap()
        };
        tokio::select! {
            failed = tracker.run(&changed) => panic!("{failed:?}"),
            text = rotate => assert_eq!(text, "new"),
        }
    }
}
