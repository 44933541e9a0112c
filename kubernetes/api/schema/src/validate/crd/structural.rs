//! Validation of structural schemas: every field has one type, and logical junctors only add value validations.

use serde_json::{Value, json};

use crate::structural::Rules;
use crate::validate::at::At;
use crate::validate::internal;
use crate::{custom, validate};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];
const METADATA: [&str; 3] = ["metadata", "kind", "apiVersion"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// The fields allowed at the schema's root when the status subresource is enabled, by their Go names.
const ROOT_FIELDS_WITH_STATUS: [&str; 22] = [
    "Description",
    "Type",
    "Format",
    "Title",
    "Maximum",
    "ExclusiveMaximum",
    "Minimum",
    "ExclusiveMinimum",
    "MaxLength",
    "MinLength",
    "Pattern",
    "MaxItems",
    "MinItems",
    "UniqueItems",
    "MultipleOf",
    "Required",
    "Items",
    "Properties",
    "ExternalDocs",
    "Example",
    "XPreserveUnknownFields",
    "XValidations",
];

pub fn schema(schema: At<'_>, has_status: bool) {
    if !schema.is_set() {
        return;
    }
    if has_status {
        root_with_status(schema);
    }
    if schema.at("nullable").flag() {
        schema.at("nullable").forbidden("nullable cannot be true at the root");
    }
    let before = schema.count();
    let is_convertible = is_convertible(schema.value);
    if is_convertible {
        structural(schema);
        if schema.count() == before {
            default_values(schema, false);
        }
    }
    openapi_schema(schema, true, None);
    if !is_convertible && schema.count() == before {
        schema.invalid_as("", "OpenAPIV3Schema 'schema' is not supported");
    }
}

/// Checks that a schema is structural, which means that it specifies the type of every field.
pub fn structural(schema: At<'_>) {
    let before = schema.count();
    structure(schema, Level::Root);
    junctors_complete(schema, schema);
    schema.sort(before);
}

/// Whether the schema converts to a structural one. [`openapi_schema`] rejects the other fields, except `$schema`.
fn is_convertible(schema: &Value) -> bool {
    const UNKNOWN: [&str; 7] =
        ["id", "$schema", "$ref", "patternProperties", "dependencies", "additionalItems", "definitions"];
    let Value::Object(fields) = schema else { return true };
    let is_known = |(name, value): (&String, &Value)| match name.as_str() {
        name if UNKNOWN.contains(&name) => false,
        "x-kubernetes-preserve-unknown-fields" => value == &Value::Bool(true),
        "items" => value.is_object() && is_convertible(value),
        "not" | "additionalProperties" => is_convertible(value),
        "allOf" | "anyOf" | "oneOf" => value.as_array().is_none_or(|parts| parts.iter().all(is_convertible)),
        "properties" => value.as_object().is_none_or(|properties| properties.values().all(is_convertible)),
        _ => true,
    };
    fields.iter().all(is_known)
}

/// Checks that every field named inside a logical junctor is also specified outside of it.
fn junctors_complete<'a>(at: At<'a>, schema: At<'a>) {
    complete(at.at("not"), schema);
    for name in ["allOf", "anyOf", "oneOf"] {
        at.at(name).items().for_each(|part| complete(part, schema));
    }
}

fn complete<'a>(part: At<'a>, schema: At<'a>) {
    if !part.is_set() {
        return;
    }
    if !schema.is_set() {
        return schema.required(&format!("because it is defined in {}", part.path()));
    }
    junctors_complete(part, schema);
    complete(part.at("items"), schema.at("items"));
    for (name, property) in part.at("properties").entries() {
        complete(property, schema.at("properties").key(name));
    }
}

