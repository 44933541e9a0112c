//! Custom resources. The schema of a CRD becomes a [`Type`], so that apply, patches and tables treat custom resources
//! like built-in ones. The same type drives pruning and defaulting.
//!
//! ```text
//! body ─ decode_untyped ─> object ─ coerce_metadata ─> ─ prune ─> ─ default ─> validation
//! ```
//! Objects read from storage go through the same steps, because the CRD may have changed since they were written.

mod structural;

use std::sync::Arc;

use serde_json::{Map as Fields, Value};

use crate::object::ObjectExt;
use crate::types::{Field, List, ListKind, Map, Shape, Text, Type, TypeRef, builtin};

pub use structural::{CoerceError, coerce_embedded_metadata, coerce_metadata, default, prune};
#[allow(deprecated)]
pub use structural::{coerce, coerce_embedded};

/// The fields that every resource has in addition to those of its schema.
const OBJECT_FIELDS: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Builds the type of one version of a custom resource from its entry in the CRD's `spec.versions`.
pub fn type_of(version: &Value, group: &str, kind: &str, keeps_unknown: bool) -> TypeRef {
    let name = format!("{group}/{}.{kind}", version.text("/name"));
    let nothing = Value::Object(Fields::new());
    let schema = version.pointer("/schema/openAPIV3Schema");
    let mut of = object(schema.unwrap_or(&nothing), &name, true, keeps_unknown || schema.is_none());
    of.is_kind = true;
    TypeRef::Custom(Arc::new(of.indexed()))
}

fn is_set(schema: &Value, name: &str) -> bool {
    schema.get(name) == Some(&Value::Bool(true))
}

/// Builds the type of an object schema, without its index. `keeps_all` disables pruning at every depth.
fn object(schema: &Value, name: &str, is_resource: bool, keeps_all: bool) -> Type {
    let mut of = Type {
        name: Text::Owned(name.to_owned()),
        is_atomic: schema["x-kubernetes-map-type"] == "atomic",
        // An object that preserves unknown fields still has its declared properties.
        keeps_unknown: keeps_all
            || is_set(schema, "x-kubernetes-preserve-unknown-fields")
            || is_set(schema, "additionalProperties"),
        ..Type::default()
    };
    let required = schema.items("/required");
    if is_resource {
        for name in OBJECT_FIELDS {
            let shape = match name {
                "metadata" => Shape::Struct(builtin("meta/v1.ObjectMeta").expect("all objects have metadata")),
                _ => Shape::String,
            };
            let default = schema["properties"][name].get("default").map(|value| Text::Owned(value.to_string()));
            of.fields.push(Field { is_pointer: true, default, ..Field::new(name, shape) });
        }
    }
    for (name, property) in schema.map("/properties").into_iter().flatten() {
        if is_resource && OBJECT_FIELDS.contains(&name.as_str()) {
            continue;
        }
        of.fields.push(Field {
            // Custom resources have no `omitempty`, so empty values are kept.
            is_pointer: true,
            is_required: required.iter().any(|required| required == name),
            is_nullable: is_set(property, "nullable"),
            default: property.get("default").filter(|value| !value.is_null()).map(|value| default_of(value, property)),
            allowed: property
                .items("/enum")
                .iter()
                .filter_map(Value::as_str)
                .map(|text| Text::Owned(text.to_owned()))
                .collect(),
            ..Field::new(name.clone(), shape(property, &format!("{}.{name}", of.name), keeps_all))
        });
    }
    of.embeds = is_resource || of.fields.iter().any(|field| structural::embeds(&field.shape));
    of
}

/// Serializes a default value after pruning it against its own schema.
fn default_of(value: &Value, schema: &Value) -> Text {
    Text::Owned(pruned(value, schema).to_string())
}

/// Returns a copy of the value without the fields that its schema does not declare.
pub(crate) fn pruned(value: &Value, schema: &Value) -> Value {
    let mut value = value.clone();
    structural::prune_value(&mut value, &shape(schema, "", false));
    value
}

fn shape(schema: &Value, name: &str, keeps_all: bool) -> Shape {
    if is_set(schema, "x-kubernetes-int-or-string") {
        return Shape::IntOrString;
    }
    let keeps_unknown = is_set(schema, "x-kubernetes-preserve-unknown-fields");
    match schema.text("/type") {
        "string" => Shape::String,
        "boolean" => Shape::Bool,
        "number" => Shape::Double,
        "integer" if schema["format"] == "int32" => Shape::Int32,
        "integer" => Shape::Int64,
        "array" => {
            let items = &schema["items"];
            let kind = match schema.text("/x-kubernetes-list-type") {
                "set" => ListKind::Set,
                "map" => {
                    let keys = schema.items("/x-kubernetes-list-map-keys").iter().filter_map(Value::as_str);
                    ListKind::Map(keys.map(|key| Text::Owned(key.to_owned())).collect())
                }
                _ => ListKind::Atomic,
            };
            Shape::List(Arc::new(List {
                items: shape(items, name, keeps_all),
                kind,
                is_nullable: is_set(items, "nullable"),
            }))
        }
        "" if keeps_unknown && schema.get("properties").is_none() => Shape::Any,
        _ => match schema.get("additionalProperties").filter(|_| schema.get("properties").is_none()) {
            Some(values) if *values != Value::Bool(false) => Shape::Map(Arc::new(Map {
                values: shape(values, name, keeps_all),
                is_atomic: schema["x-kubernetes-map-type"] == "atomic",
                is_nullable: is_set(values, "nullable"),
            })),
            _ => {
                let is_resource = is_set(schema, "x-kubernetes-embedded-resource");
                Shape::Struct(TypeRef::Custom(Arc::new(object(schema, name, is_resource, keeps_all).indexed())))
            }
        },
    }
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
        let spec = of.field("spec").unwrap().shape.object().unwrap().clone();
        let Shape::List(parts) = &spec.field("parts").unwrap().shape else { panic!("{spec:?}") };
        assert_eq!(parts.kind, ListKind::Map(vec!["name".into()]));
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
