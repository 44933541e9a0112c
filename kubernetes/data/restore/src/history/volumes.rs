//! What a restore and an undelete both know of PersistentVolumes.

use schema::{Object, ObjectExt as _};

pub const PREFIX: &str = "/registry/persistentvolumes/";
pub const REMOVERS: &str = "/registry/pods/kube-system/remove-";

/// Whether one of Rudder's provisioners has made the volume.
pub fn is_local_path(volume: &Object) -> bool {
    volume.annotation(local_volume::state::PROVISIONED_BY).and_then(local_volume::image::Kind::of_provisioner).is_some()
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
