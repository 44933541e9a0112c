//! Creates the patch that turns one version of an object into another.
//!
//! A patch mentions only what differs, so it preserves fields that neither version has. A field that `new` lacks is
//! deleted as a whole, and a list without a merge strategy is replaced as a whole. A null field counts as absent.

use std::collections::HashMap;

use serde_json::{Map, Value, json};

use super::strategic::{DELETE_ITEMS, DIRECTIVE, ORDER, RETAIN_KEYS, identity, object_of, only_key};
use crate::Object;
use crate::types::{Field, Type};

type Fields = Map<String, Value>;

/// Creates a JSON merge patch (RFC 7386). The patch is `{}` if the objects are equal.
pub fn create_merge_patch(old: &Object, new: &Object) -> Value {
    diff(old, new, None)
}

/// Creates a strategic merge patch, as upstream's `CreateTwoWayMergePatch` does. It is `{}` if the objects are equal.
///
/// If the merge key does not identify the items of a changed list (one port number with two protocols), the patch
/// replaces that list.
pub fn create_strategic_patch(old: &Object, new: &Object, of: &Type) -> Value {
    diff(old, new, Some(of))
}

/// Without a type no field has a patch strategy, and the result is a JSON merge patch.
fn diff(old: &Value, new: &Value, of: Option<&Type>) -> Value {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => diff_fields(old, new, of).into(),
        _ => new.clone(),
    }
}

fn present(fields: &Fields) -> impl Iterator<Item = (&String, &Value)> {
    fields.iter().filter(|(_, value)| !value.is_null())
}

fn diff_fields(old: &Fields, new: &Fields, of: Option<&Type>) -> Fields {
    let deleted = present(old).filter(|(name, _)| new.get(*name).is_none_or(Value::is_null));
    let mut patch: Fields = deleted.map(|(name, _)| (name.clone(), Value::Null)).collect();
    for (name, new) in present(new).filter(|(name, new)| old.get(*name) != Some(new)) {
        let field = of.and_then(|of| of.field(name));
        match (old.get(name), new, field) {
            (Some(Value::Object(old)), Value::Object(new), _) if !field.is_some_and(|field| field.patch.replace) => {
                let changes = diff_nested(old, new, field);
                if !changes.is_empty() {
                    patch.insert(name.clone(), changes.into());
                }
            }
            (Some(Value::Array(old)), Value::Array(new), Some(field)) if field.patch.merge => {
                diff_list(&mut patch, old, new, field);
            }
            _ => drop(patch.insert(name.clone(), new.clone())),
        }
    }
    patch
}

/// Compares two objects that are the value of `field`, or items of it.
fn diff_nested(old: &Fields, new: &Fields, field: Option<&Field>) -> Fields {
    let mut patch = diff_fields(old, new, field.and_then(object_of));
    if !patch.is_empty() && field.is_some_and(|field| field.patch.retain_keys) {
        let mut keys: Vec<&str> = present(new).map(|(name, _)| name.as_str()).collect();
        keys.sort_unstable();
        if !keys.is_empty() {
            patch.insert(RETAIN_KEYS.to_owned(), keys.into());
        }
    }
    patch
}

/// Indexes a list by item identity, or returns `None` if an identity is missing or repeated.
fn index<'a>(items: &'a [Value], key: &str) -> Option<HashMap<&'a Value, &'a Value>> {
    let index: HashMap<_, _> = items.iter().filter_map(|item| Some((identity(item, key)?, item))).collect();
    (index.len() == items.len()).then_some(index)
}

