//! The places in an object that can change: every field of every struct that the object has, whether set or not.

use schema::{Field, Object, Shape, Type};
use serde_json::Value;

/// The fields that name a host, an address or an image to connect to.
const DESTINATIONS: &str = "address addresses endpoints externalIPs externalName gateway host hostIP hosts image \
    imagePullPolicy ip loadBalancerIP monitors nameservers podIP portals pullPolicy reference registry repository server \
    targetPortal url";
/// What identifies the object in a request.
const IDENTITY: [&str; 7] = [
    "/apiVersion",
    "/kind",
    "/metadata/name",
    "/metadata/namespace",
    "/metadata/generateName",
    "/metadata/resourceVersion",
    "/metadata/uid",
];

pub struct Slot {
    pub pointer: String,
    pub field: &'static Field,
    pub is_set: bool,
}

pub fn is_destination(name: &str) -> bool {
    DESTINATIONS.split(' ').any(|destination| destination == name)
}

/// Whether the field must keep the value that its base has.
pub fn is_fixed(field: &Field) -> bool {
    field.shape.object().is_none() && is_destination(&field.name)
}

pub fn of(object: &Object, of: &'static Type) -> Vec<Slot> {
    let mut slots = Vec::new();
    add_fields(object, of, "", &mut slots);
    slots.retain(|slot| !IDENTITY.contains(&&*slot.pointer));
    slots
}

fn add_fields(object: &Value, of: &'static Type, parent: &str, slots: &mut Vec<Slot>) {
    for field in of.fields.iter().filter(|field| !is_fixed(field)) {
        let pointer = child(parent, &field.name);
        let value = &object[&*field.name];
        add_below(value, &field.shape, &pointer, slots);
        slots.push(Slot { pointer, field, is_set: !value.is_null() });
    }
}

fn add_below(value: &Value, shape: &'static Shape, pointer: &str, slots: &mut Vec<Slot>) {
    match (shape, value) {
        (Shape::Struct(of), Value::Object(_)) => add_fields(value, of, pointer, slots),
        (Shape::List(list), Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                add_below(item, &list.items, &format!("{pointer}/{index}"), slots);
            }
        }
        (Shape::Map(map), Value::Object(entries)) => {
            for (key, value) in entries {
                add_below(value, &map.values, &child(pointer, key), slots);
            }
        }
        _ => {}
    }
}

pub fn child(parent: &str, key: &str) -> String {
    format!("{parent}/{}", key.replace('~', "~0").replace('/', "~1"))
}

/// Sets a field. It does nothing if another change has removed the field's struct.
pub fn set(object: &mut Object, pointer: &str, value: Value) {
    if let Some((parent, name)) = pointer.rsplit_once('/')
        && let Some(Value::Object(fields)) = object.pointer_mut(parent)
    {
        fields.insert(name.to_owned(), value);
    }
}
