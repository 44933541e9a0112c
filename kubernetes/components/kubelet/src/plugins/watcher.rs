//! Watches `plugins_registry` and its subdirectories for sockets.

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

use std::{
    collections::HashMap,
    fs, io,
    os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use inotify::{EventStream, Inotify, WatchMask};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::registration::{Handlers, follow};

/// How often the directory is read without an inotify event.
const RESCAN: Duration = Duration::from_secs(60);
/// The period instead, if inotify is not available.
const POLL: Duration = Duration::from_secs(1);
const SELINUX_LABEL: &[u8] = b"system_u:object_r:container_file_t:s0";

/// The inode and modification time. They tell a socket from a new one at the same path.
type Identity = (u64, i64, i64);
type Events = EventStream<[u8; 1024]>;

/// Registers and deregisters plugins until the caller drops the future.
pub async fn run(root_dir: &Path, handlers: Handlers) {
    let directory = root_dir.join("plugins_registry");
    let handlers = &handlers;
    let events = Inotify::init().and_then(|inotify| inotify.into_event_stream([0; 1024]));
    let mut events = events.inspect_err(|error| warn!(%error, "no inotify: polling for plugins instead")).ok();
    let mut followed: HashMap<PathBuf, (Identity, CancellationToken)> = HashMap::new();
    let mut tasks = FuturesUnordered::new();
    let mut is_first = true;
    loop {
        // Plugins mount both directories as hostPaths that must exist.
        for directory in [&directory, &root_dir.join("plugins")] {
            if (is_first || !directory.exists())
                && let Err(error) = prepare(directory)
            {
                warn!(%error, directory = %directory.display(), "cannot prepare a directory for plugins");
            }
        }
        is_first = false;
        let (sockets, all_watched) = scan(&directory, events.as_ref());
        for (path, (identity, removed)) in &followed {
            if sockets.get(path) != Some(identity) {
                removed.cancel();
            }
        }
        // A socket that replaces another waits until the old one's task has ended.
        for (path, identity) in sockets {
            followed.entry(path.clone()).or_insert_with(|| {
                let removed = CancellationToken::new();
                tasks.push(task(path, handlers, removed.clone()));
                (identity, removed)
            });
        }
        tokio::select! {
            Some(path) = tasks.next() => drop(followed.remove(&path)),
            Some(Ok(_)) = async { events.as_mut()?.next().await } => {}
            () = tokio::time::sleep(if all_watched { RESCAN } else { POLL }) => {}
        }
    }
}

/// Creates the directory. With SELinux, only its label lets unprivileged plugins put their sockets there.
fn prepare(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
    if Path::new("/sys/fs/selinux/enforce").exists() {
        rustix::fs::setxattr(directory, "security.selinux", SELINUX_LABEL, rustix::fs::XattrFlags::empty())?;
    }
    Ok(())
}

async fn task(socket: PathBuf, handlers: &Handlers, removed: CancellationToken) -> PathBuf {
    follow(&socket, handlers, removed).await;
    socket
}

/// The sockets below `root`, and whether every directory has a watch. As upstream, names that begin with a dot are
/// skipped.
fn scan(root: &Path, events: Option<&Events>) -> (HashMap<PathBuf, Identity>, bool) {
    let mut sockets = HashMap::new();
    let mut all_watched = true;
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        // The watch starts before the read, so that no change is missed.
        let mask = WatchMask::CREATE | WatchMask::DELETE | WatchMask::MOVE | WatchMask::DELETE_SELF;
        all_watched &= events.is_some_and(|events| events.watches().add(&directory, mask).is_ok());
        let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            } else if let Ok(found) = fs::metadata(entry.path())
                && found.file_type().is_socket()
            {
                sockets.insert(entry.path(), (found.ino(), found.mtime(), found.mtime_nsec()));
            }
        }
    }
    (sockets, all_watched)
}