fn root_with_status(schema: At<'_>) {
    let kind = schema.at("type");
    if !kind.is_empty() && kind.text() != "object" {
        return kind.invalid(
            "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled",
        );
    }
    let is_allowed = |name: &str| {
        let name = name.replace("x-kubernetes-", "x").replace('-', "");
        ROOT_FIELDS_WITH_STATUS.iter().any(|allowed| allowed.eq_ignore_ascii_case(&name))
    };
    if schema.entries().any(|(name, value)| !value.is_empty() && !is_allowed(name)) {
        let rendered = internal::rendered(schema.value, "apiextensions.k8s.io/v1.JSONSchemaProps");
        schema.invalid_text(
            &rendered,
            &format!(
                "only [{}] fields are allowed at the root of the schema if the status subresource is enabled",
                ROOT_FIELDS_WITH_STATUS.join(" ")
            ),
        );
    }
}

/// Validates defaults against their schemas. A default inside `metadata` may have fields that the schema does not list.
fn default_values(at: At<'_>, is_metadata: bool) {
    let default = at.at("default");
    if default.is_set() {
        let rules = Rules::new(at.value);
        let mut pruned = default.value.clone();
        custom::prune_value(&mut pruned, &rules);
        if !is_metadata && pruned != *default.value {
            default.invalid("must not have unknown fields");
        }
        validate::custom::value_against_schema(default, &rules);
    }
    if at.at("items").value.is_object() {
        default_values(at.at("items"), is_metadata);
    }
    let is_embedded = at.at("x-kubernetes-embedded-resource").flag();
    for (name, property) in at.at("properties").entries() {
        default_values(property, is_metadata || is_embedded && name == "metadata");
    }
}

fn structure(at: At<'_>, level: Level) {
    let kind = at.at("type");
    let items = at.at("items");
    let additional = at.at("additionalProperties");
    let is = |name: &'static str| at.at(name).flag();
    if kind.text() == "array" && !items.is_set() {
        items.required("must be specified");
    }
    if items.value.is_object() {
        structure(items, Level::Item);
    }
    for (_, property) in at.at("properties").entries() {
        structure(property, Level::Field);
    }
    if additional.is_set() {
        if level == Level::Root {
            additional.forbidden("must not be used at the root");
        }
        if additional.value.is_object() {
            structure(additional, Level::Field);
        }
    }
    let is_int_or_string = is("x-kubernetes-int-or-string");
    let is_embedded = is("x-kubernetes-embedded-resource");
    let preserves_unknown = is("x-kubernetes-preserve-unknown-fields");
    if is_int_or_string && preserves_unknown {
        at.at("x-kubernetes-preserve-unknown-fields").invalid("must be false if x-kubernetes-int-or-string is true");
    }
    if is_int_or_string && is_embedded {
        at.at("x-kubernetes-embedded-resource").invalid("must be false if x-kubernetes-int-or-string is true");
    }
    let int_or_string = json!([{"type": "integer"}, {"type": "string"}]);
    junctors(at, Some(&int_or_string));
    if is_embedded && kind.text() != "object" {
        const DETAIL: &str = "must be object if x-kubernetes-embedded-resource is true";
        if kind.is_empty() { kind.required(DETAIL) } else { kind.invalid(DETAIL) }
    } else if kind.is_empty() && !is_int_or_string && !preserves_unknown {
        kind.required(match level {
            Level::Root => "must not be empty at the root",
            Level::Item => "must not be empty for specified array items",
            Level::Field => "must not be empty for specified object fields",
        });
    }
    if is_embedded && additional.is_set() {
        additional.forbidden("must not be used if x-kubernetes-embedded-resource is set");
    }
    if level == Level::Root && !kind.is_empty() && kind.text() != "object" {
        kind.invalid("must be object at the root");
    }
    if level == Level::Root || is_embedded {
        for (name, wanted) in [("kind", "string"), ("apiVersion", "string"), ("metadata", "object")] {
            let property = at.at("properties").key(name);
            if property.is_set() && property.at("type").text() != wanted {
                property.at("type").invalid_as(property.at("type").text(), &format!("must be {wanted}"));
            }
        }
    }
    let metadata = at.at("properties").key("metadata");
    let is_plain = |(name, value): (&String, &Value)| match name.as_str() {
        "type" | "default" => true,
        "properties" => value
            .as_object()
            .is_some_and(|fields| fields.keys().all(|name| ["name", "generateName"].contains(&name.as_str()))),
        _ => false,
    };
    if level == Level::Root && metadata.value.as_object().is_some_and(|fields| !fields.iter().all(is_plain)) {
        metadata.forbidden(
            "must not specify anything other than name and generateName, but metadata is implicitly specified",
        );
    }
    if is_embedded && !preserves_unknown && at.at("properties").is_empty() {
        at.at("properties").required(
            "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields",
        );
    }
}

