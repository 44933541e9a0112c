//! Validation of a value against an OpenAPI schema, with the messages and order of `kube-openapi/pkg/validation`.

use std::collections::HashSet;
use std::fmt::Write;

use serde_json::{Map, Number, Value};

use super::ROOT_PATH;
use super::numbers::{self, Violation};
use crate::Cause;
use crate::go_format::{go_json, quote};
use crate::interrupt;
use crate::structural::Rules;

/// The budget of one validation. A step is about the work of checking one scalar. A schema multiplies the work for an
/// object through its junctors and enums; without those, the largest request takes a tenth of the budget.
const STEPS_MAX: usize = 20_000_000;
const STEPS_PER_INTERRUPT_CHECK: usize = 1024;
/// The bytes of a string or an error message that count as one step.
const BYTES_PER_STEP: usize = 16;
/// Validation stops looking for further errors when it has this many, or this much text.
const ERRORS_MAX: usize = 1000;
const ERROR_BYTES_MAX: usize = 1 << 20;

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
    error_bytes: usize,
    matches: usize,
}

impl SchemaResult {
    fn is_full(&self) -> bool {
        self.errors.len() >= ERRORS_MAX || self.error_bytes >= ERROR_BYTES_MAX
    }

    fn merge(&mut self, mut other: SchemaResult) {
        if !self.is_full() {
            self.errors.append(&mut other.errors);
            self.error_bytes += other.error_bytes;
        }
        self.matches += other.matches;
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

impl Rules {
    /// Validates a value. `is_part` means that it is not a whole object.
    pub fn check(&self, value: &Value, old: Option<&Value>, is_part: bool) -> Vec<SchemaError> {
        let mut checker = Checker::default();
        let mut outcome = if is_part { checker.ratcheted(self, value, old) } else { checker.value(self, value, old) };
        if checker.is_spent() {
            outcome = SchemaResult::default();
            let detail = "the object is too expensive to validate against its schema";
            checker.add(&mut outcome, "FieldValueTooMany", ROOT_PATH, format!("Too many: {detail}"), detail.to_owned());
        }
        let mut seen = HashSet::new();
        outcome.errors.retain_mut(|error| seen.insert(std::mem::take(&mut error.text)));
        outcome.errors
    }

    /// The format that validation knows, or an empty string.
    fn checked_format(&self) -> &str {
        let is_known = self.text_format.is_some() || matches!(self.types[..], ["integer" | "number"]);
        if is_known { &self.format } else { "" }
    }
}

#[derive(Default)]
struct Checker {
    /// The path of the current value.
    path: String,
    steps: usize,
    steps_at_interrupt_check: usize,
}

impl Checker {
    fn is_spent(&self) -> bool {
        self.steps > STEPS_MAX
    }

    fn add(&mut self, outcome: &mut SchemaResult, reason: &'static str, field: &str, message: String, text: String) {
        let bytes = field.len() + message.len() + text.len();
        self.steps += bytes / BYTES_PER_STEP;
        outcome.error_bytes += bytes;
        outcome.errors.push(SchemaError { cause: Cause { reason, field: field.to_owned(), message }, text });
    }

    fn record(&mut self, outcome: &mut SchemaResult, reason: &'static str, message: String, text: &str) {
        let field = self.path.strip_prefix('.').unwrap_or(&self.path).to_owned();
        self.add(outcome, reason, &field, message, format!("{}{text}", self.path));
    }

    /// Records `<path> in body <what>`.
    fn invalid(&mut self, outcome: &mut SchemaResult, rendered: &str, what: &str) {
        let message = format!("Invalid value: {rendered}: {} in body {what}", self.path);
        self.record(outcome, "FieldValueInvalid", message, what);
    }

    fn wrong_type(&mut self, outcome: &mut SchemaResult, wanted: &str, got: &str) {
        let what = format!("must be of type {wanted}: {}", quote(got));
        let message = format!("Invalid value: {}: {} in body {what}", quote(got), self.path);
        self.record(outcome, "FieldValueTypeInvalid", message, &what);
    }

    fn too_many(&mut self, outcome: &mut SchemaResult, count: u64, max: u64) {
        let items = if max == 1 { "item" } else { "items" };
        let message = format!("Too many: {count}: must have at most {max} {items}");
        self.record(outcome, "FieldValueTooMany", message.clone(), &message);
    }

    /// Records an error that upstream reports without a field path.
    fn record_at_root(&mut self, outcome: &mut SchemaResult, detail: String) {
        self.add(outcome, "FieldValueInvalid", ROOT_PATH, format!("Invalid value: \"\": {detail}"), detail);
    }

    /// Records `"<path>" <what>` for a junctor.
    fn junctor_failed(&mut self, outcome: &mut SchemaResult, what: &str) {
        self.record_at_root(outcome, format!("{} {what}", quote(&self.path)));
    }

    /// Validates with ratcheting: errors in an unchanged value are dropped.
    fn ratcheted(&mut self, rules: &Rules, value: &Value, old: Option<&Value>) -> SchemaResult {
        // Comparing costs far less than validating, and most updates leave most of an object as it is.
        if old.is_some_and(|old| old == value && rules.is_same(value, old)) {
            return SchemaResult::default();
        }
        let outcome = self.value(rules, value, old);
        if !outcome.errors.is_empty() && old.is_some_and(|old| rules.is_same(value, old)) {
            return SchemaResult::default();
        }
        outcome
    }

    fn value(&mut self, rules: &Rules, value: &Value, old: Option<&Value>) -> SchemaResult {
        let mut outcome = SchemaResult::default();
        self.steps += 1;
        if self.steps - self.steps_at_interrupt_check >= STEPS_PER_INTERRUPT_CHECK {
            self.steps += if interrupt::is_requested() { STEPS_MAX } else { 0 };
            self.steps_at_interrupt_check = self.steps;
        }
        if self.is_spent() {
            return outcome;
        }
        let is_null = value.is_null();
        if is_null || !rules.types.is_empty() || !rules.checked_format().is_empty() {
            self.type_of(rules, value, &mut outcome);
            outcome.matches += 1;
        }
        if is_null {
            self.one_of_allowed(rules, value, &mut outcome);
            return outcome;
        }
        outcome.merge(self.alternatives(rules, value));
        outcome.matches += 1;
        match value {
            Value::String(text) => self.text(rules, text, &mut outcome),
            Value::Number(number) => self.number(rules, number, &mut outcome),
            Value::Array(items) => self.list(rules, items, old, &mut outcome),
            _ => {}
        }
        self.one_of_allowed(rules, value, &mut outcome);
        if let Value::Object(fields) = value {
            self.fields(rules, fields, old, &mut outcome);
        }
        outcome.matches += 3;
        outcome
    }

    fn type_of(&mut self, rules: &Rules, value: &Value, outcome: &mut SchemaResult) {
        let has = |name: &str| rules.types.contains(&name);
        let (name, format) = kind(value);
        let wanted_format = rules.checked_format();
        if value.is_null() {
            if !rules.types.is_empty() && !rules.is_nullable {
                self.wrong_type(outcome, &rules.types.join(","), "null");
            }
            return;
        }
        let is_whole = value.as_f64().is_some_and(numbers::is_json_integer);
        let fits =
            has(name) || (name == "number" && is_whole && has("integer")) || (name == "integer" && has("number"));
        let is_listed = value.is_string() || value.is_array();
        if !wanted_format.is_empty() && !is_listed && !fits && format != wanted_format {
            self.wrong_type(outcome, wanted_format, format);
        } else if !wanted_format.is_empty() && is_listed && !has("number") && !has("integer") {
            // The format check reports the error.
        } else if !fits {
            self.wrong_type(outcome, &rules.types.join(","), name);
        } else {
            outcome.matches += 1;
        }
    }

    fn one_of_allowed(&mut self, rules: &Rules, value: &Value, outcome: &mut SchemaResult) {
        // As in upstream, no entry matches null, not even null.
        let is_same = |allowed: &Value| match (value, allowed) {
            (Value::Number(value), Value::Number(allowed)) => numbers::matches_enum(value, allowed),
            _ => !value.is_null() && value == allowed,
        };
        self.steps += rules.allowed.len() / 8;
        if rules.allowed.is_empty() || rules.allowed.iter().any(is_same) {
            return;
        }
        let allowed =
            rules.allowed.iter().map(|value| quote(&value.as_str().map_or_else(|| go_json(value), str::to_owned)));
        let allowed: Vec<String> = allowed.collect();
        let what = format!("supported values: {}", allowed.join(", "));
        let rendered = value.as_str().map_or_else(|| go_json(value), quote);
        self.steps += allowed.len();
        self.record(outcome, "FieldValueNotSupported", format!("Unsupported value: {rendered}: {what}"), &what);
    }

    fn text(&mut self, rules: &Rules, text: &str, outcome: &mut SchemaResult) {
        self.steps += text.len() / BYTES_PER_STEP;
        let length = || text.chars().count() as u64;
        if let Some(max) = rules.max_length.filter(|max| text.len() as u64 > *max && length() > *max) {
            let bytes = if max == 1 { "byte" } else { "bytes" };
            let message = format!("Too long: may not be more than {max} {bytes}");
            self.record(outcome, "FieldValueTooLong", message.clone(), &message);
        } else if let Some(min) = rules.min_length.filter(|min| length() < *min) {
            self.invalid(outcome, &quote(text), &format!("should be at least {min} chars long"));
        } else if let Some(pattern) = &rules.pattern {
            match crate::pattern::Pattern::get(pattern) {
                Ok(regex) if regex.is_match(text) => {}
                Ok(_) => self.invalid(outcome, &quote(text), &format!("should match '{pattern}'")),
                Err(error) => {
                    let detail = format!("should match '{pattern}, but pattern is invalid: {error}'");
                    self.invalid(outcome, &quote(text), &detail);
                }
            }
        }
        if rules.text_format.is_some_and(|format| !format.fits(text)) {
            self.wrong_type(outcome, &rules.format, text);
        }
    }

    fn number(&mut self, rules: &Rules, number: &Number, outcome: &mut SchemaResult) {
        for violation in rules.number_violations(number) {
            match violation {
                Violation::Range(what) => self.record_at_root(outcome, format!("{what} in {}", self.path)),
                Violation::Value(what) => self.invalid(outcome, &numbers::rendered(number), &what),
            }
        }
        outcome.matches += 2;
    }

    fn list(&mut self, rules: &Rules, items: &[Value], old: Option<&Value>, outcome: &mut SchemaResult) {
        if let Some(item_rules) = &rules.items {
            let length = self.path.len();
            let old = rules.old_items(old);
            for (at, item) in items.iter().enumerate() {
                if outcome.is_full() || self.is_spent() {
                    break;
                }
                let _ = write!(self.path, "[{at}]");
                outcome.merge(self.ratcheted(item_rules, item, old.get(item)));
                self.path.truncate(length);
            }
        }
        let count = items.len() as u64;
        if let Some(min) = rules.min_items.filter(|min| count < *min) {
            self.invalid(outcome, &count.to_string(), &format!("should have at least {min} items"));
        }
        if let Some(max) = rules.max_items.filter(|max| count > *max) {
            self.too_many(outcome, count, max);
        }
        if rules.has_unique_items && items.iter().collect::<HashSet<_>>().len() < items.len() {
            self.invalid(outcome, "\"\"", "shouldn't contain duplicates");
        }
        outcome.matches += 2;
    }

    fn fields(&mut self, rules: &Rules, fields: &Map<String, Value>, old: Option<&Value>, outcome: &mut SchemaResult) {
        let count = fields.len() as u64;
        let length = self.path.len();
        if let Some(min) = rules.min_properties.filter(|min| count < *min) {
            self.invalid(outcome, &count.to_string(), &format!("should have at least {min} properties"));
        }
        if let Some(max) = rules.max_properties.filter(|max| count > *max) {
            self.too_many(outcome, count, max);
        }
        self.steps += fields.len() / 2 + rules.required.len() / 2;
        for (name, value) in fields {
            if outcome.is_full() || self.is_spent() {
                break;
            }
            let (field_rules, dot) = match (rules.properties.get(name), rules.values()) {
                (Some(rules), _) => (rules, if length == 0 { "" } else { "." }),
                (None, Some(rules)) => (rules, "."),
                (None, None) if rules.is_closed() => {
                    let what = format!("{}.{name} in body is a forbidden property", self.path);
                    self.record(outcome, "FieldValueInvalid", format!("Invalid value: {}: {what}", quote(name)), &what);
                    continue;
                }
                (None, None) => continue,
            };
            // The API server sets `kind` and `apiVersion` itself, so they are not ratcheted.
            let is_type_meta = length == 0 && (name == "kind" || name == "apiVersion");
            let old = old.filter(|_| !is_type_meta).and_then(|old| old.get(name));
            self.path.extend([dot, name]);
            outcome.merge(self.ratcheted(field_rules, value, old));
            self.path.truncate(length);
        }
        for name in rules.required.iter().filter(|name| !fields.contains_key(*name)) {
            if !outcome.is_full() {
                self.path.extend([".", name]);
                self.record(outcome, "FieldValueRequired", "Required value".to_owned(), "is required");
                self.path.truncate(length);
            }
        }
        outcome.matches += 1;
    }

    /// Validates the junctors. Upstream does not ratchet inside them.
    fn alternatives(&mut self, rules: &Rules, value: &Value) -> SchemaResult {
        let mut outcome = SchemaResult::default();
        if !rules.any_of.is_empty() {
            let mut best = None;
            let mut fits = false;
            for result in rules.any_of.iter().map(|rules| self.value(rules, value, None)) {
                if result.errors.is_empty() {
                    (best, fits) = (Some(result), true);
                    break;
                }
                keep_better(&mut best, result);
            }
            if !fits {
                self.junctor_failed(&mut outcome, "must validate at least one schema (anyOf)");
            }
            best.into_iter().for_each(|best| outcome.merge(best));
        }
        if !rules.one_of.is_empty() {
            let mut best = None;
            let mut first = None;
            let mut fitting = 0;
            for result in rules.one_of.iter().map(|rules| self.value(rules, value, None)) {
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
                self.junctor_failed(&mut outcome, &format!("must validate one and only one schema (oneOf). {found}"));
                best.into_iter().for_each(|best| outcome.merge(best));
            }
        }
        if !rules.all_of.is_empty() {
            let mut fitting = 0;
            for result in rules.all_of.iter().map(|rules| self.value(rules, value, None)) {
                fitting += usize::from(result.errors.is_empty());
                outcome.merge(result);
            }
            if fitting != rules.all_of.len() {
                let none = if fitting == 0 { ". None validated" } else { "" };
                self.junctor_failed(&mut outcome, &format!("must validate all the schemas (allOf){none}"));
            }
        }
        if rules.not.as_ref().is_some_and(|not| self.value(not, value, None).errors.is_empty()) {
            self.junctor_failed(&mut outcome, "must not validate the schema (not)");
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
