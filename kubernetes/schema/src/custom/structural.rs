//! Metadata coercion, pruning and defaulting of custom resources, driven by their structural schema.

use serde_json::Value;

use crate::codec::{DecodeError, Encoding, Strictness, decode};
use crate::go_format::go_json;
use crate::types::{Field, Shape, Type, builtin};

/// Why an embedded resource is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CoerceError {
    #[error("{path}: Invalid value: {value}: must be a string")]
    TypeMeta { path: String, value: String },
    #[error("{path}.metadata: Invalid value: {value}: {source}")]
    Metadata { path: String, value: String, source: DecodeError },
}

/// Decodes `metadata` as an `ObjectMeta`, which normalizes it and drops unknown fields. Returns a strict decoding error
/// for each of those. An `Err` is the reason for a 400 response.
pub fn coerce_metadata(object: &mut Value) -> Result<Vec<String>, DecodeError> {
    coerce_at(object, "metadata")
}

#[deprecated(note = "use `coerce_metadata`")]
pub fn coerce(object: &mut Value) -> Result<Vec<String>, String> {
    coerce_metadata(object).map_err(|error| error.to_string())
}

fn coerce_at(object: &mut Value, path: &str) -> Result<Vec<String>, DecodeError> {
    let Some(metadata) = object.get_mut("metadata").filter(|metadata| !metadata.is_null()) else {
        return Ok(Vec::new());
    };
    let of = builtin("meta/v1.ObjectMeta").expect("all objects have metadata");
    let read = decode(metadata.to_string().as_bytes(), &of, Encoding::Json, Strictness::Warn)?;
    *metadata = read.object;
    let named = read.warnings.into_iter().map(|warning| warning.replacen("field \"", &format!("field \"{path}."), 1));
    Ok(named.collect())
}

/// Like [`coerce_metadata`], for the embedded resources (`x-kubernetes-embedded-resource`) in an object.
pub fn coerce_embedded_metadata(object: &mut Value, of: &Type) -> Result<Vec<String>, CoerceError> {
    let mut strict_errors = Vec::new();
    coerce_fields(object, of, "", &mut strict_errors).map(|()| strict_errors)
}

#[deprecated(note = "use `coerce_embedded_metadata`")]
pub fn coerce_embedded(object: &mut Value, of: &Type) -> Result<Vec<String>, String> {
    coerce_embedded_metadata(object, of).map_err(|error| error.to_string())
}

fn coerce_fields(
    object: &mut Value,
    of: &Type,
    path: &str,
    strict_errors: &mut Vec<String>,
) -> Result<(), CoerceError> {
    let separator = if path.is_empty() { "" } else { "." };
    for field in of.fields.iter().filter(|field| embeds(&field.shape)) {
        if let Some(value) = object.get_mut(field.name.as_ref()) {
            coerce_shape(value, &field.shape, &format!("{path}{separator}{}", field.name), strict_errors)?;
        }
    }
    Ok(())
}

fn coerce_shape(
    value: &mut Value,
    shape: &Shape,
    path: &str,
    strict_errors: &mut Vec<String>,
) -> Result<(), CoerceError> {
    match (shape, value) {
        (Shape::Struct(of), value @ Value::Object(_)) => {
            if of.field("metadata").is_some_and(is_metadata) {
                if let Some(name) =
                    ["apiVersion", "kind"].into_iter().find(|name| !value[name].is_null() && !value[name].is_string())
                {
                    return Err(CoerceError::TypeMeta { path: format!("{path}.{name}"), value: go_json(&value[name]) });
                }
                let unknown = coerce_at(value, &format!("{path}.metadata"));
                strict_errors.extend(unknown.map_err(|source| CoerceError::Metadata {
                    path: path.to_owned(),
                    value: go_json(&value["metadata"]),
                    source,
                })?);
            }
            coerce_fields(value, of, path, strict_errors)
        }
        (Shape::List(list), Value::Array(items)) => items
            .iter_mut()
            .enumerate()
            .try_for_each(|(at, item)| coerce_shape(item, &list.items, &format!("{path}[{at}]"), strict_errors)),
        (Shape::Map(map), Value::Object(values)) => values
            .iter_mut()
            .try_for_each(|(name, value)| coerce_shape(value, &map.values, &format!("{path}[{name}]"), strict_errors)),
        _ => Ok(()),
    }
}

