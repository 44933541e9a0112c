//! Reads and writes fields by dotted path, such as `spec.nodeName`.

use schema::Object;
use serde_json::{Map, Value};

/// The value at a dotted path such as `metadata.labels`. A `!` stands for a dot within a name.
pub fn at<'a>(object: &'a Object, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(object, |value, field| value.get(&*name(field)))
}

pub fn put(object: &mut Object, path: &str, value: Value) {
    let mut place = object;
    for field in path.split('.') {
        if !place.is_object() {
            *place = Value::Object(Map::new());
        }
        place = place.as_object_mut().expect("it was just made").entry(name(field)).or_insert(Value::Null);
    }
    *place = value;
}

pub fn remove(object: &mut Object, path: &str) {
    let (parent, field) = path.rsplit_once('.').unwrap_or(("", path));
    let place =
        parent.split('.').filter(|field| !field.is_empty()).try_fold(object, |value, field| value.get_mut(field));
    if let Some(Value::Object(fields)) = place {
        fields.remove(&*name(field));
    }
}

/// Copies the value at `path`, or removes it from `to` if `from` has none.
pub fn copy(from: &Object, to: &mut Object, path: &str) {
    match at(from, path) {
        // Comparing is much cheaper than cloning, and most callers restore a value that has not changed.
        Some(value) if at(to, path) == Some(value) => {}
        Some(value) => put(to, path, value.clone()),
        None => remove(to, path),
    }
}

fn name(field: &str) -> std::borrow::Cow<'_, str> {
    if field.contains('!') { field.replace('!', ".").into() } else { field.into() }
}
