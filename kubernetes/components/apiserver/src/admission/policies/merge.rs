//! Applies a policy's mutation, an apply configuration or a JSON Patch, to an object.

use cel_rules::Mutation;
use schema::{
    DecodeError, Encoding, Object, ObjectExt, Shape, Strictness, TypeRef,
    apply::{ApplyError, Write, apply, custom_atomic_paths},
    patch::{JsonPatchOutcome, PatchError, try_policy_patch},
    time,
};
use serde_json::Value;

/// Why a mutation cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum MergeError {
    #[error(transparent)]
    Evaluation(#[from] cel_rules::MutationError),
    #[error("error applying patch: {0}")]
    Apply(#[from] ApplyError),
    #[error(
        "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}",
        .0.join(", ")
    )]
    Atomic(Vec<String>),
    #[error("JSON Patch: {0}")]
    JsonPatch(String),
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Returns the mutated and defaulted object. `of` is its schema.
pub fn changed(object: &Object, mutation: Mutation, of: &TypeRef) -> Result<Object, MergeError> {
    let mut changed = match mutation {
        Mutation::Apply(applied) => decode_patched(merge(object, applied, of)?, of)?,
        Mutation::Patch(patch) => {
            let mut patched = object.clone();
            match try_policy_patch(&mut patched, &patch) {
                Ok(JsonPatchOutcome::Applied) => decode_patched(patched, of)?,
                // A failed `test` operation means that the patch is skipped.
                Ok(JsonPatchOutcome::TestFailed { .. }) => return Ok(object.clone()),
                Err(PatchError::DoesNotApply { why }) => return Err(MergeError::JsonPatch(why)),
                Err(error) => return Err(MergeError::JsonPatch(error.to_string())),
            }
        }
    };
    if of.openapi.is_empty() {
        schema::custom::default(&mut changed, of);
    } else {
        schema::defaults::apply(&mut changed, of, time::now());
    }
    Ok(changed)
}

/// Decodes the patched object again, because a patch can write arbitrary JSON, or a quantity that is not canonical.
fn decode_patched(object: Object, of: &TypeRef) -> Result<Object, MergeError> {
    if of.openapi.is_empty() {
        let mut object = object;
        schema::custom::coerce_metadata(&mut object)?;
        return Ok(object);
    }
    let decoded = schema::decode(object.to_string().as_bytes(), of, Encoding::Json, Strictness::Strict);
    Ok(decoded?.object)
}

/// Merges like server-side apply, but leaves `managedFields` unchanged.
fn merge(object: &Object, mut applied: Value, of: &TypeRef) -> Result<Object, MergeError> {
    let mut atomic_paths = custom_atomic_paths(of, &applied);
    if !of.openapi.is_empty() {
        find_atomic_paths(String::new(), &Shape::Struct(of.clone()), of.is_atomic, &applied, &mut atomic_paths);
    }
    if !atomic_paths.is_empty() {
        return Err(MergeError::Atomic(atomic_paths));
    }
    let api_version = object.text("/apiVersion");
    let kind = object.text("/kind");
    for (field, text) in [("apiVersion", api_version), ("kind", kind)] {
        applied[field] = text.into();
    }
    let mut live = object.clone();
    let metadata = |object: &mut Object| object.get_mut("metadata").and_then(Value::as_object_mut).map(std::mem::take);
    let mut kept = metadata(&mut live).unwrap_or_default();
    let managed_fields = kept.remove("managedFields");
    live["metadata"] = kept.into();
    let write = Write {
        schema: of,
        api_version,
        kind,
        subresource: "",
        manager: "policy",
        resets: &[],
        now: "",
        convert: &|_, _| None,
    };
    let mut merged = apply(&write, Some(&live), &applied, true)?;
    if let Some(metadata) = merged.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        metadata.extend(managed_fields.map(|managed_fields| ("managedFields".to_owned(), managed_fields)));
    }
    Ok(merged)
}