/// Validates the logical junctors and the pattern. `int_or_string` is the one `anyOf` that may specify types.
fn junctors(at: At<'_>, int_or_string: Option<&Value>) {
    for name in ["anyOf", "allOf", "oneOf"] {
        let list = at.at(name);
        if name == "anyOf" && int_or_string.is_some_and(|int_or_string| int_or_string == list.value) {
            continue;
        }
        for (number, part) in list.items().enumerate() {
            let is_first = name == "allOf" && number == 0;
            nested_value_validation(part, int_or_string.filter(|_| is_first));
        }
    }
    if at.at("not").is_set() {
        nested_value_validation(at.at("not"), None);
    }
    let pattern = at.at("pattern");
    if pattern.is_set()
        && let Err(error) = crate::pattern::validate(pattern.text())
    {
        pattern.invalid(&format!("must be a valid regular expression, but isn't: {error}"));
    }
}

/// Validates a schema inside a logical junctor, which may not specify types, defaults or extensions.
fn nested_value_validation(at: At<'_>, int_or_string: Option<&Value>) {
    junctors(at, int_or_string);
    if at.at("items").value.is_object() {
        nested_value_validation(at.at("items"), None);
    }
    for (_, property) in at.at("properties").entries() {
        nested_value_validation(property, None);
    }
    if !at.at("type").is_empty() {
        at.at("type").forbidden("must be empty to be structural");
    }
    let additional = at.at("additionalProperties");
    if additional.is_set() && additional.value != &Value::Bool(false) {
        additional.forbidden("must be undefined to be structural");
    }
    for name in ["default", "x-kubernetes-list-type", "x-kubernetes-map-type"] {
        if at.at(name).is_set() {
            at.at(name).forbidden("must be undefined to be structural");
        }
    }
    for name in [
        "nullable",
        "x-kubernetes-preserve-unknown-fields",
        "x-kubernetes-embedded-resource",
        "x-kubernetes-int-or-string",
    ] {
        if at.at(name).flag() {
            at.at(name).forbidden("must be false to be structural");
        }
    }
    for name in ["title", "description", "x-kubernetes-list-map-keys", "x-kubernetes-validations"] {
        if !at.at(name).is_empty() {
            at.at(name).forbidden("must be empty to be structural");
        }
    }
    let metadata = at.at("properties").key("metadata");
    if metadata.is_set() {
        metadata.forbidden("must not be specified in a nested context");
    }
}

/// Validates the OpenAPI fields of a schema. `no_default` is the reason why defaults are forbidden here, if they are.
fn openapi_schema(at: At<'_>, is_root: bool, no_default: Option<&str>) {
    let kind = at.at("type");
    let additional = at.at("additionalProperties");
    let properties = at.at("properties");
    if !kind.is_empty() && !TYPES.contains(&kind.text()) {
        kind.unsupported(&TYPES);
    }
    if let Some(detail) = no_default.filter(|_| at.at("default").is_set()) {
        at.at("default").forbidden(&format!("must not be set {detail}"));
    }
    for name in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"] {
        if at.at(name).is_set() {
            at.at(name).forbidden(&format!("{name} is not supported"));
        }
    }
    if kind.text() == "null" {
        kind.forbidden("type cannot be set to null, use nullable as an alternative");
    }
    if at.at("items").value.is_array() {
        at.at("items").forbidden("items must be a schema object and not an array");
    }
    if at.at("uniqueItems").flag() {
        at.at("uniqueItems")
            .forbidden("uniqueItems cannot be set to true since the runtime complexity becomes quadratic");
    }
    if additional.is_set() && additional.value != &Value::Bool(true) && !properties.is_empty() {
        additional.forbidden("additionalProperties and properties are mutual exclusive");
    }
    if additional.value.is_object() {
        openapi_schema(additional, false, no_default);
    }
    for (name, property) in properties.entries() {
        let detail = format!("in top-level {name}");
        openapi_schema(property, false, if is_root && METADATA.contains(&name) { Some(&detail) } else { no_default });
    }
    if at.at("not").is_set() {
        openapi_schema(at.at("not"), false, no_default);
    }
    for name in ["allOf", "oneOf", "anyOf"] {
        at.at(name).items().for_each(|part| openapi_schema(part, false, no_default));
    }
    if at.at("items").value.is_object() {
        openapi_schema(at.at("items"), false, no_default);
    }
    if at.at("x-kubernetes-preserve-unknown-fields").value == &Value::Bool(false) {
        at.at("x-kubernetes-preserve-unknown-fields").invalid("must be true or undefined");
    }
    lists(at);
    rules(at.at("x-kubernetes-validations"), at.value);
}

