//! The maximum size of a schema's values: its declared limits, or else what fits into a request.

use std::sync::LazyLock;

use schema::structural::Rules;
use serde_json::json;

use super::Origin;
use crate::structural::declares_type_and_name;
use crate::value::unescape;

const REQUEST_BYTES: u64 = 3 << 20;
/// The request size without the enclosing quotes or brackets.
const CONTENT_BYTES: u64 = REQUEST_BYTES - 2;
const NAME_LENGTH_MAX: u64 = 253;

/// The fields that every resource has, whether or not its schema declares them.
static RESOURCE: LazyLock<Rules> = LazyLock::new(|| {
    let text = json!({"type": "string"});
    let name = |length: u64| json!({"type": "string", "maxLength": length});
    // A generated name has a suffix of at least one character.
    let names = json!({"name": name(NAME_LENGTH_MAX), "generateName": name(NAME_LENGTH_MAX - 1)});
    let metadata = json!({"type": "object", "properties": names});
    Rules::new(&json!({"properties": {"kind": text, "apiVersion": text, "metadata": metadata}}))
});
/// Map keys are estimated as empty.
static KEY: LazyLock<Rules> = LazyLock::new(Rules::default);

pub fn field<'a>(schema: &'a Rules, name: &str) -> Option<&'a Rules> {
    let own = schema.properties.get(name).or_else(|| schema.properties.get(&unescape(name)?));
    own.or_else(|| RESOURCE.properties.get(name))
}

/// The schema of a resource's `metadata`. Its names have a maximum length, unless the resource declares a lower one or
/// all of its standard fields.
pub fn resource_metadata(resource: &Rules) -> Option<&Rules> {
    let is_shorter = |name: &Rules| name.max_length.is_some_and(|length| length < NAME_LENGTH_MAX);
    let own = resource.properties.get("metadata");
    let own = own.filter(|own| declares_type_and_name(resource) || own.properties.values().any(is_shorter));
    own.or_else(|| RESOURCE.properties.get("metadata"))
}

pub fn key(schema: &Rules) -> Option<&Rules> {
    schema.values().map(|_| &*KEY)
}

pub fn at(origin: Origin<'_>) -> Option<u64> {
    if let Origin::At(schema) = origin { Some(max_size(schema)) } else { None }
}

/// The schema of a list's items or a map's values.
pub fn entry(schema: &Rules) -> Option<&Rules> {
    schema.items.as_deref().or(schema.values())
}

/// The maximum bytes of a string or entries of a list or map. It is 0 for other types.
pub fn max_size(schema: &Rules) -> u64 {
    match (schema.types.last().copied(), schema.format.as_str(), entry(schema)) {
        (Some("array"), _, Some(item)) => schema.max_items.unwrap_or_else(|| CONTENT_BYTES / (min_json_size(item) + 1)),
        (Some("object"), _, Some(value)) => {
            schema.max_properties.unwrap_or_else(|| CONTENT_BYTES / (min_json_size(value) + 6))
        }
        (Some("string"), "byte", _) => schema.max_length.unwrap_or(CONTENT_BYTES),
        (Some("string"), "date", _) => 12,
        (Some("string"), "date-time" | "duration", _) => 32,
        (Some("string"), ..) => {
            let listed = || schema.allowed.iter().filter_map(|text| Some(text.as_str()?.len() as u64)).max();
            schema.max_length.map(|characters| characters.saturating_mul(4)).or_else(listed).unwrap_or(CONTENT_BYTES)
        }
        _ => 0,
    }
}

/// How many values of this schema fit into a request.
pub fn max_cardinality(schema: &Rules) -> u64 {
    REQUEST_BYTES / (min_json_size(schema) + 1)
}

/// The minimum size of a value in JSON, in bytes.
fn min_json_size(schema: &Rules) -> u64 {
    match (schema.types.first().copied(), schema.format.as_str()) {
        (Some("integer" | "number"), _) => 1,
        (Some("boolean"), _) => 4,
        (_, "duration") => 3,
        (_, "date") => 12,
        (_, "date-time") => 21,
        _ => {
            let needed = schema.required.iter().collect::<std::collections::BTreeSet<_>>();
            let needed = needed
                .into_iter()
                .filter_map(|name| schema.properties.get_key_value(name))
                .filter(|(_, field)| field.default.is_none());
            2 + needed.map(|(name, field)| name.len() as u64 + 4 + min_json_size(field)).sum::<u64>()
        }
    }
}
