//! Type-checks the rules in a CustomResourceDefinition and limits their estimated cost. The schema gives `self` its
//! type.

use schema::Cause;
use schema::go_format::{go_json, quote};
use schema::structural::{Rule, Rules};

use crate::budget::Budget;
use crate::custom::declarations;
use crate::error::{CompileError, ERRORS_MAX};
use crate::program::Program;
use crate::types::Type;
use crate::{CustomRules, estimate};

/// Limits on the estimated cost: of one rule multiplied by its cardinality, and of all rules of a schema.
const RULE_COST_MAX: u64 = 10_000_000;
const SCHEMA_COST_MAX: u64 = 100_000_000;
const NO_TYPE: &str = "Internal error: internal error: failed to construct type information for \
    x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";

#[derive(Default)]
struct Findings {
    errors: Vec<Cause>,
    /// The estimated cost and the field path of each expression.
    costs: Vec<(u64, String)>,
}

/// What a schema node inherits from the lists and maps that contain it.
#[derive(Clone, Copy)]
struct Context<'a> {
    is_root: bool,
    /// The path of an enclosing list whose items cannot be correlated with those of the old object.
    uncorrelatable: Option<&'a str>,
    /// The maximum cardinality of this node in an object, if it is bounded.
    count: Option<u64>,
}

/// The errors in the rules of `schema`. `place` is the field path of the schema in its CustomResourceDefinition.
pub fn validate_rules(schema: &Rules, place: &str) -> Vec<Cause> {
    let mut found = Findings::default();
    visit(schema, place, Context { is_root: true, uncorrelatable: None, count: Some(1) }, &mut found);
    let Findings { mut errors, mut costs } = found;
    if errors.is_empty() {
        errors = validate_defaults(schema, place, &Default::default());
    }
    let total = costs.iter().fold(0, |total, (cost, _)| cost.saturating_add(total));
    if total > SCHEMA_COST_MAX {
        costs.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        let reason = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        errors.extend(
            costs
                .iter()
                .take(4)
                .filter(|(cost, _)| *cost >= SCHEMA_COST_MAX / 100)
                .map(|(_, field)| forbidden(field, reason)),
        );
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.push(too_costly(place, what, total, SCHEMA_COST_MAX));
    }
    errors
}

fn forbidden(field: &str, reason: &str) -> Cause {
    Cause { reason: "FieldValueForbidden", field: field.to_owned(), message: format!("Forbidden: {reason}") }
}

fn too_costly(field: &str, what: &str, cost: u64, limit: u64) -> Cause {
    let factor = match cost as f64 / limit as f64 {
        factor @ ..1.5 => format!("{factor:.6}"),
        factor @ ..=100.0 => format!("{factor:.1}"),
        _ => "more than 100".to_owned(),
    };
    let advice = "try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and \
                  strings are declared";
    forbidden(field, &format!("{what} exceeds budget by factor of {factor}x ({advice})"))
}

/// Checks the rules of `schema` and its children.
fn visit(schema: &Rules, place: &str, context: Context<'_>, found: &mut Findings) {
    let Context { is_root, uncorrelatable, count } = context;
    let entries = match (&schema.items, schema.values()) {
        (Some(_), _) => schema.max_items,
        (_, Some(_)) => schema.max_properties,
        _ => Some(1),
    };
    let inner = count.zip(entries).map(|(count, entries)| count.saturating_mul(entries));
    let mut below = |schema: &Rules, step: &str, uncorrelatable| {
        visit(schema, &format!("{place}.{step}"), Context { is_root: false, uncorrelatable, count: inner }, found);
    };
    if let Some(items) = &schema.items {
        below(items, "items", uncorrelatable.or((schema.list_type != "map").then_some(place)));
    }
    if let Some(values) = schema.values() {
        below(values, "additionalProperties", uncorrelatable);
    }
    for (name, field) in &schema.properties {
        below(field, &format!("properties[{name}]"), uncorrelatable);
    }
    if schema.expressions.is_empty() {
        return;
    }
    let Some(own) = Type::of_schema(schema, is_root || schema.is_embedded) else {
        let field = format!("{place}.x-kubernetes-validations");
        found.errors.push(Cause { reason: "InternalError", field, message: NO_TYPE.to_owned() });
        return;
    };
    for (at, rule) in schema.expressions.iter().enumerate() {
        if found.errors.len() >= ERRORS_MAX {
            break;
        }
        let field = |name: &str| format!("{place}.x-kubernetes-validations[{at}].{name}");
        match compile(rule, &own, uncorrelatable) {
            Ok((program, message)) => {
                let count = count.unwrap_or_else(|| estimate::max_cardinality(schema));
                let message = message.map(|message| ("messageExpression", estimate::cost(&message, schema, is_root)));
                for (name, cost) in [("rule", estimate::cost(&program, schema, is_root).saturating_mul(count))]
                    .into_iter()
                    .chain(message)
                {
                    if cost > RULE_COST_MAX {
                        found.errors.push(too_costly(
                            &field(name),
                            &format!("estimated {name} cost"),
                            cost,
                            RULE_COST_MAX,
                        ));
                    }
                    found.costs.push((cost, field(name)));
                }
            }
            Err((name, value, reason)) => found.errors.push(Cause {
                reason: "FieldValueInvalid",
                field: field(name),
                message: format!("Invalid value: {value}: {reason}"),
            }),
        }
    }
}