/// Collects the paths of atomic lists, maps and structs. Applying one would drop the entries that it omits.
fn find_atomic_paths(path: String, shape: &Shape, is_atomic: bool, applied: &Value, found: &mut Vec<String>) {
    match (shape, applied) {
        (Shape::Struct(of), Value::Object(fields)) => {
            found.extend(is_atomic.then(|| path.clone()));
            for (name, value) in fields {
                if let Some(field) = of.field(name) {
                    find_atomic_paths(format!("{path}.{name}"), &field.shape, field.is_atomic(), value, found);
                }
            }
        }
        (Shape::Map(_), Value::Object(_)) => found.extend(is_atomic.then_some(path)),
        (Shape::List(list), Value::Array(items)) => {
            found.extend(is_atomic.then(|| path.clone()));
            for (at, item) in items.iter().enumerate() {
                find_atomic_paths(format!("{path}[{at}]"), &list.items, list.items.is_atomic(), item, found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_apply_configuration_merges_lists_by_key() {
        let of = schema::builtin("core/v1.Pod").unwrap();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "managedFields": [{"manager": "a"}]},
            "spec": {"containers": [{"name": "a", "image": "x"}]}});
        let apply = |applied: Value| changed(&pod, Mutation::Apply(applied), &of);
        let applied =
            json!({"metadata": {"labels": {"k": "v"}}, "spec": {"containers": [{"name": "b", "image": "y"}]}});
        let merged = apply(applied).unwrap();
        let names: Vec<&str> =
            merged.items("/spec/containers").iter().map(|container| container.text("/name")).collect();
        assert_eq!((names, merged.label("k")), (vec!["a", "b"], Some("v")));
        assert_eq!(merged["metadata"]["managedFields"], json!([{"manager": "a"}]));
        assert_eq!(
            apply(json!({"spec": {"nodeSelector": {"a": "b"}, "containers": [{"name": "a", "command": ["x"]}]}}))
                .unwrap_err()
                .to_string(),
            "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: \
             .spec.containers[0].command, .spec.nodeSelector"
        );
    }

    #[test]
    fn an_applied_quantity_becomes_canonical() {
        let of = schema::builtin("core/v1.Pod").unwrap();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}});
        let applied = json!({"spec": {"containers": [{"name": "a", "resources": {"limits": {"cpu": "1000m"}}}]}});
        let merged = changed(&pod, Mutation::Apply(applied), &of).unwrap();
        assert_eq!(merged.text("/spec/containers/0/resources/limits/cpu"), "1");
    }

    #[test]
    fn a_patch_that_does_not_apply_names_its_path() {
        let of = schema::builtin("core/v1.ConfigMap").unwrap();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
        let patch = json!([{"op": "add", "path": "/data/a", "value": "1"}]);
        let error = changed(&map, Mutation::Patch(patch), &of).unwrap_err();
        assert!(error.to_string().contains("/data/a"), "{error}");
    }

    #[test]
    fn a_test_for_null_matches_only_an_empty_object_or_list() {
        let of = schema::builtin("core/v1.Pod").unwrap();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
            "spec": {"securityContext": {}, "containers": [], "nodeName": "a"}});
        let is_applied = |test: Value| {
            let patch = json!([test, {"op": "add", "path": "/spec/hostname", "value": "b"}]);
            changed(&pod, Mutation::Patch(patch), &of).unwrap() != pod
        };
        let paths = ["/spec/securityContext", "/spec/containers", "/spec/nodeName", "/spec/affinity", "/metadata"];
        let with_null = paths.map(|path| is_applied(json!({"op": "test", "path": path, "value": null})));
        assert_eq!(with_null, [true, true, false, false, false]);
        let without_value = paths.map(|path| is_applied(json!({"op": "test", "path": path})));
        assert_eq!(without_value, [false, false, false, true, false]);
    }

    #[test]
    fn a_patch_whose_test_fails_changes_nothing() {
        let of = schema::builtin("core/v1.ConfigMap").unwrap();
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"a": "1"}});
        let patch = |patch: Value| changed(&map, Mutation::Patch(patch), &of);
        let set = json!({"op": "replace", "path": "/data/a", "value": "2"});
        assert_eq!(patch(json!([set])).unwrap()["data"]["a"], "2");
        assert_eq!(patch(json!([{"op": "test", "path": "/data/a", "value": "3"}, set])).unwrap(), map);
        assert!(
            patch(json!([{"op": "add", "path": "/date", "value": 1}]))
                .unwrap_err()
                .to_string()
                .contains("unknown field \"date\"")
        );
    }
}
