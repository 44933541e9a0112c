//! Freezes the cgroups of pods. Three things thaw them: dropping [`Frozen`]; a watchdog process, if this one is killed
//! or hangs; and the kubelet's next start, if the watchdog was killed too.

use std::{
    fs,
    io::{self, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use host::tree::at;
use tracing::{error, warn};

use super::Cgroups;

/// The watchdog writes its first argument to the files that follow, unless it reads a line. Its input is a socket, so
/// `read` fails when this process is gone, and at the socket's timeout.
const WATCHDOG: &str =
    r#"trap '' HUP INT TERM; read -r line && exit; state=$1; shift; for file do echo "$state" >"$file"; done"#;
/// How long after the limit the watchdog acts.
const WATCHDOG_DELAY: Duration = Duration::from_secs(1);
const CHECK_PERIOD: Duration = Duration::from_millis(2);

/// The freezer's files in one version of cgroups.
struct Interface {
    control: &'static str,
    freeze: &'static str,
    thaw: &'static str,
    /// The file that has `frozen_line` once all processes have stopped.
    state: &'static str,
    frozen_line: &'static str,
}

const V1: Interface = Interface {
    control: "freezer.state",
    freeze: "FROZEN",
    thaw: "THAWED",
    state: "freezer.state",
    frozen_line: "FROZEN",
};
const V2: Interface =
    Interface { control: "cgroup.freeze", freeze: "1", thaw: "0", state: "cgroup.events", frozen_line: "frozen 1" };

impl Interface {
    fn write(&self, cgroup: &Path, state: &str) -> io::Result<()> {
        fs::write(cgroup.join(self.control), state).map_err(at(cgroup))
    }

    fn has_line(cgroup: &Path, file: &str, line: &str) -> io::Result<bool> {
        Ok(fs::read_to_string(cgroup.join(file)).map_err(at(cgroup))?.lines().any(|found| found == line))
    }

    /// Returns false if the cgroup may still be frozen.
    fn thaw(&self, cgroup: &Path) -> bool {
        match self.write(cgroup, self.thaw) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                error!(%error, "cannot thaw a pod");
                false
            }
            _ => true,
        }
    }
}

/// Thaws the pods when it is dropped.
pub struct Frozen {
    interface: &'static Interface,
    cgroups: Vec<PathBuf>,
    watchdog: UnixStream,
}

impl Frozen {
    /// Whether anyone else has thawed a pod. The state of the processes does not tell: it is incomplete for a moment
    /// whenever the runtime moves one in, as for `kubectl exec`.
    pub(crate) fn is_lifted(&self) -> io::Result<bool> {
        let Interface { control, thaw, .. } = self.interface;
        self.cgroups.iter().try_fold(false, |any, cgroup| Ok(any || Interface::has_line(cgroup, control, thaw)?))
    }

    /// Whether all processes are frozen.
    fn is_complete(&self) -> io::Result<bool> {
        let Interface { state, frozen_line, .. } = self.interface;
        self.cgroups.iter().try_fold(true, |all, cgroup| Ok(all && Interface::has_line(cgroup, state, frozen_line)?))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let failures = self.cgroups.iter().filter(|cgroup| !self.interface.thaw(cgroup)).count();
        if failures == 0 {
            // Otherwise the watchdog's thaw could come in the middle of the next freeze.
            let _ = self.watchdog.write_all(b"\n");
        }
    }
}

impl Cgroups {
    /// Freezes the pods with these uids for little more than `limit` at most. It does not return while a process cannot
    /// be frozen, as in a call to a disk that hangs.
    pub async fn freeze(&self, uids: &[&str], limit: Duration) -> io::Result<Frozen> {
        let interface = self.freezer();
        let mut cgroups = Vec::new();
        for uid in uids {
            let own = self.of_either_driver(uid);
            if own.is_empty() {
                return Err(io::Error::new(io::ErrorKind::NotFound, format!("the pod {uid} has no freezer cgroup")));
            }
            cgroups.extend(own);
        }
        let watchdog = start_watchdog(interface, &cgroups, limit + WATCHDOG_DELAY)?;
        let frozen = Frozen { interface, cgroups, watchdog };
        loop {
            // Version 1 needs the request again for a process that it has missed.
            frozen.cgroups.iter().try_for_each(|cgroup| interface.write(cgroup, interface.freeze))?;
            if frozen.is_complete()? {
                return Ok(frozen);
            }
            // Poll, because version 1 has no event for it.
            tokio::time::sleep(CHECK_PERIOD).await;
        }
    }

    /// Thaws the pods that an earlier process has left frozen.
    pub(crate) fn thaw_all(&self) {
        let interface = self.freezer();
        for cgroup in self.freezable_pods() {
            if Interface::has_line(&cgroup, interface.control, interface.thaw).is_ok_and(|is_thawed| !is_thawed) {
                warn!(cgroup = %cgroup.display(), "thawing a pod that was left frozen");
                interface.thaw(&cgroup);
            }
        }
    }

    /// The pod's cgroups in the freezer's hierarchy, whichever driver has made them.
    pub(super) fn of_either_driver(&self, uid: &str) -> Vec<PathBuf> {
        let ends = [format!("/pod{uid}"), format!("-pod{}.slice", uid.replace('-', "_"))];
        let mut all = self.freezable_pods();
        all.retain(|path| ends.iter().any(|end| path.to_string_lossy().ends_with(end)));
        all
    }

