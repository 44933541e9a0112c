//! Drops the fields of disabled features, as listed in `tables/gated-fields.tsv`.
//!
//! The paths from a kind to its gated fields form a tree, which is computed on first use. A write walks only that tree.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

use serde_json::Value;

use crate::object::Object;
use crate::types::{Shape, TypeRef, types};

/// The gates of a field, by the names of its type and of the field.
static GATED_FIELDS: LazyLock<HashMap<(&'static str, &'static str), Vec<&'static str>>> = LazyLock::new(|| {
    let read = |line: &'static str| {
        let cells: Vec<&'static str> = line.split('\t').collect();
        ((cells[0], cells[1]), cells[2].split(',').filter(|gate| *gate != "-").collect())
    };
    include_str!("../../tables/gated-fields.tsv").lines().skip(1).map(read).collect()
});

/// The tree of each built-in type, by its position.
static TREES: LazyLock<Vec<OnceLock<Vec<Branch>>>> =
    LazyLock::new(|| types().iter().map(|_| OnceLock::new()).collect());

/// A field that is gated, or that leads to a gated field.
struct Branch {
    name: &'static str,
    /// The field needs all of these.
    gates: &'static [&'static str],
    /// Whether `children` describe the values of a map. Lists need no such hint.
    is_map: bool,
    children: Vec<Branch>,
}

/// Drops the fields of the features that are off, unless the old object already uses the feature. `old` is null for a
/// new object. Both objects are of the type `of`.
pub fn drop_disabled_fields(of: &TypeRef, old: &Object, new: &mut Object, is_on: impl Fn(&str) -> bool) {
    let TypeRef::Builtin(position) = *of else { return };
    let tree = TREES[usize::from(position)].get_or_init(|| branches(position, &mut Vec::new()));
    let mut disabled = Vec::new();
    find_gates(tree, new, &mut disabled);
    disabled.retain(|gate| !is_on(gate));
    if disabled.is_empty() {
        return;
    }
    let mut in_use = Vec::new();
    find_gates(tree, old, &mut in_use);
    disabled.retain(|gate| !in_use.contains(gate));
    remove(tree, new, &disabled);
}

/// `ancestors` ends the descent into a recursive type.
fn branches(position: u16, ancestors: &mut Vec<u16>) -> Vec<Branch> {
    if ancestors.contains(&position) {
        return Vec::new();
    }
    ancestors.push(position);
    let of = &types()[usize::from(position)];
    let mut found = Vec::new();
    for field in &of.fields {
        let gates = GATED_FIELDS.get(&(&*of.name, &*field.name)).map_or(&[][..], Vec::as_slice);
        let children = match field.shape.object() {
            Some(TypeRef::Builtin(inner)) => branches(*inner, ancestors),
            _ => Vec::new(),
        };
        if !gates.is_empty() || !children.is_empty() {
            found.push(Branch { name: &field.name, gates, is_map: matches!(field.shape, Shape::Map(_)), children });
        }
    }
    ancestors.pop();
    found
}

/// Adds the gates of the fields that are set in `object` to `found`.
fn find_gates(tree: &[Branch], object: &Value, found: &mut Vec<&'static str>) {
    for branch in tree {
        let Some(value) = object.get(branch.name).filter(|value| !value.is_null()) else { continue };
        for gate in branch.gates {
            if !found.contains(gate) {
                found.push(gate);
            }
        }
        let mut descend = |inner: &Value| find_gates(&branch.children, inner, found);
        match value {
            Value::Array(items) => items.iter().for_each(descend),
            Value::Object(map) if branch.is_map => map.values().for_each(descend),
            _ => descend(value),
        }
    }
}

