//! The storage classes of claims and volumes.

use std::{cmp::Reverse, sync::Arc};

use api_types::{
    ApiObject,
    core::{PersistentVolume, PersistentVolumeClaim},
    storage::StorageClass,
};

use crate::runner::View;

pub const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
const BETA_IS_DEFAULT: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// Takes precedence over `spec.storageClassName`.
const BETA_STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// Empty if the claim has no class.
pub fn of_claim(claim: &PersistentVolumeClaim) -> &str {
    claim.annotation(BETA_STORAGE_CLASS).or(claim.spec.storage_class_name.as_deref()).unwrap_or_default()
}

/// Empty if the volume has no class.
pub fn of_volume(volume: &PersistentVolume) -> &str {
    volume.annotation(BETA_STORAGE_CLASS).unwrap_or(&volume.spec.storage_class_name)
}

/// Whether the claim gets the default class. An empty class name is set, and requests a volume without a class.
pub fn is_unset(claim: &PersistentVolumeClaim) -> bool {
    claim.annotation(BETA_STORAGE_CLASS).is_none() && claim.spec.storage_class_name.is_none()
}

/// The newest class that is marked as the default.
pub fn default(view: &View) -> Option<Arc<StorageClass>> {
    let mut classes = view.list::<StorageClass>("");
    classes.retain(|class| [IS_DEFAULT, BETA_IS_DEFAULT].iter().any(|key| class.annotation(key) == Some("true")));
    classes.into_iter().min_by_key(|class| (Reverse(class.metadata.creation_timestamp), class.metadata.name.clone()))
}
