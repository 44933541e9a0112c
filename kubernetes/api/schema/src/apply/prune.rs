//! Prunes the fields that a manager applied earlier and now omits.

use serde_json::Value;

use super::Write;
use super::field_set::fields_of;
use super::managers::{Entry, Managers};
use super::set::{self, Set};
use super::topology::Topology;
use crate::Object;

/// Removes from `merged` the fields of the previous apply, except those in this apply (`fields`) and those that another
/// manager owns.
pub fn prune(write: &Write<'_>, merged: Object, others: &Managers, fields: &Set, last: &Entry) -> Object {
    if last.fields.is_empty() {
        return merged;
    }
    let version = last.id.api_version.as_str();
    if version == write.api_version {
        return prune_in(write, write.topology(), merged, others, (write.api_version, fields), last);
    }
    // The previous field set refers to another API version, so prune in that version.
    let Some((converted, schema)) = (write.convert)(&merged, version) else { return merged };
    let pruned = prune_in(write, Topology::of_type(&schema), converted, others, (write.api_version, fields), last);
    (write.convert)(&pruned, write.api_version).map_or(merged, |(object, _)| object)
}

fn prune_in(
    write: &Write<'_>,
    topology: Topology<'_>,
    merged: Object,
    others: &Managers,
    (applied_version, applied): (&str, &Set),
    last: &Entry,
) -> Object {
    let version = last.id.api_version.as_str();
    let last_fields = with_named_fields(topology, &last.fields);
    let mut pruned = merged.clone();
    remove(topology, &mut pruned, &last_fields);
    if pruned == merged {
        return merged;
    }
    // Add back the fields that any manager still owns.
    let everything = with_named_fields(topology, &fields_of(topology, &merged));
    let mut owned = Set::new();
    for (owner_version, fields) in others.entries().map(|entry| (entry.id.api_version.as_str(), &entry.fields)) {
        if owner_version == version {
            set::union_with(&mut owned, fields);
        } else if let Some((object, schema)) = (write.convert)(&merged, owner_version) {
            // A manager of another API version keeps the fields that have the same path in both versions.
            set::union_with(&mut owned, &same_fields(Topology::of_type(&schema), &object, fields, &everything));
        }
    }
    if applied_version == version {
        set::union_with(&mut owned, applied);
    } else {
        set::union_with(&mut owned, &set::intersection(&everything, &with_named_fields(topology, applied)));
    }
    let owned = with_named_fields(topology, &owned);
    let mut removed = everything.clone();
    set::subtract(&mut removed, &with_named_fields(topology, &fields_of(topology, &pruned)));
    set::subtract(&mut removed, &owned);
    let mut pruned = merged.clone();
    remove(topology, &mut pruned, &removed);
    // Fields that the previous apply did not set are kept, even if they have no owner.
    let dangling = dangling_items(&everything, &owned, &last_fields);
    let mut removed = everything;
    set::subtract(&mut removed, &with_named_fields(topology, &dangling));
    set::subtract(&mut removed, &with_named_fields(topology, &fields_of(topology, &pruned)));
    let removed = set::intersection(&removed, &last_fields);
    let mut pruned = merged;
    remove(topology, &mut pruned, &removed);
    pruned
}

/// Returns the items that the previous apply did not set, in the lists that are still `owned`.
///
/// An item has no owner if a default or a webhook has changed its key. A list of only such items looks empty to the
/// steps before, and an empty list is in no field set. Upstream 1.36 therefore removes it; earlier versions keep it.
fn dangling_items(everything: &Set, owned: &Set, last: &Set) -> Set {
    let mut found = Set::new();
    let none = Set::new();
    for (element, node) in everything.iter().filter(|(element, _)| *element != ".") {
        if let Some(owned) = owned.get(element).filter(|owned| set::is_member(owned)) {
            let [node, owned, last] =
                [Some(node), Some(owned), last.get(element)].map(|it| it.and_then(Value::as_object).unwrap_or(&none));
            set::attach(&mut found, || element.clone(), false, dangling_items(node, owned, last));
        } else if !element.starts_with("f:") && !last.contains_key(element) {
            set::attach(&mut found, || element.clone(), true, Set::new());
        }
    }
    found
}

/// Returns the fields of a manager in another API version that have the same path in this one.
fn same_fields(topology: Topology<'_>, object: &Object, fields: &Set, everything: &Set) -> Set {
    let present = with_named_fields(topology, &fields_of(topology, object));
    set::intersection(everything, &set::intersection(&present, &with_named_fields(topology, fields)))
}

/// Also marks each declared field that has children as a member (upstream's `EnsureNamedFieldsAreMembers`).
fn with_named_fields(topology: Topology<'_>, fields: &Set) -> Set {
    let mut all = fields.clone();
    name(topology, &mut all);
    all
}

fn name(topology: Topology<'_>, fields: &mut Set) {
    for (element, node) in fields.iter_mut().filter(|(element, _)| *element != ".") {
        if !set::has_children(node) {
            continue;
        }
        if let (Some(below), Value::Object(children)) = (topology.below(element), &mut *node) {
            name(below, children);
        }
        if element.strip_prefix("f:").is_some_and(|field| topology.declares(field)) {
            set::mark_member(node);
        }
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_object().is_some_and(serde_json::Map::is_empty) || value.as_array().is_some_and(Vec::is_empty)
}

/// Removes the members of a set from a value. A nullable field that loses all its content becomes null: merging a null
/// changes nothing, so this is how an applied null takes effect.
fn remove(topology: Topology<'_>, value: &mut Value, fields: &Set) {
    match (topology.items(), value) {
        (_, Value::Object(values)) if topology.is_granular() => {
            for (element, node) in fields {
                let Some(name) = element.strip_prefix("f:") else { continue };
                if set::is_member(node) {
                    values.remove(name);
                } else if let (Some(value), Some(topology), Value::Object(below)) =
                    (values.get_mut(name), topology.field(name), node)
                {
                    remove(topology, value, below);
                    if topology.is_nullable() && is_empty(value) {
                        *value = Value::Null;
                    }
                }
            }
        }
        (Some(list), Value::Array(items)) => {
            let topology = list.topology();
            items.retain_mut(|item| {
                let Some(node) = list.element(item).ok().and_then(|element| fields.get(&element)) else {
                    return true;
                };
                if set::is_member(node) {
                    return false;
                }
                if let Value::Object(below) = node {
                    remove(topology, item, below);
                }
                true
            });
        }
        _ => {}
    }
}
