//! The symbolic links in `/var/log/containers`, through which log collectors find the logs of all containers.

use std::{fs, os::unix::fs::symlink, path::Path};

use api_types::{ApiObject, core::Pod};
use tracing::debug;

use crate::options::Options;

pub fn create(options: &Options, pod: &Pod, container: &str, id: &str, log: &Path) {
    let directory = &options.container_logs_dir;
    let name = format!("{}_{}_{container}-{id}.log", pod.name(), pod.namespace());
    if let Err(error) = fs::create_dir_all(directory).and_then(|()| symlink(log, directory.join(name))) {
        debug!(%error, container, "cannot link the container's log");
    }
}

pub fn remove(options: &Options, id: &str) {
    let suffix = format!("-{id}.log");
    for link in fs::read_dir(&options.container_logs_dir).into_iter().flatten().flatten() {
        if link.file_name().to_string_lossy().ends_with(&suffix) {
            let _ = fs::remove_file(link.path());
        }
    }
}
