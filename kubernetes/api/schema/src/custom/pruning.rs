//! Removes what the structural schema does not allow: unknown fields, and `null` in fields that are not nullable.

use std::fmt::Write;

use serde_json::Value;

use super::OBJECT_FIELDS;
use crate::structural::Rules;
use crate::types::Type;

/// Further unknown fields are pruned without being reported. Each path repeats the keys above it, so the report could
/// otherwise be far larger than the object.
pub(super) const REPORT_BYTES_MAX: usize = 64 << 10;

/// Removes the fields that the schema does not declare and returns their sorted paths, such as `spec.parts[0].x`.
/// Warnings and errors report them as `unknown field "…"`. Also removes `null` from fields that are not nullable and
/// have no default.
pub fn prune(object: &mut Value, of: &Type) -> Vec<String> {
    let Some(structural) = of.structural.as_ref().filter(|structural| !structural.keeps_all) else {
        return Vec::new();
    };
    let mut pruner = Pruner::default();
    pruner.value(object, Some(&structural.rules), false);
    drop_nulls_of_resource(object, &structural.rules);
    pruner.unknown.sort();
    pruner.unknown
}

/// Removes the unknown fields of a value that is not a whole object, such as a default.
pub(crate) fn prune_value(value: &mut Value, rules: &Rules) {
    Pruner { path: "default".to_owned(), ..Pruner::default() }.value(value, Some(rules), false);
}

#[derive(Default)]
struct Pruner {
    /// Empty at the root of an object.
    path: String,
    unknown: Vec<String>,
    reported_bytes: usize,
}

impl Pruner {
    /// `is_preserved` is set for the items of a list that preserves unknown fields.
    fn value(&mut self, value: &mut Value, rules: Option<&Rules>, is_preserved: bool) {
        let is_preserved = is_preserved || rules.is_some_and(|rules| rules.keeps_unknown);
        let length = self.path.len();
        match value {
            Value::Object(fields) => fields.retain(|name, value| {
                let is_resource = length == 0 || rules.is_some_and(|rules| rules.is_embedded);
                if is_resource && OBJECT_FIELDS.contains(&name.as_str()) {
                    return true;
                }
                let field = rules.and_then(|rules| rules.child(name));
                self.path.extend([if length == 0 { "" } else { "." }, name]);
                if field.is_some() {
                    self.value(value, field, false);
                } else if !is_preserved && self.reported_bytes < REPORT_BYTES_MAX {
                    self.reported_bytes += self.path.len();
                    self.unknown.push(self.path.clone());
                }
                self.path.truncate(length);
                field.is_some() || is_preserved
            }),
            Value::Array(items) => {
                let rules = rules.and_then(|rules| rules.items.as_deref());
                for (at, item) in items.iter_mut().enumerate().filter(|(_, item)| item.is_object() || item.is_array()) {
                    let _ = write!(self.path, "[{at}]");
                    self.value(item, rules, is_preserved);
                    self.path.truncate(length);
                }
            }
            _ => {}
        }
    }
}

/// Like [`drop_nulls`], but leaves the object's own `apiVersion`, `kind` and `metadata` alone.
pub(super) fn drop_nulls_of_resource(object: &mut Value, rules: &Rules) {
    if let Value::Object(fields) = object {
        fields.retain(|name, value| OBJECT_FIELDS.contains(&name.as_str()) || keeps_field(value, rules.child(name)));
    }
}

fn drop_nulls(value: &mut Value, rules: &Rules) {
    match (value, &rules.items) {
        (Value::Object(fields), _) => fields.retain(|name, value| keeps_field(value, rules.child(name))),
        (Value::Array(items), Some(rules)) => items.iter_mut().for_each(|item| drop_nulls(item, rules)),
        _ => {}
    }
}

/// Drops the nulls inside a field's value, and returns whether the field itself stays.
fn keeps_field(value: &mut Value, rules: Option<&Rules>) -> bool {
    let Some(rules) = rules else { return true };
    drop_nulls(value, rules);
    !value.is_null() || rules.is_nullable || rules.default.is_some()
}
