//! Repairs the CNI plugins' state after a power cut. They write it without fsync, so files can come back empty.
//!
//! With an empty cached result, containerd 1.x can never stop the sandbox, and its pod never starts again. An empty
//! lease names no sandbox, so nothing would ever release its address.

#![allow(clippy::disallowed_methods, reason = "runs when the kubelet starts")]

use std::{fs, net::IpAddr, path::Path};

use tracing::{info, warn};

pub const DIRECTORY: &str = "/var/lib/cni";

/// Call this before the first sandbox is created: the plugins' files are also empty while they are being written.
pub fn remove_truncated(directory: &Path) {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let leases = entries(&directory.join("networks")).flat_map(|network| entries(&network.path()));
    let leases = leases.filter(|lease| lease.file_name().to_str().is_some_and(|name| name.parse::<IpAddr>().is_ok()));
    for entry in entries(&directory.join("results")).chain(leases) {
        let file = entry.path();
        // Some file systems keep the length and fill it with zeros.
        let truncated = entry.file_type().is_ok_and(|kind| kind.is_file())
            && fs::read(&file).is_ok_and(|bytes| bytes.iter().all(|byte| *byte == 0));
        if truncated {
            match fs::remove_file(&file) {
                Ok(()) => info!(file = %file.display(), "removed a CNI state file that lost its contents"),
                Err(error) => warn!(%error, file = %file.display(), "cannot remove an empty CNI state file"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_results_and_leases_without_contents_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("results/net-a-eth0", "", false),
            ("results/net-b-eth0", "{}", true),
            ("networks/net/10.0.0.2", "\0\0", false),
            ("networks/net/10.0.0.3", "b\r\neth0", true),
            ("networks/net/lock", "", true),
        ];
        for (name, contents, _) in files {
            fs::create_dir_all(root.path().join(name).parent().unwrap()).unwrap();
            fs::write(root.path().join(name), contents).unwrap();
        }
        remove_truncated(root.path());
        for (name, _, stays) in files {
            assert_eq!(root.path().join(name).exists(), stays, "{name}");
        }
    }
}
