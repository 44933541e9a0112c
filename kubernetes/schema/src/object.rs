//! An object's document, and the places in it that every part of the cluster reads.

use serde_json::{Map, Value};

/// A Kubernetes object, whole, as clients see it in JSON.
pub type Object = Value;

/// Reading an object. What is absent reads as empty, as in Kubernetes' own API; what must be told apart is asked for
/// with [`Value::pointer`].
pub trait ObjectExt {
    /// The text at a JSON pointer, `""` if there is none.
    fn text(&self, pointer: &str) -> &str;
    /// The number at a JSON pointer.
    fn int(&self, pointer: &str) -> Option<i64>;
    /// True if `true` stands there.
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
    /// The owner that manages this object.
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

/// [`Value::pointer`] without its two allocations a segment, unless there is something to unescape.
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
