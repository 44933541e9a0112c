//! Validation of a value against an OpenAPI schema, with the messages and order of `kube-openapi/pkg/validation`.

use serde_json::{Number, Value};

use super::ROOT_PATH;
use super::rules::{Bound, Rules};
use crate::validate::{Cause, go_json, quote};

pub struct SchemaError {
    pub cause: Cause,
    /// The key by which errors are deduplicated, regardless of their type.
    text: String,
}

/// The result of validating against one schema. Among alternatives, the errors of the one with most matches are
/// reported.
#[derive(Default)]
struct SchemaResult {
    errors: Vec<SchemaError>,
    matches: usize,
}

impl SchemaResult {
    fn add(&mut self, error: SchemaError) {
        if !self.errors.iter().any(|known| known.text == error.text) {
            self.errors.push(error);
        }
    }

    fn merge(&mut self, other: SchemaResult) {
        other.errors.into_iter().for_each(|error| self.add(error));
        self.matches += other.matches;
    }

    fn record(&mut self, reason: &'static str, path: &str, message: String, text: &str) {
        let field = path.strip_prefix('.').unwrap_or(path).to_owned();
        self.add(SchemaError { cause: Cause { reason, field, message }, text: format!("{path}{text}") });
    }

    /// Records `<path> in body <what>`.
    fn invalid(&mut self, path: &str, rendered: &str, what: &str) {
        self.record("FieldValueInvalid", path, format!("Invalid value: {rendered}: {path} in body {what}"), what);
    }

    fn wrong_type(&mut self, path: &str, wanted: &str, got: &str) {
        let what = format!("must be of type {wanted}: {}", quote(got));
        self.record(
            "FieldValueTypeInvalid",
            path,
            format!("Invalid value: {}: {path} in body {what}", quote(got)),
            &what,
        );
    }

    /// Records an error that upstream reports without a field path.
    fn record_at_root(&mut self, detail: &str) {
        let message = format!("Invalid value: \"\": {detail}");
        let cause = Cause { reason: "FieldValueInvalid", field: ROOT_PATH.to_owned(), message };
        self.add(SchemaError { cause, text: detail.to_owned() });
    }
}

/// Returns a value's OpenAPI type and format.
fn kind(value: &Value) -> (&'static str, &'static str) {
    match value {
        Value::Null => ("null", ""),
        Value::Bool(_) => ("boolean", ""),
        Value::Number(number) if number.is_i64() => ("integer", "int64"),
        Value::Number(_) => ("number", "float64"),
        Value::String(_) => ("string", ""),
        Value::Array(_) => ("array", ""),
        Value::Object(_) => ("object", ""),
    }
}

/// Formats a number like Go's `%v`.
pub fn rendered(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e21 { format!("{number:.0}") } else { number.to_string() }
}

impl Rules {
    /// Validates a value. `is_part` means that it is not a whole object.
    pub fn check(&self, value: &Value, old: Option<&Value>, is_part: bool) -> Vec<SchemaError> {
        self.ratcheted("", value, old, !is_part).errors
    }

    /// Validates with ratcheting: errors in an unchanged value are dropped.
    fn ratcheted(&self, path: &str, value: &Value, old: Option<&Value>, is_root: bool) -> SchemaResult {
        let mut outcome = self.value(path, value, old, is_root);
        if !outcome.errors.is_empty() && !is_root && old.is_some_and(|old| self.is_same(value, old)) {
            outcome.errors.clear();
        }
        outcome
    }

    fn value(&self, path: &str, value: &Value, old: Option<&Value>, is_root: bool) -> SchemaResult {
        let mut outcome = SchemaResult::default();
        let is_null = value.is_null();
        if is_null || !self.types.is_empty() || !self.format.is_empty() {
            self.type_of(path, value, &mut outcome);
            outcome.matches += 1;
        }
        if is_null {
            self.one_of_allowed(path, value, &mut outcome);
            return outcome;
        }
        outcome.merge(self.alternatives(path, value, old, is_root));
        outcome.matches += 1;
        match value {
            Value::String(text) => self.text(path, text, &mut outcome),
            Value::Number(number) => self.number(path, number, &mut outcome),
            Value::Array(items) => self.list(path, items, old, &mut outcome),
            _ => {}
        }
        self.one_of_allowed(path, value, &mut outcome);
        if let Value::Object(fields) = value {
            self.fields(path, fields, old, is_root, &mut outcome);
        }
        outcome.matches += 3;
        outcome
    }

