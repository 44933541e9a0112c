//! The pod that moves the directory of a released local-path volume to the trash, which Rudder's kubelet empties. With
//! another kubelet it removes the directory. It runs the node's own `sh` and core utilities, so that it needs no image
//! but the sandbox image.

use std::{sync::Arc, time::Duration};

use api_client::DeleteOptions;
use api_types::{
    ApiObject, BuiltIn, Str,
    core::{
        Capabilities, Container, HostPathType, HostPathVolumeSource, Node, PersistentVolume, PersistentVolumePhase,
        Pod, PodPhase, PodSpec, PullPolicy, RestartPolicy, SELinuxOptions, SecurityContext, TerminationMessagePolicy,
        Toleration, TolerationOperator, Volume, VolumeMount,
    },
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use super::local_path;
use crate::{
    objects::pods,
    runner::{View, Write},
};

pub const NAMESPACE: &str = "kube-system";
const PREFIX: &str = "remove-";
/// How the status message of a volume begins whose remover has failed.
pub const FAILURE: &str = "could not remove";

/// The most removers that are started on one node at a time.
pub const MAX_PER_NODE: usize = 4;
/// Tells Rudder's kubelet not to count the pod towards `maxPods`. On a full node it would otherwise preempt another.
const EXEMPT_FROM_MAX_PODS: &str = "rudder.io/exempt-from-max-pods";
/// Tells the kubelet that the pod uses the trash in this directory.
const TRASH_ROOT: &str = "rudder.io/trash-root";

/// The node annotation in which the kubelet names its runtime's sandbox image.
const SANDBOX_IMAGE: &str = "rudder.io/sandbox-image";
/// Names under which no user of the cluster can publish an image.
const TRUSTED_IMAGES: [&str; 3] = ["registry.k8s.io/pause:", "k8s.gcr.io/pause:", "docker.io/library/pause:"];
const DEFAULT_IMAGE: &str = "registry.k8s.io/pause:3.10.1";

/// `rm --one-file-system` would enter a bind mount of the same file system, so the mount table decides. The container's
/// mounts are private: none can appear after the check. `rm` itself follows no symbolic link.
///
/// The second argument is the error for a missing directory, or empty if that is none. The third is the seconds in the
/// trash, or empty without one. A directory that the trash cannot take stays, unless it was to get no time there.
pub const SCRIPT: &str = r#"trash=${1%/*}/.trash seconds=$3 mounted=
for entry in "$trash/${1##*/}".*; do :; done
[ -z "$2" ] || [ -e "$1" ] || [ -L "$1" ] || [ -e "$entry" ] || { echo "$2" >&2; exit 1; }
[ -e "$1" ] || [ -L "$1" ] || exit 0
while read -r _ _ _ _ mount _; do
  case $mount in
    "$1" | "$1"/*) echo "${mount#/volumes/} is a mount point, nothing was removed" >&2; exit 1 ;;
    "$trash") mounted=1 ;;
  esac
done </proc/self/mountinfo || exit 1
[ -n "$seconds" ] && [ -z "$mounted" ] && [ ! -L "$trash" ] && /bin/mkdir -p -m 700 "$trash" && [ -O "$trash" ] &&
  now=`/bin/date +%s` && /bin/mv -- "$1" "$trash/${1##*/}.$now.$seconds" && exit 0
[ "${seconds:-0}" = 0 ] && exec /bin/rm -rf -- "$1"
echo "the trash cannot take it: free some space, make .trash a plain directory of root, or set volume-trash to 0" >&2
exit 1"#;
const MISSING: &str = "the directory is missing: mount the disk that has it, or delete the volume if the data is gone";

/// The settings of the volume controllers.
#[derive(Clone, Copy, Debug)]
pub struct VolumeOptions {
    /// How long a node keeps the data of a deleted local-path volume. Zero turns the trash off.
    pub trash_retention: Duration,
}

impl Default for VolumeOptions {
    fn default() -> Self {
        Self { trash_retention: Duration::from_secs(24 * 3600) }
    }
}

/// The seconds for which the volume's data stays in the trash. `None` if the node has no trash.
pub fn retention(volume: &PersistentVolume, node: &Node, options: VolumeOptions) -> Option<u64> {
    let seconds = if local_volume::state::is_ephemeral(volume) { 0 } else { options.trash_retention.as_secs() };
    local_path::manages_directories(node).then_some(seconds)
}

/// The name of the volume that this pod removes, if it is a remover.
pub fn volume_of(pod: &Pod) -> Option<&str> {
    let name = pod.name().strip_prefix(PREFIX).filter(|_| pod.namespace() == NAMESPACE)?;
    let mut owners = pod.metadata.owner_references.iter();
    owners.any(|owner| owner.kind == PersistentVolume::KIND && owner.name == name).then_some(name)
}

