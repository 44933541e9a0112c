//! Converts types to OpenAPI v3 schemas.

use serde_json::{Map, Value, json};

use crate::types::{Field, ListKind, Shape, Type, builtin};

const PREFIX: &str = "#/components/schemas/";

pub(super) fn reference(name: &str) -> Value {
    json!({"$ref": format!("{PREFIX}{name}")})
}

/// Adds a built-in type and every type that it refers to. Returns its schema name, which is empty for an unknown type.
pub(super) fn add(name: &str, schemas: &mut Map<String, Value>) -> String {
    let Some(of) = builtin(name) else { return String::new() };
    let openapi = of.openapi.to_string();
    if openapi.is_empty() || schemas.contains_key(&openapi) {
        return openapi;
    }
    // Types can be recursive, so reserve the name before descending.
    schemas.insert(openapi.clone(), Value::Null);
    let schema = schema_of(&of, schemas);
    schemas.insert(openapi.clone(), schema);
    openapi
}

fn schema_of(of: &Type, schemas: &mut Map<String, Value>) -> Value {
    let mut schema = json!({"type": "object"});
    if !of.fields.is_empty() {
        let properties = of.fields.iter().map(|field| (field.name.to_string(), property(field, schemas)));
        schema["properties"] = Value::Object(properties.collect());
    }
    let required: Vec<&str> =
        of.fields.iter().filter(|field| field.is_required).map(|field| field.name.as_ref()).collect();
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    if of.is_atomic {
        schema["x-kubernetes-map-type"] = "atomic".into();
    }
    if of.is_kind || of.short_name() == "WatchEvent" {
        let api_version = of.api_version().trim_start_matches("meta/");
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        schema["x-kubernetes-group-version-kind"] =
            json!([{"group": group, "version": version, "kind": of.short_name()}]);
    }
    let unions = of.unions.iter().map(|union| {
        let (discriminator, members) = union.split_once(':').unwrap_or(("", union));
        let members: Map<String, Value> =
            members.split(',').map(|member| (member.to_owned(), capitalize(member).into())).collect();
        match discriminator {
            "" => json!({"fields-to-discriminateBy": members}),
            name => json!({"discriminator": name, "fields-to-discriminateBy": members}),
        }
    });
    let unions: Vec<Value> = unions.collect();
    if !unions.is_empty() {
        schema["x-kubernetes-unions"] = unions.into();
    }
    schema
}

pub(super) fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

fn property(field: &Field, schemas: &mut Map<String, Value>) -> Value {
    let mut schema = shape(&field.shape, schemas);
    let default: Option<Value> = field.default.as_ref().and_then(|text| serde_json::from_str(text).ok());
    if let Some(default) = default {
        if let Some(reference) = schema.as_object_mut().and_then(|schema| schema.remove("$ref")) {
            schema["allOf"] = json!([{"$ref": reference}]);
        }
        schema["default"] = default;
    }
    if !field.allowed.is_empty() {
        let values = json!(field.allowed);
        match &field.shape {
            Shape::List(_) => schema["items"]["enum"] = values,
            _ => schema["enum"] = values,
        }
    }
    if let Shape::List(list) = &field.shape {
        match &list.kind {
            ListKind::Map(keys) => {
                schema["x-kubernetes-list-type"] = "map".into();
                schema["x-kubernetes-list-map-keys"] = json!(keys);
            }
            ListKind::Set => schema["x-kubernetes-list-type"] = "set".into(),
            ListKind::Atomic => schema["x-kubernetes-list-type"] = "atomic".into(),
        }
    }
    if let Some(is_atomic) = field.atomic {
        schema["x-kubernetes-map-type"] = if is_atomic { "atomic" } else { "granular" }.into();
    }
    let strategy =
        [(field.patch.merge, "merge"), (field.patch.replace, "replace"), (field.patch.retain_keys, "retainKeys")];
    let strategy: Vec<&str> = strategy.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name).collect();
    if !strategy.is_empty() {
        schema["x-kubernetes-patch-strategy"] = strategy.join(",").into();
    }
    if !field.merge_key.is_empty() {
        schema["x-kubernetes-patch-merge-key"] = field.merge_key.as_ref().into();
    }
    schema
}

