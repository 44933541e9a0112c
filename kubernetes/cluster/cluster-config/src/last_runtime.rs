//! The container runtime that has run this node's pods. Another one does not see them: it would start each pod a
//! second time on the same volumes, and a reset through it would take volumes and network from running pods.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use host::files;

use crate::{
    data_dir::DataDir,
    options::{CONTAINERD_SOCKET, NodeOptions},
};

/// Call it once the runtime has answered, so that a mistyped endpoint is not recorded. It replaces a damaged record.
pub fn record(options: &NodeOptions) -> Result<(), files::Error> {
    let endpoint = options.runtime_endpoint();
    if recorded(options).is_ok_and(|last| last.as_ref() == Some(&endpoint)) {
        return Ok(());
    }
    files::write(&file(options), &endpoint, 0o644)
}

/// While pods run, refuses another runtime, and a damaged record.
pub fn check(options: &NodeOptions) -> anyhow::Result<()> {
    let endpoint = options.runtime_endpoint();
    match recorded(options) {
        Ok(Some(last)) if socket(&last) != socket(&endpoint) && kubelet::inspect::pods_have_processes() => bail!(
            "pods still run in the container runtime at {last}: use that --container-runtime-endpoint, or reboot to \
             change the runtime. If only its socket has moved, delete {}",
            file(options).display()
        ),
        Err(error) if kubelet::inspect::pods_have_processes() => bail!(
            "pods run, and the record of their container runtime is unusable: {error}. If they run in the one at \
             {endpoint}, delete that file"
        ),
        _ => Ok(()),
    }
}

/// The options with the recorded runtime, unless they name one. For commands that lack the flags of the start.
/// [`check`] reports a damaged record.
pub fn or_recorded(options: &NodeOptions) -> NodeOptions {
    // Without an endpoint, containerd is started if it does not run.
    let last = recorded(options).ok().flatten().filter(|last| socket(last) != CONTAINERD_SOCKET);
    let container_runtime_endpoint = options.container_runtime_endpoint.clone().or(last);
    NodeOptions { container_runtime_endpoint, ..options.clone() }
}

/// Like [`or_recorded`], unless that runtime has no socket: it may be uninstalled, or belong to the machine that the
/// data directory was copied from. [`check`] refuses the result if pods run.
pub fn or_recorded_if_present(options: &NodeOptions) -> NodeOptions {
    let completed = or_recorded(options);
    let is_present = Path::new(socket(&completed.runtime_endpoint())).exists();
    if is_present { completed } else { options.clone() }
}

fn file(options: &NodeOptions) -> PathBuf {
    DataDir::at(&options.data.data_dir).runtime_endpoint()
}

fn recorded(options: &NodeOptions) -> anyhow::Result<Option<String>> {
    let path = file(options);
    let Some(text) = files::read_if_exists(&path)? else { return Ok(None) };
    ensure!(!text.trim().is_empty(), "{} is empty", path.display());
    Ok(Some(text.trim().to_owned()))
}

/// The endpoint's path. `/var/run` is a link to `/run`, and manuals use both.
fn socket(endpoint: &str) -> &str {
    let path = endpoint.trim_start_matches("unix://");
    path.strip_prefix("/var").filter(|rest| rest.starts_with("/run/")).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_a_socket_are_equal() {
        let spellings = ["unix:///var/run/crio/crio.sock", "unix:///run/crio/crio.sock", "/run/crio/crio.sock"];
        assert_eq!(spellings.map(socket), ["/run/crio/crio.sock"; 3]);
        assert_eq!(socket("unix:///var/lib/a.sock"), "/var/lib/a.sock");
    }
}
