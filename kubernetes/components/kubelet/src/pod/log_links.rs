//! The symbolic links in `/var/log/containers`, through which log collectors find the logs of all containers.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{fs, io, os::unix::fs::symlink, path::PathBuf};

use api_types::{ApiObject, core::Pod};
use tracing::debug;

use crate::{blocking, options::Options};

pub async fn create(options: &Options, pod: &Pod, container: &str, id: &str, log: PathBuf) {
    let directory = options.container_logs_dir.clone();
    let name = format!("{}_{}_{container}-{id}.log", pod.name(), pod.namespace());
    let link = move || fs::create_dir_all(&directory).and_then(|()| symlink(&log, directory.join(&name)));
    if let Err(error) = blocking::on_path(&options.container_logs_dir, link).await {
        debug!(%error, container, "cannot link the container's log");
    }
}

/// Removes a container's link, and the log that it leads to.
pub async fn remove_with_log(options: &Options, id: &str, log: PathBuf) {
    let directory = options.container_logs_dir.clone();
    let suffix = format!("-{id}.log");
    let remove = move || {
        crate::log::remove(&log);
        for link in fs::read_dir(&directory)?.flatten() {
            if link.file_name().to_string_lossy().ends_with(&suffix) {
                fs::remove_file(link.path())?;
            }
        }
        io::Result::Ok(())
    };
    if let Err(error) = blocking::on_path(&options.container_logs_dir, remove).await {
        debug!(%error, id, "cannot remove the link to a container's log");
    }
}
