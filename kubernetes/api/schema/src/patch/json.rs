//! JSON Patch (RFC 6902), with the deviations of the library that upstream uses: negative indexes count from the end,
//! and `replace` adds a missing field.

use serde_json::Value;

use super::{PatchError, check_interrupt, go_kind};
use crate::Object;
use crate::codec::{MAX_DEPTH, footprint};

const OPERATIONS_MAX: usize = 10_000;
/// The estimated depth above which the object's real depth is measured. Recursing this deep cannot overflow the stack.
const DEPTH_MAX: usize = 4 * MAX_DEPTH;
/// The total number of JSON bytes that the `copy` operations of one patch may add.
const COPIED_BYTES_MAX: usize = 3 << 20;

/// Why one operation of a patch failed.
#[derive(Debug, thiserror::Error)]
enum OperationError {
    #[error("operation missing path field")]
    MissingPathField,
    #[error("operation missing from field")]
    MissingFromField,
    #[error("replace operation value must be object or array")]
    ScalarRoot,
    #[error("neither an object nor a list")]
    NotAContainer,
    #[error("testing value {0} failed")]
    TestFailed(String),
    #[error("unexpected kind: {0}")]
    UnknownOperation(String),
    #[error("doc is missing path: {0:?}")]
    PathNotFound(String),
    #[error("{0:?} is no index")]
    NotAnIndex(String),
    #[error("unable to remove nonexistent key: {0}")]
    KeyNotFound(String),
    #[error("copies of {0} bytes exceed the limits of size or memory")]
    CopyLimit(usize),
    #[error("invalid index {key} of {len} items")]
    IndexOutOfRange { key: String, len: usize },
    #[error(transparent)]
    IndexOverflow(#[from] std::num::TryFromIntError),
    #[error(transparent)]
    Serialize(#[from] serde_json::Error),
}

/// Applies the operations in order. After an error the object is partly patched and must be discarded.
pub fn apply_json_patch(object: &mut Object, patch: &Value) -> Result<(), PatchError> {
    match try_json_patch(object, patch)? {
        JsonPatchOutcome::Applied => Ok(()),
        JsonPatchOutcome::TestFailed { path } => {
            Err(PatchError::DoesNotApply { why: OperationError::TestFailed(path).to_string() })
        }
    }
}

/// How a JSON patch ended, if it had no error.
#[derive(Debug, PartialEq, Eq)]
pub enum JsonPatchOutcome {
    Applied,
    /// A `test` operation found another value. The object is partly patched and must be discarded.
    TestFailed {
        path: String,
    },
}

/// Like [`apply_json_patch`], but a failed `test` operation is not an error.
pub fn try_json_patch(object: &mut Object, patch: &Value) -> Result<JsonPatchOutcome, PatchError> {
    apply_operations(object, patch, Source::Document)
}

/// Like [`try_json_patch`], for the patch of a mutating admission policy. As upstream, a `test` with the value `null`
/// matches only an empty object or list there. A `test` without a value still matches a missing or null field.
pub fn try_policy_patch(object: &mut Object, patch: &Value) -> Result<JsonPatchOutcome, PatchError> {
    apply_operations(object, patch, Source::Policy)
}

/// Where a patch comes from.
#[derive(Clone, Copy)]
enum Source {
    /// The JSON of a request or of a webhook's response.
    Document,
    Policy,
}

fn apply_operations(object: &mut Object, patch: &Value, source: Source) -> Result<JsonPatchOutcome, PatchError> {
    let of_type = |value: &Value, what: &str, wanted: &str| {
        let text =
            format!("error decoding patch: json: cannot unmarshal {} into Go {what} of type {wanted}", go_kind(value));
        Err(PatchError::NotUnderstood(text))
    };
    let operations = match patch {
        Value::Array(operations) => operations.as_slice(),
        Value::Null => &[],
        _ => return of_type(patch, "value", "[]handlers.jsonPatchOp"),
    };
    for operation in operations {
        let Value::Object(fields) = operation else {
            if operation.is_null() {
                continue;
            }
            return of_type(operation, "value", "handlers.jsonPatchOp");
        };
        for name in ["op", "path", "from"] {
            if let Some(value) = fields.get(name).filter(|value| !value.is_string() && !value.is_null()) {
                return of_type(value, &format!("struct field jsonPatchOp.{name}"), "string");
            }
        }
    }
    if operations.len() > OPERATIONS_MAX {
        return Err(PatchError::TooLarge(format!(
            "The allowed maximum operations in a JSON patch is {OPERATIONS_MAX}, got {}",
            operations.len()
        )));
    }
    let mut copied = Copied::default();
    let mut depth_bound = depth(object);
    for operation in operations {
        // An operation on a long list moves all its items.
        check_interrupt()?;
        match apply_operation(object, operation, source, &mut copied) {
            Ok(()) => {}
            Err(OperationError::TestFailed(path)) => return Ok(JsonPatchOutcome::TestFailed { path }),
            Err(error) => return Err(PatchError::DoesNotApply { why: error.to_string() }),
        }
        // Track an upper bound of the depth. A moved or copied value is at most as deep as the whole document.
        let steps = operation.get("path").and_then(Value::as_str).map_or(0, |path| path.matches('/').count());
        match operation.get("op").and_then(Value::as_str) {
            Some("add" | "replace") => {
                depth_bound = depth_bound.max(steps + operation.get("value").map_or(0, depth));
            }
            Some("move" | "copy") => depth_bound += steps,
            _ => {}
        }
        if depth_bound > DEPTH_MAX {
            depth_bound = depth(object);
            if depth_bound > MAX_DEPTH {
                return Err(PatchError::DoesNotApply { why: format!("the object would be {depth_bound} levels deep") });
            }
        }
    }
    Ok(JsonPatchOutcome::Applied)
}

/// Returns the nesting depth of arrays and objects.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Returns a strict decoding error for each unknown field in the operations of a JSON Patch.
pub fn unknown_patch_fields(patch: &Value) -> Vec<String> {
    let mut unknown = Vec::new();
    for (at, operation) in patch.as_array().into_iter().flatten().enumerate() {
        let names = operation.as_object().into_iter().flat_map(|fields| fields.keys());
        for name in names.filter(|name| !["op", "path", "from", "value"].contains(&name.as_str())) {
            unknown.push(format!("json patch unknown field \"[{at}].{name}\""));
        }
    }
    unknown
}

fn apply_operation(
    document: &mut Value,
    operation: &Value,
    source: Source,
    copied: &mut Copied,
) -> Result<(), OperationError> {
    let text = |name: &str| operation.get(name).and_then(Value::as_str);
    let path = || text("path").ok_or(OperationError::MissingPathField);
    let from = || text("from").ok_or(OperationError::MissingFromField);
    let value = || operation.get("value").cloned().unwrap_or_default();
    match text("op").unwrap_or("unknown") {
        "add" => {
            let (container, key) = find(document, path()?)?;
            add(container, &key, value())
        }
        "remove" => {
            let (container, key) = find(document, path()?)?;
            remove(container, &key).map(drop)
        }
        "replace" if path()?.is_empty() => {
            let new = value();
            if !new.is_object() && !new.is_array() {
                return Err(OperationError::ScalarRoot);
            }
            *document = new;
            Ok(())
        }
        "replace" => match find(document, path()?)? {
            (Value::Array(items), key) => {
                let at = index(&key, items.len(), false)?;
                items[at] = value();
                Ok(())
            }
            (container, key) => add(container, &key, value()),
        },
        "move" => {
            let (container, key) = find(document, from()?)?;
            let moved = remove(container, &key)?;
            let (container, key) = find(document, path()?)?;
            add(container, &key, moved)
        }
        "copy" => {
            let (container, key) = find(document, from()?)?;
            let original = get(container, &key)?.cloned().unwrap_or_default();
            let text = serde_json::to_vec(&original)?;
            copied.bytes += text.len();
            copied.footprint += footprint::of_json(&text);
            if copied.bytes > COPIED_BYTES_MAX || copied.footprint > footprint::MAX {
                return Err(OperationError::CopyLimit(copied.bytes));
            }
            let (container, key) = find(document, path()?)?;
            add(container, &key, original)
        }
        "test" => {
            let path = path()?;
            let expected = operation.get("value");
            let is_equal = if path.is_empty() {
                passes_test(document, expected, source)
            } else {
                let (container, key) = find(document, path)?;
                passes_test(get(container, &key)?.unwrap_or(&Value::Null), expected, source)
            };
            if is_equal { Ok(()) } else { Err(OperationError::TestFailed(path.to_owned())) }
        }
        other => Err(OperationError::UnknownOperation(other.to_owned())),
    }
}

/// Whether a `test` operation with the value `expected` accepts `found`, which is null for a missing field.
fn passes_test(found: &Value, expected: Option<&Value>, source: Source) -> bool {
    match (expected, source) {
        (Some(Value::Null), Source::Policy) => match found {
            Value::Object(fields) => fields.is_empty(),
            Value::Array(items) => items.is_empty(),
            _ => false,
        },
        (Some(expected), _) => found == expected,
        (None, _) => found.is_null(),
    }
}

/// Returns the object or array that contains the target of a path, and the last segment of the path.
fn find<'a>(document: &'a mut Value, path: &str) -> Result<(&'a mut Value, String), OperationError> {
    let missing = || OperationError::PathNotFound(path.to_owned());
    let decode = |part: &str| part.replace("~1", "/").replace("~0", "~");
    let (parents, key) = path.rsplit_once('/').ok_or_else(missing)?;
    let mut container = document;
    for part in parents.split('/').skip(1) {
        let part = decode(part);
        container = match container {
            Value::Object(fields) => fields.get_mut(&part),
            Value::Array(items) => {
                let at = index(&part, items.len(), false)?;
                items.get_mut(at)
            }
            _ => None,
        }
        .ok_or_else(missing)?;
    }
    if !container.is_object() && !container.is_array() {
        return Err(missing());
    }
    Ok((container, decode(key)))
}

/// Resolves an index into an array of `len` items. -1 is the last item or, with `adds`, the position after it.
fn index(key: &str, len: usize, adds: bool) -> Result<usize, OperationError> {
    let places = i64::try_from(len).unwrap_or(i64::MAX) + i64::from(adds);
    let at: i64 = key.parse().map_err(|_| OperationError::NotAnIndex(key.to_owned()))?;
    let at = if at < 0 { at + places } else { at };
    if at < 0 || at >= places {
        return Err(OperationError::IndexOutOfRange { key: key.to_owned(), len });
    }
    Ok(usize::try_from(at)?)
}

fn get<'a>(container: &'a Value, key: &str) -> Result<Option<&'a Value>, OperationError> {
    match container {
        Value::Array(items) => Ok(items.get(index(key, items.len(), false)?)),
        _ => Ok(container.get(key)),
    }
}

