//! Validation of custom resources against the schema of their CustomResourceDefinition (CRD).

mod check;
mod correlation;
mod invariants;
mod numbers;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use serde_json::Value;

use super::at::{At, Report};
use super::{formats, meta};
use crate::Cause;
use crate::go_format::{go_text, quote};
use crate::structural::Rules;
use crate::{Object, Type};
use check::SchemaError;
pub use correlation::OldItems;

/// The validator for one version of a CRD. It is compiled once and used for many objects.
#[derive(Debug)]
pub struct CustomType {
    api_version: String,
    kind: String,
    is_namespaced: bool,
    rules: Arc<Rules>,
    scale: Option<Scale>,
}

#[derive(Debug)]
struct Scale {
    spec: String,
    status: String,
    selector: Option<String>,
}

/// The field path of errors about the whole object.
const ROOT_PATH: &str = "<nil>";

impl CustomType {
    /// Compiles `version` of a `CustomResourceDefinition`. Returns `None` if there is no such version.
    pub fn new(definition: &Object, version: &str) -> Option<CustomType> {
        CustomType::of_type(definition, version, &Type::default())
    }

    /// Like [`CustomType::new`], but shares the schema of `of`, which [`crate::custom::type_of`] built for that version.
    pub fn of_type(definition: &Object, version: &str, of: &Type) -> Option<CustomType> {
        let spec = definition.get("spec")?;
        let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap_or("").to_owned();
        let row = spec.get("versions")?.as_array()?.iter().find(|row| row["name"] == version)?;
        let rules = match &of.structural {
            Some(structural) => structural.rules.clone(),
            None => Arc::new(Rules::new(&row["schema"]["openAPIV3Schema"])),
        };
        let scale = row.pointer("/subresources/scale").map(|scale| {
            let path = |name: &str| scale.get(name).and_then(Value::as_str).map(str::to_owned);
            Scale {
                spec: path("specReplicasPath").unwrap_or_default(),
                status: path("statusReplicasPath").unwrap_or_default(),
                selector: path("labelSelectorPath"),
            }
        });
        Some(CustomType {
            api_version: format!("{}/{version}", text("/group")),
            kind: text("/names/kind"),
            is_namespaced: text("/scope") == "Namespaced",
            rules,
            scale,
        })
    }

    /// Returns the root schema, for the evaluation of its CEL rules.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Returns all validation errors of an object that is about to be stored, except those of CEL rules.
    pub fn validate(&self, new: &Object, old: Option<&Object>, subresource: &str) -> Vec<Cause> {
        let report = Report::default();
        let at = report.root(new);
        let before = old.map(|old| report.root(old));
        let common = || meta::generic_create(at.at("metadata"), self.is_namespaced, formats::path_segment);
        if let Some(before) = before {
            common();
            meta::generic_update(at.at("metadata"), before.at("metadata"));
        }
        if self.names(at) {
            match before {
                Some(before) => meta::generic_update(at.at("metadata"), before.at("metadata")),
                None => meta::generic_create(at.at("metadata"), self.is_namespaced, formats::dns_subdomain),
            }
            if subresource == "status" {
                if let Some(status) = new.get("status") {
                    let rules = self.rules.properties.get("status");
                    let errors = rules.map(|rules| rules.check(status, old.map(|old| &old["status"]), true));
                    record_errors(at, errors.unwrap_or_default(), "status");
                }
            } else {
                record_errors(at, self.rules.check(new, old, false), "");
                self.scale_spec(at);
            }
            self.scale_status(at);
        }
        if subresource != "status" {
            invariants::embedded(&self.rules, at);
        }
        let count = at.count();
        invariants::lists(&self.rules, at);
        let had_duplicates = |old: &Object| {
            let report = Report::default();
            invariants::lists(&self.rules, report.root(old));
            !report.take().is_empty()
        };
        if at.count() > count && old.is_some_and(had_duplicates) {
            at.truncate(count);
        }
        if old.is_none() && at.count() == 0 {
            common();
        }
        report.take()
    }

