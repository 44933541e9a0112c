//! The controller's part in the trash, which is the directory `.trash` beside a node's local-path volumes. A
//! [remover](super::remover) moves a directory into it, the kubelet empties it, and a restorer pod moves a directory
//! back.
//!
//! `rudder undelete` and `rudder restore` ask for a restorer with the annotation [`RESTORE`]. The controller removes
//! that once the directory is in its place, or else replaces its value with [`GONE`] or the error.

use std::{sync::Arc, time::Duration};

use api_client::DeleteOptions;
use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolume, Pod, PodPhase},
};

use super::{local_path, remover};
use crate::runner::{View, Write};

const RESTORE: &str = "rudder.io/restore-from-trash";
const REQUESTED: &str = "requested";
const GONE: &str = "gone";
const PREFIX: &str = "restore-";

/// The entry is chosen before the directory is looked for, because the kubelet may move it back at the same time.
/// Without a trash the data is not known to be gone: its disk may not be mounted. An entry that ends with `.replaced`
/// has former data: the volume has had another directory on this node since.
const SCRIPT: &str = r#"trash=${1%/*}/.trash entry=
for found in "$trash/${1##*/}".*; do case $found in *.replaced) ;; *) entry=$found ;; esac; done
[ -O "$trash" ] && [ ! -L "$trash" ] && [ ! -e "$1" ] && [ -e "$entry" ] && /bin/mv -- "$entry" "$1"
[ -e "$1" ] && exit 0
[ -e "$entry" ] && exit 1
[ -d "$trash" ] && exit 3
echo "the node has neither the directory nor a trash; its disk may not be mounted" >&2; exit 1"#;
const EXIT_GONE: i32 = 3;

/// The settings of the volume controllers.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct VolumeOptions {
    /// How long a node keeps the data of a deleted local-path volume. Zero turns the trash off.
    pub trash_retention: Duration,
}

impl Default for VolumeOptions {
    fn default() -> Self {
        Self { trash_retention: Duration::from_secs(24 * 3600) }
    }
}

/// The seconds for which the volume's data stays in the trash. `None` if it is removed at once.
pub fn retention(volume: &PersistentVolume, node: &Node, options: VolumeOptions) -> Option<u64> {
    let is_wanted = local_path::manages_directories(node) && !local_path::is_ephemeral(volume);
    Some(options.trash_retention.as_secs()).filter(|seconds| is_wanted && *seconds > 0)
}

/// The name of the volume that this pod restores, if it is a restorer.
pub fn volume_of(pod: &Pod) -> Option<&str> {
    remover::volume_after(PREFIX, pod)
}

pub fn find_restorer(volume: &str, view: &View) -> Option<Arc<Pod>> {
    view.get::<Pod>(remover::NAMESPACE, &format!("{PREFIX}{volume}")).filter(|pod| volume_of(pod).is_some())
}

fn is_requested(volume: &PersistentVolume) -> bool {
    volume.annotation(RESTORE) == Some(REQUESTED)
        && !volume.is_deleted()
        && local_path::root(volume).is_some()
        && remover::queued_by_node(volume).is_empty()
}

/// Indexes the volumes that have a restorer or wait for one.
#[inline(never)]
pub fn requested_by_node(volume: &PersistentVolume) -> Vec<Str> {
    if is_requested(volume) { vec![local_path::node_name(volume).into()] } else { Vec::new() }
}

/// The volumes whose restorers may run now. A restore of the store asks for all of a node's volumes at once.
pub fn queue_head(node: &str, view: &View) -> Vec<Str> {
    let volumes = view.by_index(requested_by_node, node);
    let mut names: Vec<Str> = volumes.iter().map(|volume| volume.metadata.name.clone()).collect();
    names.sort();
    names.truncate(remover::MAX_PER_NODE);
    names
}