/// Whether a value of this shape can contain an embedded resource.
pub(super) fn embeds(shape: &Shape) -> bool {
    match shape {
        Shape::Struct(of) => of.embeds,
        Shape::List(list) => embeds(&list.items),
        Shape::Map(map) => embeds(&map.values),
        _ => false,
    }
}

/// Removes the fields that the schema does not declare and returns their sorted paths, such as `spec.parts[0].x`.
/// Warnings and errors report them as `unknown field "…"`.
pub fn prune(object: &mut Value, of: &Type) -> Vec<String> {
    let mut found = Vec::new();
    prune_object(object, of, "", &mut found);
    found.sort();
    found
}

/// Like [`prune`], for a value of any shape and without reporting paths.
pub(super) fn prune_value(value: &mut Value, shape: &Shape) {
    prune_shape(value, shape, "", &mut Vec::new());
}

fn prune_object(value: &mut Value, of: &Type, path: &str, found: &mut Vec<String>) {
    let Value::Object(map) = value else { return };
    let separator = if path.is_empty() { "" } else { "." };
    map.retain(|name, value| {
        let place = || format!("{path}{separator}{name}");
        match of.field(name) {
            // `coerce_metadata` handles the metadata of a resource.
            Some(field) if is_metadata(field) => true,
            Some(field) => {
                prune_shape(value, &field.shape, &place(), found);
                true
            }
            None if of.keeps_unknown => true,
            None => {
                found.push(place());
                false
            }
        }
    });
}

/// Whether the field is a resource's `ObjectMeta`, as opposed to any other field named `metadata`.
fn is_metadata(field: &Field) -> bool {
    field.name == "metadata" && matches!(&field.shape, Shape::Struct(of) if !of.openapi.is_empty())
}

fn prune_shape(value: &mut Value, shape: &Shape, path: &str, found: &mut Vec<String>) {
    match (shape, value) {
        (Shape::Struct(of), value @ Value::Object(_)) => prune_object(value, of, path, found),
        (Shape::List(list), Value::Array(items)) => {
            for (at, item) in items.iter_mut().enumerate() {
                prune_shape(item, &list.items, &format!("{path}[{at}]"), found);
            }
        }
        (Shape::Map(map), Value::Object(values)) => {
            for (name, value) in values {
                prune_shape(value, &map.values, &format!("{path}.{name}"), found);
            }
        }
        _ => {}
    }
}

/// Applies defaults, and drops `null` from fields that are not nullable and have no default.
pub fn default(object: &mut Value, of: &Type) {
    let Value::Object(map) = object else { return };
    for field in &of.fields {
        let is_absent = map.get(field.name.as_ref()).is_none_or(|value| value.is_null() && !field.is_nullable);
        if !is_absent {
            continue;
        }
        match &field.default {
            Some(text) => {
                let value = serde_json::from_str(text).expect("defaults are serialized JSON");
                map.insert(field.name.to_string(), value);
            }
            None => {
                map.remove(field.name.as_ref());
            }
        }
    }
    for (name, value) in map.iter_mut() {
        if let Some(field) = of.field(name).filter(|field| !is_metadata(field)) {
            default_shape(value, &field.shape);
        }
    }
}

fn default_shape(value: &mut Value, shape: &Shape) {
    match (shape, value) {
        (Shape::Struct(of), value @ Value::Object(_)) => default(value, of),
        (Shape::List(list), Value::Array(items)) => items.iter_mut().for_each(|item| default_shape(item, &list.items)),
        (Shape::Map(map), Value::Object(values)) => {
            if !map.is_nullable {
                values.retain(|_, value| !value.is_null());
            }
            values.values_mut().for_each(|value| default_shape(value, &map.values));
        }
        _ => {}
    }
}
