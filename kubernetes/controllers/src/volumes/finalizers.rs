//! Finalizers of claims, volumes and classes.

use api_client::Resource;
use schema::{Object, ObjectExt};
use serde_json::Value;

use crate::Write;

pub fn has(object: &Object, finalizer: &str) -> bool {
    object.items("/metadata/finalizers").iter().any(|own| own == finalizer)
}

pub fn set(resource: &Resource, object: &Object, finalizer: &str, is_set: bool) -> Write {
    let mut finalizers: Vec<Value> =
        object.items("/metadata/finalizers").iter().filter(|own| *own != finalizer).cloned().collect();
    if is_set {
        finalizers.push(finalizer.into());
    }
    let mut next = object.clone();
    next["metadata"]["finalizers"] = finalizers.into();
    Write::update(resource, next)
}
