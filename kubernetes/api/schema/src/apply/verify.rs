//! Validates an apply configuration or a stored object against its type.

use std::collections::HashSet;
use std::fmt::Write as _;

use serde_json::Value;

use super::node::{Child, Node};
use super::topology::{Items, Topology, display_element};
use super::{ApplyError, Write};
use crate::go_format::go_text;
use crate::types::{ListKind, Shape, Type};
use crate::{Object, ObjectExt};

/// Further errors are left out beyond this much text, because each repeats the keys above it.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Rejects unknown fields, wrong types and duplicate list keys.
pub fn verify(write: &Write<'_>, config: &Object) -> Result<(), ApplyError> {
    verify_as(write, config, "patch", false)
}

/// Like [`verify`], for an object that was not applied and so may have duplicate keys. A custom resource can fail this
/// although it is valid, such as with objects in a set.
pub fn verify_live(write: &Write<'_>, live: &Object) -> Result<(), ApplyError> {
    if write.schema.structural.is_none() {
        return Ok(());
    }
    verify_as(write, live, "live", true)
}

/// Building the paths for error messages costs more than the checks, so only a second pass after an error does it.
fn verify_as(write: &Write<'_>, object: &Object, role: &str, allows_duplicates: bool) -> Result<(), ApplyError> {
    let pass = |has_paths| Verifier { allows_duplicates, has_paths, ..Verifier::default() }.object(write, object, role);
    pass(false).or_else(|_| pass(true))
}

/// Whether every item of every associative list has a key.
pub fn has_keys(of: &Type, value: &Value) -> bool {
    let mut fields = value.as_object().into_iter().flatten().filter(|(_, value)| value.is_object() || value.is_array());
    fields.all(|(name, value)| of.field(name).is_none_or(|field| has_keys_within(&field.shape, value)))
}

fn has_keys_within(shape: &Shape, value: &Value) -> bool {
    match (shape, value) {
        (Shape::Struct(of), value) => has_keys(of, value),
        (Shape::Map(map), Value::Object(values)) if map.values.object().is_some() => {
            values.values().all(|value| has_keys_within(&map.values, value))
        }
        (Shape::List(list), Value::Array(items)) => items.iter().all(|item| {
            let has_key = match &list.kind {
                ListKind::Map(keys) => {
                    keys.iter().any(|key| item.get(&**key).is_some()) || Items::BuiltIn(list).element(item).is_ok()
                }
                ListKind::Atomic | ListKind::Set => true,
            };
            has_key && has_keys_within(&list.items, item)
        }),
        _ => true,
    }
}

/// Formats an unexpected value as upstream's error messages do.
fn found(value: &Value) -> String {
    format!("&{{{}}}", go_text(value))
}

#[derive(Default)]
struct Verifier {
    allows_duplicates: bool,
    has_paths: bool,
    path: String,
    errors: Vec<String>,
    error_bytes: usize,
}

impl Verifier {
    fn object(mut self, write: &Write<'_>, object: &Object, role: &str) -> Result<(), ApplyError> {
        match write.topology() {
            Topology::Custom(root) => self.node(root, object),
            _ => self.shape(&Shape::Struct(write.schema.clone()), object),
        }
        let text = match self.errors.as_slice() {
            [] => return Ok(()),
            [error] => error.clone(),
            errors => format!("errors:\n  {}", errors.join("\n  ")),
        };
        let slash = if write.api_version.contains('/') { "" } else { "/" };
        Err(ApplyError::Failed(format!(
            "failed to create typed {role} object ({}/{}; {slash}{}, Kind={}): {text}",
            object.namespace(),
            object.name(),
            write.api_version,
            write.kind
        )))
    }

    fn error(&mut self, why: &str) {
        if self.error_bytes < ERROR_BYTES_MAX {
            self.error_bytes += self.path.len() + why.len();
            self.errors.push(if self.path.is_empty() { why.to_owned() } else { format!("{}: {why}", self.path) });
        }
    }

