//! Converts OpenAPI v3 documents into one OpenAPI v2 document, dropping what v2 cannot express.

use serde_json::{Map, Value, json};

/// The name prefixes of built-in schemas. All other schemas come from CRDs.
const BUILT_IN: [&str; 4] =
    ["io.k8s.api.", "io.k8s.apimachinery.", "io.k8s.apiextensions-apiserver.", "io.k8s.kube-aggregator."];
const PRESERVE_UNKNOWN: &str = "x-kubernetes-preserve-unknown-fields";
const KIND: &str = "x-kubernetes-group-version-kind";

/// Merges the documents of all group versions.
pub fn v2<'d>(documents: impl IntoIterator<Item = &'d Value>) -> Value {
    let mut paths = Map::new();
    let mut definitions = Map::new();
    for document in documents {
        for (path, item) in document["paths"].as_object().into_iter().flatten() {
            let item = item.as_object().into_iter().flatten().map(|(name, part)| {
                let part = if name == "parameters" { parameters(part) } else { operation(part) };
                (name.clone(), part)
            });
            paths.insert(path.clone(), item.collect::<Map<String, Value>>().into());
        }
        for (name, found) in document["components"]["schemas"].as_object().into_iter().flatten() {
            if !definitions.contains_key(name) {
                let is_built_in = BUILT_IN.iter().any(|package| name.starts_with(package));
                definitions.insert(name.clone(), if is_built_in { schema(found) } else { whole(found) });
            }
        }
    }
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": crate::version::GIT_VERSION},
        "paths": paths,
        "definitions": definitions,
        "securityDefinitions": {"BearerToken": {
            "type": "apiKey", "description": "Bearer Token authentication", "name": "authorization", "in": "header",
        }},
        "security": [{"BearerToken": []}],
    })
}

fn parameters(given: &Value) -> Value {
    let parameters = given.as_array().into_iter().flatten().map(|parameter| {
        let mut parameter = parameter.clone();
        // In v2, the keywords of a parameter's schema are on the parameter itself.
        if let Some(Value::Object(schema)) = parameter.as_object_mut().and_then(|parameter| parameter.remove("schema"))
        {
            for (name, value) in schema {
                parameter[name.as_str()] = value;
            }
        }
        parameter
    });
    parameters.collect()
}

/// Returns the first schema of a request body or response, and its media types.
fn content(of: &Value) -> (Option<Value>, Vec<String>) {
    let content = of.get("content").and_then(Value::as_object);
    let found = content.and_then(|content| content.values().next()).map(|content| schema(&content["schema"]));
    (found, content.into_iter().flatten().map(|(name, _)| name.clone()).collect())
}

fn operation(given: &Value) -> Value {
    let Value::Object(mut operation) = given.clone() else { return given.clone() };
    let mut own = operation.remove("parameters").map(|given| parameters(&given)).unwrap_or_else(|| json!([]));
    let mut consumes = vec!["*/*".to_owned()];
    if let Some(request) = operation.remove("requestBody") {
        let (schema, types) = content(&request);
        consumes = types;
        let mut body = json!({"in": "body", "name": "body", "schema": schema});
        if request["required"] == true {
            body["required"] = true.into();
        }
        if let Some(own) = own.as_array_mut() {
            own.push(body);
        }
    }
    let mut produces = Vec::new();
    for (_, response) in operation.get_mut("responses").and_then(Value::as_object_mut).into_iter().flatten() {
        let (schema, types) = content(response);
        let Some(response) = response.as_object_mut() else { continue };
        response.remove("content");
        if let Some(schema) = schema {
            response.insert("schema".to_owned(), schema);
            produces = types;
        }
    }
    if own.as_array().is_some_and(|own| !own.is_empty()) {
        operation.insert("parameters".to_owned(), own);
    }
    operation.insert("consumes".to_owned(), json!(consumes));
    operation.insert("produces".to_owned(), json!(produces));
    operation.insert("schemes".to_owned(), json!(["https"]));
    operation.into()
}