fn add(container: &mut Value, key: &str, value: Value) -> Result<(), OperationError> {
    match container {
        Value::Array(items) if key == "-" => items.push(value),
        Value::Array(items) => items.insert(index(key, items.len(), true)?, value),
        Value::Object(fields) => {
            fields.insert(key.to_owned(), value);
        }
        _ => return Err(OperationError::NotAContainer),
    }
    Ok(())
}

fn remove(container: &mut Value, key: &str) -> Result<Value, OperationError> {
    match container {
        Value::Array(items) => Ok(items.remove(index(key, items.len(), false)?)),
        Value::Object(fields) => fields.remove(key).ok_or_else(|| OperationError::KeyNotFound(key.to_owned())),
        _ => Err(OperationError::NotAContainer),
    }
}

/// What the `copy` operations have added so far.
#[derive(Default)]
struct Copied {
    bytes: usize,
    footprint: usize,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn patched(mut object: Value, patch: Value) -> Option<Value> {
        apply_json_patch(&mut object, &patch).ok().map(|()| object)
    }

    #[test]
    fn operations_change_the_document_in_order() {
        let object = json!({"a": [1, 2], "b": {"c/d": 1, "~": 2}});
        let patch = json!([
            {"op": "add", "path": "/a/1", "value": 9},
            {"op": "add", "path": "/a/-", "value": 3},
            {"op": "remove", "path": "/a/-1"},
            {"op": "move", "from": "/b/c~1d", "path": "/e"},
            {"op": "copy", "from": "/b/~0", "path": "/a/0"},
            {"op": "replace", "path": "/new", "value": true},
            {"op": "test", "path": "/absent"},
            {"op": "test", "path": "/absent", "value": null},
            {"op": "test", "path": "/b", "value": {"~": 2}},
        ]);
        assert_eq!(patched(object, patch), Some(json!({"a": [2, 1, 9, 2], "b": {"~": 2}, "e": 1, "new": true})));
    }

