//! Volumes that are directories of a node, for clusters without other storage. The kubelet creates the directory when a
//! pod first uses it; a [remover](super::remover) removes it.

use std::{path::Path, sync::Arc};

use api_client::resource::PERSISTENT_VOLUMES;
use schema::{Object, ObjectExt};
use serde_json::json;

use super::{BOUND_BY_CONTROLLER, PROVISIONED_BY, claims::reference, class};
use crate::View;

pub const PROVISIONER: &str = "rudder.io/local-path";
/// Holds a volume with the reclaim policy Delete until its directory is removed.
pub const FINALIZER: &str = "rudder.io/local-path-cleanup";
const PATH: &str = "/var/lib/rudder/volumes";
const HOST: &str = "kubernetes.io/hostname";

/// On which node the directory is.
const NODE: &str = "rudder.io/node";
/// The path that was provisioned, which tells a volume from an edited copy. Older volumes lack it.
const PROVISIONED_PATH: &str = "rudder.io/provisioned-path";

/// The storage class, for a cluster that has no other.
pub fn storage_class() -> Object {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local-path",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": PROVISIONER,
        "parameters": {"path": PATH},
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

/// The volume for a claim, on the node that the scheduler chose.
pub fn volume(claim: &Object, class: &Object, node: &Object) -> Result<Object, String> {
    if claim["spec"]["volumeMode"] == "Block" {
        return Err("only volumeMode Filesystem is supported".into());
    }
    if !claim["spec"]["dataSource"].is_null() || !claim["spec"]["dataSourceRef"].is_null() {
        return Err("data sources are not supported".into());
    }
    let shared = ["ReadWriteMany", "ReadOnlyMany"];
    if claim.items("/spec/accessModes").iter().any(|mode| shared.iter().any(|shared| mode == shared)) {
        return Err("only the access modes ReadWriteOnce and ReadWriteOncePod are supported".into());
    }
    if claim["spec"]["selector"].is_object() {
        return Err("spec.selector is not supported".into());
    }
    if !claim.text("/spec/volumeAttributesClassName").is_empty() {
        return Err("spec.volumeAttributesClassName is not supported".into());
    }
    if !class.items("/mountOptions").is_empty() {
        return Err("mountOptions are not supported".into());
    }
    if let Some((name, _)) = class.map("/parameters").into_iter().flatten().find(|(name, _)| *name != "path") {
        return Err(format!("unknown parameter {name:?}; the only one is \"path\""));
    }
    let root = match class.text("/parameters/path") {
        "" => PATH,
        path if is_root(path) => path.trim_end_matches('/'),
        path => return Err(format!("parameter path {path:?} must be an absolute path below / without \"..\"")),
    };
    let name = format!("pvc-{}", claim.uid());
    let path = format!("{root}/{name}");
    let host = node.label(HOST).unwrap_or_else(|| node.name());
    let here = json!({"key": HOST, "operator": "In", "values": [host]});
    let policy = match class.text("/reclaimPolicy") {
        "" => "Delete",
        policy => policy,
    };
    Ok(json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "annotations": {
                PROVISIONED_BY: PROVISIONER,
                BOUND_BY_CONTROLLER: "yes",
                NODE: node.name(),
                PROVISIONED_PATH: path,
            },
            "finalizers": if policy == "Delete" { vec![FINALIZER] } else { Vec::new() },
        },
        "spec": {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": {"storage": claim["spec"]["resources"]["requests"]["storage"]},
            "claimRef": reference(claim),
            "hostPath": {"path": path, "type": "DirectoryOrCreate"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": class::of(claim),
            "volumeMode": "Filesystem",
        },
    }))
}

fn is_root(path: &str) -> bool {
    let path = Path::new(path);
    path.is_absolute() && path.parent().is_some() && path.iter().all(|part| part != "..")
}

/// The directory that holds the volume's own. `None` unless the volume is one that [`volume`] made.
pub fn root(volume: &Object) -> Option<&str> {
    let path = volume.text("/spec/hostPath/path");
    let (root, directory) = path.rsplit_once('/')?;
    let uid = volume.name().strip_prefix("pvc-")?;
    // A retained volume may have been bound to another claim since.
    let is_uid = uid == volume.text("/spec/claimRef/uid")
        || uid.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && uid.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit());
    let is_own = volume.annotation(PROVISIONED_BY) == Some(PROVISIONER)
        && volume.annotation(PROVISIONED_PATH).is_none_or(|provisioned| provisioned == path)
        && !node(volume).is_empty();
    (is_own && is_uid && directory == volume.name() && is_root(root)).then_some(root)
}

/// Whether the directory is removed when the volume is released.
pub fn deletes_data(volume: &Object) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" && root(volume).is_some()
}

pub fn node(volume: &Object) -> &str {
    volume.annotation(NODE).unwrap_or_default()
}

pub fn is_down(node: &Object) -> bool {
    node.condition("Ready").is_some_and(|ready| ready["status"] != "True")
}

/// An index: volumes by the names of local-path directories on their path.
pub fn by_directory(volume: &Object) -> Vec<String> {
    let parts = ["/spec/hostPath/path", "/spec/local/path"].into_iter().flat_map(|at| volume.text(at).split('/'));
    parts.filter(|part| part.starts_with("pvc-")).map(str::to_owned).collect()
}

/// Another volume in this one's directory, as someone creates it to rescue the data.
pub fn sharer(volume: &Object, view: &dyn View) -> Option<Arc<Object>> {
    view.find(&PERSISTENT_VOLUMES, by_directory, volume.name()).into_iter().find(|other| other.name() != volume.name())
}
