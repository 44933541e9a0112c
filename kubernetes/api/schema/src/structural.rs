//! The structural schema: the compiled form of a CRD's OpenAPI schema.

mod strfmt;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

pub use strfmt::{Format, parse_duration_format};

/// The structural schema of one version of a CRD.
#[derive(Debug)]
pub(crate) struct Structural {
    pub rules: Arc<Rules>,
    /// Disables pruning at every depth: the CRD's `spec.preserveUnknownFields`, or a version without a schema.
    pub keeps_all: bool,
}

/// The constraints that a schema puts on one value.
#[derive(Debug, Default)]
pub struct Rules {
    pub types: Vec<&'static str>,
    pub is_nullable: bool,
    /// The format of a string, or of a number if it is a known one.
    pub format: String,
    pub text_format: Option<Format>,
    pub allowed: Vec<Value>,
    pub default: Option<Value>,
    pub maximum: Option<Bound>,
    pub minimum: Option<Bound>,
    pub multiple_of: Option<f64>,
    pub max_length: Option<u64>,
    pub min_length: Option<u64>,
    /// The source of the pattern, for [`Pattern::get`](crate::pattern::Pattern::get).
    pub pattern: Option<String>,
    pub max_items: Option<u64>,
    pub min_items: Option<u64>,
    pub has_unique_items: bool,
    pub max_properties: Option<u64>,
    pub min_properties: Option<u64>,
    pub required: Vec<String>,
    pub properties: BTreeMap<String, Rules>,
    /// The schema of `additionalProperties`. As in JSON Schema, `true` is the schema that accepts everything, and
    /// `false` its negation. [`Rules::values`] leaves those two out.
    pub additional: Option<Box<Rules>>,
    pub items: Option<Box<Rules>>,
    pub all_of: Vec<Rules>,
    pub any_of: Vec<Rules>,
    pub one_of: Vec<Rules>,
    pub not: Option<Box<Rules>>,
    /// The `x-kubernetes-list-type` of an array, or the `x-kubernetes-map-type` of an object.
    pub list_type: String,
    pub list_keys: Vec<String>,
    pub is_embedded: bool,
    pub keeps_unknown: bool,
    /// The CEL rules of `x-kubernetes-validations`.
    pub expressions: Vec<Rule>,
}

#[derive(Clone, Copy, Debug)]
pub struct Bound {
    pub value: f64,
    pub is_exclusive: bool,
}

/// A CEL validation rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    pub rule: String,
    pub message: String,
    pub message_expression: String,
    pub reason: String,
    pub field_path: String,
    pub optional_old_self: bool,
}

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

