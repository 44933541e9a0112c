//! The merge topology of a value: whether it is owned atomically or field by field.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use crate::go_format::{go_json, quote};
use crate::types::{Field, List, ListKind, Map as MapShape, Shape, Type, TypeRef};

#[derive(Clone, Copy, Debug)]
pub enum Topology<'a> {
    /// A scalar or an atomic value.
    Leaf,
    Struct(&'a Type),
    Map(&'a MapShape),
    Items(&'a List),
    /// A value without a schema: objects are granular and lists are atomic.
    Deduced,
}

impl<'a> Topology<'a> {
    pub fn of_type(of: &'a TypeRef) -> Topology<'a> {
        if of.is_atomic { Topology::Leaf } else { Topology::Struct(of) }
    }

    pub fn of_shape(shape: &'a Shape) -> Topology<'a> {
        match shape {
            Shape::Struct(of) => Topology::of_type(of),
            Shape::Map(map) if !map.is_atomic => Topology::Map(map),
            Shape::List(list) if list.kind != ListKind::Atomic => Topology::Items(list),
            _ => Topology::Leaf,
        }
    }

    fn of_field(field: &'a Field) -> Topology<'a> {
        match (field.atomic, &field.shape) {
            (Some(true), _) => Topology::Leaf,
            (Some(false), Shape::Struct(of)) => Topology::Struct(of),
            (Some(false), Shape::Map(map)) => Topology::Map(map),
            (_, shape) => Topology::of_shape(shape),
        }
    }

    /// Returns the topology of a field, or `None` if there is no such field.
    pub fn field(self, name: &str) -> Option<Topology<'a>> {
        match self {
            Topology::Struct(of) => match of.field(name) {
                Some(field) if matches!(field.shape, Shape::Any) && of.openapi.is_empty() => Some(Topology::Deduced),
                Some(field) => Some(Topology::of_field(field)),
                None => of.keeps_unknown.then_some(Topology::Deduced),
            },
            Topology::Map(map) => Some(Topology::of_shape(&map.values)),
            Topology::Deduced => Some(Topology::Deduced),
            Topology::Leaf | Topology::Items(_) => None,
        }
    }

    /// Whether the type declares this field. Map keys are not declared.
    pub fn declares(self, field: &str) -> bool {
        matches!(self, Topology::Struct(of) if of.field(field).is_some())
    }

    /// Returns the topology of the child that a path element refers to.
    pub fn below(self, element: &str) -> Option<Topology<'a>> {
        match (self, element.split_at_checked(2)) {
            (Topology::Items(list), _) => Some(Topology::of_shape(&list.items)),
            (_, Some(("f:", name))) => self.field(name),
            _ => None,
        }
    }
}

/// Returns the value that a field without `omitempty` has when a document lacks it.
pub fn zero_value(field: &Field) -> Option<&'static Value> {
    static NULL: Value = Value::Null;
    static OBJECT: LazyLock<Value> = LazyLock::new(|| Value::Object(Map::new()));
    static TEXT: LazyLock<Value> = LazyLock::new(|| "".into());
    static ZERO: LazyLock<Value> = LazyLock::new(|| 0.into());
    static FALSE: Value = Value::Bool(false);
    if !field.is_shown {
        return None;
    }
    Some(match &field.shape {
        _ if field.is_pointer => &NULL,
        Shape::Struct(_) => &OBJECT,
        Shape::String => &TEXT,
        Shape::Int32 | Shape::Int64 | Shape::Double => &ZERO,
        Shape::Bool => &FALSE,
        _ => &NULL,
    })
}

/// Why an item of an associative list has no path element.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ItemError {
    #[error("associative list without keys has an element that's a map type")]
    MapInSet,
    #[error("not supported: associative list with lists as elements")]
    NestedList,
    #[error("associative list without keys has an element that's an explicit null")]
    NullInSet,
    #[error("associative list with keys may not have a null element")]
    NullInMapList,
    #[error("associative list with keys may not have non-map elements")]
    NotAMap,
    #[error(
        "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for \
         any key fields)",
        .0.join(" ")
    )]
    MissingKeys(Vec<String>),
}

/// Returns the path element of a list item: `k:{"name":"a"}` or `v:"a"`.
pub fn path_element(list: &List, item: &Value) -> Result<String, ItemError> {
    let ListKind::Map(keys) = &list.kind else {
        return match item {
            Value::Object(_) => Err(ItemError::MapInSet),
            Value::Array(_) => Err(ItemError::NestedList),
            Value::Null => Err(ItemError::NullInSet),
            _ => Ok(format!("v:{}", go_json(item))),
        };
    };
    let fields = match item {
        Value::Object(fields) => fields,
        Value::Null => return Err(ItemError::NullInMapList),
        _ => return Err(ItemError::NotAMap),
    };
    let default = |key: &str| {
        let text = list.items.object()?.field(key)?.default.as_deref()?;
        Some(text.to_owned())
    };
    let mut found: Vec<(&str, String)> = keys
        .iter()
        .filter_map(|key| Some((&**key, fields.get(&**key).map(go_json).or_else(|| default(key))?)))
        .collect();
    if found.is_empty() {
        return Err(ItemError::MissingKeys(keys.iter().map(|key| quote(key)).collect()));
    }
    found.sort_unstable_by_key(|(key, _)| *key);
    let parts: Vec<String> = found.into_iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
    Ok(format!("k:{{{}}}", parts.join(",")))
}

/// Formats a path element for messages: `.name`, `[name="a"]` or `[="a"]`.
pub fn display_element(element: &str) -> String {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), quote);
    match element.split_at_checked(2) {
        Some(("f:", name)) => format!(".{name}"),
        Some(("k:", key)) => {
            let key: Map<String, Value> = serde_json::from_str(key).unwrap_or_default();
            let parts: Vec<String> = key.iter().map(|(name, value)| format!("{name}={}", text(value))).collect();
            format!("[{}]", parts.join(","))
        }
        Some(("v:", value)) => {
            format!("[={}]", serde_json::from_str(value).map_or_else(|_| value.to_owned(), |v| text(&v)))
        }
        Some((_, index)) => format!("[{index}]"),
        None => element.to_owned(),
    }
}
