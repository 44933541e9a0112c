//! Keeps containers' logs from filling the disk. The names are the stock ones: `0.log.20060102-150405`, and `.gz` for all but
//! the newest of them.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use flate2::{Compression, write::GzEncoder};
use schema::ObjectExt;
use time::{OffsetDateTime, macros::format_description};
use tracing::{debug, warn};

use crate::{host::Host, pod::config::log_directory};

/// Runs until the caller drops it.
pub async fn keep_small(host: Arc<Host>) {
    let options = &host.options;
    loop {
        tokio::time::sleep(options.log_interval).await;
        for (id, path) in running(&host) {
            let reopen =
                async { host.runtime.reopen_log(&id).await.map_err(|status| io::Error::other(status.message())) };
            if let Err(error) = rotate(&path, options.log_size, options.log_files, reopen).await {
                warn!(log = %path.display(), %error, "the log goes on growing");
            }
        }
    }
}

/// `reopen` has the runtime continue in a new file at the log's path.
async fn rotate(log: &Path, size: u64, files: usize, reopen: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    match fs::metadata(log) {
        Ok(found) if found.len() < size => return Ok(()),
        Ok(_) => {}
        // An interrupted rotation, or somebody removed it. The runtime still writes to the old file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // It also fails for a container that has just ended.
            let _ = reopen.await.inspect_err(|error| debug!(log = %log.display(), %error, "missing log not reopened"));
            return Ok(());
        }
        Err(error) => return Err(error),
    }
    let path = log.to_owned();
    let renamed = tokio::task::spawn_blocking(move || put_away(&path, files)).await??;
    let reopened = reopen.await;
    // A call that timed out may have succeeded.
    if reopened.is_err() && !log.exists() {
        fs::rename(renamed, log)?;
    }
    reopened
}

fn running(host: &Host) -> Vec<(String, PathBuf)> {
    let mut logs = Vec::new();
    for pod in host.shown.list() {
        let folder = log_directory(&host.options, &pod);
        for list in ["/status/containerStatuses", "/status/initContainerStatuses", "/status/ephemeralContainerStatuses"]
        {
            for status in pod.items(list).iter().filter(|status| status["state"].get("running").is_some()) {
                let Some((_, id)) = status.text("/containerID").split_once("://") else { continue };
                let restarts = status.int("/restartCount").unwrap_or(0);
                logs.push((id.to_owned(), folder.join(status.text("/name")).join(format!("{restarts}.log"))));
            }
        }
    }
    logs
}

/// Older parts of a log, the oldest first.
fn parts(log: &Path) -> Vec<PathBuf> {
    let start = format!("{}.", log.file_name().unwrap_or_default().to_string_lossy());
    let entries = log.parent().and_then(|folder| fs::read_dir(folder).ok()).into_iter().flatten().flatten();
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&start));
    let mut parts: Vec<PathBuf> = own.map(|entry| entry.path()).collect();
    parts.sort();
    parts
}

/// Renames the log, packs the one before, and leaves room for so many files at most. Returns the new name.
fn put_away(log: &Path, files: usize) -> io::Result<PathBuf> {
    let mut old = parts(log);
    // The current one and the one from before stay as they are.
    let surplus = old.len().saturating_sub(files.saturating_sub(2));
    for part in old.drain(..surplus) {
        fs::remove_file(part)?;
    }
    for part in old.iter().filter(|part| part.extension().is_none_or(|end| end != "gz")) {
        let mut name = part.clone().into_os_string();
        name.push(".gz");
        let mut packed = GzEncoder::new(File::create(&name)?, Compression::default());
        io::copy(&mut File::open(part)?, &mut packed)?;
        packed.finish()?;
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

/// Removes the log of a container that is gone, with all its parts.
pub fn remove(log: &Path) {
    if log.as_os_str().is_empty() {
        return;
    }
    for part in parts(log).into_iter().chain([log.to_owned()]) {
        if let Err(error) = fs::remove_file(&part)
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!(log = %part.display(), %error, "log not removed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_files_at_most() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("0.log");
        for name in ["0.log", "0.log.20260101-000000.gz", "0.log.20260102-000000.gz", "0.log.20260103-000000", "1.log"]
        {
            fs::write(folder.path().join(name), name).unwrap();
        }
        put_away(&log, 4).unwrap();
        let mut left: Vec<String> =
            parts(&log).iter().map(|part| part.file_name().unwrap().to_string_lossy().into()).collect();
        let newest = left.pop().unwrap();
        assert_eq!(left, ["0.log.20260102-000000.gz", "0.log.20260103-000000.gz"]);
        assert_eq!(fs::read_to_string(folder.path().join(newest)).unwrap(), "0.log");
        assert!(!log.exists());
        remove(&log);
        assert_eq!((parts(&log).len(), folder.path().join("1.log").exists()), (0, true));
    }

    #[tokio::test]
    async fn a_failed_reopening_does_not_end_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("0.log");
        fs::write(&log, "full").unwrap();
        rotate(&log, 4, 5, async { Err(io::Error::other("the runtime is down")) }).await.unwrap_err();
        assert_eq!((fs::read_to_string(&log).unwrap().as_str(), parts(&log).len()), ("full", 0));
        rotate(&log, 4, 5, async { fs::write(&log, "") }).await.unwrap();
        assert_eq!((fs::read_to_string(&log).unwrap().as_str(), parts(&log).len()), ("", 1));

        fs::remove_file(&log).unwrap();
        rotate(&log, 4, 5, async { fs::write(&log, "") }).await.unwrap();
        assert!(log.exists());
    }
}
