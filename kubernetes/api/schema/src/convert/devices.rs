//! `resource.k8s.io` conversion. In `v1beta1` a request has no `exactly` wrapper, and a device's fields are in `basic`.

use serde_json::{Map, Value};

use super::{items, move_field};

const REQUEST: [&str; 8] = [
    "deviceClassName",
    "selectors",
    "allocationMode",
    "count",
    "adminAccess",
    "tolerations",
    "capacity",
    "derivedAttributes",
];

/// Iterates over the device requests of a ResourceClaim or ResourceClaimTemplate.
fn requests(object: &mut Map<String, Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let spec = object.get_mut("spec").and_then(|spec| match spec.get("spec") {
        Some(_) => spec.get_mut("spec"),
        None => Some(spec),
    });
    let devices = spec.and_then(|spec| spec.get_mut("devices")?.as_object_mut());
    devices.into_iter().flat_map(|devices| items(devices, "requests"))
}

fn devices(object: &mut Map<String, Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    object.get_mut("spec").and_then(Value::as_object_mut).into_iter().flat_map(|spec| items(spec, "devices"))
}

fn is_slice(object: &Map<String, Value>) -> bool {
    object.get("kind").is_some_and(|kind| kind == "ResourceSlice")
}

pub(super) fn from_v1beta1(object: &mut Map<String, Value>) {
    if is_slice(object) {
        for device in devices(object) {
            if let Some(Value::Object(basic)) = device.remove("basic") {
                device.extend(basic);
            }
        }
        if let Some(Value::Object(spec)) = object.get_mut("spec") {
            spec.retain(|name, value| !(name == "nodeName" && value == "" || name == "allNodes" && *value == false));
        }
        return;
    }
    for request in requests(object) {
        let mut exactly = Map::new();
        for name in REQUEST {
            move_field(request, &mut exactly, name);
        }
        // A request with `firstAvailable` still has an empty `deviceClassName`, which must not create `exactly`.
        if exactly.values().any(|value| value != "") {
            request.insert("exactly".to_owned(), Value::Object(exactly));
        }
    }
}

pub(super) fn to_v1beta1(object: &mut Map<String, Value>) {
    if is_slice(object) {
        for device in devices(object) {
            let mut basic = std::mem::take(device);
            move_field(&mut basic, device, "name");
            device.insert("basic".to_owned(), Value::Object(basic));
        }
        return;
    }
    for request in requests(object) {
        if let Some(Value::Object(exactly)) = request.remove("exactly") {
            request.extend(exactly);
        }
    }
}
