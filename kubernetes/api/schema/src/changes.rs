//! An object as YAML, and what one version of it changed.

use std::collections::BTreeSet;

use crate::{Object, ObjectExt as _};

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

/// The entry of `managedFields` that the write of `after` updated. It has the field manager and the time.
pub fn writer<'a>(before: Option<&Object>, after: &'a Object) -> Option<&'a Object> {
    let earlier = before.map_or(&[][..], |before| before.items("/metadata/managedFields"));
    let entries = after.items("/metadata/managedFields").iter();
    // The entry of a manager that loses a field changes too, and times are whole seconds. A new entry wins such a tie.
    let is_new = |entry: &Object| earlier.iter().all(|old| old["manager"] != entry["manager"]);
    entries.filter(|entry| !earlier.contains(entry)).max_by_key(|entry| (entry.text("/time"), is_new(entry)))
}

/// The paths of the fields that differ, such as `spec.replicas`.
pub fn fields(before: &Object, after: &Object) -> Vec<String> {
    let mut found = Vec::new();
    compare(before, after, "", &mut found);
    found
}

fn compare(before: &Object, after: &Object, path: &str, found: &mut Vec<String>) {
    if before == after || ["metadata.managedFields", "metadata.generation"].contains(&path) {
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
        let entry = |manager: &str, fields: &str| json!({"manager": manager, "time": "noon", "fieldsV1": fields});
        let before = json!({"metadata": {"managedFields": [entry("owner", "a b")]}});
        let after = json!({"metadata": {"managedFields": [entry("editor", "a"), entry("owner", "b")]}});
        assert_eq!(writer(Some(&before), &after).unwrap()["manager"], "editor");
    }
}
