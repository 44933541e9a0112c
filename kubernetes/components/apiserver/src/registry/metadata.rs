//! The server-managed fields of `metadata`, and access to fields by the dotted paths of the resource table.

use std::collections::HashSet;

use rand::Rng;
use schema::{Generation, Object, ObjectExt, time};
use serde_json::{Map, Value};

use super::RequestState;
use crate::{
    api::{
        Status,
        paths::{at, copy, put, remove},
    },
    catalog::Resource,
};

/// The alphabet has no vowels, so that generated suffixes cannot spell words.
const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const GENERATED_LETTERS: usize = 5;
const BASE_BYTES_MAX: usize = 63 - GENERATED_LETTERS;

/// Generates a name from a `generateName` prefix.
pub fn generate_name(base: &str) -> String {
    let mut end = base.len().min(BASE_BYTES_MAX);
    while !base.is_char_boundary(end) {
        end -= 1;
    }
    let mut random = rand::rng();
    let letters = (0..GENERATED_LETTERS).map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())]));
    base[..end].chars().chain(letters).collect()
}

/// A random UUID.
pub fn new_uid() -> String {
    uuid::Builder::from_random_bytes(rand::rng().random()).into_uuid().to_string()
}

/// The object's `metadata`, which is created if it is missing.
pub fn of(object: &mut Object) -> &mut Map<String, Value> {
    if !object["metadata"].is_object() {
        object["metadata"] = Value::Object(Map::new());
    }
    object["metadata"].as_object_mut().expect("it was just made")
}

/// Clears the system fields, which a client cannot set on a new object.
pub fn wipe(object: &mut Object) {
    let metadata = of(object);
    for field in ["creationTimestamp", "uid", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        metadata.remove(field);
    }
}

/// Removes duplicate owner references and warns about them. `when` is part of the warning.
pub fn dedup_owners(object: &mut Object, notes: &RequestState, when: &str) {
    if object.items("/metadata/ownerReferences").len() < 2 {
        return;
    }
    let Some(Value::Array(owners)) = of(object).get_mut("ownerReferences") else { return };
    let mut seen: HashSet<Value> = HashSet::new();
    let repeated = owners.extract_if(.., |owner| !seen.insert(owner.clone()));
    let uids: Vec<String> = repeated.map(|owner| owner.text("/uid").to_owned()).collect();
    if !uids.is_empty() {
        notes.warn(format!(
            ".metadata.ownerReferences contains duplicate entries{when}; \
             API server dedups owner references in 1.20+, and may \
             reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
            uids.join(", ")
        ));
    }
}

/// Restores `managedFields` to `before` if admission has made them invalid.
pub fn restore_invalid_managed_fields(object: &mut Object, before: Value, notes: &RequestState) {
    let Some(why) = object.pointer("/metadata/managedFields").and_then(schema::apply::managed_fields_error) else {
        return;
    };
    if before.is_null() {
        remove(object, "metadata.managedFields")
    } else {
        put(object, "metadata.managedFields", before)
    }
    notes.warn(format!(
        ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated mutating \
         admission controller; please fix your requests: {why}"
    ));
}

/// Sets `uid` and `creationTimestamp`.
pub fn fill(object: &mut Object) {
    let metadata = of(object);
    metadata.insert("uid".to_owned(), new_uid().into());
    metadata.insert("creationTimestamp".to_owned(), time::format(time::now()).into());
}

/// Sets the request's namespace (empty for cluster-scoped resources). A different namespace is an error.
pub fn place(object: &mut Object, namespace: &str) -> Result<(), Status> {
    let given = object.namespace();
    if given == namespace {
        return Ok(());
    }
    if !given.is_empty() && !namespace.is_empty() {
        let why = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(why));
    }
    if namespace.is_empty() {
        of(object).remove("namespace");
    } else {
        of(object).insert("namespace".to_owned(), namespace.into());
    }
    Ok(())
}

/// Sets the generation of a new object.
pub fn first_generation(resource: &Resource, object: &mut Object) {
    match resource.generation {
        Generation::Kept { first, .. } if first > 0 => put(object, "metadata.generation", first.into()),
        _ => {}
    }
}

/// Increments the generation if the desired state has changed.
pub fn next_generation(resource: &Resource, old: &Object, new: &mut Object) {
    copy(old, new, "metadata.generation");
    let Generation::Kept { fields, .. } = &resource.generation else { return };
    let is_empty = |value: &Value| match value {
        Value::Null => true,
        Value::Object(fields) => fields.is_empty(),
        Value::Array(items) => items.is_empty(),
        _ => false,
    };
    let differs = |path: &str| {
        let [old, new] = [&*old, &*new].map(|object| at(object, path).filter(|value| !is_empty(value)));
        old != new
    };
    let content_differs = || {
        let [old, new] = [old, &*new].map(|object| {
            let fields = object.as_object().into_iter().flatten();
            fields.filter(|(key, value)| {
                !matches!(key.as_str(), "metadata" | "kind" | "apiVersion")
                    && !resource.resets.iter().any(|reset| reset.as_ref() == key.as_str())
                    && (resource.custom.is_some() || !is_empty(value))
            })
        });
        old.ne(new)
    };
    if fields.iter().any(|field| if *field == "*" { content_differs() } else { differs(field) }) {
        let next = old.int("/metadata/generation").unwrap_or(0).saturating_add(1);
        put(new, "metadata.generation", next.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn generated_names_fit_a_label() {
        let name = generate_name(&"é".repeat(60));
        assert!(name.len() <= 63 && name.chars().count() > GENERATED_LETTERS);
        assert!(generate_name("web-").starts_with("web-"));
        let uid = new_uid();
        assert_eq!((uid.len(), &uid[14..15]), (36, "4"));
    }

    #[test]
    fn paths_are_copied_and_removed() {
        let from = json!({"metadata": {"labels": {"a": "b"}}, "status": {"x": 1}});
        let mut to = json!({"metadata": {"name": "n"}, "status": {"y": 2}});
        copy(&from, &mut to, "metadata.labels");
        copy(&from, &mut to, "status");
        copy(&from, &mut to, "spec");
        assert_eq!(to, json!({"metadata": {"name": "n", "labels": {"a": "b"}}, "status": {"x": 1}}));
    }
}
