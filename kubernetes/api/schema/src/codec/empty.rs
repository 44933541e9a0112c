//! Go's zero values and `omitempty`: whether an empty field is omitted or written as `null`, `""` or `{}`.

use serde_json::{Map, Value};

use crate::types::{Field, Shape, Type};

/// Returns the value to write for an unset field without `omitempty`.
pub(super) fn of_field(field: &Field) -> Value {
    if field.is_pointer { Value::Null } else { of_shape(&field.shape) }
}

/// Returns the zero value of a list item or of a field that is not a pointer.
pub(super) fn of_shape(shape: &Shape) -> Value {
    match shape {
        Shape::String => Value::String(String::new()),
        Shape::Bool => Value::Bool(false),
        Shape::Int32 | Shape::Int64 | Shape::Double | Shape::IntOrString => Value::from(0),
        Shape::Quantity => Value::from("0"),
        Shape::Duration => Value::from("0s"),
        Shape::Struct(of) => {
            let mut map = Map::new();
            fill(&mut map, of);
            Value::Object(map)
        }
        Shape::Bytes
        | Shape::Any
        | Shape::Time
        | Shape::MicroTime
        | Shape::Strings
        | Shape::SchemaOrList
        | Shape::SchemaOrNames
        | Shape::SchemaOrBool
        | Shape::List(_)
        | Shape::Map(_) => Value::Null,
    }
}

/// Inserts zero values for missing fields without `omitempty`.
pub(super) fn fill(map: &mut Map<String, Value>, of: &Type) {
    for field in of.shown() {
        if !map.contains_key(field.name.as_ref()) {
            map.insert(field.name.to_string(), of_field(field));
        }
    }
}

/// Whether `omitempty` drops a field with this value.
pub(super) fn is_omitted(field: &Field, value: &Value) -> bool {
    !field.is_shown && is_empty(field, value)
}

/// Whether this value is equivalent to an unset field. Without `omitempty`, an empty list or map becomes `null`.
pub(super) fn is_unset(field: &Field, value: &Value) -> bool {
    let is_none = match value {
        Value::Array(items) => items.is_empty(),
        Value::Object(values) => values.is_empty() && matches!(field.shape, Shape::Map(_)),
        _ => false,
    };
    is_omitted(field, value) || (is_none && !field.is_pointer)
}

/// Whether this is the zero value of the field.
pub fn is_empty(field: &Field, value: &Value) -> bool {
    match value {
        Value::Null => !field.is_nullable,
        _ if field.is_pointer => false,
        Value::String(text) => text.is_empty(),
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_i64() == Some(0) || number.as_f64() == Some(0.0),
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty() && !matches!(field.shape, Shape::Any),
    }
}

/// Normalizes a document as a round trip through upstream's Go types would: empty fields with `omitempty` are dropped,
/// and missing fields without it get zero values. Unknown fields are dropped unless the type preserves them.
pub fn normalize(value: &mut Value, of: &Type) {
    let Value::Object(map) = value else { return };
    map.retain(|name, value| {
        let Some(field) = of.field(name) else { return of.keeps_unknown };
        normalize_shape(value, &field.shape);
        !is_omitted(field, value)
    });
    fill(map, of);
}

fn normalize_shape(value: &mut Value, shape: &Shape) {
    match (shape, value) {
        (Shape::Struct(of), value @ Value::Object(_)) => normalize(value, of),
        (Shape::List(list), Value::Array(items)) if list.items.object().is_some() => {
            for item in items {
                normalize_shape(item, &list.items);
            }
        }
        (Shape::Map(map), Value::Object(values)) if map.values.object().is_some() => {
            for value in values.values_mut() {
                normalize_shape(value, &map.values);
            }
        }
        _ => {}
    }
}
