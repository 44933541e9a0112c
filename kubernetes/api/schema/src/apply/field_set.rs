//! Computes the field set of a document (upstream's `ToFieldSet`).

use std::collections::HashMap;

use serde_json::Value;

use super::set::{self, Set};
use super::topology::Topology;

/// Returns the fields that a manager owns by applying this document.
pub fn fields_of(topology: Topology<'_>, value: &Value) -> Set {
    collect(topology, value).1
}

/// Returns whether the value itself is a member of the set, and the set of its descendants.
fn collect(topology: Topology<'_>, value: &Value) -> (bool, Set) {
    let mut found = Set::new();
    match (topology.items(), value) {
        (_, Value::Object(fields)) if topology.is_granular() => {
            for (name, value) in fields {
                let Some(inner) = topology.field(name) else { continue };
                let (is_owned, below) = collect(inner, value);
                let is_empty = value.is_null() || value.as_object().is_some_and(serde_json::Map::is_empty);
                let is_owned = is_owned || is_empty || !topology.declares(name);
                set::attach(&mut found, || format!("f:{name}"), is_owned, below);
            }
        }
        (Some(list), Value::Array(items)) => {
            let elements: Vec<Option<String>> = items.iter().map(|item| list.element(item).ok()).collect();
            let mut count: HashMap<&str, usize> = HashMap::new();
            for element in elements.iter().flatten() {
                *count.entry(element).or_default() += 1;
            }
            for (item, element) in items.iter().zip(&elements) {
                let Some(element) = element else { continue };
                let is_single = count.get(element.as_str()) == Some(&1);
                let below = if is_single { collect(list.topology(), item).1 } else { Set::new() };
                set::attach(&mut found, || element.clone(), true, below);
            }
        }
        (_, Value::Null) if !topology.is_atomic() => {}
        _ => return (true, found),
    }
    (false, found)
}
