//! The volume controllers (`pkg/controller/volume/`) and the local-path provisioner.
//!
//! | controller | where |
//! |---|---|
//! | persistentvolume-binder | `binder.rs`, which calls `sync_claim.rs`, `sync_volume.rs` and `reclaim.rs` |
//! | local-path provisioning and deletion, as part of the binder | `local_path.rs`, `remover.rs` |
//! | k3s's storage classes, which the local-path provisioner serves too | `k3s.rs` |
//! | attach-detach | `attach_detach.rs` and `multi_attach.rs`, with `scsi_disks.rs` for iscsi and fc |
//! | expander | `expansion.rs` |
//! | ephemeral volumes | `ephemeral.rs` |
//! | protection of claims, volumes and attributes classes | `protection.rs` |
//! | the condition `Unused` of claims, as part of their protection | `unused.rs` |

mod attach_detach;
mod binder;
mod class;
mod ephemeral;
mod expansion;
mod finalizers;
mod k3s;
mod local_path;
mod matching;
mod multi_attach;
mod protection;
mod reclaim;
mod remover;
mod scsi_disks;
mod sync_claim;
mod sync_volume;
mod unused;

use std::sync::Arc;

use api_types::{
    ApiObject, Str,
    core::{PersistentVolume, PersistentVolumePhase, Pod, Volume},
};

use crate::runner::View;
pub use attach_detach::AttachDetach;
pub use binder::VolumeBinder;
pub use class::of_claim as class_of_claim;
pub use ephemeral::EphemeralVolumes;
pub use expansion::VolumeExpansion;
pub use local_path::{kind_for, provision as provision_volume, root_for as volume_root, storage_class};
pub use protection::{AttributesClassProtection, ClaimProtection, VolumeProtection};
pub use remover::VolumeOptions;

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The names of a pod's claims, including those of its ephemeral volumes.
fn claim_names(pod: &Pod) -> impl Iterator<Item = Str> {
    pod.spec.volumes.iter().filter_map(|volume| match &volume.persistent_volume_claim {
        Some(source) => Some(source.claim_name.clone()),
        None => volume.ephemeral.is_some().then(|| ephemeral_claim_name(pod, volume)),
    })
}

#[inline(never)]
fn pods_by_claim(pod: &Pod) -> Vec<Str> {
    claim_names(pod).map(|name| format!("{}/{name}", pod.namespace()).into()).collect()
}

/// The pods that have this claim among their [`claim_names`].
fn pods_of_claim(namespace: &str, name: &str, view: &View) -> Vec<Arc<Pod>> {
    view.by_index(pods_by_claim, &format!("{namespace}/{name}"))
}

fn ephemeral_claim_name(pod: &Pod, volume: &Volume) -> Str {
    format!("{}-{}", pod.name(), volume.name).into()
}

/// Whether the pod has a `persistentVolumeClaim` volume with this claim name.
fn references_claim(pod: &Pod, name: &str) -> bool {
    let mut sources = pod.spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
    sources.any(|source| source.claim_name == name)
}

/// The uid in `spec.claimRef`. It is empty if the volume is unbound or only pre-bound.
fn claim_uid(volume: &PersistentVolume) -> &str {
    volume.spec.claim_ref.as_ref().map_or("", |reference| &reference.uid)
}

fn with_phase(volume: &PersistentVolume, phase: PersistentVolumePhase, message: &str) -> PersistentVolume {
    let mut volume = volume.clone();
    (volume.status.phase, volume.status.message, volume.status.reason) = (phase, message.into(), Str::default());
    volume
}