/// Requires the type that the extension `name` applies to, and returns whether the schema has it.
fn require_type(kind: At<'_>, wanted: &str, name: &str) -> bool {
    let detail = format!("must be {wanted} if {name} is specified");
    match kind.text() {
        text if text == wanted => return true,
        "" => kind.required(&detail),
        _ => kind.invalid(&detail),
    }
    false
}

fn lists(at: At<'_>) {
    let kind = at.at("type");
    let items = at.at("items");
    let map = at.at("x-kubernetes-map-type");
    let list = at.at("x-kubernetes-list-type");
    if map.is_set() {
        require_type(kind, "object", "x-kubernetes-map-type");
        map.one_of(&["atomic", "granular"]);
    }
    if list.is_set() {
        if require_type(kind, "array", "x-kubernetes-list-type") && list.text() == "set" {
            const DETAIL: &str = "must be atomic as item of a list with x-kubernetes-list-type=set";
            let inner_map = items.at("x-kubernetes-map-type");
            let inner_list = items.at("x-kubernetes-list-type");
            match items.at("type").text() {
                "array" if inner_list.is_set() && inner_list.text() != "atomic" => inner_list.invalid(DETAIL),
                "object" if inner_map.text() != "atomic" => inner_map.invalid_as(inner_list.value.clone(), DETAIL),
                _ => {}
            }
        }
        list.one_of(&["atomic", "set", "map"]);
    }
    keys(at, list, items);
    if ["set", "map"].contains(&list.text()) && items.at("nullable").flag() {
        items.at("nullable").forbidden(&format!("cannot be nullable when x-kubernetes-list-type is {}", list.text()));
    }
    let names = at.at("x-kubernetes-list-map-keys").texts().filter(|_| list.text() == "map");
    for (name, property) in names.map(|name| (name, items.at("properties").key(name))) {
        if !property.is_set() {
            continue;
        }
        if !items.at("required").texts().any(|required| required == name) && !property.at("default").is_set() {
            property.at("default").required(
                "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property",
            );
        }
        if property.at("nullable").flag() {
            property
                .at("nullable")
                .forbidden("this property is in x-kubernetes-list-map-keys, so it cannot be nullable");
        }
    }
}

/// Validates `x-kubernetes-list-map-keys`.
fn keys<'a>(at: At<'a>, list: At<'a>, items: At<'a>) {
    let keys = at.at("x-kubernetes-list-map-keys");
    if !keys.is_empty() && list.text() != "map" {
        const DETAIL: &str = "must be map if x-kubernetes-list-map-keys is non-empty";
        if list.is_set() { list.invalid(DETAIL) } else { list.required(DETAIL) }
    }
    if list.text() != "map" {
        return;
    }
    if keys.is_empty() {
        keys.required("must not be empty if x-kubernetes-list-type is map");
    }
    let kind = items.at("type");
    if !items.is_set() {
        return items.required("must have a schema if x-kubernetes-list-type is map");
    }
    if items.value.is_object() && kind.text() != "object" {
        return kind.invalid("must be object if parent array's x-kubernetes-list-type is map");
    }
    let mut seen: Vec<&str> = Vec::new();
    for key in keys.texts() {
        let property = items.at("properties").key(key);
        if !property.is_set() {
            keys.invalid("entries must all be names of item properties");
        } else if ["array", "object"].contains(&property.at("type").text()) {
            const DETAIL: &str = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            property.at("type").invalid_as("object", DETAIL);
        }
        if seen.contains(&key) {
            keys.invalid("must not contain duplicate entries");
        }
        seen.push(key);
    }
}