/// The remover of the volume with this name, or of an earlier one that had the name.
pub fn find(volume: &str, view: &View) -> Option<Arc<Pod>> {
    view.get::<Pod>(NAMESPACE, &format!("{PREFIX}{volume}")).filter(|pod| volume_of(pod).is_some())
}

/// A volume's place in its node's queue, in ascending order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Running,
    /// The failed remover is deleted, which happens only at the head of the queue, so the volume keeps its place.
    Retrying,
    Waiting,
    /// The creation time of the remover that failed. Volumes that always fail come last, and take turns.
    Failed(Option<OffsetDateTime>),
}

fn turn(volume: &PersistentVolume, view: &View) -> Turn {
    match find(volume.name(), view) {
        Some(pod) if pod.status.phase == PodPhase::Failed => {
            Turn::Failed(pod.metadata.creation_timestamp.map(|created| created.datetime()))
        }
        Some(_) => Turn::Running,
        None if volume.status.phase == PersistentVolumePhase::Failed => Turn::Retrying,
        None => Turn::Waiting,
    }
}

/// The volumes whose removers may run now, by their [`Turn`] and then by name. Concurrent syncs agree on the order,
/// which a count of the cached removers alone would not ensure.
pub fn queue_head(node: &Node, view: &View) -> Vec<Str> {
    let mut volumes = view.by_index(queued_by_node, node.name());
    if volumes.is_empty() {
        return Vec::new();
    }
    volumes.sort_by_cached_key(|volume| (turn(volume, view), volume.metadata.name.clone()));
    // Other kubelets know no exemption from `maxPods`.
    let others = view.by_index(pods::by_node, node.name());
    let others = others.iter().filter(|pod| !pod.is_terminal() && volume_of(pod).is_none()).count();
    let slots = usize::try_from(node.status.allocatable.amount("pods").value()).unwrap_or(0);
    volumes.truncate(slots.saturating_sub(others).clamp(1, MAX_PER_NODE));
    volumes.iter().map(|volume| volume.metadata.name.clone()).collect()
}

/// Whether the volume is released and nothing is known to hinder its removal. One with an obstacle has a message.
pub fn is_removable(volume: &PersistentVolume) -> bool {
    volume.status.phase == PersistentVolumePhase::Released
        && volume.status.message.is_empty()
        && volume.has_finalizer(local_path::FINALIZER)
        && local_path::deletes_data(volume)
}

/// Whether the volume's status says that its last remover has failed.
pub fn has_failed(volume: &PersistentVolume) -> bool {
    volume.status.phase == PersistentVolumePhase::Failed
        && volume.status.message.starts_with(FAILURE)
        && volume.has_finalizer(local_path::FINALIZER)
        && local_path::deletes_data(volume)
}

/// Indexes the volumes that have a remover or wait only for their turn.
#[inline(never)]
pub fn queued_by_node(volume: &PersistentVolume) -> Vec<Str> {
    let is_queued = is_removable(volume) || has_failed(volume);
    if is_queued { vec![local_path::node_name(volume).into()] } else { Vec::new() }
}

pub fn is_for(pod: &Pod, volume: &PersistentVolume) -> bool {
    pod.metadata.owner_references.iter().any(|owner| owner.uid == volume.uid())
}

/// A remover stays in the API until its kubelet has stopped it, which keeps new claims off the volume. That includes a
/// Pending one, since the status lags behind the container, unless its node is down or gone.
pub fn cancel(pod: &Pod, view: &View) -> Option<Write> {
    let is_forced = match pod.status.phase {
        PodPhase::Succeeded | PodPhase::Failed => true,
        PodPhase::Running => false,
        _ => view.get::<Node>("", &pod.spec.node_name).is_none_or(|node| local_path::is_down(&node)),
    };
    let grace_period_seconds = is_forced.then_some(0);
    let options = DeleteOptions { grace_period_seconds, ..DeleteOptions::default() };
    (!pod.is_deleted()).then(|| Write::delete_with(pod, options))
}

pub fn failure_message(pod: &Pod) -> &str {
    let terminated = pod.status.container_statuses.first().and_then(|container| container.state.terminated.as_ref());
    let messages = terminated.map(|terminated| &terminated.message).into_iter().chain([&pod.status.message]);
    messages.map(|message| message.trim()).find(|message| !message.is_empty()).unwrap_or("see its log")
}

