//! Applies a strategic merge patch, which `kubectl apply` and `kubectl patch` send. Lists whose field has the `merge`
//! patch strategy are merged item by item (`apimachinery/pkg/util/strategicpatch`).
//!
//! ```text
//! {"containers": [{"name": "a", "image": "new"}]}              updates item a and keeps the others
//! {"containers": [{"name": "a", "$patch": "delete"}]}          deletes item a
//! {"containers": [{"$patch": "replace"}, {"name": "b"}]}       repositions the whole list
//! {"$setElementOrder/containers": [{"name": "b"}, {"name": "a"}]}
//! {"$deleteFromPrimitiveList/finalizers": ["x"]}
//! {"$retainKeys": ["type"], "type": "Recreate"}                clears all other fields
//! ```

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

use super::{PatchError, check_interrupt, go_kind};
use crate::Object;
use crate::go_format::go_text;
use crate::types::{Field, Type};

pub(super) const DIRECTIVE: &str = "$patch";
pub(super) const RETAIN_KEYS: &str = "$retainKeys";
pub(super) const DELETE_ITEMS: &str = "$deleteFromPrimitiveList";
pub(super) const ORDER: &str = "$setElementOrder";

type Fields = Map<String, Value>;

/// Merges a patch into an object of this type.
pub fn apply_strategic_patch(object: &mut Object, patch: Value, of: &Type) -> Result<(), PatchError> {
    match (object, patch) {
        (Value::Object(fields), Value::Object(patch)) => merge(fields, patch, Some(of)),
        (_, Value::Null) => Ok(()),
        (_, patch) => Err(PatchError::NotUnderstood(format!(
            "json: cannot unmarshal {} into Go value of type map[string]interface {{}}",
            go_kind(&patch)
        ))),
    }
}

fn no_merge_key(item: &Value, key: &str) -> PatchError {
    PatchError::Failed(format!("map: {} does not contain declared merge key: {key}", go_text(item)))
}

fn unknown_directive(directive: &Value, fields: &Value) -> PatchError {
    PatchError::Failed(format!("unknown patch type: {} in map: {}", go_text(directive), go_text(fields)))
}

fn bad_argument(expected: &str, value: &Value) -> PatchError {
    let found = match value {
        Value::Null => "%!s(<nil>)",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    PatchError::Failed(format!("expected a {expected}, but received a {found}"))
}

/// Whether Go decodes both values to the same type. Integers and floats are different types.
fn is_same_kind(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.is_f64() == b.is_f64(),
        _ => std::mem::discriminant(a) == std::mem::discriminant(b),
    }
}

fn merge(fields: &mut Fields, mut patch: Fields, of: Option<&Type>) -> Result<(), PatchError> {
    if let Some(directive) = patch.get(DIRECTIVE) {
        match directive.as_str() {
            Some("replace") => {
                patch.remove(DIRECTIVE);
                *fields = patch;
            }
            Some("delete") => fields.clear(),
            _ => return Err(unknown_directive(&directive.clone(), &Value::Object(patch))),
        }
        return Ok(());
    }
    if let Some(keys) = patch.remove(RETAIN_KEYS) {
        retain_keys(fields, &patch, &keys)?;
    }
    merge_ordered(fields, &mut patch, of)?;
    for (name, mut new) in patch {
        let deleted_from = name.strip_prefix(DELETE_ITEMS);
        if let Some(list) = deleted_from {
            let list = list
                .strip_prefix('/')
                .ok_or_else(|| PatchError::NotUnderstood("invalid patch format of primitive list".to_owned()))?;
            match (fields.get_mut(list), &new) {
                (_, Value::Null) => drop(fields.remove(list)),
                (Some(Value::Array(items)), Value::Array(deleted)) => {
                    let deleted: HashSet<&Value> = deleted.iter().collect();
                    items.retain(|item| !deleted.contains(item));
                }
                _ => {}
            }
            continue;
        }
        if new.is_null() {
            fields.remove(&name);
            continue;
        }
        let field = of.and_then(|of| of.field(&name));
        match (fields.get_mut(&name), &mut new) {
            (Some(Value::Object(old)), Value::Object(new)) => {
                let new = std::mem::take(new);
                if field.is_some_and(|field| field.patch.replace) {
                    *old = new;
                } else {
                    merge(old, new, field.and_then(object_of))?;
                }
            }
            (Some(Value::Array(old)), Value::Array(new)) => {
                let merged = merge_lists(std::mem::take(old), std::mem::take(new), field)?;
                *old = merged;
            }
            _ => {
                drop_nulls(&mut new);
                if drop_directives(&mut new) {
                    fields.insert(name, new);
                } else {
                    fields.remove(&name);
                }
            }
        }
    }
    Ok(())
}

