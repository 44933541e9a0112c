//! Derives the CEL types of objects from OpenAPI v3 documents.

use std::collections::HashMap;

use schema::ObjectExt;
use serde_json::Value;

use crate::types::Type;

/// Anything nested deeper is `dyn`, so that no document can exhaust the stack.
const DEPTH_MAX: usize = 100;

impl Type {
    /// The type of a kind's objects, or `None` if the document does not describe the kind.
    pub fn of_kind(document: &Value, group: &str, version: &str, kind: &str) -> Option<Type> {
        let schemas = &document["components"]["schemas"];
        let is_kind = |of: &Value| of.text("/group") == group && of["version"] == version && of["kind"] == kind;
        let mut all = schemas.as_object()?.values();
        let schema = all.find(|schema| schema.items("/x-kubernetes-group-version-kind").iter().any(is_kind))?;
        Some(Reader { schemas, named: HashMap::new() }.read(schema, 0))
    }
}

struct Reader<'a> {
    schemas: &'a Value,
    /// Referenced schemas. One that is still being read is `dyn`, which ends cycles.
    named: HashMap<&'a str, Type>,
}

impl<'a> Reader<'a> {
    fn read(&mut self, schema: &'a Value, depth: usize) -> Type {
        if depth > DEPTH_MAX || schema["x-kubernetes-int-or-string"] == true {
            return Type::Dyn;
        }
        if let Some(reference) = schema["$ref"].as_str().or(schema["allOf"][0]["$ref"].as_str()) {
            return self.referenced(reference.trim_start_matches("#/components/schemas/"), depth);
        }
        match (schema.text("/type"), schema.text("/format")) {
            ("array", _) => Type::with("list", vec![self.read(&schema["items"], depth + 1)]),
            ("object", _) if schema["additionalProperties"].is_object() => {
                Type::with("map", vec![Type::named("string"), self.read(&schema["additionalProperties"], depth + 1)])
            }
            ("object", _) => match schema.map("/properties").filter(|fields| !fields.is_empty()) {
                Some(fields) => {
                    let fields = fields.iter().map(|(name, field)| (name.clone(), self.read(field, depth + 1)));
                    Type::object("object", fields)
                }
                None => Type::Dyn,
            },
            ("string", "int-or-string") => Type::Dyn,
            ("string", "date" | "date-time") => Type::named("timestamp"),
            ("string", "duration") => Type::named("duration"),
            ("string", "byte") => Type::named("bytes"),
            ("string", _) => Type::named("string"),
            ("integer", _) => Type::named("int"),
            ("number", _) => Type::named("double"),
            ("boolean", _) => Type::named("bool"),
            _ => Type::Dyn,
        }
    }

    fn referenced(&mut self, name: &'a str, depth: usize) -> Type {
        if let Some(known) = self.named.get(name) {
            return known.clone();
        }
        self.named.insert(name, Type::Dyn);
        let found = self.read(&self.schemas[name], depth + 1);
        self.named.insert(name, found.clone());
        found
    }
}