/// The image's files and environment could inject code into `rm`, so an image is never chosen by a name that any pod
/// could have pulled onto the node.
fn image(node: &Node) -> &str {
    let mut names = node.status.images.iter().flat_map(|image| &image.names).map(Str::as_str);
    let present = names.find(|name| TRUSTED_IMAGES.iter().any(|prefix| name.starts_with(prefix)));
    node.annotation(SANDBOX_IMAGE).filter(|name| !name.is_empty()).or(present).unwrap_or(DEFAULT_IMAGE)
}

/// `root` is the parent of the volume's directory on the node. `retention` is the seconds in the trash.
pub fn pod(volume: &PersistentVolume, root: &str, node: &Node, retention: Option<u64>) -> Pod {
    // The data of a missing directory may be on a disk that is not mounted, and only the volume records where it is.
    let if_missing = if local_path::awaits_directory(volume) || volume.is_deleted() { "" } else { MISSING };
    let seconds = retention.map(|seconds| seconds.to_string()).unwrap_or_default();
    let mut system = vec!["usr", "bin", "lib"];
    // The runtime creates a missing host path, and these architectures need no /lib64.
    if !matches!(node.label("kubernetes.io/arch"), Some("arm" | "arm64" | "riscv64")) {
        system.push("lib64");
    }
    let mut mounts = vec![mount("volumes", false)];
    let mut volumes = vec![host_path("volumes", root, Some(HostPathType::DirectoryOrCreate))];
    for name in system {
        mounts.push(mount(name, true));
        volumes.push(host_path(name, &format!("/{name}"), None));
    }
    let capabilities = Capabilities {
        drop: ["ALL".into()].into(),
        add: ["DAC_OVERRIDE".into(), "FOWNER".into()].into(),
        ..Capabilities::default()
    };
    // The image's own user could not remove what others wrote.
    let as_root = SecurityContext {
        run_as_user: Some(0),
        capabilities: Some(capabilities.into()),
        // The files have the SELinux categories of another pod.
        se_linux_options: Some(SELinuxOptions { type_: "spc_t".into(), ..SELinuxOptions::default() }.into()),
        ..SecurityContext::default()
    };
    let name = PREFIX.trim_end_matches('-');
    let directory = format!("/volumes/{}", volume.name());
    let command = ["/bin/sh", "-c", SCRIPT, name, &directory, if_missing, &seconds];
    let container = Container {
        name: name.into(),
        image: image(node).into(),
        image_pull_policy: PullPolicy::IfNotPresent,
        command: command.into_iter().map(Str::from).collect(),
        termination_message_policy: TerminationMessagePolicy::FallbackToLogsOnError,
        security_context: Some(as_root.into()),
        volume_mounts: mounts.into(),
        ..Container::default()
    };
    let spec = PodSpec {
        node_name: node.metadata.name.clone(),
        restart_policy: RestartPolicy::Never,
        termination_grace_period_seconds: Some(1),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        // The pod frees disk space, so it must run under disk pressure, any taint, and without a free pod address.
        priority_class_name: "system-cluster-critical".into(),
        tolerations: [Toleration { operator: TolerationOperator::Exists, ..Toleration::default() }].into(),
        host_network: true,
        containers: [container].into(),
        volumes: volumes.into(),
        ..PodSpec::default()
    };
    let mut metadata = ObjectMeta::named(NAMESPACE, &format!("{PREFIX}{}", volume.name()));
    metadata.owner_references.push(volume.owner_reference());
    metadata.annotations.insert(EXEMPT_FROM_MAX_PODS, "true");
    metadata.annotations.extend(retention.map(|_| (TRASH_ROOT, root)));
    Pod { metadata, spec, ..Pod::default() }
}

/// Mounts the volume `name` at `/name`.
fn mount(name: &str, read_only: bool) -> VolumeMount {
    VolumeMount { name: name.into(), mount_path: format!("/{name}").into(), read_only, ..VolumeMount::default() }
}

