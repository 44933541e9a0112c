//! Drops the fields of disabled and of removed features, unless the old object already uses them.

use schema::Object;
use serde_json::Value;

use crate::registry::WriteContext;

/// The paths of fields that no gate brings back. A path applies to all items of a list; `a|b` matches either name.
fn removed_fields(plural: &str) -> &'static [&'static str] {
    match plural {
        "endpointslices" => &["endpoints.deprecatedTopology"],
        "nodes" => &["spec.configSource", "status.config"],
        "serviceaccounts" => &["secrets.apiVersion|fieldPath|kind|namespace|resourceVersion|uid"],
        _ => &[],
    }
}

/// `old` is null for a new object.
pub fn drop_disabled(call: &WriteContext<'_>, old: &Object, new: &mut Object) {
    let Some(info) = call.resource.built_in else { return };
    schema::gates::drop_disabled_fields(&info.schema, old, new, |gate| call.registry.config.has_feature(gate));
    for path in removed_fields(info.plural) {
        if has(new, path) && !has(old, path) {
            remove(new, path);
        }
    }
}

fn has(value: &Value, path: &str) -> bool {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        _ if path.is_empty() => true,
        Value::Array(items) => items.iter().any(|item| has(item, path)),
        _ => step.split('|').filter_map(|name| value.get(name)).any(|value| has(value, rest)),
    }
}

fn remove(value: &mut Value, path: &str) {
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => items.iter_mut().for_each(|item| remove(item, path)),
        (Value::Object(fields), None) => fields.retain(|name, _| path.split('|').all(|one| one != name)),
        (Value::Object(fields), Some((step, rest))) => {
            if let Some(inner) = fields.get_mut(step) {
                remove(inner, rest);
            }
        }
        _ => {}
    }
}
