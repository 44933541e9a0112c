//! Compares two states of an object and returns the removed, modified and added field sets.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::set::{self, Set};
use super::topology::{Items, Topology, zero_value};

#[derive(Debug, Default)]
pub struct Comparison {
    pub removed: Set,
    pub modified: Set,
    pub added: Set,
}

impl Comparison {
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.modified.is_empty() && self.added.is_empty()
    }

    /// Drops these fields and their descendants from the comparison.
    pub fn exclude(&mut self, fields: &Set) {
        for set in [&mut self.removed, &mut self.modified, &mut self.added] {
            set::exclude(set, fields);
        }
    }

    /// Adds the result for one child field.
    fn attach(&mut self, element: impl Fn() -> String, found: Found) {
        let Found { change, below } = found;
        set::attach(&mut self.removed, &element, change == Some(Change::Removed), below.removed);
        set::attach(&mut self.modified, &element, change == Some(Change::Modified), below.modified);
        set::attach(&mut self.added, &element, change == Some(Change::Added), below.added);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Removed,
    Modified,
    Added,
}

/// The change to a field itself and the changes to its descendants.
struct Found {
    change: Option<Change>,
    below: Comparison,
}

pub fn compare(topology: Topology<'_>, old: &Value, new: &Value) -> Comparison {
    compare_value(topology, Some(old), Some(new)).map(|found| found.below).unwrap_or_default()
}

/// `None` if nothing has changed.
fn compare_value(topology: Topology<'_>, old: Option<&Value>, new: Option<&Value>) -> Option<Found> {
    if old == new {
        return None;
    }
    let itself = match (old, new) {
        (None, _) => Some(Change::Added),
        (_, None) => Some(Change::Removed),
        _ => None,
    };
    let mut below = Comparison::default();
    let is_built_in = matches!(topology, Topology::Struct(_) | Topology::Map(_));
    let is_by_parts = if let Some(list) = topology.items() {
        match (as_list(old), as_list(new)) {
            (Some(old), Some(new)) if !old.is_empty() || !new.is_empty() => {
                compare_items(list, old, new, &mut below);
                true
            }
            _ => false,
        }
    } else if topology.is_granular() {
        // Without a type, an object can replace a scalar. Then the value is modified, and the fields are added too.
        let sides = [as_map(old), as_map(new)];
        let [old_fields, new_fields] = sides.map(Option::flatten);
        compare_fields(topology, old_fields, new_fields, &mut below);
        let has_fields = old_fields.into_iter().chain(new_fields).any(|fields| !fields.is_empty());
        sides.iter().all(Option::is_some) && (is_built_in || has_fields)
    } else {
        false
    };
    if !is_by_parts && old.zip(new).is_some_and(|(old, new)| is_equal(old, new)) {
        return None;
    }
    let change = if is_by_parts { itself } else { itself.or(Some(Change::Modified)) };
    (change.is_some() || !below.is_empty()).then_some(Found { change, below })
}

/// Compares like `==`, except that numbers compare as in Go, where 3.0 equals 3.
fn is_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if !a.is_i64() || !b.is_i64() => a.as_f64() == b.as_f64(),
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b)),
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| is_equal(a, b)))
        }
        _ => a == b,
    }
}

/// Returns the fields of an object, `Some(None)` for an absent or null value, and `None` for any other type.
fn as_map(value: Option<&Value>) -> Option<Option<&Map<String, Value>>> {
    match value {
        None | Some(Value::Null) => Some(None),
        Some(Value::Object(fields)) => Some(Some(fields)),
        Some(_) => None,
    }
}

fn as_list(value: Option<&Value>) -> Option<&[Value]> {
    match value {
        None | Some(Value::Null) => Some(&[]),
        Some(Value::Array(items)) => Some(items),
        Some(_) => None,
    }
}

type Side<'a> = Option<&'a Map<String, Value>>;

fn compare_fields(topology: Topology<'_>, old: Side<'_>, new: Side<'_>, found: &mut Comparison) {
    let mut visit = |name: &str, old: Option<&Value>, new: Option<&Value>| {
        if let Some(topology) = topology.field(name)
            && let Some(change) = compare_value(topology, old, new)
        {
            found.attach(|| ["f:", name].concat(), change);
        }
    };
    // A field without `omitempty` has its zero value whenever its parent exists, even if the document lacks it.
    let zero_value_in = |side: Side<'_>, name: &str| -> Option<&'static Value> {
        let Topology::Struct(of) = topology else { return None };
        side.and_then(|_| zero_value(of.field(name)?))
    };
    for (name, value) in old.into_iter().flatten() {
        let other = new.and_then(|fields| fields.get(name)).or_else(|| zero_value_in(new, name));
        visit(name, Some(value), other);
    }
    for (name, value) in new.into_iter().flatten() {
        if old.is_none_or(|fields| !fields.contains_key(name)) {
            visit(name, zero_value_in(old, name), Some(value));
        }
    }
    // When a whole struct is added or removed, so are its fields without `omitempty`.
    if let Topology::Struct(of) = topology
        && old.is_some() != new.is_some()
    {
        let fields = old.or(new);
        for field in of.shown().filter(|field| fields.is_some_and(|fields| !fields.contains_key(&*field.name))) {
            let value = zero_value(field);
            if value.is_some() {
                let (old, new) = if old.is_some() { (value, None) } else { (None, value) };
                visit(&field.name, old, new);
            }
        }
    }
}

fn compare_items(list: Items<'_>, old: &[Value], new: &[Value], found: &mut Comparison) {
    let mut items: BTreeMap<String, (Vec<&Value>, Vec<&Value>)> = BTreeMap::new();
    for item in old {
        if let Ok(element) = list.element(item) {
            items.entry(element).or_default().0.push(item);
        }
    }
    for item in new {
        if let Ok(element) = list.element(item) {
            items.entry(element).or_default().1.push(item);
        }
    }
    let topology = list.topology();
    for (element, (old, new)) in items {
        let element = || element.clone();
        let mut item = |old: Option<&Value>, new: Option<&Value>| {
            if let Some(change) = compare_value(topology, old, new) {
                found.attach(element, change);
            }
        };
        let whole = |change: Change| Found { change: Some(change), below: Comparison::default() };
        // Items with duplicate keys are owned atomically.
        match (old.as_slice(), new.as_slice()) {
            ([] | [_], [] | [_]) => item(old.first().copied(), new.first().copied()),
            ([_, _, ..], [_, _, ..]) => {
                if old != new {
                    found.attach(element, whole(Change::Modified));
                }
            }
            ([_, _, ..], _) => {
                if let Some(new) = new.first() {
                    item(None, Some(new));
                }
                found.attach_too(element, Change::Removed);
            }
            _ => {
                if let Some(old) = old.first() {
                    item(Some(old), None);
                }
                found.attach_too(element, Change::Added);
            }
        }
    }
}

impl Comparison {
    /// Marks a field itself as added or removed, keeping the changes already recorded below it.
    fn attach_too(&mut self, element: impl Fn() -> String, change: Change) {
        let mut only = Comparison::default();
        only.attach(element, Found { change: Some(change), below: Comparison::default() });
        set::union_with(&mut self.removed, &only.removed);
        set::union_with(&mut self.added, &only.added);
    }
}
