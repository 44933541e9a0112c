//! Validates an apply configuration against its type.

use std::collections::HashSet;

use serde_json::Value;

use super::topology::{display_element, path_element};
use super::{ApplyError, Write};
use crate::go_format::go_text;
use crate::types::{List, ListKind, Shape, Type};
use crate::{Object, ObjectExt};

/// Rejects unknown fields, wrong types and duplicate list keys.
pub fn verify(write: &Write<'_>, object: &Object) -> Result<(), ApplyError> {
    let mut errors: Vec<String> = Vec::new();
    verify_fields(write.schema, object, "", &mut errors);
    if errors.is_empty() {
        return Ok(());
    }
    let text = match errors.as_slice() {
        [error] => error.clone(),
        _ => format!("errors:\n  {}", errors.join("\n  ")),
    };
    let slash = if write.api_version.contains('/') { "" } else { "/" };
    Err(ApplyError::Failed(format!(
        "failed to create typed patch object ({}/{}; {slash}{}, Kind={}): {text}",
        object.namespace(),
        object.name(),
        write.api_version,
        write.kind
    )))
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
                    keys.iter().any(|key| item.get(&**key).is_some()) || path_element(list, item).is_ok()
                }
                ListKind::Atomic | ListKind::Set => true,
            };
            has_key && has_keys_within(&list.items, item)
        }),
        _ => true,
    }
}

fn error_at(path: &str, why: &str) -> String {
    if path.is_empty() { why.to_owned() } else { format!("{path}: {why}") }
}

/// Formats an unexpected value as upstream's error messages do.
fn found(value: &Value) -> String {
    format!("&{{{}}}", go_text(value))
}

fn verify_fields(of: &Type, value: &Value, path: &str, errors: &mut Vec<String>) {
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => return,
        _ => return errors.push(error_at(path, &format!("expected map, got {}", found(value)))),
    };
    for (name, value) in fields {
        let path = format!("{path}.{name}");
        match of.field(name) {
            Some(field) => verify_value(&field.shape, value, &path, errors),
            None if of.keeps_unknown || of.fields.is_empty() => {}
            None => return errors.push(error_at(&path, "field not declared in schema")),
        }
    }
}

fn verify_value(shape: &Shape, value: &Value, path: &str, errors: &mut Vec<String>) {
    if value.is_null() {
        return;
    }
    let wrong = match shape {
        Shape::Struct(of) => return verify_fields(of, value, path, errors),
        Shape::List(list) => return verify_items(list, value, path, errors),
        Shape::Map(map) => {
            let Some(values) = value.as_object() else {
                return errors.push(error_at(path, &format!("expected map, got {}", found(value))));
            };
            for (name, value) in values {
                verify_value(&map.values, value, &format!("{path}.{name}"), errors);
            }
            return;
        }
        Shape::String | Shape::Bytes if !value.is_string() => {
            let shown = if value.is_object() {
                format!("map[string]interface {{}}{{{}}}", go_text(value))
            } else {
                go_text(value)
            };
            format!("expected string, got &value.valueUnstructured{{Value:{shown}}}")
        }
        Shape::Bool if !value.is_boolean() => format!("expected boolean, got {}", found(value)),
        Shape::Int32 | Shape::Int64 | Shape::Double if !value.is_number() => {
            let kind = match value {
                Value::String(_) => "string",
                Value::Bool(_) => "bool",
                Value::Array(_) => "[]interface {}",
                _ => "map[string]interface {}",
            };
            format!("expected numeric (int or float), got {kind}")
        }
        Shape::Quantity | Shape::Time | Shape::MicroTime | Shape::Duration | Shape::IntOrString
            if value.is_object() || value.is_array() =>
        {
            format!("expected any scalar, got {}", found(value))
        }
        _ => return,
    };
    errors.push(error_at(path, &wrong));
}

fn verify_items(list: &List, value: &Value, path: &str, errors: &mut Vec<String>) {
    let Some(items) = value.as_array() else {
        return errors.push(error_at(path, &format!("expected list, got {}", found(value))));
    };
    let mut seen: HashSet<String> = HashSet::new();
    for (at, item) in items.iter().enumerate() {
        let place = if list.kind == ListKind::Atomic {
            format!("[{at}]")
        } else {
            let element = match path_element(list, item) {
                Ok(element) => element,
                Err(why) => return errors.push(error_at(path, &format!("element {at}: {why}"))),
            };
            let place = display_element(&element);
            if !seen.insert(element) {
                errors.push(error_at(path, &format!("duplicate entries for key {place}")));
            }
            place
        };
        verify_value(&list.items, item, &format!("{path}{place}"), errors);
    }
}