/// The type of the objects in a field, if it is known.
pub(super) fn object_of(field: &Field) -> Option<&Type> {
    field.shape.object().map(|of| &**of)
}

/// Removes the fields that `$retainKeys` does not list.
fn retain_keys(fields: &mut Fields, patch: &Fields, keys: &Value) -> Result<(), PatchError> {
    let invalid = || PatchError::NotUnderstood("invalid patch format of retainKeys".to_owned());
    let keys: HashSet<&str> = keys.as_array().ok_or_else(invalid)?.iter().filter_map(Value::as_str).collect();
    let is_retained = |(name, value): (&String, &Value)| {
        value.is_null() || name.starts_with(DELETE_ITEMS) || name.starts_with(ORDER) || keys.contains(name.as_str())
    };
    if !patch.iter().all(is_retained) {
        return Err(invalid());
    }
    fields.retain(|name, _| keys.contains(name.as_str()));
    Ok(())
}

/// Merges the lists that have a `$setElementOrder` directive, and removes them from the patch.
fn merge_ordered(fields: &mut Fields, patch: &mut Fields, of: Option<&Type>) -> Result<(), PatchError> {
    let invalid = || PatchError::NotUnderstood("invalid patch format of setElementOrder list".to_owned());
    let directives: Vec<String> = patch.keys().filter(|name| name.starts_with(ORDER)).cloned().collect();
    for directive in directives {
        let order = patch.remove(&directive).unwrap_or_default();
        let Value::Array(order) = order else { return Err(bad_argument("[]interface {}", &order)) };
        let name = directive.strip_prefix(ORDER).and_then(|name| name.strip_prefix('/')).ok_or_else(invalid)?;
        let field = match of {
            Some(of) => Some(of.field(name).ok_or_else(|| {
                let of = of.short_name();
                PatchError::Failed(format!("unable to find api field in struct {of} for the json field \"{name}\""))
            })?),
            None => None,
        };
        let key = field.map_or("", |field| &field.merge_key);
        let list = |value: Option<Value>| match value {
            Some(Value::Array(items)) => Ok(Some(items)),
            Some(other) => Err(bad_argument("[]interface {}", &other)),
            None => Ok(None),
        };
        let old = list(fields.remove(name))?;
        let new = list(patch.remove(name))?;
        check_order(new.as_deref().unwrap_or_default(), &order, key)?;
        let server_order = old.clone().unwrap_or_default();
        let merged = match (old, new) {
            (None, None) => continue,
            (Some(old), None) => old,
            (None, Some(new)) => {
                let mut new = Value::Array(new);
                drop_directives(&mut new);
                list(Some(new))?.unwrap_or_default()
            }
            (Some(old), Some(new)) => merge_lists(old, new, field)?,
        };
        fields.insert(name.to_owned(), Value::Array(normalize_order(merged, &order, &server_order, key)?));
    }
    Ok(())
}

/// The value that identifies a list item: its merge key, or the item itself in a list of scalars.
pub(super) fn identity<'a>(item: &'a Value, key: &str) -> Option<&'a Value> {
    if key.is_empty() { Some(item) } else { item.get(key) }
}

/// Checks that the patch lists its items in the order of its `$setElementOrder` directive.
fn check_order(items: &[Value], order: &[Value], key: &str) -> Result<(), PatchError> {
    if items.is_empty() || order.is_empty() {
        return Ok(());
    }
    let mut rest = order.iter();
    for item in items.iter().filter(|item| item.get(DIRECTIVE).is_none()) {
        let wanted = identity(item, key).ok_or_else(|| no_merge_key(item, key))?;
        if !rest.any(|place| identity(place, key) == Some(wanted)) {
            let items = Value::from(items.to_vec());
            let order = Value::from(order.to_vec());
            return Err(PatchError::Failed(format!(
                "The order in patch list:\n{}\n doesn't match {ORDER} list:\n{}\n",
                go_text(&items),
                go_text(&order)
            )));
        }
    }
    Ok(())
}