    fn names(&self, at: At<'_>) -> bool {
        let mut is_right = true;
        for (name, wanted) in [("kind", &self.kind), ("apiVersion", &self.api_version)] {
            if at.at(name).text() != wanted {
                at.at(name).invalid(&format!("must be {wanted}"));
                is_right = false;
            }
        }
        is_right
    }

    fn scale_spec(&self, at: At<'_>) {
        if let Some(scale) = &self.scale {
            replicas(at, &scale.spec);
        }
    }

    fn scale_status(&self, at: At<'_>) {
        let Some(scale) = &self.scale else { return };
        replicas(at, &scale.status);
        let Some(path) = &scale.selector else { return };
        if let Some(value) = find(at.value, path).filter(|value| !value.is_string()) {
            record_invalid(at, path, "\"\"", &accessor_error(path, value, "string"));
        }
    }
}

/// Validates a value that is not a whole object, such as a default, against a schema.
pub fn value_against_schema(at: At<'_>, rules: &Rules) {
    invariants::embedded(rules, at);
    record_errors(at, rules.check(at.value, None, true), &at.path());
}

/// Returns the error to add if `causes` prevent the evaluation of CEL rules (upstream's `hasBlockingErr`).
pub fn blocks_expressions(causes: &[Cause]) -> Option<Cause> {
    const BLOCKING: [&str; 5] = [
        "FieldValueNotSupported",
        "FieldValueRequired",
        "FieldValueTooLong",
        "FieldValueTooMany",
        "FieldValueTypeInvalid",
    ];
    causes.iter().any(|cause| BLOCKING.contains(&cause.reason)).then(|| Cause {
        reason: "FieldValueInvalid",
        field: ROOT_PATH.to_owned(),
        message: "Invalid value: null: some validation rules were not checked because the object was invalid; correct the existing errors to complete validation".to_owned(),
    })
}

/// Records schema errors. `field_path` is the path of the validated value in the object.
fn record_errors(at: At<'_>, errors: Vec<SchemaError>, field_path: &str) {
    for SchemaError { mut cause, .. } in errors {
        if cause.field.is_empty() || cause.field == ROOT_PATH {
            cause.field = if field_path.is_empty() { ROOT_PATH } else { field_path }.to_owned();
        } else if !field_path.is_empty() {
            cause.field = format!("{field_path}.{}", cause.field);
        }
        at.at_root().adopt(cause);
    }
}

fn record_invalid(at: At<'_>, field: &str, value: &str, detail: &str) {
    let message = format!("Invalid value: {value}: {detail}");
    at.at_root().adopt(Cause { reason: "FieldValueInvalid", field: field.to_owned(), message });
}

/// Resolves a simple JSON path such as `.spec.replicas`.
fn find<'a>(value: &'a Value, path: &str) -> Option<&'a Value> {
    path.trim_start_matches('.').split('.').try_fold(value, |value, name| value.get(name))
}

fn accessor_error(path: &str, value: &Value, wanted: &str) -> String {
    let kind = match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    let value = go_text(value);
    format!("{path} accessor error: {value} is of the type {kind}, expected {wanted}")
}

fn replicas(at: At<'_>, path: &str) {
    let Some(value) = find(at.value, path) else { return };
    match value.as_i64() {
        None => record_invalid(at, path, "0", &accessor_error(path, value, "int64")),
        Some(count) if count < 0 => record_invalid(at, path, &count.to_string(), "should be a non-negative integer"),
        Some(count) if count > i64::from(i32::MAX) => {
            record_invalid(at, path, &count.to_string(), &format!("should be less than or equal to {}", i32::MAX));
        }
        Some(_) => {}
    }
}