/// Adds the changes of a list that has the `merge` strategy to the patch of the object that contains it.
fn diff_list(patch: &mut Fields, old: &[Value], new: &[Value], field: &Field) {
    let name: &str = &field.name;
    let key: &str = &field.merge_key;
    let mut insert = |name: String, items: Vec<Value>| {
        if !items.is_empty() {
            patch.insert(name, items.into());
        }
    };
    if key.is_empty() {
        let missing = |items: &[Value], from: &[Value]| -> Vec<Value> {
            items.iter().filter(|item| !from.contains(item)).cloned().collect()
        };
        insert(name.to_owned(), missing(new, old));
        insert(format!("{DELETE_ITEMS}/{name}"), missing(old, new));
        insert(format!("{ORDER}/{name}"), new.to_vec());
        return;
    }
    let (Some(old_items), Some(new_items)) = (index(old, key), index(new, key)) else {
        return insert(name.to_owned(), new.iter().cloned().chain([json!({DIRECTIVE: "replace"})]).collect());
    };
    let changed = new.iter().filter_map(|item| match (old_items.get(&item[key]), item) {
        (Some(Value::Object(old)), Value::Object(new)) => {
            let mut changes = diff_nested(old, new, Some(field));
            if changes.is_empty() {
                return None;
            }
            changes.insert(key.to_owned(), item[key].clone());
            Some(changes.into())
        }
        _ => Some(item.clone()),
    });
    let deleted = old.iter().filter(|item| !new_items.contains_key(&item[key]));
    insert(name.to_owned(), changed.chain(deleted.map(|item| json!({key: item[key], DIRECTIVE: "delete"}))).collect());
    insert(format!("{ORDER}/{name}"), new.iter().map(|item| only_key(item, key)).collect());
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use proptest::sample::{select, subsequence};

    use super::*;
    use crate::builtin;
    use crate::patch::{apply_merge_patch, apply_strategic_patch};

    fn strategic(kind: &str, old: &Value, new: &Value) -> Value {
        create_strategic_patch(old, new, &builtin(kind).unwrap())
    }

    #[test]
    fn a_merged_list_carries_only_changed_items() {
        let old = json!({"spec": {"containers": [{"name": "a", "image": "x"}, {"name": "b"}, {"name": "c"}]}});
        let new = json!({"spec": {"containers": [{"name": "c"}, {"name": "a", "image": "y"}]}});
        let expected = json!({"spec": {
            "$setElementOrder/containers": [{"name": "c"}, {"name": "a"}],
            "containers": [{"name": "a", "image": "y"}, {"name": "b", "$patch": "delete"}],
        }});
        assert_eq!(strategic("core/v1.Pod", &old, &new), expected);
        assert_eq!(create_merge_patch(&old, &new), new);
    }

    #[test]
    fn concurrent_changes_survive() {
        let old = json!({"metadata": {"finalizers": ["a", "b"], "labels": {"x": "1", "y": "1"}}});
        let new = json!({"metadata": {"finalizers": ["b"], "labels": {"y": "2"}}});
        let mut live = json!({"metadata": {"finalizers": ["a", "b", "c"], "labels": {"x": "1", "y": "1", "z": "1"}}});
        let patch = strategic("core/v1.Pod", &old, &new);
        apply_strategic_patch(&mut live, patch, &builtin("core/v1.Pod").unwrap()).unwrap();
        assert_eq!(live, json!({"metadata": {"finalizers": ["b", "c"], "labels": {"y": "2", "z": "1"}}}));
    }

    #[test]
    fn a_changed_union_lists_the_keys_to_retain() {
        let old = json!({"spec": {"strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1}}}});
        let new = json!({"spec": {"strategy": {"type": "Recreate"}}});
        let expected = json!({"$retainKeys": ["type"], "type": "Recreate", "rollingUpdate": null});
        assert_eq!(strategic("apps/v1.Deployment", &old, &new), json!({"spec": {"strategy": expected}}));
    }

    /// An object in which each of these fields may be absent.
    fn object(fields: Vec<(&'static str, BoxedStrategy<Value>)>) -> BoxedStrategy<Value> {
        let optional = |(name, value): (&'static str, BoxedStrategy<Value>)| {
            proptest::option::weighted(0.8, value.prop_map(move |value| (name.to_owned(), value)))
        };
        let fields: Vec<_> = fields.into_iter().map(optional).collect();
        fields.prop_map(|fields| Value::Object(fields.into_iter().flatten().collect())).boxed()
    }

    /// A list of items that have the merge key `name`. Names may repeat.
    fn named(item: BoxedStrategy<Value>) -> BoxedStrategy<Value> {
        let item = (item, select(vec!["a", "b", "c", "d", "e", "f"])).prop_map(|(mut item, name)| {
            item["name"] = name.into();
            item
        });
        vec(item, 0..4).prop_map(Value::from).boxed()
    }

    fn pod() -> BoxedStrategy<Value> {
        let text = || select(vec!["x", "y"]).prop_map(Value::from).boxed();
        let set = || subsequence(vec!["a", "b", "c", "d"], 0..=4).prop_shuffle().prop_map(Value::from).boxed();
        let labels = btree_map(select(vec!["a", "b", "c"]), text(), 0..3).prop_map(|labels| json!(labels)).boxed();
        let env = named(object(vec![("value", text())]));
        let containers = named(object(vec![("image", text()), ("args", set()), ("env", env)]));
        let sources = [("emptyDir", "medium"), ("hostPath", "path")];
        let volumes = named(object(sources.map(|(source, field)| (source, object(vec![(field, text())]))).into()));
        object(vec![
            ("metadata", object(vec![("labels", labels), ("finalizers", set())])),
            ("spec", object(vec![("containers", containers), ("volumes", volumes)])),
        ])
    }

    proptest! {
        #[test]
        fn applying_the_diff_to_old_gives_new(old in pod(), new in pod()) {
            let mut patched = old.clone();
            let patch = strategic("core/v1.Pod", &old, &new);
            apply_strategic_patch(&mut patched, patch, &builtin("core/v1.Pod").unwrap()).unwrap();
            prop_assert_eq!(&patched, &new);

            let mut patched = old.clone();
            apply_merge_patch(&mut patched, create_merge_patch(&old, &new)).unwrap();
            prop_assert_eq!(&patched, &new);

            prop_assert_eq!(strategic("core/v1.Pod", &old, &old), json!({}));
        }
    }
}