fn remove(tree: &[Branch], object: &mut Value, disabled: &[&str]) {
    let Some(fields) = object.as_object_mut() else { return };
    let is_empty = |value: &Value| value.as_object().is_some_and(|map| map.is_empty());
    for branch in tree {
        if branch.gates.iter().any(|gate| disabled.contains(gate)) {
            fields.remove(branch.name);
        }
        let Some(value) = fields.get_mut(branch.name) else { continue };
        let was_empty = is_empty(value);
        let descend = |inner: &mut Value| remove(&branch.children, inner, disabled);
        match &mut *value {
            Value::Array(items) => items.iter_mut().for_each(descend),
            Value::Object(map) if branch.is_map => map.values_mut().for_each(descend),
            inner => descend(inner),
        }
        // Upstream also removes a `lifecycle` that held only `stopSignal`.
        if branch.name == "lifecycle" && !was_empty && is_empty(value) {
            fields.remove(branch.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::gates::{gate, is_on_by_default};
    use crate::resources::resources;
    use crate::types::{Type, builtin};

    fn with_default_gates(kind: &str, old: &Value, mut new: Value) -> Value {
        drop_disabled_fields(&builtin(kind).unwrap(), old, &mut new, is_on_by_default);
        new
    }

    /// An object in which every field is set, except those for which `is_left_out` holds.
    fn filled(of: &Type, depth: usize, is_left_out: &impl Fn(&str, &str) -> bool) -> Value {
        fn value(shape: &Shape, object: &dyn Fn(&Type) -> Value) -> Value {
            match shape {
                Shape::List(list) => json!([value(&list.items, object)]),
                Shape::Map(map) => json!({"key": value(&map.values, object)}),
                Shape::Struct(inner) => object(inner),
                _ => 1.into(),
            }
        }
        let fields = of.fields.iter().filter(|field| depth > 0 && !is_left_out(&of.name, &field.name));
        let object = |inner: &Type| filled(inner, depth - 1, is_left_out);
        fields.map(|field| (field.name.to_string(), value(&field.shape, &object))).collect()
    }

    /// All served kinds except CRDs, whose recursive schemas have no gated field.
    fn kinds() -> impl Iterator<Item = TypeRef> {
        resources().iter().filter(|info| info.kind != "CustomResourceDefinition").map(|info| info.schema.clone())
    }

    const DEPTH: usize = 16;

    #[test]
    fn every_row_names_a_field_and_its_gates() {
        for ((type_name, field), gates) in &*GATED_FIELDS {
            assert!(builtin(type_name).is_some_and(|of| of.field(field).is_some()), "{type_name}.{field}");
            assert!(gates.iter().all(|name| gate(name).is_some()), "{gates:?}");
        }
    }

    #[test]
    fn exactly_the_fields_of_disabled_gates_are_dropped_from_every_kind() {
        let is_disabled = |type_name: &str, field: &str| {
            let mut rows = GATED_FIELDS.iter().filter(|(key, _)| **key == (type_name, field));
            rows.any(|(_, gates)| !gates.iter().all(|gate| is_on_by_default(gate)))
        };
        for of in kinds() {
            let full = filled(&of, DEPTH, &|_, _| false);
            let dropped = with_default_gates(&of.name, &Value::Null, full.clone());
            assert!(dropped == filled(&of, DEPTH, &is_disabled), "{}", of.name);
            assert!(with_default_gates(&of.name, &full, full.clone()) == full, "{}", of.name);
            let mut enabled = full.clone();
            drop_disabled_fields(&of, &Value::Null, &mut enabled, |_| true);
            assert!(enabled == full, "{}", of.name);
        }
    }

    /// An old server would destroy such a field, and no component would act on it.
    #[test]
    fn no_new_field_is_stored_by_default_unless_it_is_listed_here() {
        let stored = [
            "autoscaling/v2.HorizontalPodAutoscalerCondition.observedGeneration",
            "core/v1.NodeSystemInfo.runningInUserNamespace",
            // The whole resource is off by default.
            "resource.k8s.io/v1alpha3.PoolStatus.partitionSummary",
            "resource.k8s.io/v1alpha3.PoolStatus.shareableSummary",
            // Its only field is gated.
            "storage.k8s.io/v1.CSINode.status",
        ];
        let mut new_fields = Vec::new();
        let mut package = "";
        let mut type_name = "";
        for line in include_str!("../../tables/types.txt").lines() {
            let name = line.split('\t').next().unwrap();
            match (name.strip_prefix("  "), name.strip_prefix(' ')) {
                (Some(field), _) if line.contains("\tsince=") => {
                    new_fields.push((format!("{package}.{type_name}"), field));
                }
                (Some(_), _) => {}
                (None, Some(name)) => type_name = name,
                (None, None) => package = name,
            }
        }
        let is_unexpected = |owner: &str, field: &str| {
            let is_new = new_fields.iter().any(|new| new.0 == owner && new.1 == field);
            is_new && !stored.contains(&format!("{owner}.{field}").as_str())
        };
        for of in kinds().chain(builtin("authentication.k8s.io/v1.TokenRequest")) {
            let kept = |object| with_default_gates(&of.name, &Value::Null, object);
            assert!(kept(filled(&of, DEPTH, &|_, _| false)) == kept(filled(&of, DEPTH, &is_unexpected)), "{}", of.name);
        }
    }

    #[test]
    fn an_old_object_that_uses_a_feature_keeps_all_its_fields_and_no_others() {
        let pod = |volume: Value| json!({"spec": {"volumes": [volume]}});
        let old = pod(json!({"secret": {"defaultUser": 1}}));
        let new = pod(json!({"configMap": {"items": [{"user": 2}]}, "emptyDir": {"mode": 448}}));
        let expected = pod(json!({"configMap": {"items": [{"user": 2}]}, "emptyDir": {}}));
        assert_eq!(with_default_gates("core/v1.Pod", &old, new), expected);
    }

    #[test]
    fn a_lifecycle_with_only_a_stop_signal_is_dropped() {
        let pod = |first: Value| json!({"spec": {"containers": [first, {"lifecycle": {}}]}});
        let new = pod(json!({"lifecycle": {"stopSignal": "SIGINT"}}));
        assert_eq!(with_default_gates("core/v1.Pod", &Value::Null, new), pod(json!({})));
    }
}