    #[test]
    fn inapplicable_operations_are_rejected() {
        for operation in [
            json!({"op": "remove", "path": "/x"}),
            json!({"op": "add", "path": "/x/y", "value": 1}),
            json!({"op": "add", "path": "/a/3", "value": 1}),
            json!({"op": "add", "path": "/a/-4", "value": 1}),
            json!({"op": "replace", "path": "/a/2", "value": 1}),
            json!({"op": "test", "path": "/a", "value": [1]}),
            json!({"op": "add", "path": "x", "value": 1}),
            json!({"op": "copy", "from": "/a/7", "path": "/b"}),
            json!({"op": "turn", "path": "/a"}),
            json!({"path": "/a"}),
        ] {
            let error = apply_json_patch(&mut json!({"a": [1, 2]}), &json!([operation])).unwrap_err();
            assert_eq!(error.status(), (422, "Invalid"), "{operation}");
        }
    }

    #[test]
    fn limits_hold() {
        let wrap = [
            json!({"op": "add", "path": "/b", "value": {"c": {}}}),
            json!({"op": "move", "from": "/a", "path": "/b/c/d"}),
            json!({"op": "move", "from": "/b", "path": "/a"}),
        ];
        let wraps = |count: usize| patched(json!({"a": {}}), wrap.iter().cycle().take(3 * count).cloned().collect());
        assert_eq!((wraps(30).is_some(), wraps(3_333)), (true, None));
        let step = json!({"op": "test", "path": "/a"});
        let error = apply_json_patch(&mut json!({}), &json!(vec![step; 10_001])).unwrap_err();
        assert_eq!(error.to_string(), "The allowed maximum operations in a JSON patch is 10000, got 10001");
        let double = json!({"op": "copy", "from": "/a", "path": "/a/-"});
        assert_eq!(patched(json!({"a": ["text"]}), json!(vec![double; 40])), None);
    }

    #[test]
    fn malformed_patches_get_upstream_errors() {
        let text = |patch: Value| apply_json_patch(&mut json!({}), &patch).unwrap_err().to_string();
        assert_eq!(
            text(json!({})),
            "error decoding patch: json: cannot unmarshal object into Go value of type []handlers.jsonPatchOp"
        );
        assert_eq!(
            text(json!([{"op": 1}])),
            "error decoding patch: json: cannot unmarshal number into Go struct field jsonPatchOp.op of type string"
        );
        assert_eq!(unknown_patch_fields(&json!([{"op": "add", "to": 1}])), ["json patch unknown field \"[0].to\""]);
    }
}
