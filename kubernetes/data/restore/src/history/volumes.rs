//! What a restore and an undelete both know of PersistentVolumes.

use schema::{Object, ObjectExt as _};

pub const PREFIX: &str = "/registry/persistentvolumes/";
pub const REMOVERS: &str = "/registry/pods/kube-system/remove-";
/// The annotation that asks the controller to take a local-path volume's directory out of its node's trash. The
/// controller removes it, or replaces [`REQUESTED`] with the reason why the directory is missing.
pub const RESTORE: &str = "rudder.io/restore-from-trash";
pub const REQUESTED: &str = "requested";

pub fn is_local_path(volume: &Object) -> bool {
    volume.annotation("pv.kubernetes.io/provisioned-by") == Some("rudder.io/local-path")
}

/// Asks for the data of a local-path volume in `target`, which is that volume or a patch for it.
pub fn request_data(volume: &Object, target: &mut Object) {
    if is_local_path(volume) {
        target["metadata"]["annotations"][RESTORE] = REQUESTED.into();
    }
}

pub fn has_delete_policy(volume: &Object) -> bool {
    volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
}

/// Whether this pod removes the directory of a local-path volume. It does so without a look at the volume's state.
pub fn is_remover(pod: &Object) -> bool {
    pod.namespace() == "kube-system"
        && pod.items("/metadata/ownerReferences").iter().any(|owner| {
            owner["kind"] == "PersistentVolume" && pod.name().strip_prefix("remove-") == Some(owner.text("/name"))
        })
}
