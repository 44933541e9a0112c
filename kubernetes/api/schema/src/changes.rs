//! An object as YAML, and what one version of it changed.

use std::collections::BTreeSet;

use crate::{Object, ObjectExt as _};

/// Field managers that the API server makes up for fields whose writer it does not know or has forgotten.
const PLACEHOLDER_MANAGERS: [&str; 2] = ["before-first-apply", "ancient-changes"];
/// The fields that every write may change.
const BOOKKEEPING: [&str; 3] = ["metadata.managedFields", "metadata.generation", "metadata.resourceVersion"];

/// The object without its managed fields. A hidden value of a Secret says whether it differs from that in `before`.
pub fn yaml(object: &Object, before: Option<&Object>, show_secrets: bool) -> String {
    let mut object = object.clone();
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    if object["kind"] == "Secret" && !show_secrets {
        // kubectl, kapp and others keep a copy of the applied manifest in an annotation, each under its own name.
        for map in ["/data", "/stringData", "/metadata/annotations"] {
            let values = object.pointer_mut(map).and_then(Object::as_object_mut).into_iter().flatten();
            for (name, value) in values {
                let is_changed = before.and_then(|before| before.map(map)?.get(name)).is_some_and(|old| old != value);
                *value = if is_changed { "(hidden, changed)" } else { "(hidden)" }.into();
            }
        }
    }
    let mut options = serde_saphyr::ser_options! {};
    options.compact_list_indent = true;
    serde_saphyr::to_string_with_options(&object, options).expect("JSON can be written as YAML")
}

/// The entry of `managedFields` that records the write of `after`. It has the field manager and the time.
///
/// An update that only removes fields is not recorded. It shrinks the entries of those who had set the fields, and
/// these keep their times, so an entry counts only if it is new, has a new time, or has gained a field.
pub fn writer<'a>(before: Option<&Object>, after: &'a Object) -> Option<&'a Object> {
    let earlier = before.map_or(&[][..], |before| before.items("/metadata/managedFields"));
    let is_left_from = |entry: &Object, old: &Object| {
        let is_same_write = ["manager", "operation", "subresource", "time"].iter().all(|key| entry[key] == old[key]);
        is_same_write && is_subset(&entry["fieldsV1"], &old["fieldsV1"])
    };
    let entries = after.items("/metadata/managedFields").iter();
    entries
        .filter(|entry| !PLACEHOLDER_MANAGERS.contains(&entry.text("/manager")))
        .filter(|entry| !earlier.iter().any(|old| is_left_from(entry, old)))
        .max_by_key(|entry| entry.text("/time"))
}

/// Whether `all` has every field of `some`. Both are in the format `FieldsV1`.
fn is_subset(some: &Object, all: &Object) -> bool {
    let mut fields = some.as_object().into_iter().flatten();
    fields.all(|(name, below)| all.get(name).is_some_and(|all_below| is_subset(below, all_below)))
}

/// Whether the two versions differ in nothing but their status.
pub fn is_status_only(before: &Object, after: &Object) -> bool {
    fields(before, after).iter().all(|path| path.split('.').next() == Some("status"))
}

/// The paths of the fields that differ, such as `spec.replicas`.
pub fn fields(before: &Object, after: &Object) -> Vec<String> {
    let mut found = Vec::new();
    compare(before, after, "", &mut found);
    found
}

fn compare(before: &Object, after: &Object, path: &str, found: &mut Vec<String>) {
    if before == after || BOOKKEEPING.contains(&path) {
        return;
    }
    let Some((old, new)) = before.as_object().zip(after.as_object()) else { return found.push(path.to_owned()) };
    for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        compare(&before[name], &after[name], &path, found);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_manager_that_loses_a_field_in_the_same_second_is_not_the_writer() {
        let entry = |manager: &str, fields: Object| json!({"manager": manager, "time": "noon", "fieldsV1": fields});
        let before = json!({"metadata": {"managedFields": [entry("owner", json!({"f:a": {}, "f:b": {}}))]}});
        let entries = [entry("editor", json!({"f:a": {}})), entry("owner", json!({"f:b": {}}))];
        let after = json!({"metadata": {"managedFields": entries}});
        assert_eq!(writer(Some(&before), &after).unwrap()["manager"], "editor");
    }
}
