//! Applies the defaults of a structural schema.

use serde_json::Value;

use super::metadata::coerce_value;
use super::numbers::normalize_numbers;
use super::pruning::{drop_nulls_of_resource, prune_value};
use crate::structural::Rules;
use crate::types::Type;

/// Defaulting stops after it has added about this much JSON. A default for each item of a long list could otherwise
/// fill the memory. The result is too large to be stored either way.
const ADDED_BYTES_MAX: usize = 8 << 20;

/// Applies defaults, and drops `null` from fields that are not nullable and have no default.
pub fn default(object: &mut Value, of: &Type) {
    if let Some(structural) = of.structural.as_ref().filter(|structural| !structural.keeps_all) {
        drop_nulls_of_resource(object, &structural.rules);
    }
    fill_defaults(object, of);
}

/// Applies defaults and leaves other nulls alone. Those in the result of an apply reach validation, as in upstream.
pub fn fill_defaults(object: &mut Value, of: &Type) {
    if let Some(structural) = &of.structural {
        Defaulter { added_bytes: 0 }.value(object, &structural.rules);
    }
}

/// Gives the defaults their stored form: CRD validation does not look for unknown fields everywhere.
pub(super) fn prune_defaults(rules: &mut Rules) {
    if let Some(mut default) = rules.default.take() {
        prune_value(&mut default, rules);
        coerce_value(&mut default, rules);
        normalize_numbers(&mut default);
        rules.default = Some(default);
    }
    // The metadata of an embedded resource is coerced instead.
    let is_embedded = rules.is_embedded;
    let properties = rules.properties.iter_mut().filter(|(name, _)| !is_embedded || *name != "metadata");
    let others = rules.additional.as_deref_mut().into_iter().chain(rules.items.as_deref_mut());
    properties.map(|(_, rules)| rules).chain(others).for_each(prune_defaults);
}

struct Defaulter {
    added_bytes: usize,
}

impl Defaulter {
    fn value(&mut self, value: &mut Value, rules: &Rules) {
        if value.is_null()
            && !rules.is_nullable
            && let Some(default) = self.default_of(rules)
        {
            *value = default;
        }
        match (value, &rules.items) {
            (Value::Object(fields), _) => {
                for (name, rules) in rules.properties.iter().filter(|(_, rules)| rules.default.is_some()) {
                    if !fields.contains_key(name)
                        && let Some(default) = self.default_of(rules)
                    {
                        self.added_bytes += name.len();
                        fields.insert(name.clone(), default);
                    }
                }
                for (name, value) in fields {
                    if let Some(rules) = rules.child(name) {
                        self.value(value, rules);
                    }
                }
            }
            (Value::Array(items), Some(rules)) => items.iter_mut().for_each(|item| self.value(item, rules)),
            _ => {}
        }
    }

    fn default_of(&mut self, rules: &Rules) -> Option<Value> {
        let default = rules.default.as_ref().filter(|_| self.added_bytes < ADDED_BYTES_MAX)?;
        self.added_bytes += json_bytes_min(default);
        Some(default.clone())
    }
}

/// Returns a lower bound of the value's size as JSON.
fn json_bytes_min(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 2,
        Value::Array(items) => 1 + items.iter().map(|item| json_bytes_min(item) + 1).sum::<usize>(),
        Value::Object(fields) => {
            2 + fields.iter().map(|(name, value)| name.len() + 3 + json_bytes_min(value)).sum::<usize>()
        }
        _ => 1,
    }
}
