//! Coerces the metadata of a custom resource, and of the resources embedded in it, to `ObjectMeta`.

use std::fmt::Write;

use serde_json::{Value, json};

use super::pruning::REPORT_BYTES_MAX;
use crate::codec::{DecodeError, Encoding, Strictness, decode};
use crate::go_format::go_json;
use crate::structural::Rules;
use crate::types::{Type, builtin};

/// Why an embedded resource is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum CoerceError {
    #[error("{path}: Invalid value: {value}: must be a string")]
    TypeMeta { path: String, value: String },
    #[error("{path}.metadata: Invalid value: {value}: {source}")]
    Metadata { path: String, value: String, source: DecodeError },
}

/// Decodes `metadata` as an `ObjectMeta`, which normalizes it and drops unknown fields. Returns a strict decoding error
/// for each of those. An `Err` is the reason for a 400 response.
pub fn coerce_metadata(object: &mut Value) -> Result<Vec<String>, DecodeError> {
    let unknown = coerce_own(object)?;
    Ok(unknown.iter().map(|error| with_prefix(error, "metadata")).collect())
}

/// Returns strict decoding errors with paths that start inside `metadata`.
fn coerce_own(object: &mut Value) -> Result<Vec<String>, DecodeError> {
    let Some(metadata) = object.get_mut("metadata").filter(|metadata| !metadata.is_null()) else {
        return Ok(Vec::new());
    };
    let of = builtin("meta/v1.ObjectMeta").expect("all objects have metadata");
    let read = decode(metadata.to_string().as_bytes(), &of, Encoding::Json, Strictness::Warn)?;
    *metadata = read.object;
    Ok(read.warnings)
}

fn with_prefix(strict_error: &str, path: &str) -> String {
    strict_error.replacen("field \"", &format!("field \"{path}."), 1)
}

/// Like [`coerce_metadata`], for the embedded resources (`x-kubernetes-embedded-resource`) in an object.
pub fn coerce_embedded_metadata(object: &mut Value, of: &Type) -> Result<Vec<String>, CoerceError> {
    let mut coercer = Coercer::default();
    if let Some(structural) = of.structural.as_ref().filter(|_| of.embeds) {
        coercer.children(object, &structural.rules)?;
    }
    Ok(coercer.strict_errors)
}

/// Coerces the embedded resources in a value, and drops the malformed fields of their metadata. It stops at a resource
/// that is invalid even then.
pub(super) fn coerce_value(value: &mut Value, rules: &Rules) {
    drop(Coercer { drops_malformed: true, ..Coercer::default() }.value(value, rules));
}

/// Whether a value can be or contain an embedded resource.
pub(super) fn embeds(rules: &Rules) -> bool {
    let mut children = rules.properties.values().chain(rules.additional.as_deref()).chain(rules.items.as_deref());
    rules.is_embedded || children.any(embeds)
}

#[derive(Default)]
struct Coercer {
    drops_malformed: bool,
    path: String,
    strict_errors: Vec<String>,
    reported_bytes: usize,
}

impl Coercer {
    fn children(&mut self, value: &mut Value, rules: &Rules) -> Result<(), CoerceError> {
        let length = self.path.len();
        match (value, &rules.items) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    let (rules, before, after) = match (rules.properties.get(name), &rules.additional) {
                        (Some(rules), _) => (rules, if length == 0 { "" } else { "." }, ""),
                        (None, Some(rules)) => (&**rules, "[", "]"),
                        (None, None) => continue,
                    };
                    self.path.extend([before, name, after]);
                    self.value(value, rules)?;
                    self.path.truncate(length);
                }
            }
            (Value::Array(items), Some(rules)) => {
                for (at, item) in items.iter_mut().enumerate() {
                    let _ = write!(self.path, "[{at}]");
                    self.value(item, rules)?;
                    self.path.truncate(length);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn value(&mut self, value: &mut Value, rules: &Rules) -> Result<(), CoerceError> {
        if rules.is_embedded && value.is_object() {
            self.resource(value)?;
        }
        self.children(value, rules)
    }

    fn resource(&mut self, resource: &mut Value) -> Result<(), CoerceError> {
        let path = &self.path;
        for name in ["apiVersion", "kind"] {
            if let Some(value) = resource.get(name).filter(|value| !value.is_string()) {
                return Err(CoerceError::TypeMeta { path: format!("{path}.{name}"), value: go_json(value) });
            }
        }
        if let Some(metadata @ Value::Null) = resource.get_mut("metadata") {
            *metadata = json!({});
        }
        let mut unknown = coerce_own(resource);
        if self.drops_malformed
            && unknown.is_err()
            && let Some(Value::Object(fields)) = resource.get_mut("metadata")
        {
            fields.retain(|name, value| coerce_own(&mut json!({"metadata": {name.as_str(): value.clone()}})).is_ok());
            unknown = coerce_own(resource);
        }
        let unknown = unknown.map_err(|source| CoerceError::Metadata {
            path: path.clone(),
            value: go_json(&resource["metadata"]),
            source,
        })?;
        for error in unknown {
            if self.reported_bytes < REPORT_BYTES_MAX {
                self.reported_bytes += path.len() + error.len();
                self.strict_errors.push(with_prefix(&error, &format!("{path}.metadata")));
            }
        }
        Ok(())
    }
}
