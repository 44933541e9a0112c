//! Claims get their volumes, and volumes go when nobody claims them any more.

mod attachment;
mod binder;
mod claims;
mod class;
mod ephemeral;
mod expansion;
mod finalizers;
mod local_path;
mod matching;
mod persistent_volumes;
mod protection;
mod reclaim;
mod remover;

pub use attachment::Attachments;
pub use binder::VolumeBinder;
pub use ephemeral::EphemeralVolumes;
pub use expansion::VolumeExpansion;
pub use local_path::storage_class as local_path_class;
pub use protection::{AttributesClassProtection, ClaimProtection, VolumeProtection};

use api_client::Resource;
use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::Write;

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The names of the claims that a pod names, and of those that are made for it.
fn claims_of(pod: &Object) -> impl Iterator<Item = String> {
    pod.items("/spec/volumes").iter().filter_map(|volume| match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(claim) => Some(claim.to_owned()),
        None => volume["ephemeral"].is_object().then(|| format!("{}-{}", pod.name(), volume.text("/name"))),
    })
}

/// Changes fields of the status; null takes one away. `is_fresh`: whether the object is as it was read, so that a change
/// by others in the meantime must be noticed.
fn write_status(resource: &Resource, object: &Object, fields: Value, is_fresh: bool) -> Write {
    let mut next = object.clone();
    for (field, value) in fields.as_object().into_iter().flatten() {
        next["status"][field] = value.clone();
    }
    if let Some(status) = next["status"].as_object_mut() {
        status.retain(|_, value| !value.is_null());
    }
    if let Some(metadata) = next["metadata"].as_object_mut()
        && !is_fresh
    {
        metadata.remove("resourceVersion");
    }
    Write::update_status(resource, next)
}