/// Registers a named schema for a type that is not a struct, and returns a reference to it.
fn named(name: &str, schema: Value, schemas: &mut Map<String, Value>) -> Value {
    schemas.entry(name).or_insert(schema);
    reference(name)
}

fn shape(shape_of: &Shape, schemas: &mut Map<String, Value>) -> Value {
    const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
    const EXTENSIONS: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1";
    match shape_of {
        Shape::String => json!({"type": "string"}),
        Shape::Bytes => json!({"type": "string", "format": "byte"}),
        Shape::Bool => json!({"type": "boolean"}),
        Shape::Int32 => json!({"type": "integer", "format": "int32"}),
        Shape::Int64 => json!({"type": "integer", "format": "int64"}),
        Shape::Double => json!({"type": "number", "format": "double"}),
        Shape::Quantity => {
            let schema = json!({"oneOf": [{"type": "string"}, {"type": "number"}]});
            named("io.k8s.apimachinery.pkg.api.resource.Quantity", schema, schemas)
        }
        Shape::Time => named(&format!("{META}.Time"), json!({"type": "string", "format": "date-time"}), schemas),
        Shape::MicroTime => {
            named(&format!("{META}.MicroTime"), json!({"type": "string", "format": "date-time"}), schemas)
        }
        Shape::Duration => named(&format!("{META}.Duration"), json!({"type": "string"}), schemas),
        Shape::IntOrString => {
            let schema = json!({"format": "int-or-string", "oneOf": [{"type": "integer"}, {"type": "string"}]});
            named("io.k8s.apimachinery.pkg.util.intstr.IntOrString", schema, schemas)
        }
        Shape::Any => named("io.k8s.apimachinery.pkg.runtime.RawExtension", json!({"type": "object"}), schemas),
        Shape::Strings => json!({"type": "array", "items": {"type": "string"}}),
        Shape::SchemaOrList => named(&format!("{EXTENSIONS}.JSONSchemaPropsOrArray"), json!({}), schemas),
        Shape::SchemaOrNames => named(&format!("{EXTENSIONS}.JSONSchemaPropsOrStringArray"), json!({}), schemas),
        Shape::SchemaOrBool => named(&format!("{EXTENSIONS}.JSONSchemaPropsOrBool"), json!({}), schemas),
        Shape::List(list) => json!({"type": "array", "items": shape(&list.items, schemas)}),
        Shape::Map(map) => json!({"type": "object", "additionalProperties": shape(&map.values, schemas)}),
        Shape::Struct(of) => match add(&of.name, schemas) {
            name if name.is_empty() => schema_of(of, schemas),
            name => reference(&name),
        },
    }
}

/// Returns the schema of a custom resource, with `apiVersion`, `kind` and `metadata` added.
pub(super) fn custom(schema: Option<&Value>, group: &str, version: &str, kind: &str) -> Value {
    let mut schema =
        schema.cloned().unwrap_or_else(|| json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}));
    if !schema["properties"].is_object() {
        schema["properties"] = json!({});
    }
    schema["properties"]["apiVersion"] = json!({"type": "string"});
    schema["properties"]["kind"] = json!({"type": "string"});
    schema["properties"]["metadata"] = json!({"allOf": [reference("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta")]});
    schema["x-kubernetes-group-version-kind"] = json!([{"group": group, "version": version, "kind": kind}]);
    schema
}

pub(super) fn custom_list(item: &str, group: &str, version: &str, kind: &str) -> Value {
    json!({
        "type": "object", "required": ["items"],
        "properties": {
            "apiVersion": {"type": "string"}, "kind": {"type": "string"},
            "metadata": {"allOf": [reference("io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta")]},
            "items": {"type": "array", "items": reference(item)},
        },
        "x-kubernetes-group-version-kind": [{"group": group, "version": version, "kind": kind}],
    })
}
