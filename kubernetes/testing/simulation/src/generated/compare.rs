//! Compares what was sent with what is stored, without the product's codecs.

use schema::Shape;
use serde_json::Value;

/// The fields that the server sets or rewrites whatever a request says.
const SERVER_FIELDS: [&str; 5] =
    ["generation", "managedFields", "deletionGracePeriodSeconds", "selfLink", "serviceAccount"];

fn describe(one: &Value, other: &Value) -> String {
    format!(": {:.200} became {:.200}", one.to_string(), other.to_string())
}

/// Whole floats may be written as integers.
fn is_same_scalar(one: &Value, other: &Value) -> bool {
    one == other || (one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64()
}

/// The first place where two values differ, with both values.
pub fn difference(one: &Value, other: &Value) -> Option<String> {
    match (one, other) {
        (Value::Object(ones), Value::Object(others)) => {
            let keys = ones.keys().chain(others.keys().filter(|key| !ones.contains_key(*key)));
            keys.into_iter().find_map(|key| Some(format!("/{key}{}", difference(&one[key], &other[key])?)))
        }
        (Value::Array(ones), Value::Array(others)) if ones.len() == others.len() => {
            (0..ones.len()).find_map(|index| Some(format!("/{index}{}", difference(&one[index], &other[index])?)))
        }
        _ => (!is_same_scalar(one, other)).then(|| describe(one, other)),
    }
}

/// The first value of `sent` that `stored` has differently. The server may add fields, default empty ones, drop those
/// of disabled features, merge lists, and write quantities and times in their canonical form.
pub fn find_altered(sent: &Value, stored: &Value, shape: &Shape) -> Option<String> {
    let below = |key: &str, shape| Some(format!("/{key}{}", find_altered(&sent[key], &stored[key], shape)?));
    match (shape, sent) {
        _ if stored.is_null() || sent == "" || sent == 0 || sent == false => None,
        (Shape::Struct(of), Value::Object(fields)) => {
            let mut own = fields.keys().filter(|name| !SERVER_FIELDS.contains(&name.as_str()));
            own.find_map(|name| below(name, &of.field(name)?.shape))
        }
        (Shape::Map(map), Value::Object(entries)) => entries.keys().find_map(|key| match stored.get(key) {
            Some(_) => below(key, &map.values),
            None => Some(format!(": the key {key:?} is lost")),
        }),
        (Shape::List(list), Value::Array(items)) if stored.as_array().is_some_and(|own| own.len() == items.len()) => {
            let altered = |index: usize| find_altered(&items[index], &stored[index], &list.items);
            (0..items.len()).find_map(|index| Some(format!("/{index}{}", altered(index)?)))
        }
        (Shape::Any, _) => difference(sent, stored),
        (
            Shape::String
            | Shape::Bytes
            | Shape::Bool
            | Shape::Int32
            | Shape::Int64
            | Shape::Double
            | Shape::IntOrString,
            _,
        ) => (!is_same_scalar(sent, stored)).then(|| describe(sent, stored)),
        _ => None,
    }
}
