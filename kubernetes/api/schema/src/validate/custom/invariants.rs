//! Invariants that OpenAPI cannot express: unique list keys, and valid metadata in embedded resources.

use std::collections::HashMap;

use serde_json::{Map, Value, json};

use crate::ObjectExt;
use crate::custom::coerce_metadata;
use crate::go_format::go_json;
use crate::structural::Rules;
use crate::validate::at::{At, Report};
use crate::validate::{formats, meta};

/// No further errors are recorded beyond this many, because each repeats the path of its list or resource.
const ERRORS_MAX: usize = 100;

/// Rejects duplicates in lists whose `x-kubernetes-list-type` is `set` or `map`.
pub fn lists(rules: &Rules, at: At<'_>) {
    match at.value {
        Value::Array(items) => {
            match rules.list_type.as_str() {
                "set" => repeated(at, items.iter()).into_iter().for_each(|position| at.item(position).duplicate()),
                "map" => keys(rules, at, items),
                _ => {}
            }
            if let Some(rules) = &rules.items {
                at.items().for_each(|item| lists(rules, item));
            }
        }
        Value::Object(fields) => {
            for name in fields.keys() {
                if let Some(rules) = rules.properties.get(name) {
                    lists(rules, at.at(name));
                } else if let Some(rules) = &rules.additional {
                    lists(rules, at.key(name));
                }
            }
        }
        _ => {}
    }
}

fn keys(rules: &Rules, at: At<'_>, items: &[Value]) {
    if let Some(position) = items.iter().position(|item| !item.is_object() && !item.is_null()) {
        if at.count() < ERRORS_MAX {
            at.item(position).invalid("must be an object for an array of list-type map");
        }
        return;
    }
    let key = |item: &Value| -> Value {
        let parts = rules.list_keys.iter().filter_map(|key| Some((key.clone(), item.get(key)?.clone())));
        Value::Object(parts.collect::<Map<String, Value>>())
    };
    let keys: Vec<Value> = items.iter().map(key).collect();
    for position in repeated(at, keys.iter()) {
        at.item(position).duplicate_text(&go_json(&keys[position]));
    }
}

/// Returns the index of the second occurrence of each repeated value.
fn repeated<'a>(at: At<'_>, values: impl Iterator<Item = &'a Value>) -> Vec<usize> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let mut found = Vec::new();
    for (position, value) in values.enumerate() {
        let times = seen.entry(value.to_string()).or_default();
        *times += 1;
        if *times == 2 && at.count() + found.len() < ERRORS_MAX {
            found.push(position);
        }
    }
    found
}

/// Validates the values marked with `x-kubernetes-embedded-resource`.
pub fn embedded(rules: &Rules, at: At<'_>) {
    match at.value {
        Value::Array(_) => {
            if let Some(rules) = &rules.items {
                at.items().for_each(|item| embedded(rules, item));
            }
        }
        Value::Object(fields) => {
            if rules.is_embedded && at.count() < ERRORS_MAX {
                resource(at);
            }
            for name in fields.keys() {
                if let Some(rules) = rules.properties.get(name) {
                    embedded(rules, at.at(name));
                } else if let Some(rules) = &rules.additional {
                    embedded(rules, at.key(name));
                }
            }
        }
        _ => {}
    }
}

fn resource(at: At<'_>) {
    let version = at.at("apiVersion");
    let kind = at.at("kind");
    for field in [version, kind] {
        if !field.is_set() {
            field.required("");
        } else if !field.value.is_string() {
            field.invalid("must be a string");
        } else if field.is_empty() {
            field.invalid("must not be empty");
        }
    }
    if version.text().matches('/').count() > 1 {
        version.invalid(&format!("unexpected GroupVersion string: {}", version.text()));
    }
    let errors = formats::dns1035_label(&kind.text().to_lowercase());
    if !kind.is_empty() && !errors.is_empty() {
        kind.invalid(&format!("may have mixed case, but should otherwise match: {}", errors.join(",")));
    }
    if at.at("metadata").is_set() {
        metadata(at);
    }
}

fn metadata(resource: At<'_>) {
    let mut copy = json!({"metadata": resource.value["metadata"]});
    if let Err(error) = coerce_metadata(&mut copy) {
        return resource.at("metadata").invalid(&error.to_string());
    }
    // An embedded resource needs neither a name nor a namespace.
    if copy.name().is_empty() {
        copy["metadata"]["name"] = "unnamed".into();
    }
    let report = Report::default();
    meta::generic_create(report.root(&copy).at("metadata"), !copy.namespace().is_empty(), formats::path_segment);
    for cause in report.take().into_iter().take(ERRORS_MAX) {
        resource.adopt(cause);
    }
}