fn host_path(name: &str, path: &str, type_: Option<HostPathType>) -> Volume {
    let source = HostPathVolumeSource { path: path.into(), type_, ..HostPathVolumeSource::default() };
    Volume { name: name.into(), host_path: Some(source.into()), ..Volume::default() }
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use api_types::Json;
    use serde_json::json;

    use super::*;

    /// Runs the script on `pvc-1` in a mount namespace of its own, with `kept` bind-mounted at `mount_point`.
    /// Returns whether the volume is gone, and the script's error output.
    #[cfg(feature = "system-tests")]
    fn remove(mount_point: &str) -> (bool, String) {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        for directory in ["kept", "pvc-1/sub dir", "pvc-10"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(root.join("kept/file"), "data").unwrap();
        std::os::unix::fs::symlink(root.join("kept"), root.join("pvc-1/link")).unwrap();
        let output = Command::new("unshare")
            .args(["--map-root-user", "--mount", "--propagation=private", "sh", "-c"])
            .args([r#"mount --bind kept "$1" && exec sh -c "$2" remove "$3""#, "sh", mount_point, SCRIPT])
            .arg(root.join("pvc-1"))
            .current_dir(&root)
            .output()
            .unwrap();
        assert_eq!(fs::read_to_string(root.join("kept/file")).unwrap(), "data");
        assert_eq!(output.status.success(), !root.join("pvc-1").exists());
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    }

    #[cfg(feature = "system-tests")]
    #[test]
    fn the_script_crosses_no_mount_and_follows_no_link() {
        assert_eq!(remove("pvc-10"), (true, String::new()));
        for mount_point in ["pvc-1", "pvc-1/sub dir"] {
            let (is_gone, error) = remove(mount_point);
            assert!(!is_gone && error.contains("is a mount point"), "{mount_point}: {error}");
        }
    }

    #[test]
    fn a_missing_directory_holds_a_volume_that_had_one_until_it_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("pvc-1");
        let run = |state: &str, deleted: Option<&str>| {
            let annotations =
                json!({"pv.kubernetes.io/provisioned-by": local_path::PROVISIONER, "rudder.io/directory": state});
            let metadata = json!({"name": "pvc-1", "annotations": annotations, "deletionTimestamp": deleted});
            let volume = PersistentVolume::from_json(&json!({"metadata": metadata})).unwrap();
            let pod = pod(&volume, "/data", &Node::default(), None);
            let mut command: Vec<&str> = pod.spec.containers[0].command.iter().map(Str::as_str).collect();
            assert_eq!(std::mem::replace(&mut command[4], directory.to_str().unwrap()), "/volumes/pvc-1");
            let output = Command::new(command[0]).args(&command[1..]).output().unwrap();
            (output.status.success(), String::from_utf8(output.stderr).unwrap())
        };
        assert_eq!(run("created", None), (false, format!("{MISSING}\n")));
        assert!(run("pending", None).0 && run("created", Some("2026-01-01T00:00:00Z")).0);
        fs::create_dir(&directory).unwrap();
        assert!(run("created", None).0 && !directory.exists());
    }

    #[test]
    fn a_directory_that_the_trash_cannot_take_stays_unless_it_gets_no_time_there() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("pvc-1");
        let trash = root.path().join(".trash");
        let run = |seconds: &str| {
            let mut script = Command::new("/bin/sh");
            script
                .args(["-c", SCRIPT, "sh"])
                .arg(&directory)
                .args(["missing", seconds])
                .output()
                .unwrap()
                .status
                .success()
        };
        fs::create_dir(&directory).unwrap();
        assert!(run("60") && run("60") && !directory.exists());
        let entry = fs::read_dir(&trash).unwrap().next().unwrap().unwrap();
        assert!(local_volume::layout::Entry::parse(&format!(".trash/{}", entry.file_name().display())).is_some());

        fs::rename(entry.path(), &directory).unwrap();
        fs::remove_dir(&trash).unwrap();
        std::os::unix::fs::symlink(root.path(), &trash).unwrap();
        assert!(!run("60") && directory.exists());
        assert!(run("0") && !directory.exists());
    }

    #[test]
    fn an_ephemeral_volume_gets_no_time_in_the_trash() {
        let node = json!({"metadata": {"annotations": {"rudder.io/creates-local-volumes": "true"}}});
        let node = Node::from_json(&node).unwrap();
        for (ephemeral, seconds) in [("1", 0), ("an earlier claim", 86400)] {
            let metadata = json!({"annotations": {"rudder.io/ephemeral-claim": ephemeral}});
            let volume =
                PersistentVolume::from_json(&json!({"metadata": metadata, "spec": {"claimRef": {"uid": "1"}}}));
            assert_eq!(retention(&volume.unwrap(), &node, VolumeOptions::default()), Some(seconds));
        }
    }

    #[test]
    fn an_image_that_a_user_pulled_is_not_used() {
        let mut node =
            Node::from_json(&json!({"status": {"images": [{"names": ["example.com/user/pause:1"]}]}})).unwrap();
        assert_eq!(image(&node), DEFAULT_IMAGE);
        node.status.images[0].names.push("registry.k8s.io/pause:3.8".into());
        assert_eq!(image(&node), "registry.k8s.io/pause:3.8");
        node.metadata.annotations.insert(SANDBOX_IMAGE, "mirror.example.com/pause:3.9");
        assert_eq!(image(&node), "mirror.example.com/pause:3.9");
    }
}