    fn type_of(&self, path: &str, value: &Value, outcome: &mut SchemaResult) {
        let has = |name: &str| self.types.contains(&name);
        let (name, format) = kind(value);
        if value.is_null() {
            if !self.types.is_empty() && !self.is_nullable {
                outcome.wrong_type(path, &self.types.join(","), "null");
            }
            return;
        }
        let is_whole = value.as_f64().is_some_and(|number| number.fract() == 0.0);
        let fits =
            has(name) || (name == "number" && is_whole && has("integer")) || (name == "integer" && has("number"));
        let is_listed = value.is_string() || value.is_array();
        if !self.format.is_empty() && !is_listed && !fits && format != self.format {
            outcome.wrong_type(path, &self.format, format);
        } else if !self.format.is_empty() && is_listed && !has("number") && !has("integer") {
            // The format check reports the error.
        } else if !fits {
            outcome.wrong_type(path, &self.types.join(","), name);
        } else {
            outcome.matches += 1;
        }
    }

    fn one_of_allowed(&self, path: &str, value: &Value, outcome: &mut SchemaResult) {
        let is_same = |allowed: &Value| {
            allowed == value || (allowed.is_number() && value.is_number() && allowed.as_f64() == value.as_f64())
        };
        if self.allowed.is_empty() || self.allowed.iter().any(is_same) {
            return;
        }
        let allowed =
            self.allowed.iter().map(|value| quote(&value.as_str().map_or_else(|| go_json(value), str::to_owned)));
        let allowed: Vec<String> = allowed.collect();
        let what = format!("supported values: {}", allowed.join(", "));
        let rendered = value.as_str().map_or_else(|| go_json(value), quote);
        outcome.record("FieldValueNotSupported", path, format!("Unsupported value: {rendered}: {what}"), &what);
    }

    fn text(&self, path: &str, text: &str, outcome: &mut SchemaResult) {
        let length = || text.chars().count() as u64;
        if let Some(max) = self.max_length.filter(|max| length() > *max) {
            let bytes = if max == 1 { "byte" } else { "bytes" };
            let message = format!("Too long: may not be more than {max} {bytes}");
            outcome.record("FieldValueTooLong", path, message.clone(), &message);
        } else if let Some(min) = self.min_length.filter(|min| length() < *min) {
            outcome.invalid(path, &quote(text), &format!("should be at least {min} chars long"));
        } else if let Some((pattern, regex)) = &self.pattern {
            match regex {
                Ok(regex) if regex.is_match(text) => {}
                Ok(_) => outcome.invalid(path, &quote(text), &format!("should match '{pattern}'")),
                Err(error) => {
                    let detail = format!("should match '{pattern}, but pattern is invalid: {error}'");
                    outcome.invalid(path, &quote(text), &detail);
                }
            }
        }
        if self.text_format.is_some_and(|format| !format.fits(text)) {
            outcome.wrong_type(path, &self.format, text);
        }
    }

    fn number(&self, path: &str, number: &Number, outcome: &mut SchemaResult) {
        let value = number.as_f64().unwrap_or(0.0);
        let shown_value = number.as_i64().map_or_else(|| rendered(value), |value| value.to_string());
        let is_out = match self.format.as_str() {
            "int32" => number.as_i64().is_none_or(|value| i32::try_from(value).is_err()),
            "float" => value.abs() > f64::from(f32::MAX),
            _ => false,
        };
        if is_out {
            let (name, format) = (self.types.first().copied().unwrap_or(""), &self.format);
            outcome.record_at_root(&format!("Checked value must be of type {name} with format {format} in {path}"));
        }
        if let Some(factor) = self.multiple_of {
            let ratio = if factor < 1.0 { 1.0 / factor * value } else { value / factor };
            if ratio.fract() != 0.0 {
                outcome.invalid(path, &shown_value, &format!("should be a multiple of {}", rendered(factor)));
            }
        }
        if let Some(Bound { value: min, is_exclusive }) = self.minimum
            && (value < min || (is_exclusive && value <= min))
        {
            let or_equal = if is_exclusive { "" } else { " or equal to" };
            outcome.invalid(path, &shown_value, &format!("should be greater than{or_equal} {}", rendered(min)));
        }
        if let Some(Bound { value: max, is_exclusive }) = self.maximum
            && (value > max || (is_exclusive && value >= max))
        {
            let or_equal = if is_exclusive { "" } else { " or equal to" };
            outcome.invalid(path, &shown_value, &format!("should be less than{or_equal} {}", rendered(max)));
        }
        outcome.matches += 2;
    }

