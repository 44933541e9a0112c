//! What a restore and an undelete both know of PersistentVolumes.

use schema::{Object, ObjectExt as _};

pub const PREFIX: &str = "/registry/persistentvolumes/";
/// The annotation of a released local-path volume, with the time at which its data is removed.
pub const TRASHED_UNTIL: &str = "rudder.io/trashed-until";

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