/// Returns the errors of the first default that violates the rules of its field. Like upstream, it skips a map's values.
fn validate_defaults(schema: &Rules, place: &str, budgets: &[Budget; 2]) -> Vec<Cause> {
    let items = schema.items.iter().map(|items| (format!("{place}.items"), &**items));
    let properties = schema.properties.iter().map(|(name, field)| (format!("{place}.properties[{name}]"), field));
    let below = items.chain(properties).map(|(place, schema)| validate_defaults(schema, &place, budgets));
    let mut all = std::iter::once(validate_default(schema, place, budgets)).chain(below);
    all.find(|errors| !errors.is_empty()).unwrap_or_default()
}

/// Validates a default as a new value and as an unchanged one, each with its own budget.
fn validate_default(schema: &Rules, place: &str, [as_new, as_unchanged]: &[Budget; 2]) -> Vec<Cause> {
    let Some(default) = &schema.default else { return Vec::new() };
    let Some(rules) = CustomRules::new(schema) else { return Vec::new() };
    let mut errors = rules.validate_within(schema, default, None, as_new).faults;
    if errors.is_empty() {
        errors = rules.validate_within(schema, default, Some(default), as_unchanged).faults;
    }
    for error in &mut errors {
        error.field = match error.field.as_str() {
            "<nil>" => format!("{place}.default"),
            entry if entry.starts_with('[') => format!("{place}.default{entry}"),
            field => format!("{place}.default.{field}"),
        };
    }
    errors
}

/// The invalid field of a rule, the value to show, and the error detail.
type RuleError = (&'static str, String, String);

/// Compiles a rule and its `messageExpression`.
fn compile(rule: &Rule, own: &Type, uncorrelatable: Option<&str>) -> Result<(Program, Option<Program>), RuleError> {
    let variables = declarations(rule, own);
    let compiled = |source: &str, result_type: &'static str| {
        let program = Program::compile_typed(source, &variables)?;
        let fits = program.result_type.as_ref().is_none_or(|found| *found == Type::named(result_type));
        Ok::<_, CompileError>(fits.then_some(program))
    };
    let program = match compiled(&rule.rule, "bool") {
        Ok(Some(program)) => program,
        Ok(None) => return Err(("rule", format_rule(rule), "cel expression must evaluate to a bool".to_owned())),
        Err(reason @ CompileError::Constant(_)) => return Err(("rule", format_rule(rule), reason.to_string())),
        Err(reason) => return Err(("rule", format_rule(rule), format!("compilation failed: {reason}"))),
    };
    if let Some(list) = uncorrelatable.filter(|_| program.uses("oldSelf")) {
        let reason = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
        return Err(("rule", quote(&rule.rule), reason));
    }
    if rule.optional_old_self && !program.uses("oldSelf") {
        return Err(("optionalOldSelf", "true".to_owned(), "may not be set if oldSelf is not used in rule".to_owned()));
    }
    if rule.message_expression.is_empty() {
        return Ok((program, None));
    }
    let reason = match compiled(&rule.message_expression, "string") {
        Ok(Some(message)) => return Ok((program, Some(message))),
        Ok(None) => "messageExpression must evaluate to a string".to_owned(),
        Err(CompileError::Constant(reason)) => format!("messageExpression instantiation failed: {reason}"),
        Err(reason) => format!("messageExpression compilation failed: {reason}"),
    };
    Err(("messageExpression", format_rule(rule), reason))
}