/// Returns warnings for added finalizers whose names are malformed or not domain-qualified.
pub fn finalizer_warnings(new: &Object, old: Option<&Object>) -> Vec<String> {
    let finalizers = |object: &Object| -> Vec<String> {
        let list = object.pointer("/metadata/finalizers").and_then(Value::as_array);
        list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let before: HashSet<String> = old.map(finalizers).into_iter().flatten().collect();
    let added: BTreeSet<String> = finalizers(new).into_iter().filter(|name| !before.contains(name)).collect();
    let mut warnings = Vec::new();
    for name in added {
        let field_path = format!("metadata.finalizers: {}", quote(&name));
        warnings.extend(formats::qualified_name(&name).into_iter().map(|error| format!("{field_path}: {error}")));
        if !name.contains('/') && !["orphan", "foregroundDeletion", "kubernetes"].contains(&name.as_str()) {
            let path = if name.contains('.') { " including a path (/)" } else { "" };
            warnings.push(format!(
                "{field_path}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn widget(schema: &Value) -> CustomType {
        let definition = json!({"spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget"},
            "versions": [{"name": "v1", "schema": {"openAPIV3Schema": schema},
                "subresources": {"scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}}}],
        }});
        CustomType::new(&definition, "v1").unwrap()
    }

    fn object(spec: &Value) -> Value {
        json!({"apiVersion": "example.com/v1", "kind": "Widget",
            "metadata": {"name": "a", "namespace": "b", "resourceVersion": "1"}, "spec": spec})
    }

    fn texts(kind: &CustomType, new: &Value, old: Option<&Value>) -> Vec<String> {
        kind.validate(new, old, "").iter().map(Cause::to_string).collect()
    }

    fn schema() -> Value {
        json!({"type": "object", "required": ["spec"], "properties": {"spec": {
            "type": "object", "required": ["size"], "properties": {
                "size": {"type": "string", "enum": ["small", "large"]},
                "replicas": {"type": "integer", "minimum": 1, "maximum": 5, "format": "int32"},
                "name": {"type": "string", "pattern": "^[a-z]+$", "maxLength": 3},
                "port": {"x-kubernetes-int-or-string": true},
                "when": {"type": "string", "format": "date-time"},
                "tags": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}, "maxItems": 2},
                "rows": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"],
                    "items": {"type": "object", "properties": {"id": {"type": "string"}, "n": {"type": "number"}}}},
                "one": {"type": "object", "x-kubernetes-preserve-unknown-fields": true,
                    "oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
            },
        }}})
    }

    #[test]
    fn errors_have_the_messages_of_kube_openapi() {
        let kind = widget(&schema());
        assert_eq!(
            texts(&kind, &object(&json!({"size": "small", "replicas": 2, "port": "80"})), None),
            Vec::<String>::new()
        );
        let bad = json!({
            "size": "huge", "replicas": "2", "name": "Abcd", "port": true, "when": "now", "tags": ["a", "a", "b"],
            "rows": [{"id": "x", "n": 1}, {"id": "x", "n": "1"}],
        });
        assert_eq!(
            texts(&kind, &object(&bad), None),
            [
                "spec.name: Too long: may not be more than 3 bytes",
                "spec.port: Invalid value: \"boolean\": spec.port in body must be of type integer,string: \"boolean\"",
                "spec.replicas: Invalid value: \"string\": spec.replicas in body must be of type integer: \"string\"",
                "spec.rows[1].n: Invalid value: \"string\": spec.rows[1].n in body must be of type number: \"string\"",
                "spec.size: Unsupported value: \"huge\": supported values: \"small\", \"large\"",
                "spec.tags: Too many: 3: must have at most 2 items",
                "spec.when: Invalid value: \"now\": spec.when in body must be of type date-time: \"now\"",
                ".spec.replicas: Invalid value: 0: .spec.replicas accessor error: 2 is of the type string, expected int64",
                "spec.rows[1]: Duplicate value: {\"id\":\"x\"}",
                "spec.tags[1]: Duplicate value: \"a\"",
            ]
        );
        let mut none = object(&json!({}));
        assert_eq!(texts(&kind, &none, None), ["spec.size: Required value"]);
        none.as_object_mut().unwrap().remove("spec");
        assert_eq!(texts(&kind, &none, None), ["spec: Required value"]);
        assert_eq!(
            texts(&kind, &object(&json!({"size": "small", "replicas": 9, "one": {}})), None),
            [
                "<nil>: Invalid value: \"\": \"spec.one\" must validate one and only one schema (oneOf). Found none valid",
                "spec.one.a: Required value",
                "spec.replicas: Invalid value: 9: spec.replicas in body should be less than or equal to 5",
            ]
        );
    }

    #[test]
    fn errors_in_unchanged_values_are_ratcheted() {
        let kind = widget(&schema());
        let old = object(&json!({"size": "huge", "replicas": 9, "rows": [{"id": "x", "n": "1"}]}));
        assert_eq!(texts(&kind, &old, Some(&old)), Vec::<String>::new());
        let new = object(&json!({"size": "huge", "replicas": 8, "rows": [{"id": "y"}, {"id": "x", "n": "1"}]}));
        assert_eq!(
            texts(&kind, &new, Some(&old)),
            ["spec.replicas: Invalid value: 8: spec.replicas in body should be less than or equal to 5"]
        );
    }

    fn with_spec(spec: &Value) -> CustomType {
        widget(&json!({"type": "object", "properties": {"spec": spec}}))
    }

    #[test]
    fn integer_fields_take_whole_floats_within_their_range() {
        let is_valid = |format: &str, number: Value| {
            let kind = with_spec(&json!({"type": "integer", "format": format}));
            texts(&kind, &object(&number), None).is_empty()
        };
        assert!(is_valid("int32", json!(3.0)) && is_valid("", json!(i64::MAX)) && is_valid("", json!(i64::MIN)));
        assert!(!is_valid("int32", json!(1_i64 << 31)) && !is_valid("int32", json!(3.5)));
        assert!(!is_valid("", json!(1_u64 << 63)) && !is_valid("int64", json!(1e18)));
    }

    #[test]
    fn a_bound_may_exceed_the_range_of_its_format() {
        let kind = with_spec(&json!({"type": "integer", "format": "int32", "minimum": 0, "maximum": u32::MAX}));
        assert_eq!(texts(&kind, &object(&json!(65_000)), None), [""; 0]);
        assert_eq!(texts(&kind, &object(&json!(-1)), None).len(), 1);
        let kind = with_spec(&json!({"type": "integer", "format": "int64", "maximum": i64::MAX}));
        assert_eq!(texts(&kind, &object(&json!(i64::MAX)), None), [""; 0]);
    }

    /// With a quadratic step, this would take hours.
    #[test]
    fn a_long_map_list_is_correlated_and_its_errors_are_capped() {
        let items = json!({"type": "object", "properties": {"id": {"type": "integer"}, "n": {"type": "string"}}});
        let kind = with_spec(&json!({
            "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["id"], "items": items,
        }));
        let mut rows: Vec<Value> = (0..30_000).map(|id| json!({"id": id, "n": 1})).collect();
        let old = object(&json!(rows));
        assert_eq!(texts(&kind, &old, None).len(), 1000);
        rows.reverse();
        rows[7]["n"] = json!(2);
        let errors = texts(&kind, &object(&json!(rows)), Some(&old));
        assert!(matches!(&errors[..], [error] if error.starts_with("spec[7].n: ")), "{errors:?}");
    }

    #[test]
    fn validation_that_multiplies_schema_and_object_runs_out_of_budget() {
        let alternatives = vec![json!({"maxLength": 1 << 30}); 2000];
        let kind = with_spec(&json!({"type": "string", "allOf": alternatives}));
        let errors = texts(&kind, &object(&json!("x".repeat(1 << 20))), None);
        assert!(matches!(&errors[..], [error] if error.contains("too expensive")), "{errors:?}");
    }

    #[test]
    fn a_wrong_kind_is_an_error_and_an_unqualified_finalizer_a_warning() {
        let kind = widget(&schema());
        let mut other = object(&json!({"size": "small"}));
        other["kind"] = json!("Gadget");
        assert_eq!(texts(&kind, &other, None), ["kind: Invalid value: \"Gadget\": must be Widget"]);
        other["metadata"]["finalizers"] = json!(["example.com", "example.com/a", "orphan"]);
        assert_eq!(
            finalizer_warnings(&other, None),
            [
                "metadata.finalizers: \"example.com\": prefer a domain-qualified finalizer name including a path (/) to avoid accidental conflicts with other finalizer writers"
            ]
        );
    }
}
