//! The pod that removes the directory of a released local-path volume. It runs the node's own `sh` and `rm`, so that
//! it needs no image but the sandbox image.

use std::sync::Arc;

use api_client::{
    DeleteOptions,
    resource::{NODES, PERSISTENT_VOLUMES, PODS},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::local_path;
use crate::{View, Write};

const NAMESPACE: &str = "kube-system";
const PREFIX: &str = "remove-";

/// The node annotation in which the kubelet names its runtime's sandbox image.
const SANDBOX_IMAGE: &str = "rudder.io/sandbox-image";
/// Names under which no user of the cluster can publish an image.
const TRUSTED_IMAGES: [&str; 3] = ["registry.k8s.io/pause:", "k8s.gcr.io/pause:", "docker.io/library/pause:"];
const DEFAULT_IMAGE: &str = "registry.k8s.io/pause:3.10.1";

/// `rm --one-file-system` would enter a bind mount of the same file system, so the mount table decides. The container's
/// mounts are private: none can appear after the check. `rm` itself follows no symbolic link.
const SCRIPT: &str = r#"while read -r _ _ _ _ mount _; do
  case $mount in "$1" | "$1"/*) echo "${mount#/volumes/} is a mount point, nothing was removed" >&2; exit 1 ;; esac
done </proc/self/mountinfo && exec /bin/rm -rf -- "$1""#;

/// The name of the volume that this pod removes, if it is a remover.
pub fn volume_of(pod: &Object) -> Option<&str> {
    let name = pod.name().strip_prefix(PREFIX).filter(|_| pod.namespace() == NAMESPACE)?;
    let mut owners = pod.items("/metadata/ownerReferences").iter();
    owners.any(|owner| owner["kind"] == "PersistentVolume" && owner["name"] == name).then_some(name)
}

/// The remover of the volume with this name, or of an earlier one that had the name.
pub fn find(volume: &str, view: &dyn View) -> Option<Arc<Object>> {
    view.get(&PODS, NAMESPACE, &format!("{PREFIX}{volume}")).filter(|pod| volume_of(pod).is_some())
}

pub fn is_for(pod: &Object, volume: &Object) -> bool {
    pod.items("/metadata/ownerReferences").iter().any(|owner| owner["uid"] == volume.uid())
}

/// A remover stays in the API until its kubelet has stopped it, which keeps new claims off the volume. That includes a
/// Pending one, since the status lags behind the container, unless its node is down or gone.
pub fn cancel(pod: &Object, view: &dyn View) -> Option<Write> {
    let is_forced = match pod.text("/status/phase") {
        "Succeeded" | "Failed" => true,
        "Running" => false,
        _ => view.get(&NODES, "", pod.text("/spec/nodeName")).is_none_or(|node| local_path::is_down(&node)),
    };
    let grace_period_seconds = is_forced.then_some(0);
    let options = DeleteOptions { grace_period_seconds, ..DeleteOptions::default() };
    (!pod.is_deleted()).then(|| Write::delete_with(&PODS, pod, options))
}

/// Why a failed remover failed.
pub fn failure(pod: &Object) -> &str {
    let texts = ["/status/containerStatuses/0/state/terminated/message", "/status/message"];
    texts.into_iter().map(|at| pod.text(at).trim()).find(|text| !text.is_empty()).unwrap_or("see its log")
}

/// The image's files and environment could inject code into `rm`, so an image is never chosen by a name that any pod
/// could have pulled onto the node.
fn image(node: &Object) -> &str {
    let names = node.items("/status/images").iter().flat_map(|image| image.items("/names"));
    let is_trusted = |name: &&str| TRUSTED_IMAGES.iter().any(|prefix| name.starts_with(prefix));
    let present = names.filter_map(Value::as_str).find(is_trusted);
    node.annotation(SANDBOX_IMAGE).filter(|name| !name.is_empty()).or(present).unwrap_or(DEFAULT_IMAGE)
}

/// `root` is the node's directory that holds the volume's.
pub fn pod(volume: &Object, root: &str, node: &Object) -> Object {
    let mut system = vec!["usr", "bin", "lib"];
    // The runtime creates a missing host path, and these architectures need no /lib64.
    if !matches!(node.label("kubernetes.io/arch"), Some("arm" | "arm64" | "riscv64")) {
        system.push("lib64");
    }
    let mut mounts = vec![json!({"name": "volumes", "mountPath": "/volumes"})];
    let mut volumes = vec![json!({"name": "volumes", "hostPath": {"path": root, "type": "DirectoryOrCreate"}})];
    for name in system {
        mounts.push(json!({"name": name, "mountPath": format!("/{name}"), "readOnly": true}));
        volumes.push(json!({"name": name, "hostPath": {"path": format!("/{name}")}}));
    }
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": format!("{PREFIX}{}", volume.name()),
            "namespace": NAMESPACE,
            "ownerReferences": [PERSISTENT_VOLUMES.owner_reference(volume, false)],
        },
        "spec": {
            "nodeName": node.name(),
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            // It frees disk space, so it must run under disk pressure, any taint, and without a free pod address.
            "priorityClassName": "system-cluster-critical",
            "tolerations": [{"operator": "Exists"}],
            "hostNetwork": true,
            "containers": [{
                "name": "remove",
                "image": image(node),
                "imagePullPolicy": "IfNotPresent",
                "command": ["/bin/sh", "-c", SCRIPT, "remove", format!("/volumes/{}", volume.name())],
                "terminationMessagePolicy": "FallbackToLogsOnError",
                // The image's own user could not remove what others wrote.
                "securityContext": {"runAsUser": 0, "capabilities": {"drop": ["ALL"], "add": ["DAC_OVERRIDE", "FOWNER"]}},
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink, process::Command};

    use super::*;

    /// Runs the script on `pvc-1` in a mount namespace of its own, with `kept` bind-mounted at `mount_point`.
    /// Returns whether the volume is gone, and the script's error output.
    fn remove(mount_point: &str) -> (bool, String) {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        for directory in ["kept", "pvc-1/sub dir", "pvc-10"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        fs::write(root.join("kept/file"), "data").unwrap();
        symlink(root.join("kept"), root.join("pvc-1/link")).unwrap();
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

    #[test]
    fn the_script_crosses_no_mount_and_follows_no_link() {
        assert_eq!(remove("pvc-10"), (true, String::new()));
        for mount_point in ["pvc-1", "pvc-1/sub dir"] {
            let (is_gone, error) = remove(mount_point);
            assert!(!is_gone && error.contains("is a mount point"), "{mount_point}: {error}");
        }
    }

    #[test]
    fn an_image_that_a_user_pulled_is_not_used() {
        let mut node = json!({"status": {"images": [{"names": ["example.com/user/pause:1"]}]}});
        assert_eq!(image(&node), DEFAULT_IMAGE);
        node["status"]["images"][0]["names"] = json!(["example.com/user/pause:1", "registry.k8s.io/pause:3.8"]);
        assert_eq!(image(&node), "registry.k8s.io/pause:3.8");
        node["metadata"]["annotations"][SANDBOX_IMAGE] = "mirror.example.com/pause:3.9".into();
        assert_eq!(image(&node), "mirror.example.com/pause:3.9");
    }
}
