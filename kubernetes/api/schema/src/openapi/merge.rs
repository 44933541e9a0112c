//! Merges the OpenAPI v2 document of an aggregated API server into ours.

use serde_json::Value;

/// Adds the definitions of `other` and its paths that start with `prefix`. Existing entries of `all` are kept.
pub fn merge_v2(all: &mut Value, other: &Value, prefix: &str) {
    for (part, prefix) in [("paths", prefix), ("definitions", "")] {
        for (name, item) in other[part].as_object().into_iter().flatten() {
            if name.starts_with(prefix) && all[part].get(name).is_none() {
                all[part][name] = inlined(item, &other["parameters"]);
            }
        }
    }
}

/// Returns a copy in which references to shared parameters are inlined.
fn inlined(part: &Value, shared: &Value) -> Value {
    if let Some(name) = part["$ref"].as_str().and_then(|reference| reference.strip_prefix("#/parameters/")) {
        return shared[name].clone();
    }
    match part {
        Value::Array(items) => items.iter().map(|item| inlined(item, shared)).collect(),
        Value::Object(fields) => fields.iter().map(|(name, field)| (name.clone(), inlined(field, shared))).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merge_filters_paths_and_keeps_existing_entries() {
        let other = json!({
            "paths": {"/apis/a/v1/things": {"parameters": [{"$ref": "#/parameters/b"}]}, "/version": {}},
            "parameters": {"b": {"in": "query"}}, "definitions": {"Thing": 2, "Meta": 3},
        });
        let mut all = json!({"paths": {}, "definitions": {"Meta": 1}});
        merge_v2(&mut all, &other, "/apis/a/v1/");
        assert_eq!(all["paths"], json!({"/apis/a/v1/things": {"parameters": [{"in": "query"}]}}));
        assert_eq!(all["definitions"], json!({"Meta": 1, "Thing": 2}));
    }
}
