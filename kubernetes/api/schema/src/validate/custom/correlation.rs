//! Finds the old value that corresponds to a new one, for ratcheting and transition rules.

use std::collections::HashMap;

use serde_json::Value;

use crate::structural::Rules;

/// The items of a stored list, indexed by their `x-kubernetes-list-map-keys`.
#[derive(Debug)]
pub struct OldItems<'a> {
    keys: &'a [String],
    by_key: HashMap<Vec<&'a Value>, &'a Value>,
}

impl<'a> OldItems<'a> {
    /// Returns the first old item that has the keys of `item`.
    pub fn get(&self, item: &'a Value) -> Option<&'a Value> {
        if self.by_key.is_empty() {
            return None;
        }
        self.by_key.get(&key_of(self.keys, item)?).copied()
    }
}

/// Returns `None` unless all key fields are scalars.
fn key_of<'a>(keys: &[String], item: &'a Value) -> Option<Vec<&'a Value>> {
    let is_scalar = |value: &&Value| !matches!(value, Value::Null | Value::Array(_) | Value::Object(_));
    keys.iter().map(|key| item.get(key).filter(is_scalar)).collect()
}

impl Rules {
    /// Indexes the old value of this list. Only the items of a list of type `map` have old values.
    pub fn old_items<'a>(&'a self, old: Option<&'a Value>) -> OldItems<'a> {
        let items = old.and_then(Value::as_array).filter(|_| self.list_type == "map").into_iter().flatten();
        let by_key = items.rev().filter_map(|item| Some((key_of(&self.list_keys, item)?, item))).collect();
        OldItems { keys: &self.list_keys, by_key }
    }

    /// Whether a value is unchanged, ignoring the order of lists of type `map`. As in upstream, an object with a field
    /// that has no schema counts as changed.
    pub fn is_same(&self, value: &Value, old: &Value) -> bool {
        match (value, old, &self.items) {
            (Value::Array(items), Value::Array(before), Some(rules)) if self.list_type == "map" => {
                let old = self.old_items(Some(old));
                items.len() == before.len()
                    && items.iter().all(|item| old.get(item).is_some_and(|old| rules.is_same(item, old)))
            }
            (Value::Object(fields), Value::Object(before), _) => {
                fields.len() == before.len()
                    && fields.iter().all(|(name, value)| {
                        self.of(name).zip(before.get(name)).is_some_and(|(rules, old)| rules.is_same(value, old))
                    })
            }
            _ => value == old,
        }
    }
}