impl Rules {
    /// Reads a schema. Validation compiles its patterns at first use, and shares them.
    pub fn new(schema: &Value) -> Rules {
        let text = |name: &str| schema.get(name).and_then(Value::as_str).unwrap_or("");
        let flag = |name: &str| schema.get(name).and_then(Value::as_bool).unwrap_or(false);
        let count = |name: &str| schema.get(name).and_then(Value::as_u64);
        let number = |name: &str| schema.get(name).and_then(Value::as_f64);
        let list = |name: &str| schema.get(name).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        let texts =
            |name: &str| -> Vec<String> { list(name).iter().filter_map(Value::as_str).map(str::to_owned).collect() };
        let rules = |name: &str| -> Vec<Rules> { list(name).iter().map(Rules::new).collect() };
        let inner =
            |name: &str| schema.get(name).filter(|rules| rules.is_object()).map(|rules| Box::new(Rules::new(rules)));
        let bound =
            |name: &str, exclusive: &str| number(name).map(|value| Bound { value, is_exclusive: flag(exclusive) });
        let types = if flag("x-kubernetes-int-or-string") {
            vec!["integer", "string"]
        } else {
            TYPES.into_iter().filter(|name| *name == text("type")).collect()
        };
        let plain = text("format").replace('-', "");
        let (format, text_format) = match types.as_slice() {
            [] | ["string"] => (text("format").to_owned(), Format::named(&plain)),
            ["integer"] if ["int32", "int64"].contains(&plain.as_str()) => (plain, None),
            ["number"] if ["float", "double"].contains(&plain.as_str()) => (plain, None),
            _ => (String::new(), None),
        };
        let pattern = Some(text("pattern")).filter(|pattern| !pattern.is_empty());
        let properties = schema.get("properties").and_then(Value::as_object);
        Rules {
            types,
            is_nullable: flag("nullable"),
            format,
            text_format,
            allowed: list("enum").to_vec(),
            default: schema.get("default").filter(|value| !value.is_null()).cloned(),
            maximum: bound("maximum", "exclusiveMaximum"),
            minimum: bound("minimum", "exclusiveMinimum"),
            multiple_of: number("multipleOf"),
            max_length: count("maxLength"),
            min_length: count("minLength"),
            pattern: pattern.map(str::to_owned),
            max_items: count("maxItems"),
            min_items: count("minItems"),
            has_unique_items: flag("uniqueItems"),
            max_properties: count("maxProperties"),
            min_properties: count("minProperties"),
            required: texts("required"),
            properties: properties
                .into_iter()
                .flatten()
                .map(|(name, rules)| (name.clone(), Rules::new(rules)))
                .collect(),
            additional: match schema.get("additionalProperties") {
                Some(Value::Bool(allows)) => Some(Box::new(Rules::boolean(*allows))),
                _ => inner("additionalProperties"),
            },
            items: inner("items"),
            all_of: rules("allOf"),
            any_of: rules("anyOf"),
            one_of: rules("oneOf"),
            not: inner("not"),
            list_type: text(if text("type") == "object" { "x-kubernetes-map-type" } else { "x-kubernetes-list-type" })
                .to_owned(),
            list_keys: texts("x-kubernetes-list-map-keys"),
            is_embedded: flag("x-kubernetes-embedded-resource"),
            keeps_unknown: flag("x-kubernetes-preserve-unknown-fields"),
            expressions: list("x-kubernetes-validations").iter().map(Rule::new).collect(),
        }
    }

    fn boolean(allows: bool) -> Rules {
        Rules { is_nullable: true, not: (!allows).then(Box::default), ..Rules::default() }
    }

    /// Whether this stands for `true` or `false`. Every other structural schema has a type or preserves unknown fields.
    pub(crate) fn is_boolean(&self) -> bool {
        self.types.is_empty() && !self.keeps_unknown && self.is_nullable
    }

    /// Whether `additionalProperties` is `false`.
    pub(crate) fn is_closed(&self) -> bool {
        self.additional.as_ref().is_some_and(|rules| rules.is_boolean() && rules.not.is_some())
    }

    /// Returns the schema of a map's values: `additionalProperties`, unless that is a boolean.
    pub fn values(&self) -> Option<&Rules> {
        self.additional.as_deref().filter(|rules| !rules.is_boolean())
    }

    /// Returns the schema of a property or map entry.
    pub fn of(&self, name: &str) -> Option<&Rules> {
        self.properties.get(name).or(self.values())
    }

    /// Like [`Rules::of`], but a boolean `additionalProperties` counts as a schema, as it does for pruning.
    pub(crate) fn child(&self, name: &str) -> Option<&Rules> {
        self.properties.get(name).or(self.additional.as_deref())
    }
}

impl Rule {
    fn new(rule: &Value) -> Rule {
        let text = |name: &str| rule.get(name).and_then(Value::as_str).unwrap_or("").to_owned();
        Rule {
            rule: text("rule"),
            message: text("message"),
            message_expression: text("messageExpression"),
            reason: text("reason"),
            field_path: text("fieldPath"),
            optional_old_self: rule.get("optionalOldSelf").and_then(Value::as_bool).unwrap_or(false),
        }
    }
}
