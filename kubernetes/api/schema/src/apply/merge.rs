//! Merges an apply configuration into the live object.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use super::topology::{ItemError, Items, Topology, display_element};

/// Why a merge failed. The message starts with the path to the offending list.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum MergeError {
    #[error(": element {index}: {source}")]
    InvalidItem { index: usize, source: ItemError },
    #[error(": duplicate entries for key {0}")]
    DuplicateKey(String),
    #[error("{element}{source}")]
    Nested { element: String, source: Box<MergeError> },
}

/// Sets every field of `config` in `live`. Nothing is removed.
pub fn merge(topology: Topology<'_>, live: &mut Value, config: &Value) -> Result<(), MergeError> {
    match (topology.items(), &mut *live, config) {
        (_, Value::Object(fields), Value::Object(config)) if topology.is_granular() => {
            for (name, config) in config {
                match (fields.get_mut(name), topology.field(name)) {
                    (Some(field), Some(topology)) => merge(topology, field, config)
                        .map_err(|error| MergeError::Nested { element: format!(".{name}"), source: error.into() })?,
                    _ => {
                        fields.insert(name.clone(), config.clone());
                    }
                }
            }
            Ok(())
        }
        // A null in the configuration leaves a non-empty granular value unchanged.
        (_, Value::Object(fields), Value::Null) if topology.is_granular() && !fields.is_empty() => Ok(()),
        (Some(_), Value::Array(items), Value::Null) if !items.is_empty() => Ok(()),
        (Some(list), Value::Array(items), Value::Array(config)) if !items.is_empty() || !config.is_empty() => {
            *items = merge_items(list, std::mem::take(items), config)?;
            Ok(())
        }
        _ => {
            *live = config.clone();
            Ok(())
        }
    }
}

/// Merges an associative list. Shared items take the order of `config`, and other items stay near their position.
fn merge_items(list: Items<'_>, live: Vec<Value>, config: &[Value]) -> Result<Vec<Value>, MergeError> {
    let topology = list.topology();
    let elements = |items: &[Value]| -> Result<Vec<String>, MergeError> {
        let element = |(at, item)| list.element(item).map_err(|source| MergeError::InvalidItem { index: at, source });
        items.iter().enumerate().map(element).collect()
    };
    let old = elements(&live)?;
    let new = elements(config)?;
    let mut in_config: HashSet<&str> = HashSet::new();
    for element in &new {
        if !in_config.insert(element) {
            return Err(MergeError::DuplicateKey(display_element(element)));
        }
    }
    // Live items with duplicate keys are replaced instead of merged.
    let mut places: HashMap<&str, Option<usize>> = HashMap::new();
    for (at, element) in old.iter().enumerate() {
        places.entry(element).and_modify(|place| *place = None).or_insert(Some(at));
    }
    let mut shared = new.iter().filter(|element| places.contains_key(element.as_str())).peekable();
    let mut live: Vec<Option<Value>> = live.into_iter().map(Some).collect();
    let mut merged: Vec<Value> = Vec::with_capacity(live.len().max(config.len()));
    let mut done: HashSet<&str> = HashSet::new();
    let merge_one = |element: &str, config: &Value, live: &mut Vec<Option<Value>>| -> Result<Value, MergeError> {
        let Some(mut item) = places.get(element).copied().flatten().and_then(|at| live[at].take()) else {
            return Ok(config.clone());
        };
        merge(topology, &mut item, config)
            .map_err(|error| MergeError::Nested { element: display_element(element), source: error.into() })?;
        Ok(item)
    };
    let mut at_old = 0;
    let mut at_new = 0;
    while at_old < old.len() || at_new < new.len() {
        if at_old < old.len() && at_new < new.len() {
            let element = old[at_old].as_str();
            if element == new[at_new] {
                done.insert(element);
                merged.push(merge_one(element, &config[at_new], &mut live)?);
                (at_old, at_new) = (at_old + 1, at_new + 1);
                shared.next();
                continue;
            }
            if in_config.contains(element) && shared.peek().is_some_and(|next| *next != element) {
                at_old += 1;
                continue;
            }
        }
        if at_old < old.len() {
            let element = old[at_old].as_str();
            if !in_config.contains(element) {
                merged.extend(live[at_old].take());
                at_old += 1;
                continue;
            }
            if done.contains(element) {
                at_old += 1;
            }
        }
        if at_new < new.len() {
            let element = new[at_new].as_str();
            done.insert(element);
            merged.push(merge_one(element, &config[at_new], &mut live)?);
            at_new += 1;
            if shared.peek().is_some_and(|next| *next == element) {
                shared.next();
            }
        }
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin;

    #[test]
    fn shared_items_follow_the_applied_order() {
        let pod = builtin("core/v1.PodSpec").unwrap();
        let merged = |old: &str, new: &str| {
            let spec = |names: &str| {
                let items: Vec<Value> = names.chars().map(|name| json!({"name": name.to_string()})).collect();
                json!({"containers": items})
            };
            let mut live = spec(old);
            merge(Topology::of_type(&pod), &mut live, &spec(new)).unwrap();
            let names: Vec<&str> =
                live["containers"].as_array().unwrap().iter().filter_map(|item| item["name"].as_str()).collect();
            names.concat()
        };
        assert_eq!(merged("abc", "ca"), "bca");
        assert_eq!(merged("ab", "xb"), "axb");
        assert_eq!(merged("abcd", "dx"), "abcdx");
        assert_eq!(merged("", "ab"), "ab");
    }
}
