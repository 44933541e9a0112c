//! The merge topology of a value: whether it is owned atomically or field by field.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::node::Node;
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
    /// A value of a custom resource. Without a type, it can be granular as an object and atomic otherwise.
    Custom(Node<'a>),
}

/// An associative list: a set, or a list with keys.
#[derive(Clone, Copy)]
pub enum Items<'a> {
    BuiltIn(&'a List),
    Custom(Node<'a>),
}

impl<'a> Topology<'a> {
    pub fn of_type(of: &'a TypeRef) -> Topology<'a> {
        match &of.structural {
            Some(structural) => Topology::Custom(Node::root(&structural.rules, structural.keeps_all)),
            None if of.is_atomic => Topology::Leaf,
            None => Topology::Struct(of),
        }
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

    /// Whether an object here is owned field by field.
    pub fn is_granular(self) -> bool {
        match self {
            Topology::Struct(_) | Topology::Map(_) | Topology::Deduced => true,
            Topology::Custom(node) => node.is_granular(),
            Topology::Leaf | Topology::Items(_) => false,
        }
    }

    /// Returns the list if an array here is owned item by item.
    pub fn items(self) -> Option<Items<'a>> {
        match self {
            Topology::Items(list) => Some(Items::BuiltIn(list)),
            Topology::Custom(node) if node.is_associative() => Some(Items::Custom(node)),
            _ => None,
        }
    }

    /// Whether a custom resource's schema allows null here.
    pub fn is_nullable(self) -> bool {
        matches!(self, Topology::Custom(node) if node.rules.is_nullable)
    }

    /// Whether every value here is owned as a whole.
    pub fn is_atomic(self) -> bool {
        !self.is_granular() && self.items().is_none()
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
            Topology::Custom(node) if node.is_granular() => node.child(name).map(Topology::from),
            Topology::Custom(_) | Topology::Leaf | Topology::Items(_) => None,
        }
    }

    /// Whether the type declares this field. Map keys are not declared.
    pub fn declares(self, field: &str) -> bool {
        match self {
            Topology::Struct(of) => of.field(field).is_some(),
            Topology::Custom(node) => node.declares(field),
            _ => false,
        }
    }

    /// Returns the topology of the child that a path element refers to.
    pub fn below(self, element: &str) -> Option<Topology<'a>> {
        match (self.items(), element.split_at_checked(2)) {
            (Some(items), _) => Some(items.topology()),
            (_, Some(("f:", name))) => self.field(name),
            _ => None,
        }
    }
}

impl<'a> Items<'a> {
    /// Returns the topology of each item.
    pub fn topology(self) -> Topology<'a> {
        match self {
            Items::BuiltIn(list) => Topology::of_shape(&list.items),
            Items::Custom(node) => node.items().map_or(Topology::Leaf, Topology::Custom),
        }
    }

    /// Returns the path element of an item: `k:{"name":"a"}` or `v:"a"`.
    pub fn element(self, item: &Value) -> Result<String, ItemError> {
        match self {
            Items::BuiltIn(list @ List { kind: ListKind::Map(keys), .. }) => {
                keyed_element(keys, item, |key| Some(list.items.object()?.field(key)?.default.as_deref()?.to_owned()))
            }
            Items::Custom(Node { rules, .. }) if rules.list_type == "map" => {
                let default = |key: &str| rules.items.as_ref()?.properties.get(key)?.default.as_ref().map(key_text);
                keyed_element(&rules.list_keys, item, default)
            }
            _ => match item {
                Value::Object(_) => Err(ItemError::MapInSet),
                Value::Array(_) => Err(ItemError::NestedList),
                Value::Null => Err(ItemError::NullInSet),
                _ => Ok(format!("v:{}", key_text(item))),
            },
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

fn keyed_element(
    keys: &[impl AsRef<str>],
    item: &Value,
    default: impl Fn(&str) -> Option<String>,
) -> Result<String, ItemError> {
    let fields = match item {
        Value::Object(fields) => fields,
        Value::Null => return Err(ItemError::NullInMapList),
        _ => return Err(ItemError::NotAMap),
    };
    // Most lists have one key, such as `name`, and neither it nor its value needs an escape.
    let is_plain = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    if let [key] = keys
        && let Some(Value::String(value)) = fields.get(key.as_ref())
        && is_plain(key.as_ref())
        && is_plain(value)
    {
        return Ok(["k:{\"", key.as_ref(), "\":\"", value, "\"}"].concat());
    }
    let keys = keys.iter().map(AsRef::as_ref);
    let mut found: Vec<(&str, String)> =
        keys.clone().filter_map(|key| Some((key, fields.get(key).map(key_text).or_else(|| default(key))?))).collect();
    if found.is_empty() {
        return Err(ItemError::MissingKeys(keys.map(quote).collect()));
    }
    found.sort_unstable_by_key(|(key, _)| *key);
    let parts: Vec<String> = found.into_iter().map(|(key, value)| format!("{}:{value}", Value::from(key))).collect();
    Ok(format!("k:{{{}}}", parts.join(",")))
}

/// Formats a key or a set's member as upstream writes it into `fieldsV1`, so that 3.0 and 3 are the same item.
fn key_text(value: &Value) -> String {
    match value.as_f64().filter(|_| !value.is_i64()) {
        None => go_json(value),
        Some(float) if float == 0.0 || (1e-6..1e21).contains(&float.abs()) => (float + 0.0).to_string(),
        Some(float) => {
            let text = format!("{float:e}");
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or(0))
        }
    }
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