    fn list(&self, path: &str, items: &[Value], old: Option<&Value>, outcome: &mut SchemaResult) {
        if let Some(rules) = &self.items {
            for (at, item) in items.iter().enumerate() {
                let old = old.and_then(|old| self.same_item(item, old));
                outcome.merge(rules.ratcheted(&format!("{path}[{at}]"), item, old, false));
            }
        }
        let count = items.len() as u64;
        if let Some(min) = self.min_items.filter(|min| count < *min) {
            outcome.invalid(path, &count.to_string(), &format!("should have at least {min} items"));
        }
        if let Some(max) = self.max_items.filter(|max| count > *max) {
            too_many(outcome, path, count, max);
        }
        if self.has_unique_items && (1..items.len()).any(|at| items[..at].contains(&items[at])) {
            outcome.invalid(path, "\"\"", "shouldn't contain duplicates");
        }
        outcome.matches += 2;
    }

    fn fields(
        &self,
        path: &str,
        fields: &serde_json::Map<String, Value>,
        old: Option<&Value>,
        is_root: bool,
        outcome: &mut SchemaResult,
    ) {
        let count = fields.len() as u64;
        if let Some(min) = self.min_properties.filter(|min| count < *min) {
            outcome.invalid(path, &count.to_string(), &format!("should have at least {min} properties"));
        }
        if let Some(max) = self.max_properties.filter(|max| count > *max) {
            too_many(outcome, path, count, max);
        }
        for (name, value) in fields {
            let (rules, field_path) = match (self.properties.get(name), &self.additional) {
                (Some(rules), _) if path.is_empty() => (rules, name.clone()),
                (Some(rules), _) => (rules, format!("{path}.{name}")),
                (None, Some(rules)) => (&**rules, format!("{path}.{name}")),
                (None, None) => continue,
            };
            // The API server sets `kind` and `apiVersion` itself, so they are not ratcheted.
            let is_type_meta = is_root && (name == "kind" || name == "apiVersion");
            let old = old.filter(|_| !is_type_meta).and_then(|old| old.get(name));
            outcome.merge(rules.ratcheted(&field_path, value, old, false));
        }
        for name in self.required.iter().filter(|name| !fields.contains_key(*name)) {
            outcome.record("FieldValueRequired", &format!("{path}.{name}"), "Required value".to_owned(), "is required");
        }
        outcome.matches += 1;
    }

    fn alternatives(&self, path: &str, value: &Value, old: Option<&Value>, is_root: bool) -> SchemaResult {
        let mut outcome = SchemaResult::default();
        let field_path = quote(path);
        let validate = |rules: &Rules| rules.value(path, value, old, is_root);
        if !self.any_of.is_empty() {
            let (mut best, mut fits) = (None, false);
            for result in self.any_of.iter().map(validate) {
                if result.errors.is_empty() {
                    (best, fits) = (Some(result), true);
                    break;
                }
                keep_better(&mut best, result);
            }
            if !fits {
                outcome.record_at_root(&format!("{field_path} must validate at least one schema (anyOf)"));
            }
            best.into_iter().for_each(|best| outcome.merge(best));
        }
        if !self.one_of.is_empty() {
            let (mut best, mut first, mut fitting) = (None, None, 0);
            for result in self.one_of.iter().map(validate) {
                if result.errors.is_empty() {
                    fitting += 1;
                    best = None;
                    first.get_or_insert(result);
                } else if fitting == 0 {
                    keep_better(&mut best, result);
                }
            }
            if fitting == 1 {
                first.into_iter().for_each(|first| outcome.merge(first));
            } else {
                let found = if fitting == 0 {
                    "Found none valid".to_owned()
                } else {
                    format!("Found {fitting} valid alternatives")
                };
                outcome.record_at_root(&format!("{field_path} must validate one and only one schema (oneOf). {found}"));
                best.into_iter().for_each(|best| outcome.merge(best));
            }
        }
        if !self.all_of.is_empty() {
            let mut fitting = 0;
            for result in self.all_of.iter().map(validate) {
                fitting += usize::from(result.errors.is_empty());
                outcome.merge(result);
            }
            if fitting != self.all_of.len() {
                let none = if fitting == 0 { ". None validated" } else { "" };
                outcome.record_at_root(&format!("{field_path} must validate all the schemas (allOf){none}"));
            }
        }
        if self.not.as_ref().is_some_and(|not| validate(not).errors.is_empty()) {
            outcome.record_at_root(&format!("{field_path} must not validate the schema (not)"));
        }
        outcome.matches += 1;
        outcome
    }
}

fn keep_better(best: &mut Option<SchemaResult>, result: SchemaResult) {
    if best.as_ref().is_none_or(|best| result.matches > best.matches) {
        *best = Some(result);
    }
}

fn too_many(outcome: &mut SchemaResult, path: &str, count: u64, max: u64) {
    let items = if max == 1 { "item" } else { "items" };
    let message = format!("Too many: {count}: must have at most {max} {items}");
    outcome.record("FieldValueTooMany", path, message.clone(), &message);
}
