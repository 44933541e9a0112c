//! Log rotation. The file names are upstream's: `0.log.20060102-150405`, with `.gz` for all but the newest.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use api_types::ApiObject as _;
use flate2::{Compression, write::GzEncoder};
use host::task::SpawnInSet as _;

use time::{OffsetDateTime, macros::format_description};
use tokio::{
    sync::Semaphore,
    task::{AbortHandle, JoinSet},
};
use tracing::{debug, warn};

use crate::{host::Host, paths::log_directory, runtime::cri, spec};

/// One log is compressed at a time.
static ARCHIVING: Semaphore = Semaphore::const_new(1);

/// The rotations in progress, by container id. They do not wait for each other: containerd does not reopen the log of
/// a container whose attached client does not read.
#[derive(Default)]
struct Rotations {
    tasks: JoinSet<()>,
    running: HashMap<String, AbortHandle>,
}

impl Rotations {
    /// Does nothing while the container's last rotation goes on.
    fn start(&mut self, id: String, rotation: impl Future<Output = ()> + Send + 'static) {
        while self.tasks.try_join_next().is_some() {}
        self.running.retain(|_, task| !task.is_finished());
        self.running.entry(id).or_insert_with(|| self.tasks.spawn_boxed(rotation));
    }
}

/// Runs until the caller drops the future.
pub async fn rotate_logs(host: Arc<Host>) {
    let mut rotations = Rotations::default();
    loop {
        tokio::time::sleep(host.options.log_interval).await;
        for (id, path) in running_logs(&host).await {
            let host = host.clone();
            rotations.start(id.clone(), async move {
                let reopen =
                    async { host.runtime.reopen_log(&id).await.map_err(|status| io::Error::other(status.message())) };
                if let Err(error) = rotate(&path, host.options.log_size, host.options.log_files, reopen).await {
                    warn!(log = %path.display(), %error, "failed to rotate a log");
                }
            });
        }
    }
}

/// `reopen` makes the runtime continue in a new file at the log's path.
async fn rotate(log: &Path, size: u64, files: usize, reopen: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    match fs::metadata(log) {
        Ok(found) if found.len() < size => return Ok(()),
        Ok(_) => {}
        // A rotation was interrupted, or the file was removed. The runtime still writes to the old file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Reopening also fails for a container that has just exited.
            let _ = reopen.await.inspect_err(|error| debug!(log = %log.display(), %error, "missing log not reopened"));
            return Ok(());
        }
        Err(error) => return Err(error),
    }
    let path = log.to_owned();
    let turn = ARCHIVING.acquire().await.map_err(io::Error::other)?;
    let renamed = tokio::task::spawn_blocking(move || archive(&path, files)).await??;
    drop(turn);
    let reopened = reopen.await;
    // A call that timed out may have succeeded.
    if reopened.is_err() && !log.exists() {
        fs::rename(renamed, log)?;
    }
    reopened
}

async fn running_logs(host: &Host) -> Vec<(String, PathBuf)> {
    let mut logs = Vec::new();
    for pod in host.status_cache.list() {
        let directory = log_directory(&host.options, &pod);
        for status in spec::container_statuses(&pod).filter(|status| status.state.running.is_some()) {
            let Some((_, id)) = status.container_id.split_once("://") else { continue };
            logs.push((
                id.to_owned(),
                directory.join(status.name.as_str()).join(format!("{}.log", status.restart_count)),
            ));
        }
        // A container counts as waiting until its `postStart` hook has ended, which may be never.
        let has_hook = |name: &str| {
            spec::container(&pod, name).and_then(|(_, one)| one.lifecycle.as_ref()?.post_start.as_ref()).is_some()
        };
        let hooked = spec::container_statuses(&pod).filter(|one| one.state.running.is_none() && has_hook(&one.name));
        let hooked: Vec<&str> = hooked.map(|status| status.name.as_str()).collect();
        if hooked.is_empty() || pod.is_terminal() {
            continue;
        }
        for container in host.runtime.containers(Some(pod.uid())).await.unwrap_or_default() {
            let is_running = container.state() == cri::ContainerState::ContainerRunning;
            if let Some(own) = container.metadata.filter(|own| is_running && hooked.contains(&own.name.as_str())) {
                logs.push((container.id, directory.join(own.name).join(format!("{}.log", own.attempt))));
            }
        }
    }
    logs
}

/// The rotated files of a log, oldest first.
fn rotated_files(log: &Path) -> Vec<PathBuf> {
    let start = format!("{}.", log.file_name().unwrap_or_default().to_string_lossy());
    let entries = log.parent().and_then(|directory| fs::read_dir(directory).ok()).into_iter().flatten().flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&start));
    let mut parts: Vec<PathBuf> = own.map(|entry| entry.path()).collect();
    parts.sort();
    parts
}