/// The next write for a volume's restorer. `None` while it runs or waits, and if none is needed.
pub fn restore(volume: &PersistentVolume, view: &View) -> Option<Write> {
    if let Some(pod) = find_restorer(volume.name(), view) {
        // The volume has left that node, which may be lost and never confirm the pod's end.
        if pod.spec.node_name != local_path::node_name(volume) {
            let options = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
            return (pod.metadata.deletion_grace_period_seconds != Some(0)).then(|| Write::delete_with(&*pod, options));
        }
        if !is_requested(volume) || !remover::is_for(&pod, volume) {
            return remover::cancel(&pod, view);
        }
        let ended = pod.status.container_statuses.first().and_then(|container| container.state.terminated.as_ref());
        return match pod.status.phase {
            _ if pod.is_deleted() => None,
            PodPhase::Succeeded => Some(answer(volume, None)),
            PodPhase::Failed if ended.is_some_and(|ended| ended.exit_code == EXIT_GONE) => {
                Some(answer(volume, Some(GONE)))
            }
            PodPhase::Failed => Some(answer(volume, Some(remover::failure_message(&pod)))),
            _ => None,
        };
    }
    let root = local_path::root(volume).filter(|_| is_requested(volume))?;
    let node = view.get::<Node>("", local_path::node_name(volume))?;
    if !local_path::manages_directories(&node) {
        return Some(answer(volume, None));
    }
    let may_start = !local_path::is_down(&node)
        && remover::find(volume.name(), view).is_none()
        && queue_head(node.name(), view).contains(&volume.metadata.name);
    may_start.then(|| Write::create(remover::script_pod(PREFIX, volume, root, &node, SCRIPT, &[])))
}

fn answer(volume: &PersistentVolume, failure: Option<&str>) -> Write {
    let mut volume = volume.clone();
    volume.metadata.annotations.remove(RESTORE);
    volume.metadata.annotations.extend(failure.map(|failure| (RESTORE, failure)));
    Write::update(volume)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{PermissionsExt, symlink},
        path::Path,
        process::Command,
    };

    use super::*;

    fn run(script: &str, directory: &Path, arguments: &[&str]) -> i32 {
        let output = Command::new("/bin/sh").args(["-c", script, "sh"]).arg(directory).args(arguments).output();
        output.unwrap().status.code().unwrap()
    }

    #[test]
    fn a_directory_goes_to_the_trash_and_back_however_often_the_scripts_run() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("pvc-1");
        let trash = root.path().join(".trash");
        assert_eq!(run(SCRIPT, &directory, &[]), 1);
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("file"), "data").unwrap();
        for _ in 0..2 {
            assert_eq!(run(remover::SCRIPT, &directory, &["missing", "60"]), 0);
            let names: Vec<_> = fs::read_dir(&trash).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            let parts: Vec<&str> = names[0].to_str().unwrap().split('.').collect();
            assert_eq!((names.len(), parts[0], parts[2], directory.exists()), (1, "pvc-1", "60", false));
        }
        fs::create_dir(trash.join("pvc-1.99999999999.60.replaced")).unwrap();
        assert_eq!(fs::metadata(&trash).unwrap().permissions().mode() & 0o777, 0o700);
        for _ in 0..2 {
            assert_eq!(run(SCRIPT, &directory, &[]), 0);
            assert_eq!(fs::read_to_string(directory.join("file")).unwrap(), "data");
        }
        fs::create_dir(trash.join("removing.pvc-1.1.60")).unwrap();
        fs::create_dir(trash.join("pvc-10.1.60")).unwrap();
        assert_eq!(run(remover::SCRIPT, &directory, &["missing", ""]), 0);
        assert_eq!(run(SCRIPT, &directory, &[]), EXIT_GONE);
    }

    #[test]
    fn a_link_is_no_trash() {
        let root = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let directory = root.path().join("pvc-1");
        symlink(elsewhere.path(), root.path().join(".trash")).unwrap();
        fs::create_dir(&directory).unwrap();
        assert_eq!(run(remover::SCRIPT, &directory, &["missing", "60"]), 0);
        assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
        fs::create_dir(elsewhere.path().join("pvc-1.1.60")).unwrap();
        assert_eq!((run(SCRIPT, &directory, &[]), directory.exists()), (1, false));
    }
}
