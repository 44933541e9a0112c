//! Validates custom resources against the `x-kubernetes-validations` rules of their schema.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use schema::Cause;
use schema::go_format::quote;
use schema::structural::{Rule, Rules};
use serde_json::Value;

use crate::budget::Budget;
use crate::error::CompileError;
use crate::eval::Variables;
use crate::failure::Failure;
use crate::program::Program;
use crate::types::Type;
use crate::value::Val;

/// The compiled rules of a schema, in a tree that mirrors the schema.
#[derive(Debug, Default)]
pub struct CustomRules {
    own: Vec<Compiled>,
    properties: BTreeMap<String, CustomRules>,
    additional: Option<Box<CustomRules>>,
    items: Option<Box<CustomRules>>,
    all_of: Vec<CustomRules>,
}

#[derive(Debug)]
struct Compiled {
    rule: Rule,
    program: Result<Program, CompileError>,
    message: Option<Program>,
    is_transition: bool,
}

/// The result of validating an object.
#[derive(Debug, Default)]
pub struct ValidationResult {
    pub faults: Vec<Cause>,
    /// Ratcheted errors: the value violates a rule, but the update did not change it.
    pub warnings: Vec<String>,
}

const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
/// The size of an object's errors at which no further rules are run, and of its warnings at which further ones are
/// dropped.
const REPORT_BYTES_MAX: usize = 256 << 10;
const TOO_MANY_ERRORS: &str = "too many errors, no further validation rules will be run";

/// The variables of a rule on values of the type `own`.
pub fn declarations(rule: &Rule, own: &Type) -> [(&'static str, Type); 2] {
    let old = if rule.optional_old_self { Type::with("optional_type", vec![own.clone()]) } else { own.clone() };
    [("self", own.clone()), ("oldSelf", old)]
}

impl Compiled {
    fn new(rule: &Rule, own: &Type) -> Compiled {
        let variables = declarations(rule, own);
        let program = Program::compile_stored(&rule.rule, &variables);
        let message = Some(&rule.message_expression).filter(|text| !text.is_empty());
        Compiled {
            is_transition: program.as_ref().is_ok_and(|program| program.uses("oldSelf")),
            message: message.and_then(|text| Program::compile_stored(text, &variables).ok()),
            program,
            rule: rule.clone(),
        }
    }

    fn text(&self) -> &str {
        let Rule { message, rule, .. } = &self.rule;
        if message.is_empty() { rule.trim() } else { message.trim() }
    }
}

struct Scope<'a> {
    new: Val<'a>,
    /// `None` leaves `oldSelf` unbound.
    old: Option<Val<'a>>,
}

impl<'a> Variables<'a> for Scope<'a> {
    fn get(&self, name: &str) -> Option<Val<'a>> {
        match name {
            "self" => Some(self.new.clone()),
            "oldSelf" => self.old.clone(),
            _ => None,
        }
    }
}

struct Validator<'a> {
    budget: &'a Budget,
    result: ValidationResult,
    fault_bytes: usize,
    warning_bytes: usize,
}

/// A cost limit was exceeded, so no further rules are evaluated.
struct Stop;

impl CustomRules {
    /// Returns `None` if the schema has no rules.
    pub fn new(rules: &Rules) -> Option<CustomRules> {
        let inner = |rules: &Option<Box<Rules>>| rules.as_deref().and_then(CustomRules::new).map(Box::new);
        // Upstream never evaluates the rules in the fields of a value without a type.
        let has_type = !rules.types.is_empty() || !rules.keeps_unknown;
        let own = LazyCell::new(|| Type::of_schema(rules, rules.is_embedded).unwrap_or(Type::Dyn));
        let compiled = CustomRules {
            own: rules.expressions.iter().map(|rule| Compiled::new(rule, &own)).collect(),
            properties: rules
                .properties
                .iter()
                .filter(|_| has_type)
                .filter_map(|(name, rules)| Some((name.clone(), CustomRules::new(rules)?)))
                .collect(),
            additional: inner(&rules.additional),
            items: inner(&rules.items),
            all_of: rules.all_of.iter().filter_map(CustomRules::new).collect(),
        };
        let is_empty = compiled.own.is_empty()
            && compiled.properties.is_empty()
            && compiled.additional.is_none()
            && compiled.items.is_none()
            && compiled.all_of.is_empty();
        (!is_empty).then_some(compiled)
    }

    /// Validates `new`. `schema` must be the schema that these rules were compiled from.
    pub fn validate(&self, schema: &Rules, new: &Value, old: Option<&Value>) -> ValidationResult {
        self.validate_within(schema, new, old, &Budget::default())
    }