/// Formats a rule as upstream's internal `ValidationRule` struct appears in error messages.
fn format_rule(rule: &Rule) -> String {
    let text = |text: &str| go_json(&text.into());
    let set = |text: String, is_set: bool| if is_set { text } else { "null".to_owned() };
    format!(
        "{{\"Rule\":{},\"Message\":{},\"MessageExpression\":{},\"Reason\":{},\"FieldPath\":{},\"OptionalOldSelf\":{}}}",
        text(&rule.rule),
        text(&rule.message),
        text(&rule.message_expression),
        set(text(&rule.reason), !rule.reason.is_empty()),
        text(&rule.field_path),
        set("true".to_owned(), rule.optional_old_self),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_must_satisfy_the_rules_except_in_the_values_of_a_map() {
        let one = |rule: &str| json!({"type": "integer", "default": 1, "x-kubernetes-validations": [{"rule": rule}]});
        let errors = |field: serde_json::Value| -> Vec<String> {
            let schema = Rules::new(&json!({"type": "object", "properties": {"a": field}}));
            validate_rules(&schema, "root").into_iter().map(|error| error.field).collect()
        };
        assert_eq!(errors(one("self > 1")), ["root.properties[a].default"]);
        assert_eq!(errors(one("self > oldSelf")), ["root.properties[a].default"]);
        assert_eq!(errors(json!({"type": "array", "items": one("self > 1")})), ["root.properties[a].items.default"]);
        assert_eq!(errors(one("self == oldSelf")), [""; 0]);
        assert_eq!(errors(json!({"type": "object", "additionalProperties": one("self > 1")})), [""; 0]);
    }

    #[test]
    fn all_defaults_share_a_budget() {
        let rules = [json!({"rule": "self.size() > 0"})];
        let field = json!({"type": "string", "default": "a", "x-kubernetes-validations": rules});
        let fields: serde_json::Map<_, _> = (0..10).map(|at| (at.to_string(), field.clone())).collect();
        let schema = Rules::new(&json!({"type": "object", "properties": fields}));
        let errors = |cost: u64| validate_defaults(&schema, "root", &[cost; 2].map(Budget::new));
        assert!(errors(100).is_empty());
        assert!(errors(10)[0].message.contains("out of cost budget"));
    }

    #[test]
    fn rules_are_type_checked_against_their_schema() {
        for (rule, reason) in [
            ("self.a__dash__b > 0 && self.at < timestamp('2030-01-01T00:00:00Z')", ""),
            ("self.a +", "Syntax error"),
            ("self.nope == 1", "undefined field 'nope'"),
            ("self.at + 1 > 0", "found no matching overload for '_+_'"),
            ("self.at", "cel expression must evaluate to a bool"),
            ("self.free", "undefined field 'free'"),
            ("self.either", "cel expression must evaluate to a bool"),
            ("self.one.a == 1", "undefined field 'a'"),
            ("self.one == self.other", "applied to '(selfType.one, selfType.other)'"),
            ("self == oldSelf", "uncorrelatable portion of the schema within list"),
        ] {
            let schema = json!({"type": "array", "maxItems": 10, "items": {
                "type": "object", "x-kubernetes-validations": [{"rule": rule}],
                "properties": {"a-b": {"type": "integer"}, "at": {"type": "string", "format": "date-time"},
                    "free": {"x-kubernetes-preserve-unknown-fields": true}, "either": {"x-kubernetes-int-or-string": true},
                    "one": {"type": "object"}, "other": {"type": "object"}},
            }});
            match validate_rules(&Rules::new(&schema), "list").as_slice() {
                [] => assert_eq!(reason, "", "{rule}"),
                [error, ..] => {
                    assert_eq!(error.field, "list.items.x-kubernetes-validations[0].rule");
                    assert!(!reason.is_empty() && error.message.contains(reason), "{error}");
                }
            }
        }
    }

    #[test]
    fn only_the_name_of_a_resource_is_estimated_as_short() {
        let rules = json!([{"rule": "self.metadata.name.contains(self.metadata.name)"}]);
        let is_accepted = |schema: &serde_json::Value| validate_rules(&Rules::new(schema), "root").is_empty();
        assert!(is_accepted(&json!({"type": "object", "x-kubernetes-validations": rules})));
        let metadata = json!({"type": "object", "properties": {"name": {"type": "string"}}});
        let named = json!({"type": "object", "properties": {"metadata": metadata}, "x-kubernetes-validations": rules});
        assert!(is_accepted(&named));
        assert!(!is_accepted(&json!({"type": "object", "properties": {"spec": named}})));
    }
}
