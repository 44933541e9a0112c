//! Merge patches, as far as the scenes need them.

use serde_json::{Value, json};

/// The merge keys of lists. Other lists are replaced.
const KEYS: [(&str, &str); 5] =
    [("ownerReferences", "uid"), ("conditions", "type"), ("containers", "name"), ("env", "name"), ("ports", "port")];

pub fn merge(target: &mut Value, patch: &Value, is_strategic: bool) {
    let Value::Object(changes) = patch else {
        *target = patch.clone();
        return;
    };
    if !target.is_object() {
        *target = json!({});
    }
    for (field, change) in changes {
        if let Some(list) = field.strip_prefix("$deleteFromPrimitiveList/") {
            let removed = change.as_array().expect("a list");
            if let Some(items) = target[list].as_array_mut() {
                items.retain(|item| !removed.contains(item));
            }
        } else if change.is_null() {
            target.as_object_mut().expect("an object").remove(field);
        } else if let (true, Value::Array(items)) = (is_strategic, change) {
            let key = KEYS.iter().find(|(name, _)| name == field).map(|(_, key)| *key);
            if field == "finalizers" || key.is_some() {
                merge_list(&mut target[field], items, key);
            } else {
                target[field] = change.clone();
            }
        } else {
            merge(&mut target[field], change, is_strategic);
        }
    }
}

fn merge_list(target: &mut Value, items: &[Value], key: Option<&str>) {
    if !target.is_array() {
        *target = json!([]);
    }
    let target = target.as_array_mut().expect("a list");
    for item in items {
        let existing =
            target.iter().position(|existing| key.map_or(existing == item, |key| existing[key] == item[key]));
        match existing {
            Some(existing) if item["$patch"] == "delete" => drop(target.remove(existing)),
            Some(existing) => merge(&mut target[existing], item, true),
            None if item["$patch"] == "delete" => {}
            None => target.push(item.clone()),
        }
    }
}
