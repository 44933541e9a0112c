//! JSON merge patch (RFC 7386): values in the patch replace those in the object, and `null` removes a field.

use serde_json::{Map, Value};

use super::{PatchError, go_kind};
use crate::Object;

/// Merges a patch into an object.
pub fn apply_merge_patch(object: &mut Object, patch: Value) -> Result<(), PatchError> {
    match (object, patch) {
        (Value::Object(fields), Value::Object(patch)) => {
            merge(fields, patch);
            Ok(())
        }
        (_, Value::Null) => Err(PatchError::NotUnderstood("Invalid JSON Patch".to_owned())),
        (_, patch) => Err(PatchError::NotUnderstood(format!(
            "error decoding patch: json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            go_kind(&patch)
        ))),
    }
}

fn merge(fields: &mut Map<String, Value>, patch: Map<String, Value>) {
    for (name, mut new) in patch {
        match (fields.get_mut(&name), &mut new) {
            (_, Value::Null) => {
                fields.remove(&name);
            }
            (Some(Value::Object(old)), Value::Object(new)) => merge(old, std::mem::take(new)),
            // A value that replaces an object is taken verbatim, including any nulls in it.
            (Some(old @ Value::Object(_)), _) => *old = new,
            _ => {
                drop_nulls(&mut new);
                fields.insert(name, new);
            }
        }
    }
}

/// Removes null fields at any depth. Null items of arrays are kept.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_are_merged_and_all_else_is_replaced() {
        let cases = [
            (
                json!({"a": {"b": 1, "c": 2}}),
                json!({"a": {"b": null, "d": {"e": null}}}),
                json!({"a": {"c": 2, "d": {}}}),
            ),
            (json!({"a": [1, 2]}), json!({"a": [{"b": null}, null]}), json!({"a": [{}, null]})),
            (json!({"a": "x"}), json!({"a": {"b": null, "c": 1}}), json!({"a": {"c": 1}})),
            (json!({"a": {"b": 1}}), json!({"a": [{"b": null}]}), json!({"a": [{"b": null}]})),
            (json!({"a": 1}), json!({"z": null}), json!({"a": 1})),
        ];
        for (mut object, patch, expected) in cases {
            apply_merge_patch(&mut object, patch).unwrap();
            assert_eq!(object, expected);
        }
    }

    #[test]
    fn a_non_object_patch_is_rejected() {
        let error = apply_merge_patch(&mut json!({}), json!([])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "error decoding patch: json: cannot unmarshal array into Go value of type map[string]interface {}"
        );
    }
}