    pub(crate) fn validate_within(
        &self,
        schema: &Rules,
        new: &Value,
        old: Option<&Value>,
        budget: &Budget,
    ) -> ValidationResult {
        let mut validator = Validator { budget, result: ValidationResult::default(), fault_bytes: 0, warning_bytes: 0 };
        // The reason for an early stop is already recorded as an error.
        let _ = validator.value(self, schema, "", new, old, false);
        validator.result
    }
}

impl Validator<'_> {
    fn value(
        &mut self,
        rules: &CustomRules,
        schema: &Rules,
        path: &str,
        new: &Value,
        old: Option<&Value>,
        is_unchanged: bool,
    ) -> Result<(), Stop> {
        if new.is_null() {
            return Ok(());
        }
        let is_unchanged = old.map_or(is_unchanged, |old| old == new);
        // Transition rules treat an old null as no old value.
        let old = old.filter(|old| !old.is_null());
        self.own(rules, schema, path, new, old, is_unchanged)?;
        for part in &rules.all_of {
            self.value(part, schema, path, new, old, is_unchanged)?;
        }
        match new {
            Value::Object(fields) => {
                for (name, value) in fields {
                    let old = old.and_then(|old| old.get(name));
                    let (rules, schema, path) = match (rules.properties.get(name), schema.properties.get(name)) {
                        (Some(rules), Some(schema)) if path.is_empty() => (rules, schema, name.clone()),
                        (Some(rules), Some(schema)) => (rules, schema, format!("{path}.{name}")),
                        (None, None) => match (&rules.additional, &schema.additional) {
                            (Some(rules), Some(schema)) => (&**rules, &**schema, format!("{path}[{name}]")),
                            _ => continue,
                        },
                        _ => continue,
                    };
                    self.value(rules, schema, &path, value, old, is_unchanged)?;
                }
            }
            Value::Array(items) => {
                let (Some(rules), Some(inner)) = (&rules.items, &schema.items) else { return Ok(()) };
                let old_items = schema.old_items(old);
                for (at, item) in items.iter().enumerate() {
                    let old = old_items.get(item);
                    self.value(rules, inner, &format!("{path}[{at}]"), item, old, is_unchanged)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn own(
        &mut self,
        rules: &CustomRules,
        schema: &Rules,
        path: &str,
        new: &Value,
        old: Option<&Value>,
        is_unchanged: bool,
    ) -> Result<(), Stop> {
        // An int-or-string field has no single type.
        let kind = quote(if let [only] = schema.types[..] { only } else { "" });
        let field_path = if path.is_empty() { "<nil>" } else { path };
        let error = |detail: &str| invalid(field_path, Some(&kind), detail);
        for compiled in &rules.own {
            if self.fault_bytes > REPORT_BYTES_MAX {
                self.fail(error(TOO_MANY_ERRORS));
                return Err(Stop);
            }
            if self.budget.is_spent() {
                self.fail(error(OUT_OF_BUDGET));
                return Err(Stop);
            }
            let program = match &compiled.program {
                Ok(program) => program,
                Err(reason) => {
                    self.fail(error(&format!("rule compile error: compilation failed: {reason}")));
                    continue;
                }
            };
            let is_optional = compiled.rule.optional_old_self;
            if compiled.is_transition && old.is_none() && !is_optional {
                continue;
            }
            let before = old.map(|old| Val::of(old, Some(schema)));
            let before = if is_optional { Some(before.map_or(Val::Optional(None), Val::some)) } else { before };
            let scope = Scope { new: Val::of(new, Some(schema)), old: before };
            match program.eval(&scope, self.budget) {
                Ok(Val::Bool(true)) => continue,
                Ok(_) => {}
                Err(Failure::TooCostly) => {
                    let reason = if self.budget.is_spent() {
                        OUT_OF_BUDGET.to_owned()
                    } else {
                        let failure = Failure::TooCostly;
                        let text = compiled.text();
                        format!(
                            "'{failure}': no further validation rules will be run due to call cost exceeds limit for rule: {text}"
                        )
                    };
                    self.fail(error(&reason));
                    return Err(Stop);
                }
                Err(Failure::Error(failure)) if failure.starts_with("no such overload") => {
                    let text = compiled.text();
                    self.fail(error(&format!(
                        "'{failure}': call arguments did not match a supported operator, function or macro signature for rule: {text}"
                    )));
                    continue;
                }
                Err(failure) => {
                    self.fail(error(&format!("{failure} evaluating rule: {}", compiled.text())));
                    continue;
                }
            }
            let is_ratcheted = is_unchanged && !compiled.is_transition;
            if is_ratcheted && self.warning_bytes > REPORT_BYTES_MAX {
                continue;
            }
            let cause = violation(compiled, field_path, new, self.message(compiled, &scope));
            if is_ratcheted {
                self.warning_bytes += cause.field.len() + cause.message.len();
                self.result.warnings.push(cause.to_string());
            } else {
                self.fail(cause);
            }
        }
        Ok(())
    }

    fn fail(&mut self, cause: Cause) {
        self.fault_bytes += cause.field.len() + cause.message.len();
        self.result.faults.push(cause);
    }

    /// The result of `messageExpression`, if it is a single non-empty line within the size limit.
    fn message<'a>(&self, compiled: &'a Compiled, scope: &Scope<'a>) -> Option<String> {
        let value = compiled.message.as_ref()?.eval(scope, self.budget).ok()?;
        let text = value.as_text()?.trim();
        let is_valid = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
        is_valid.then(|| text.to_owned())
    }
}

fn invalid(field_path: &str, shown: Option<&str>, detail: &str) -> Cause {
    let value = shown.map(|shown| format!("{shown}: ")).unwrap_or_default();
    let message = format!("Invalid value: {value}{detail}");
    Cause { reason: "FieldValueInvalid", field: field_path.to_owned(), message }
}

fn violation(compiled: &Compiled, field_path: &str, value: &Value, message: Option<String>) -> Cause {
    let rule = &compiled.rule;
    let detail = message.unwrap_or_else(|| match rule.message.as_str() {
        "" => format!("failed rule: {}", compiled.text()),
        message => message.trim().to_owned(),
    });
    let inner = rule.field_path.trim_start_matches('.').replace("['", "[").replace("']", "]");
    let field_path = match (field_path, inner.as_str()) {
        (field_path, "") => field_path.to_owned(),
        ("<nil>", inner) => inner.to_owned(),
        (field_path, inner) if inner.starts_with('[') => format!("{field_path}{inner}"),
        (field_path, inner) => format!("{field_path}.{inner}"),
    };
    let shown = match value {
        Value::Object(_) | Value::Array(_) => None,
        Value::String(text) => Some(quote(text)),
        // Go prints a whole float without a fraction.
        value => Some(value.to_string().trim_end_matches(".0").to_owned()),
    };
    let (reason, message) = match rule.reason.as_str() {
        "FieldValueForbidden" => ("FieldValueForbidden", format!("Forbidden: {detail}")),
        "FieldValueRequired" => ("FieldValueRequired", format!("Required value: {detail}")),
        "FieldValueDuplicate" => {
            let shown = shown.map(|shown| format!(": {shown}")).unwrap_or_default();
            ("FieldValueDuplicate", format!("Duplicate value{shown}"))
        }
        _ => return invalid(&field_path, shown.as_deref(), &detail),
    };
    Cause { reason, field: field_path, message }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn validate(schema: &Value, new: &Value, old: Option<&Value>) -> Vec<String> {
        let schema = Rules::new(schema);
        let result = CustomRules::new(&schema).unwrap().validate(&schema, new, old);
        let warnings = result.warnings.into_iter().map(|text| format!("warning: {text}"));
        result.faults.iter().map(Cause::to_string).chain(warnings).collect()
    }

    fn schema() -> Value {
        json!({"type": "object", "properties": {"spec": {
            "type": "object",
            "properties": {
                "replicas": {"type": "integer", "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "is fixed"}]},
                "max": {"type": "integer"},
                "names": {"type": "array", "items": {"type": "string"}},
                "x-y": {"type": "string"},
            },
            "x-kubernetes-validations": [
                {"rule": "self.replicas <= self.max", "messageExpression": "'at most ' + string(self.max)", "fieldPath": ".replicas"},
                {"rule": "!has(self.names) || self.names.all(n, n.startsWith('a'))"},
                {"rule": "!has(self.x__dash__y) || self.x__dash__y.size() > 2", "reason": "FieldValueForbidden", "message": "too short"},
            ],
        }}})
    }

    #[test]
    fn a_whole_float_is_shown_without_a_fraction() {
        let number = json!({"type": "number", "x-kubernetes-validations": [{"rule": "self < 1.0", "message": "big"}]});
        let schema = json!({"type": "object", "properties": {"size": number}});
        for (size, shown) in [(20.0, "20"), (2.05, "2.05")] {
            assert_eq!(validate(&schema, &json!({"size": size}), None), [format!("size: Invalid value: {shown}: big")]);
        }
    }

    #[test]
    fn violations_are_reported_with_their_field_path() {
        let bad = json!({"spec": {"replicas": 3, "max": 2, "names": ["a", "b"], "x-y": "z"}});
        assert_eq!(
            validate(&schema(), &bad, None),
            [
                "spec.replicas: Invalid value: at most 2",
                "spec: Invalid value: failed rule: !has(self.names) || self.names.all(n, n.startsWith('a'))",
                "spec: Forbidden: too short",
            ]
        );
        assert!(validate(&schema(), &json!({"spec": {"replicas": 1, "max": 2}}), None).is_empty());
        assert_eq!(
            validate(&schema(), &json!({"spec": {"replicas": 1}}), None),
            ["spec: Invalid value: \"object\": no such key: max evaluating rule: self.replicas <= self.max"]
        );
    }

    #[test]
    fn the_fields_of_a_value_without_a_type_have_no_rules() {
        let field = json!({"type": "string", "x-kubernetes-validations": [{"rule": "false"}]});
        let mut schema = json!({"x-kubernetes-preserve-unknown-fields": true, "properties": {"a": field}});
        assert!(CustomRules::new(&Rules::new(&schema)).is_none());
        schema["type"] = "object".into();
        assert_eq!(validate(&schema, &json!({"a": ""}), None).len(), 1);
    }

    #[test]
    fn the_sum_of_an_empty_list_has_the_type_of_its_items() {
        let schema = json!({"type": "array", "items": {"type": "string", "format": "duration"},
            "x-kubernetes-validations": [{"rule": "self.sum() < duration('1h')"}]});
        assert_eq!(validate(&schema, &json!([]), None), [""; 0]);
    }

    #[test]
    fn a_null_field_is_absent() {
        let schema = |rule: &str, of_field: &str| {
            let text = json!({"type": "string", "nullable": true});
            json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}], "properties": {
                "a": {"type": "string", "nullable": true, "x-kubernetes-validations": [{"rule": of_field}]},
                "map": {"type": "object", "additionalProperties": text},
            }})
        };
        let null = json!({"a": null, "map": {"a": null}});
        for rule in ["!has(self.a)", "!self.?a.hasValue()", "self == oldSelf", "has(self.map.a) && self.map.a == null"]
        {
            assert_eq!(validate(&schema(rule, "true"), &null, Some(&null)), [""; 0], "{rule}");
        }
        assert_eq!(validate(&schema("true", "self == oldSelf"), &json!({"a": "x"}), Some(&null)), [""; 0]);
    }

    #[test]
    fn errors_and_warnings_are_limited() {
        let items = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "false"}]});
        let schema = json!({"type": "array", "items": items});
        let list = Value::from(vec![0; 20_000]);
        let errors = validate(&schema, &list, None);
        assert!(errors.len() < 10_000 && errors.last().unwrap().ends_with(TOO_MANY_ERRORS));
        let warnings = validate(&schema, &list, Some(&list));
        assert!(warnings.len() < 10_000 && warnings.iter().all(|text| text.starts_with("warning")));
    }

    #[test]
    fn a_set_does_not_equal_a_list_that_repeats_one_of_its_items() {
        for rule in ["self != [1, 1]", "[1, 1] != self", "self == [2, 1]", "self + [3, 3] == [1, 2, 3]"] {
            let schema = json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"},
                "x-kubernetes-validations": [{"rule": rule}]});
            assert_eq!(validate(&schema, &json!([1, 2]), None), [""; 0], "{rule}");
        }
    }

    #[test]
    fn long_lists_of_type_map_are_compared_in_any_order() {
        let schema = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"],
            "x-kubernetes-validations": [{"rule": "self == oldSelf && size(self + oldSelf) == size(self)"}],
            "items": {"type": "object", "x-kubernetes-validations": [{"rule": "self.n == oldSelf.n"}]}});
        let items = || (0..10_000).map(|n| json!({"n": n}));
        assert_eq!(validate(&schema, &items().collect(), Some(&items().rev().collect())), [""; 0]);
    }

    #[test]
    fn transition_rules_see_the_old_value_and_unchanged_violations_only_warn() {
        let old = json!({"spec": {"replicas": 1, "max": 2}});
        let new = json!({"spec": {"replicas": 2, "max": 2}});
        assert_eq!(validate(&schema(), &new, Some(&old)), ["spec.replicas: Invalid value: 2: is fixed"]);
        let violation = json!({"spec": {"replicas": 3, "max": 2}});
        assert_eq!(
            validate(&schema(), &violation, Some(&violation)),
            ["warning: spec.replicas: Invalid value: at most 2"]
        );
    }
}