fn merge_lists(old: Vec<Value>, new: Vec<Value>, field: Option<&Field>) -> Result<Vec<Value>, PatchError> {
    let Some(field) = field.filter(|field| field.patch.merge) else { return Ok(new) };
    let Some(first) = old.first().or(new.first()) else { return Ok(old) };
    if first.is_array() {
        return Err(PatchError::DoesNotApply { why: "lists of lists are not supported".to_owned() });
    }
    if let Some(other) = old.iter().chain(&new).find(|item| !is_same_kind(item, first)) {
        let why = format!("list element types are not identical: {} {}", go_text(first), go_text(other));
        return Err(PatchError::Failed(why));
    }
    let server_order = old.clone();
    if !first.is_object() {
        let mut seen: HashSet<Value> = HashSet::new();
        let order = new.clone();
        let merged = old.into_iter().chain(new).filter(|item| seen.insert(item.clone())).collect();
        return normalize_order(merged, &order, &server_order, "");
    }
    let key: &str = &field.merge_key;
    if key.is_empty() {
        return Err(PatchError::Failed("cannot merge lists without merge key for struct".to_owned()));
    }
    let (directives, new): (Vec<Value>, Vec<Value>) = new.into_iter().partition(|item| item.get(DIRECTIVE).is_some());
    let mut merged = old;
    let mut repositions = false;
    let mut deleted: HashSet<&Value> = HashSet::new();
    for item in &directives {
        match item[DIRECTIVE].as_str() {
            Some("delete") => {
                deleted.insert(item.get(key).ok_or_else(|| no_merge_key(item, key))?);
            }
            Some("replace") => repositions = true,
            Some("merge") => {
                return Err(PatchError::Failed("merging lists cannot yet be specified in the patch".to_owned()));
            }
            _ => return Err(unknown_directive(&item[DIRECTIVE], item)),
        }
    }
    if repositions {
        return Ok(new);
    }
    merged.retain(|old| old.get(key).is_none_or(|identity| !deleted.contains(identity)));
    let order: Vec<Value> = new.iter().map(|item| only_key(item, key)).collect();
    let mut positions: HashMap<Value, usize> = HashMap::new();
    for (at, item) in merged.iter().enumerate() {
        if let Some(identity) = item.get(key) {
            positions.entry(identity.clone()).or_insert(at);
        }
    }
    for item in new {
        // A patch may name one item many times, and each merge then reorders that item's lists.
        check_interrupt()?;
        let identity = item.get(key).ok_or_else(|| no_merge_key(&item, key))?.clone();
        match (positions.get(&identity), item) {
            (Some(&at), Value::Object(item)) => {
                if let Value::Object(old) = &mut merged[at] {
                    merge(old, item, object_of(field))?;
                }
            }
            (_, item) => {
                positions.insert(identity, merged.len());
                merged.push(item);
            }
        }
    }
    normalize_order(merged, &order, &server_order, key)
}

/// A copy of the item that contains only the merge key.
pub(super) fn only_key(item: &Value, key: &str) -> Value {
    let mut only = Map::new();
    if let Some(identity) = item.get(key) {
        only.insert(key.to_owned(), identity.clone());
    }
    Value::Object(only)
}

/// Upstream's `normalizeElementOrder`. Items in `order` are sorted by it. Items that only the server has keep their
/// relative order, and stay ahead of the items that followed them on the server.
fn normalize_order(
    items: Vec<Value>,
    order: &[Value],
    server_order: &[Value],
    key: &str,
) -> Result<Vec<Value>, PatchError> {
    let positions = |list: &[Value]| -> HashMap<Value, usize> {
        let identities = list.iter().enumerate().filter_map(|(at, item)| Some((identity(item, key)?.clone(), at)));
        // Among duplicates, the first position wins.
        identities.rev().collect()
    };
    let wanted = positions(order);
    let served = positions(server_order);
    let mut ordered: Vec<(usize, Option<usize>, Value)> = Vec::new();
    let mut others: Vec<(usize, Option<usize>, Value)> = Vec::new();
    for item in items {
        let identity = identity(&item, key).ok_or_else(|| no_merge_key(&item, key))?;
        let on_server = served.get(identity).copied();
        match wanted.get(identity) {
            Some(&at) => ordered.push((at, on_server, item)),
            None => others.push((on_server.unwrap_or(usize::MAX), on_server, item)),
        }
    }
    ordered.sort_by_key(|(at, _, _)| *at);
    others.sort_by_key(|(at, _, _)| *at);
    let mut arranged = Vec::with_capacity(ordered.len() + others.len());
    let mut ordered = ordered.into_iter().peekable();
    let mut others = others.into_iter().peekable();
    loop {
        let takes_other = match (others.peek(), ordered.peek()) {
            (Some((_, Some(other), _)), Some((_, Some(wanted), _))) => other < wanted,
            (Some(_), None) => true,
            (None, None) => return Ok(arranged),
            _ => false,
        };
        let next = if takes_other { others.next() } else { ordered.next() };
        arranged.extend(next.map(|(_, _, item)| item));
    }
}

/// Removes null fields from a value that the patch adds.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}

