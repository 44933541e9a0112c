//! Finds and empties the cgroups that outlive their pods, as when the runtime was interrupted while it made a sandbox.

use std::{collections::HashSet, fs, path::Path, time::Duration};

use rustix::process::{Pid, Signal, kill_process};

use super::{Cgroups, usage::children};
use crate::spec;

const KILL_ROUNDS: usize = 10;
const KILL_PAUSE: Duration = Duration::from_millis(100);

impl Cgroups {
    /// The uids of the pods that have a cgroup in any hierarchy.
    pub(crate) fn pod_uids(&self) -> HashSet<String> {
        let classes = [self.path(&[]), self.path(&["burstable"]), self.path(&["besteffort"])];
        let parents = self.hierarchies().into_iter().flat_map(|tree| classes.each_ref().map(|class| tree.join(class)));
        let uid = |cgroup: &Path| {
            let (_, uid) = cgroup.file_name()?.to_str()?.rsplit_once("pod")?;
            Some(uid.trim_end_matches(".slice").replace('_', "-")).filter(|uid| spec::is_uid(uid))
        };
        parents.flat_map(|parent| children(&parent)).filter_map(|cgroup| uid(&cgroup)).collect()
    }

    /// Kills the processes in a pod's cgroup, and gives them a moment to exit.
    pub(crate) async fn kill_pod(&self, uid: &str) {
        let paths = self.possible_paths(uid);
        // A container outlives a change of the driver.
        let earlier = self.of_either_driver(uid);
        for _ in 0..KILL_ROUNDS {
            let cgroups = self.hierarchies().into_iter().flat_map(|tree| paths.each_ref().map(|path| tree.join(path)));
            if cgroups.chain(earlier.iter().cloned()).map(|cgroup| kill(&cgroup)).sum::<usize>() == 0 {
                return;
            }
            // Poll, because version 1 has no event for an empty cgroup.
            tokio::time::sleep(KILL_PAUSE).await;
        }
    }
}

/// Returns how many processes of the cgroup and its descendants got the signal.
fn kill(cgroup: &Path) -> usize {
    let listed = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let processes = listed.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?));
    let killed = processes.filter(|process| kill_process(*process, Signal::KILL).is_ok()).count();
    killed + children(cgroup).map(|child| kill(&child)).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cgroups_that_are_named_after_a_uid_are_those_of_pods() {
        let uid = "0badf00d-0000-4000-8000-000000000000";
        for (systemd, class) in [(false, 0), (false, 2), (true, 0), (true, 1)] {
            let root = tempfile::tempdir().unwrap();
            let cgroups = Cgroups { root: root.path().into(), unified: true, ..Cgroups::new(systemd) };
            for name in [uid, "", "..", "man"] {
                fs::create_dir_all(root.path().join(&cgroups.possible_paths(name)[class])).unwrap();
            }
            assert_eq!(cgroups.pod_uids(), HashSet::from([uid.to_owned()]));
        }
    }
}