    fn freezer(&self) -> &'static Interface {
        if self.unified { &V2 } else { &V1 }
    }

    /// The cgroups of all pods under both drivers, since containers outlive a change of the driver.
    fn freezable_pods(&self) -> Vec<PathBuf> {
        let children = |parent: &PathBuf| {
            let entries = fs::read_dir(parent).into_iter().flatten().flatten();
            entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect::<Vec<_>>()
        };
        let is_pod = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with("pod") || name.contains("-pod")
        };
        let root = if self.unified { self.root.clone() } else { self.root.join("freezer") };
        let tops = [root.join("kubepods"), root.join("kubepods.slice")];
        let (mut pods, classes): (Vec<_>, Vec<_>) = tops.iter().flat_map(children).partition(is_pod);
        pods.extend(classes.iter().flat_map(children).filter(is_pod));
        pods
    }
}

fn start_watchdog(interface: &Interface, cgroups: &[PathBuf], delay: Duration) -> io::Result<UnixStream> {
    let (own, input) = UnixStream::pair()?;
    input.set_read_timeout(Some(delay))?;
    let mut command = tokio::process::Command::new("/bin/sh");
    command.args(["-c", WATCHDOG, "rudder-thaw", interface.thaw]);
    command.args(cgroups.iter().map(|cgroup| cgroup.join(interface.control)));
    command.stdin(OwnedFd::from(input)).stdout(Stdio::null()).stderr(Stdio::null());
    // A signal to this process's group must not reach it. The runtime reaps it.
    command.env_clear().process_group(0).spawn().map_err(at(Path::new("/bin/sh")))?;
    Ok(own)
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    fn machine(unified: bool, pods: &[&str]) -> (tempfile::TempDir, Cgroups, Vec<PathBuf>) {
        let root = tempfile::tempdir().unwrap();
        let cgroups = Cgroups { root: root.path().to_owned(), unified, ..Cgroups::new(false) };
        let create = |pod: &&str| {
            let cgroup = root.path().join(if unified { "" } else { "freezer" }).join(pod);
            fs::create_dir_all(&cgroup).unwrap();
            fs::write(cgroup.join(V2.state), "populated 1\nfrozen 1\n").unwrap();
            cgroups.freezer().write(&cgroup, cgroups.freezer().thaw).unwrap();
            cgroup.join(cgroups.freezer().control)
        };
        let files = pods.iter().map(create).collect();
        (root, cgroups, files)
    }

    fn states(files: &[PathBuf]) -> Vec<String> {
        files.iter().map(|file| fs::read_to_string(file).unwrap().trim().to_owned()).collect()
    }

    #[tokio::test]
    async fn only_the_named_pods_are_frozen_and_a_drop_or_the_next_start_thaws_them() {
        let slice = "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-podb_2.slice";
        for (unified, on, off) in [(true, "1", "0"), (false, "FROZEN", "THAWED")] {
            let (_root, cgroups, files) = machine(unified, &["kubepods/poda-1", slice, "kubepods/besteffort/podc"]);
            assert!(cgroups.freeze(&["a-1", "missing"], LONG).await.is_err());
            assert_eq!(states(&files), [off; 3]);
            let frozen = cgroups.freeze(&["a-1", "b-2"], LONG).await.unwrap();
            assert_eq!(states(&files), [on, on, off]);
            drop(frozen);
            assert_eq!(states(&files), [off; 3]);
            files.iter().for_each(|file| fs::write(file, on).unwrap());
            cgroups.thaw_all();
            assert_eq!(states(&files), [off; 3]);
        }
    }

    #[tokio::test]
    async fn a_process_that_enters_a_frozen_pod_does_not_lift_the_freeze() {
        for (unified, entering) in [(true, "populated 1\nfrozen 0\n"), (false, "FREEZING\n")] {
            let (_root, cgroups, files) = machine(unified, &["kubepods/poda"]);
            let frozen = cgroups.freeze(&["a"], LONG).await.unwrap();
            fs::write(files[0].with_file_name(cgroups.freezer().state), entering).unwrap();
            assert!(!frozen.is_complete().unwrap() && !frozen.is_lifted().unwrap());
            fs::write(&files[0], cgroups.freezer().thaw).unwrap();
            assert!(frozen.is_lifted().unwrap());
        }
    }

    #[tokio::test]
    async fn the_watchdog_thaws_for_a_process_that_is_killed_or_hangs() {
        for is_killed in [true, false] {
            let (_root, cgroups, files) = machine(false, &["kubepods/poda"]);
            let frozen = cgroups.freeze(&["a"], if is_killed { LONG } else { Duration::ZERO }).await.unwrap();
            if is_killed {
                frozen.watchdog.shutdown(Shutdown::Write).unwrap();
            }
            // The read ends when the watchdog has exited.
            assert_eq!(io::read_to_string(&frozen.watchdog).unwrap(), "");
            assert_eq!((states(&files), frozen.is_lifted().unwrap()), (vec!["THAWED".to_owned()], true));
        }
    }
}
