//! Finds the built-in type of an object.

use schema::{Object, ObjectExt, TypeRef, types::builtin};

/// Returns the built-in type for the object's `apiVersion` and `kind`.
pub fn type_of(object: &Object) -> Option<TypeRef> {
    let version = object.text("/apiVersion");
    let kind = object.text("/kind");
    match version {
        "v1" => builtin(&format!("core/v1.{kind}")).or_else(|| builtin(&format!("meta/v1.{kind}"))),
        _ => match version.strip_prefix("meta.k8s.io/") {
            Some(_) => builtin(&format!("meta/v1.{kind}")),
            None => builtin(&format!("{version}.{kind}")),
        },
    }
}