fn rules(list: At<'_>, schema: &Value) {
    for rule in list.items() {
        let text = rule.at("rule");
        let message = rule.at("message");
        let path = rule.at("fieldPath");
        if text.text().trim().is_empty() {
            text.required("rule is not specified");
        } else if !message.is_empty() && message.text().trim().is_empty() {
            message.invalid("must be non-empty if specified");
        } else if message.text().trim().contains('\n') {
            message.invalid("must not contain line breaks");
        } else if text.text().trim().contains('\n') && message.is_empty() {
            message.required("message must be specified if rule contains line breaks");
        }
        if !rule.at("messageExpression").is_empty() && rule.at("messageExpression").text().trim().is_empty() {
            rule.at("messageExpression").required("messageExpression must be non-empty if specified");
        }
        if rule.at("reason").is_set() {
            const REASONS: [&str; 4] =
                ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
            rule.at("reason").one_of(&REASONS);
        }
        if !path.is_empty() && path.text().trim().is_empty() {
            path.invalid("must be non-empty if specified");
        }
        if path.text().contains(['\n', '\r']) {
            path.invalid("must not contain line breaks");
        }
        if !path.is_empty() && field_schema(path.text(), schema, true).is_err() {
            path.invalid("must be a valid path");
        }
    }
}

/// The reason why a JSON path names no field of a schema. The messages are upstream's.
#[derive(Debug, thiserror::Error)]
pub enum FieldPathError {
    #[error("unexpected end of JSON path")]
    UnexpectedEnd,
    #[error("array notation is not allowed")]
    ArrayNotation,
    #[error("expected single quoted string but got {0}")]
    ExpectedQuote(String),
    #[error("expected [ or . but got: {0}")]
    ExpectedSeparator(String),
    #[error("does not refer to a valid field")]
    UnknownField,
}

/// Returns the schema of the field at a JSON path such as `.spec['a-b']` (upstream's `ValidFieldPath`).
pub fn field_schema<'s>(path: &str, schema: &'s Value, allows_brackets: bool) -> Result<&'s Value, FieldPathError> {
    let mut rest = path;
    let mut schema = schema;
    let token = |text: &str| {
        let end = text.find(['.', '[', ']']).unwrap_or(text.len()).max(1);
        text.split_at_checked(end)
            .map(|(token, rest)| (token.to_owned(), rest.len()))
            .ok_or(FieldPathError::UnexpectedEnd)
    };
    while !rest.is_empty() {
        let name;
        if let Some(after) = rest.strip_prefix('.') {
            let (token, left) = token(after)?;
            (name, rest) = (token, &after[after.len() - left..]);
        } else if let Some(after) = rest.strip_prefix('[') {
            if !allows_brackets {
                return Err(FieldPathError::ArrayNotation);
            }
            let Some(quoted) = after.strip_prefix('\'') else {
                return Err(FieldPathError::ExpectedQuote(token(after)?.0));
            };
            let end = quoted.find("']").ok_or(FieldPathError::UnexpectedEnd)?;
            (name, rest) = (quoted[..end].replace("\\'", "'"), &quoted[end + 2..]);
        } else {
            return Err(FieldPathError::ExpectedSeparator(token(rest)?.0));
        }
        let found = match schema.get("properties") {
            Some(properties) => properties.get(&name),
            None => schema.get("additionalProperties"),
        };
        schema = found.ok_or(FieldPathError::UnknownField)?;
    }
    Ok(schema)
}
