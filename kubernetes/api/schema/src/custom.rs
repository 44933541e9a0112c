//! Custom resources. Each version of a CRD is compiled into one structural schema, a tree of [`Rules`]. Pruning,
//! defaulting, server-side apply, validation and CEL all walk that tree.
//!
//! ```text
//! body ─ decode_untyped ─> coerce_metadata ─> prune ─> default ─> validation ─> prepare_for_storage
//! ```
//! As in upstream, an apply skips the first pruning. Objects read from storage are pruned and defaulted again, because
//! the CRD may have changed since they were written.

mod defaulting;
mod metadata;
mod numbers;
mod pruning;

use std::sync::Arc;

use serde_json::{Value, json};

use crate::object::ObjectExt;
use crate::structural::{Rules, Structural};
use crate::types::{Field, Shape, Text, Type, TypeRef, builtin};

pub use defaulting::{default, fill_defaults};
pub use metadata::{CoerceError, coerce_embedded_metadata, coerce_metadata};
pub use numbers::{may_have_whole_floats, normalize_numbers};
pub use pruning::prune;
pub(crate) use pruning::prune_value;

/// The fields that every resource has in addition to those of its schema.
pub(crate) const OBJECT_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Builds the type of one version of a custom resource from its entry in the CRD's `spec.versions`.
pub fn type_of(version: &Value, group: &str, kind: &str, keeps_unknown: bool) -> TypeRef {
    let schema = version.pointer("/schema/openAPIV3Schema");
    let mut rules = Rules::new(schema.unwrap_or(&json!({})));
    defaulting::prune_defaults(&mut rules);
    let metadata = Shape::Struct(builtin("meta/v1.ObjectMeta").expect("all objects have metadata"));
    let fields = OBJECT_FIELDS.into_iter().zip([Shape::String, Shape::String, metadata]);
    let of = Type {
        name: Text::Owned(format!("{group}/{}.{kind}", version.text("/name"))),
        fields: fields.map(|(name, shape)| Field { is_pointer: true, ..Field::new(name, shape) }).collect(),
        is_kind: true,
        keeps_unknown: true,
        embeds: metadata::embeds(&rules),
        structural: Some(Structural { rules: Arc::new(rules), keeps_all: keeps_unknown || schema.is_none() }),
        ..Type::default()
    };
    TypeRef::Custom(Arc::new(of.indexed()))
}