    fn shape(&mut self, shape: &Shape, value: &Value) {
        match shape {
            _ if value.is_null() => {}
            Shape::Struct(of) => self.fields(value, |verifier, name, value| {
                let field = of.field(name).inspect(|field| verifier.shape(&field.shape, value));
                field.is_some() || of.keeps_unknown || of.fields.is_empty()
            }),
            Shape::Map(map) => self.fields(value, |verifier, _, value| {
                verifier.shape(&map.values, value);
                true
            }),
            Shape::List(list) => {
                let keyed = (list.kind != ListKind::Atomic).then_some(Items::BuiltIn(list));
                self.items(keyed, value, |verifier, item| verifier.shape(&list.items, item));
            }
            Shape::String | Shape::Bytes => self.scalar("string", value),
            Shape::Bool => self.scalar("boolean", value),
            Shape::Int32 | Shape::Int64 | Shape::Double => self.scalar("number", value),
            Shape::Quantity | Shape::Time | Shape::MicroTime | Shape::Duration | Shape::IntOrString => {
                self.scalar("", value);
            }
            _ => {}
        }
    }

    fn node(&mut self, node: Node<'_>, value: &Value) {
        match (node.kind(), value) {
            (_, Value::Null) => {}
            (Some("object"), _) | (None, Value::Object(_)) => self.fields(value, |verifier, name, value| {
                match node.child(name) {
                    Some(Child::Node(child)) => verifier.node(child, value),
                    Some(Child::BuiltIn(shape)) => verifier.shape(shape, value),
                    Some(Child::Free) => {}
                    None => return false,
                }
                true
            }),
            (Some("array"), _) | (None, Value::Array(_)) => {
                self.items(Topology::Custom(node).items(), value, |verifier, item| {
                    node.items().into_iter().for_each(|items| verifier.node(items, item));
                });
            }
            (Some(kind), _) if !node.takes_any_scalar() => self.scalar(kind, value),
            _ => self.scalar("", value),
        }
    }

    /// `kind` is an OpenAPI type, or empty for any scalar.
    fn scalar(&mut self, kind: &str, value: &Value) {
        let wrong = match kind {
            "string" if !value.is_string() => {
                let shown = if value.is_object() {
                    format!("map[string]interface {{}}{{{}}}", go_text(value))
                } else {
                    go_text(value)
                };
                format!("expected string, got &value.valueUnstructured{{Value:{shown}}}")
            }
            "boolean" if !value.is_boolean() => format!("expected boolean, got {}", found(value)),
            "integer" | "number" if !value.is_number() => {
                let kind = match value {
                    Value::String(_) => "string",
                    Value::Bool(_) => "bool",
                    Value::Array(_) => "[]interface {}",
                    _ => "map[string]interface {}",
                };
                format!("expected numeric (int or float), got {kind}")
            }
            _ if value.is_object() || value.is_array() => format!("expected any scalar, got {}", found(value)),
            _ => return,
        };
        self.error(&wrong);
    }

    /// `field` verifies one field and returns whether it is allowed.
    fn fields(&mut self, value: &Value, field: impl Fn(&mut Verifier, &str, &Value) -> bool) {
        let Some(fields) = value.as_object() else {
            return self.error(&format!("expected map, got {}", found(value)));
        };
        let length = self.path.len();
        for (name, value) in fields {
            if self.has_paths {
                self.path.extend([".", name]);
            }
            let is_allowed = field(self, name, value);
            if !is_allowed {
                self.error("field not declared in schema");
            }
            self.path.truncate(length);
            if !is_allowed {
                break;
            }
        }
    }

    /// `keyed` is `None` for an atomic list.
    fn items(&mut self, keyed: Option<Items<'_>>, value: &Value, verify_item: impl Fn(&mut Verifier, &Value)) {
        let Some(items) = value.as_array() else {
            return self.error(&format!("expected list, got {}", found(value)));
        };
        let mut seen = HashSet::new();
        let length = self.path.len();
        for (at, item) in items.iter().enumerate() {
            match keyed.map(|list| list.element(item)) {
                Some(Err(why)) => return self.error(&format!("element {at}: {why}")),
                Some(Ok(element)) if !self.allows_duplicates => {
                    let place = if self.has_paths { display_element(&element) } else { String::new() };
                    if !seen.insert(element) {
                        self.error(&format!("duplicate entries for key {place}"));
                    }
                    self.path.push_str(&place);
                }
                _ if self.has_paths => {
                    let _ = write!(self.path, "[{at}]");
                }
                _ => {}
            }
            verify_item(self, item);
            self.path.truncate(length);
        }
    }
}
