//! CustomResourceDefinition conversion. Upstream still stores CRDs as `v1beta1`, where settings that all versions share
//! appear once at the top of the spec.

use serde_json::{Map, Value, json};

use super::{items, move_field, rename};

/// Pairs of a per-version field and its top-level name in `v1beta1`.
const SHARED: [(&str, &str); 4] = [
    ("schema", "validation"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

fn spec(definition: &mut Map<String, Value>) -> Option<&mut Map<String, Value>> {
    definition.get_mut("spec")?.as_object_mut()
}

fn rename_in_columns(spec: &mut Map<String, Value>, from: &str, to: &str) {
    for version in items(spec, "versions") {
        items(version, "additionalPrinterColumns").for_each(|column| rename(column, from, to));
    }
}

pub(super) fn from_v1beta1(definition: &mut Map<String, Value>) {
    let Some(spec) = spec(definition) else { return };
    let version = spec.remove("version").unwrap_or_default();
    let has_versions = spec.get("versions").and_then(Value::as_array).is_some_and(|versions| !versions.is_empty());
    if !has_versions && version != "" && !version.is_null() {
        spec.insert("versions".to_owned(), json!([{"name": version, "served": true, "storage": true}]));
    }
    for (own, shared) in SHARED {
        let Some(value) = spec.remove(shared).filter(|value| !value.is_null()) else { continue };
        for version in items(spec, "versions") {
            version.insert(own.to_owned(), value.clone());
        }
    }
    rename_in_columns(spec, "JSONPath", "jsonPath");
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion") {
        let mut webhook = Map::new();
        move_field(conversion, &mut webhook, "conversionReviewVersions");
        move_field(conversion, &mut webhook, "webhookClientConfig");
        rename(&mut webhook, "webhookClientConfig", "clientConfig");
        if !webhook.is_empty() {
            conversion.insert("webhook".to_owned(), Value::Object(webhook));
        }
    }
    // The field defaults to true in v1beta1, and v1 omits it when it is false.
    if *spec.entry("preserveUnknownFields").or_insert(Value::Bool(true)) == false {
        spec.remove("preserveUnknownFields");
    }
}

pub(super) fn to_v1beta1(definition: &mut Map<String, Value>) {
    let Some(spec) = spec(definition) else { return };
    rename_in_columns(spec, "jsonPath", "JSONPath");
    for (own, shared) in SHARED {
        let Some(first) = items(spec, "versions").next().map(|version| version.get(own).cloned()) else { break };
        if items(spec, "versions").all(|version| version.get(own) == first.as_ref()) {
            items(spec, "versions").for_each(|version| {
                version.remove(own);
            });
            if let Some(value) = first {
                spec.insert(shared.to_owned(), value);
            }
        }
    }
    let first = items(spec, "versions").next().and_then(|version| version.get("name").cloned());
    if let Some(name) = first {
        spec.insert("version".to_owned(), name);
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion")
        && let Some(Value::Object(mut webhook)) = conversion.remove("webhook")
    {
        rename(&mut webhook, "clientConfig", "webhookClientConfig");
        conversion.extend(webhook);
    }
    // An absent field would default to true in v1beta1.
    spec.entry("preserveUnknownFields").or_insert(Value::Bool(false));
}