/// Gives a validated object the form in which it is stored, whatever an apply, a default or admission has added.
pub fn prepare_for_storage(object: &mut Value, of: &Type) {
    prune(object, of);
    // A write to the status is not checked for malformed metadata, which would make every later patch fail.
    if let Some(structural) = of.structural.as_ref().filter(|_| of.embeds) {
        metadata::coerce_value(object, &structural.rules);
    }
    normalize_numbers(object);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version() -> Value {
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": {
            "spec": {"type": "object", "default": {"size": 3, "junk": 1}, "properties": {
                "size": {"type": "integer"},
                "mode": {"type": "string", "default": "fast"},
                "maybe": {"type": "string", "nullable": true},
                "port": {"x-kubernetes-int-or-string": true},
                "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                    "properties": {"known": {"type": "object", "properties": {"a": {"type": "string"}}}}},
                "template": {"type": "object", "x-kubernetes-embedded-resource": true, "properties": {"spec": {"type": "object"}}},
                "parts": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                    "items": {"type": "object", "properties": {"name": {"type": "string"}, "n": {"type": "integer", "default": 1}}}},
            }},
            "status": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        }}}})
    }

    #[test]
    fn a_schema_becomes_a_type() {
        let of = type_of(&version(), "b.io", "A", false);
        assert_eq!((of.api_version(), of.short_name()), ("b.io/v1", "A"));
        assert!(of.field("metadata").unwrap().shape.object().unwrap().field("ownerReferences").is_some());
    }

    #[test]
    fn unknown_fields_are_pruned_and_reported() {
        let of = type_of(&version(), "b.io", "A", false);
        let mut object = json!({
            "apiVersion": "b.io/v1", "kind": "A", "metadata": {"name": "a"}, "more": 1,
            "spec": {"size": 1, "x": 1, "port": "http", "labels": {"any": "thing"},
                "free": {"y": {"z": 1}, "known": {"a": "1", "b": 2}},
                "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"q": 1}, "r": 1},
                "parts": [{"name": "p", "m": 1}]},
            "status": {"free": true},
        });
        assert_eq!(
            prune(&mut object, &of),
            ["more", "spec.free.known.b", "spec.parts[0].m", "spec.template.r", "spec.template.spec.q", "spec.x"]
        );
        assert_eq!(
            object,
            json!({
                "apiVersion": "b.io/v1", "kind": "A", "metadata": {"name": "a"},
                "spec": {"size": 1, "port": "http", "labels": {"any": "thing"}, "free": {"y": {"z": 1}, "known": {"a": "1"}},
                    "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {}}, "parts": [{"name": "p"}]},
                "status": {"free": true},
            })
        );
    }

    fn with_spec(spec: &Value) -> TypeRef {
        let schema = json!({"type": "object", "properties": {"spec": spec}});
        type_of(&json!({"name": "v1", "schema": {"openAPIV3Schema": schema}}), "b.io", "A", false)
    }

    #[test]
    fn a_list_that_preserves_unknown_fields_keeps_those_of_its_items() {
        let items = json!({"type": "object", "properties": {"known": {"type": "object"}}});
        let of = with_spec(&json!({"type": "array", "x-kubernetes-preserve-unknown-fields": true, "items": items}));
        let mut object = json!({"spec": [{"id": {"a": 1}, "known": {"b": 2}}]});
        assert_eq!(prune(&mut object, &of), ["spec[0].known.b"]);
        assert_eq!(object, json!({"spec": [{"id": {"a": 1}, "known": {}}]}));
    }

    #[test]
    fn malformed_embedded_metadata_is_not_stored() {
        let of = type_of(&version(), "b.io", "A", false);
        let mut object = json!({"spec": {"template": {"metadata": {"name": "p", "creationTimestamp": "soon"}}}});
        assert!(coerce_embedded_metadata(&mut object, &of).is_err());
        prepare_for_storage(&mut object, &of);
        assert_eq!(object, json!({"spec": {"template": {"metadata": {"name": "p"}}}}));
    }

    #[test]
    fn a_long_key_does_not_multiply_the_report_of_unknown_fields() {
        let of = with_spec(&json!({"type": "object", "additionalProperties": {"type": "object"}}));
        let unknown: serde_json::Map<String, Value> = (0..1000).map(|at| (at.to_string(), json!(1))).collect();
        let key = "k".repeat(100_000);
        let mut object = json!({"spec": {&key: unknown}});
        assert_eq!(prune(&mut object, &of).len(), 1);
        assert_eq!(object["spec"][&key], json!({}));
    }

    #[test]
    fn defaults_add_a_bounded_amount() {
        let text = json!({"type": "string", "default": "x".repeat(1 << 20)});
        let of = with_spec(&json!({"type": "array", "items": {"type": "object", "properties": {"text": text}}}));
        let mut object = json!({"spec": vec![json!({}); 100]});
        default(&mut object, &of);
        assert_eq!(object.items("/spec").iter().filter(|item| item.get("text").is_some()).count(), 8);
    }

    #[test]
    fn preserve_unknown_fields_applies_at_any_depth() {
        let mut object = json!({"spec": {"x": 1, "parts": [{"name": "p", "m": 1}]}});
        assert_eq!(prune(&mut object, &type_of(&version(), "b.io", "A", true)), [""; 0]);
    }

    #[test]
    fn defaults_fill_what_is_absent_or_null() {
        let of = type_of(&version(), "b.io", "A", false);
        let mut object = json!({"spec": {"mode": null, "size": null, "maybe": null, "parts": [{"name": "p"}]}});
        default(&mut object, &of);
        assert_eq!(object, json!({"spec": {"mode": "fast", "maybe": null, "parts": [{"name": "p", "n": 1}]}}));
        let mut object = json!({});
        default(&mut object, &of);
        assert_eq!(object, json!({"spec": {"size": 3, "mode": "fast"}}));
    }

    #[test]
    fn metadata_is_coerced_to_object_meta() {
        let mut object = json!({"metadata": {"name": "a", "foo": 1, "creationTimestamp": null, "labels": {}}});
        assert_eq!(coerce_metadata(&mut object).unwrap(), [r#"unknown field "metadata.foo""#]);
        assert_eq!(object, json!({"metadata": {"name": "a"}}));
        let error = coerce_metadata(&mut json!({"metadata": {"labels": {"a": 1}}})).unwrap_err().to_string();
        assert_eq!(error, "json: cannot unmarshal number into Go struct field ObjectMeta.labels of type string");
    }
}
