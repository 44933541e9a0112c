//! Restores the empty lists and maps of a request body, which decoding drops. Validation messages quote them, and a
//! field manager owns an empty list that it sent if the field is always serialized.

use schema::{Field, Shape, Type};
use serde_json::Value;

/// Copies the empty lists and maps from `sent` into `object`, for the fields that `wanted` accepts.
pub fn restore(sent: &Value, object: &mut Value, of: &Type, wanted: fn(&Field) -> bool) {
    // Messages quote label selectors in their serialized form, so those are skipped.
    let (Value::Object(sent), Value::Object(object)) = (sent, object) else { return };
    if of.name == "meta/v1.LabelSelector" {
        return;
    }
    for (name, sent) in sent {
        let Some(field) = of.field(name) else { continue };
        match object.get_mut(name) {
            Some(value) if !value.is_null() => restore_nested(sent, value, &field.shape, wanted),
            _ if is_empty_collection(sent) && wanted(field) => {
                object.insert(name.clone(), sent.clone());
            }
            _ => {}
        }
    }
}

fn is_empty_collection(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(serde_json::Map::is_empty)
}

fn restore_nested(sent: &Value, value: &mut Value, shape: &Shape, wanted: fn(&Field) -> bool) {
    match (shape, sent, value) {
        (Shape::Struct(of), sent, value) => restore(sent, value, of, wanted),
        (Shape::List(list), Value::Array(sent), Value::Array(items)) if sent.len() == items.len() => {
            sent.iter().zip(items).for_each(|(sent, item)| restore_nested(sent, item, &list.items, wanted));
        }
        (Shape::Map(map), Value::Object(sent), Value::Object(values)) => {
            for (name, value) in values {
                sent.get(name).into_iter().for_each(|sent| restore_nested(sent, value, &map.values, wanted));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn empty_collections_are_restored() {
        let of = schema::builtin("apps/v1.Deployment").unwrap();
        let sent = json!({"spec": {"selector": {"matchLabels": {}}, "template": {
            "metadata": {"labels": {}}, "spec": {"volumes": [], "containers": [{"name": "a", "command": []}]}}}});
        let read =
            json!({"spec": {"selector": {}, "template": {"metadata": {}, "spec": {"containers": [{"name": "a"}]}}}});
        let mut all = read.clone();
        restore(&sent, &mut all, &of, |_| true);
        assert_eq!(all["spec"]["template"], sent["spec"]["template"]);
        assert_eq!(all["spec"]["selector"], json!({}));
        let mut shown = read.clone();
        restore(&sent, &mut shown, &of, |field| field.is_shown);
        assert_eq!(shown, read);
    }
}