/// Removes nested objects that carry a `$patch` directive. Returns false if `value` itself carries one.
fn drop_directives(value: &mut Value) -> bool {
    match value {
        Value::Object(fields) => {
            if fields.contains_key(DIRECTIVE) {
                return false;
            }
            fields.retain(|_, field| drop_directives(field));
        }
        Value::Array(items) => items.retain_mut(drop_directives),
        _ => {}
    }
    true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin;

    fn patched(kind: &str, mut object: Value, patch: Value) -> Result<Value, PatchError> {
        apply_strategic_patch(&mut object, patch, &builtin(kind).unwrap())?;
        Ok(object)
    }

    fn names(object: &Value) -> Vec<&str> {
        object["spec"]["containers"].as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect()
    }

    #[test]
    fn lists_are_merged_by_their_key() {
        let pod = json!({"spec": {"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "y"}]}});
        let merged = |containers: Value| {
            patched("core/v1.Pod", pod.clone(), json!({"spec": {"containers": containers}})).unwrap()
        };
        let changed = merged(json!([{"name": "b", "image": "z", "command": null}, {"name": "c"}]));
        assert_eq!(names(&changed), ["a", "b", "c"]);
        assert_eq!(changed["spec"]["containers"][1], json!({"name": "b", "image": "z"}));
        assert_eq!(names(&merged(json!([{"name": "a", "$patch": "delete"}]))), ["b"]);
        assert_eq!(names(&merged(json!([{"$patch": "replace"}, {"name": "c"}]))), ["c"]);
    }

    #[test]
    fn the_patch_sets_the_order() {
        let pod = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}, {"name": "c"}]}});
        let patch = json!({"spec": {"$setElementOrder/containers": [{"name": "c"}, {"name": "a"}], "containers": [{"name": "a", "image": "x"}]}});
        assert_eq!(names(&patched("core/v1.Pod", pod.clone(), patch).unwrap()), ["b", "c", "a"]);
        let wrong = json!({"spec": {"$setElementOrder/containers": [{"name": "c"}], "containers": [{"name": "a"}]}});
        let error = patched("core/v1.Pod", pod, wrong).unwrap_err().to_string();
        assert!(error.starts_with("The order in patch list:\n[map[name:a]]\n doesn't match"), "{error}");
    }

    #[test]
    fn primitive_lists_support_adding_and_deleting() {
        let object = json!({"metadata": {"finalizers": ["a", "b"]}});
        let patch = json!({"metadata": {"$deleteFromPrimitiveList/finalizers": ["a"], "finalizers": ["c"]}});
        assert_eq!(patched("core/v1.Pod", object, patch).unwrap(), json!({"metadata": {"finalizers": ["c", "b"]}}));
    }

    #[test]
    fn retain_keys_clears_other_fields() {
        let object = json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}});
        let patch = json!({"spec": {"strategy": {"$retainKeys": ["type"], "type": "Recreate"}}});
        assert_eq!(
            patched("apps/v1.Deployment", object.clone(), patch).unwrap(),
            json!({"spec": {"strategy": {"type": "Recreate"}}})
        );
        let wrong = json!({"spec": {"strategy": {"$retainKeys": ["x"], "type": "Recreate"}}});
        assert_eq!(patched("apps/v1.Deployment", object, wrong).unwrap_err().status(), (400, "BadRequest"));
    }

    #[test]
    fn other_lists_are_replaced_and_missing_keys_refused() {
        let pod = json!({"spec": {"containers": [{"name": "a", "args": ["1", "2"]}]}});
        let patch = json!({"spec": {"containers": [{"name": "a", "args": ["3"]}]}});
        assert_eq!(patched("core/v1.Pod", pod.clone(), patch.clone()).unwrap(), patch);
        let error = patched("core/v1.Pod", pod, json!({"spec": {"containers": [{"image": "x"}]}})).unwrap_err();
        assert_eq!(error.to_string(), "map: map[image:x] does not contain declared merge key: name");
    }

    #[test]
    fn directives_for_whole_objects_are_followed() {
        let object = json!({"metadata": {"labels": {"a": "1"}}});
        let replaced = json!({"metadata": {"labels": {"$patch": "replace", "b": "2"}}});
        assert_eq!(
            patched("core/v1.Pod", object.clone(), replaced).unwrap(),
            json!({"metadata": {"labels": {"b": "2"}}})
        );
        let deleted = json!({"metadata": {"labels": {"$patch": "delete"}}});
        assert_eq!(patched("core/v1.Pod", object, deleted).unwrap(), json!({"metadata": {"labels": {}}}));
    }
}