/// Renames the log, compresses the earlier files, and removes the oldest so that at most `files` remain. Returns the
/// new name.
fn archive(log: &Path, files: usize) -> io::Result<PathBuf> {
    // An archive is incomplete while its original exists.
    for part in rotated_files(log) {
        if part.extension().is_some_and(|end| end == "gz") && part.with_extension("").exists() {
            fs::remove_file(part)?;
        }
    }
    let mut old = rotated_files(log);
    // Two of the files are the one that is renamed now and its successor.
    let surplus = old.len().saturating_sub(files.saturating_sub(2));
    for part in old.drain(..surplus) {
        fs::remove_file(part)?;
    }
    for part in old.iter().filter(|part| part.extension().is_none_or(|end| end != "gz")) {
        let mut name = part.clone().into_os_string();
        name.push(".gz");
        let mut compressed = GzEncoder::new(File::create(&name)?, Compression::default());
        io::copy(&mut File::open(part)?, &mut compressed)?;
        compressed.finish()?;
        fs::remove_file(part)?;
    }
    let stamp = format_description!("[year][month][day]-[hour][minute][second]");
    let stamp = OffsetDateTime::now_utc().format(&stamp).map_err(io::Error::other)?;
    let mut name = log.as_os_str().to_owned();
    name.push(".");
    name.push(stamp);
    fs::rename(log, &name)?;
    Ok(name.into())
}

/// Removes the log of a container that is gone, with its rotated files.
pub fn remove(log: &Path) {
    if log.as_os_str().is_empty() {
        return;
    }
    for part in rotated_files(log).into_iter().chain([log.to_owned()]) {
        if let Err(error) = fs::remove_file(&part)
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!(log = %part.display(), %error, "failed to remove a log");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_compression_is_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let path = |suffix: &str| directory.path().join(format!("0.log{suffix}"));
        for (suffix, text) in [("", "new"), (".20260101-000000", "old"), (".20260101-000000.gz", "cut off")] {
            fs::write(path(suffix), text).unwrap();
        }
        archive(&path(""), 3).unwrap();
        let archived = flate2::read::GzDecoder::new(File::open(path(".20260101-000000.gz")).unwrap());
        assert_eq!(io::read_to_string(archived).unwrap(), "old");
    }

    #[test]
    fn the_oldest_files_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("0.log");
        for name in ["0.log", "0.log.20260101-000000.gz", "0.log.20260102-000000.gz", "0.log.20260103-000000", "1.log"]
        {
            fs::write(directory.path().join(name), name).unwrap();
        }
        archive(&log, 4).unwrap();
        let mut left: Vec<String> =
            rotated_files(&log).iter().map(|part| part.file_name().unwrap().to_string_lossy().into()).collect();
        let newest = left.pop().unwrap();
        assert_eq!(left, ["0.log.20260102-000000.gz", "0.log.20260103-000000.gz"]);
        assert_eq!(fs::read_to_string(directory.path().join(newest)).unwrap(), "0.log");
        assert!(!log.exists());
        remove(&log);
        assert_eq!((rotated_files(&log).len(), directory.path().join("1.log").exists()), (0, true));
    }

    #[tokio::test]
    async fn a_rotation_that_hangs_holds_up_only_its_own_container() {
        let mut rotations = Rotations::default();
        rotations.start("stalled".into(), std::future::pending());
        for (id, expected) in [("stalled", false), ("other", true), ("other", true)] {
            let (done, has_run) = tokio::sync::oneshot::channel();
            rotations.start(id.into(), async move { done.send(()).unwrap() });
            assert_eq!(has_run.await.is_ok(), expected, "{id}");
        }
    }

    #[tokio::test]
    async fn a_failed_reopening_does_not_end_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("0.log");
        fs::write(&log, "full").unwrap();
        rotate(&log, 4, 5, async { Err(io::Error::other("the runtime is down")) }).await.unwrap_err();
        assert_eq!((fs::read_to_string(&log).unwrap().as_str(), rotated_files(&log).len()), ("full", 0));
        rotate(&log, 4, 5, async { fs::write(&log, "") }).await.unwrap();
        assert_eq!((fs::read_to_string(&log).unwrap().as_str(), rotated_files(&log).len()), ("", 1));

        fs::remove_file(&log).unwrap();
        rotate(&log, 4, 5, async { fs::write(&log, "") }).await.unwrap();
        assert!(log.exists());
    }
}
