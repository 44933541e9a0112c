//! The DefaultStorageClass, StorageObjectInUseProtection and PersistentVolumeClaimResize plugins.

use schema::{Object, ObjectExt, quota::amounts::quantity};
use serde_json::{Value, json};

use super::cluster::{Cluster, default_class};
use crate::api::{Attributes, Status};

const DEFAULT: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
const CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// Sets the default StorageClass on a PVC that has no class.
pub async fn set_class(cluster: &Cluster, attributes: &mut Attributes) {
    if !attributes.is("", "persistentvolumeclaims") || !attributes.is_create() {
        return;
    }
    let claim = &mut attributes.object;
    if claim.annotation(CLASS).is_some() || claim["spec"]["storageClassName"].is_string() {
        return;
    }
    cluster.storage_classes.synced().await;
    if let Some(class) = default_class(&cluster.storage_classes, &DEFAULT) {
        claim["spec"]["storageClassName"] = class.name().into();
    }
}

/// Adds the protection finalizer. A controller removes it when the object is no longer in use.
pub fn protect(attributes: &mut Attributes) {
    if !attributes.is_create() || !attributes.subresource.is_empty() {
        return;
    }
    let finalizer = match (attributes.group.as_str(), attributes.resource.as_str()) {
        ("", "persistentvolumes") => "kubernetes.io/pv-protection",
        ("", "persistentvolumeclaims") => "kubernetes.io/pvc-protection",
        ("storage.k8s.io", "volumeattributesclasses") => "kubernetes.io/vac-protection",
        _ => return,
    };
    let metadata = &mut attributes.object["metadata"];
    match metadata.get_mut("finalizers").and_then(Value::as_array_mut) {
        Some(finalizers) if finalizers.iter().any(|known| known == finalizer) => {}
        Some(finalizers) => finalizers.push(finalizer.into()),
        None => metadata["finalizers"] = json!([finalizer]),
    }
}

fn class(claim: &Object) -> &str {
    claim.annotation(CLASS).unwrap_or_else(|| claim.text("/spec/storageClassName"))
}

/// Allows a PVC to grow only if it is bound and its StorageClass has `allowVolumeExpansion`.
pub async fn check_resize(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    if !attributes.is("", "persistentvolumeclaims") || !attributes.is_update() {
        return Ok(());
    }
    let claim = &attributes.object;
    let old = attributes.old();
    let size = |claim: &Object| quantity(&claim["spec"]["resources"]["requests"]["storage"]);
    if size(claim) <= size(old) {
        return Ok(());
    }
    if old.text("/status/phase") != "Bound" {
        return Err(attributes.forbidden("Only bound persistent volume claims can be expanded"));
    }
    let name = class(claim);
    let may_grow = !name.is_empty()
        && name == class(old)
        && cluster.storage_class(name).await?.is_some_and(|class| class.flag("/allowVolumeExpansion"));
    if may_grow {
        return Ok(());
    }
    Err(attributes.forbidden(
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
    ))
}
