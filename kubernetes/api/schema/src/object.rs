//! The JSON representation of an object, and accessors for its common fields.

use serde_json::{Map, Value};

/// A complete Kubernetes object in its JSON form.
pub type Object = Value;

/// Accessors for an object. Absent fields read as zero values, as in upstream's Go types. Use [`Value::pointer`] to
/// tell absent from empty.
pub trait ObjectExt {
    /// The string at a JSON pointer, or `""` if there is none.
    fn text(&self, pointer: &str) -> &str;
    /// The integer at a JSON pointer.
    fn int(&self, pointer: &str) -> Option<i64>;
    /// Whether the value at a JSON pointer is `true`.
    fn flag(&self, pointer: &str) -> bool;
    /// The list at a JSON pointer, empty if there is none.
    fn items(&self, pointer: &str) -> &[Value];
    /// The map at a JSON pointer.
    fn map(&self, pointer: &str) -> Option<&Map<String, Value>>;

    fn name(&self) -> &str {
        self.text("/metadata/name")
    }
    fn namespace(&self) -> &str {
        self.text("/metadata/namespace")
    }
    fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }
    fn resource_version(&self) -> &str {
        self.text("/metadata/resourceVersion")
    }
    fn is_deleted(&self) -> bool {
        !self.text("/metadata/deletionTimestamp").is_empty()
    }
    /// A label's value.
    fn label(&self, key: &str) -> Option<&str> {
        self.map("/metadata/labels")?.get(key)?.as_str()
    }
    fn annotation(&self, key: &str) -> Option<&str> {
        self.map("/metadata/annotations")?.get(key)?.as_str()
    }
    /// The owner reference that is marked as the controller.
    fn controller(&self) -> Option<&Value> {
        self.items("/metadata/ownerReferences").iter().find(|owner| owner["controller"] == true)
    }
    /// The status condition of this type.
    fn condition(&self, kind: &str) -> Option<&Value> {
        self.items("/status/conditions").iter().find(|condition| condition["type"] == kind)
    }
    /// Whether the status condition of this type is `True`.
    fn is_condition_true(&self, kind: &str) -> bool {
        self.condition(kind).is_some_and(|condition| condition["status"] == "True")
    }
}

impl ObjectExt for Value {
    fn text(&self, pointer: &str) -> &str {
        at(self, pointer).and_then(Value::as_str).unwrap_or("")
    }

    fn int(&self, pointer: &str) -> Option<i64> {
        at(self, pointer)?.as_i64()
    }

    fn flag(&self, pointer: &str) -> bool {
        at(self, pointer).and_then(Value::as_bool).unwrap_or(false)
    }

    fn items(&self, pointer: &str) -> &[Value] {
        at(self, pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    fn map(&self, pointer: &str) -> Option<&Map<String, Value>> {
        at(self, pointer)?.as_object()
    }
}

/// Like [`Value::pointer`], but avoids its two allocations per segment unless a segment needs unescaping.
pub(crate) fn at<'v>(value: &'v Value, pointer: &str) -> Option<&'v Value> {
    if pointer.is_empty() {
        return Some(value);
    }
    let rest = pointer.strip_prefix('/')?;
    let (segment, rest) =
        rest.split_at(rest.bytes().position(|byte| byte == b'/' || byte == b'~').unwrap_or(rest.len()));
    match value {
        Value::Object(map) if !rest.starts_with('~') => at(map.get(segment)?, rest),
        Value::Object(_) | Value::Array(_) => value.pointer(pointer),
        _ => None,
    }
}