/// Converts a built-in schema, dropping defaults, enums, alternatives and `nullable`.
fn schema(given: &Value) -> Value {
    match given {
        Value::Array(items) => items.iter().map(schema).collect(),
        Value::Object(map) => {
            let mut old = Map::new();
            for (name, value) in map {
                match name.as_str() {
                    "default" | "nullable" | "oneOf" | "anyOf" | "not" | "enum" => {}
                    "$ref" => {
                        let reference = value.as_str().unwrap_or("").replace("#/components/schemas/", "#/definitions/");
                        old.insert(name.clone(), reference.into());
                    }
                    // In v2 a `$ref` can have a description beside it, so the `allOf` wrapper is removed.
                    "allOf" => {
                        if let Some(Value::Object(only)) =
                            value.get(0).map(schema).filter(|only| only.get("$ref").is_some())
                        {
                            old.extend(only);
                        }
                    }
                    "properties" => {
                        let properties = value.as_object().into_iter().flatten();
                        let properties: Map<String, Value> =
                            properties.map(|(name, value)| (name.clone(), schema(value))).collect();
                        old.insert(name.clone(), properties.into());
                    }
                    _ => {
                        old.insert(name.clone(), schema(value));
                    }
                }
            }
            // Quantity and IntOrString are strings in v2.
            if map.contains_key("oneOf") && !old.contains_key("type") {
                old.insert("type".to_owned(), "string".into());
            }
            old.into()
        }
        other => other.clone(),
    }
}

/// Converts the root schema of a custom resource. If it preserves unknown fields, its properties are dropped, because
/// kubectl would otherwise reject all others.
fn whole(given: &Value) -> Value {
    if given[PRESERVE_UNKNOWN] == true { json!({"type": "object", KIND: given[KIND]}) } else { custom(given) }
}

/// Converts a CRD schema. Defaults and value validations are kept, and constructs that kubectl cannot parse are
/// dropped.
fn custom(given: &Value) -> Value {
    let Value::Object(map) = given else { return given.clone() };
    if map.contains_key("$ref") || given["allOf"][0].get("$ref").is_some() {
        return schema(given);
    }
    let is_nullable = given["nullable"] == true;
    let preserves_unknown = given[PRESERVE_UNKNOWN] == true;
    let mut old = Map::new();
    for (name, value) in map {
        match name.as_str() {
            "allOf" | "anyOf" | "not" | "nullable" | "oneOf" => continue,
            "items" | "properties" if is_nullable || preserves_unknown => continue,
            "properties" => {
                let properties = value.as_object().into_iter().flatten();
                let properties = properties.map(|(name, value)| (name.clone(), custom(value)));
                old.insert(name.clone(), properties.collect::<Map<String, Value>>().into());
            }
            "items" | "additionalProperties" => drop(old.insert(name.clone(), custom(value))),
            "required" => {
                let is_nullable = |name: &&Value| given["properties"][name.as_str().unwrap_or("")]["nullable"] == true;
                let names: Vec<&Value> =
                    value.as_array().into_iter().flatten().filter(|name| !is_nullable(name)).collect();
                if !names.is_empty() {
                    old.insert(name.clone(), json!(names));
                }
            }
            _ => drop(old.insert(name.clone(), value.clone())),
        }
    }
    let lacks_items = given["type"] == "array" && !old.contains_key("items");
    if is_nullable || lacks_items || preserves_unknown && given["type"] == "object" {
        old.remove("type");
    }
    old.into()
}

#[cfg(test)]
mod tests {
    use super::super::of_custom;
    use super::*;

    #[test]
    fn custom_schemas_keep_what_kubectl_reads() {
        let made = |schema: Value| {
            let definition = json!({"spec": {"group": "b.io", "names": {"kind": "A", "plural": "as"},
                "versions": [{"name": "v1", "schema": {"openAPIV3Schema": schema}}]}});
            let mut made = v2([&of_custom(&definition, "v1").unwrap()])["definitions"]["io.b.v1.A"].take();
            assert_eq!(made[KIND], json!([{"group": "b.io", "version": "v1", "kind": "A"}]));
            made.as_object_mut().unwrap().remove(KIND);
            for name in ["apiVersion", "kind", "metadata"] {
                made.pointer_mut("/properties").map(|properties| properties.as_object_mut().unwrap().remove(name));
            }
            made
        };
        assert_eq!(
            made(json!({"type": "object", PRESERVE_UNKNOWN: true, "description": "x"})),
            json!({"type": "object"})
        );
        let feeling = json!({"type": "string", "enum": ["great"], "default": "great"});
        let given = json!({"type": "object", "properties": {
            "feeling": feeling, "any": {"type": "object", PRESERVE_UNKNOWN: true, "properties": {"a": {"type": "string"}}},
            "port": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
            "list": {"type": "array", "items": {"type": "object", "required": ["a", "b"],
                "properties": {"a": {"type": "string"}, "b": {"type": "string", "nullable": true}}}},
        }});
        let wanted = json!({"type": "object", "properties": {
            "feeling": feeling, "any": {PRESERVE_UNKNOWN: true}, "port": {"x-kubernetes-int-or-string": true},
            "list": {"type": "array", "items": {"type": "object", "required": ["a"],
                "properties": {"a": {"type": "string"}, "b": {}}}},
        }});
        assert_eq!(made(given), wanted);
    }
}
