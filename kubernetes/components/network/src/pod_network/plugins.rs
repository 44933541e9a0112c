//! Makes the system's CNI plugins available to the container runtime.
//!
//! Distributions install them in a directory of their own. Only Debian's containerd looks there: Ubuntu's and Docker's
//! look in `/opt/cni/bin`.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use tracing::info;

use super::{PodNetwork, cni};
use crate::Error;

/// Where the packages of Debian, those of Fedora and SUSE, and upstream's archive put the plugins.
const INSTALLED_IN: [&str; 3] = ["/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin"];

/// The program of a plugin that is installed on this machine, whether or not the runtime looks there.
pub fn installed_plugin(name: &str) -> Option<PathBuf> {
    INSTALLED_IN.iter().map(|directory| Path::new(directory).join(name)).find(|path| path.is_file())
}

/// Links the plugins that the runtime needs and would not find into its first directory. It replaces no program.
pub fn link_missing(network: &PodNetwork, bridged: bool, find: impl Fn(&str) -> Option<PathBuf>) -> Result<(), Error> {
    let missing = cni::missing_plugins(network, bridged);
    let Some(directory) = network.plugin_dirs.first().filter(|_| !missing.is_empty()) else { return Ok(()) };
    // The optional plugin comes first, so that a run that is interrupted is completed by the next one.
    let optional = (!cni::has_plugin(network, "bandwidth")).then_some("bandwidth");
    for name in optional.into_iter().chain(missing) {
        let Some(program) = find(name) else { continue };
        let link = directory.join(name);
        let create = || {
            fs::create_dir_all(directory)?;
            // The plugin is missing, so a link of its name leads nowhere.
            if link.is_symlink() {
                fs::remove_file(&link)?;
            }
            symlink(&program, &link)
        };
        create().map_err(|source| Error::File { path: link.clone(), source })?;
        info!(link = %link.display(), program = %program.display(), "linked a CNI plugin for the container runtime");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_plugins_are_linked() {
        let root = tempfile::tempdir().unwrap();
        let package = root.path().join("package");
        fs::write(&package, "packaged").unwrap();
        let directory = root.path().join("opt/cni/bin");
        let network = PodNetwork { plugin_dirs: vec![directory.clone()], ..PodNetwork::new(Vec::new()) };
        link_missing(&network, true, |_| None).unwrap();
        assert!(!directory.exists());

        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("bridge"), "the user's").unwrap();
        symlink("gone", directory.join("portmap")).unwrap();
        link_missing(&network, true, |_| Some(package.clone())).unwrap();
        assert_eq!(fs::read_to_string(directory.join("bridge")).unwrap(), "the user's");
        for name in ["host-local", "portmap", "loopback", "bandwidth"] {
            assert_eq!(fs::read_link(directory.join(name)).unwrap(), package);
        }

        // A directory that has all that is needed may be read-only.
        fs::remove_file(directory.join("bandwidth")).unwrap();
        link_missing(&network, true, |_| Some(package.clone())).unwrap();
        assert!(!directory.join("bandwidth").exists());
    }
}
