//! Whether the rules of a definition's schema can ever hold, and at what cost. `self` has the type that the schema gives it.

use schema::validate::{Cause, Rule, Rules, go_json, quote};

use crate::program::Program;
use crate::types::Type;
use crate::{CustomRules, estimate};

/// Of the estimates: for one rule at all the values that it is about, and for all rules.
const RULE_COST_MAX: u64 = 10_000_000;
const SCHEMA_COST_MAX: u64 = 100_000_000;

#[derive(Default)]
struct Found {
    faults: Vec<Cause>,
    /// Of each expression, with its place.
    costs: Vec<(u64, String)>,
}

/// What the lists and maps around a value mean for its rules.
#[derive(Clone, Copy)]
struct Around<'a> {
    is_root: bool,
    /// A list whose items cannot be told from older ones.
    unkeyed: Option<&'a str>,
    /// How many such values an object may have, if that is limited.
    count: Option<u64>,
}

/// `place`: where the schema stands in its definition.
pub fn rule_faults(schema: &Rules, place: &str) -> Vec<Cause> {
    let mut found = Found::default();
    visit(schema, place, Around { is_root: true, unkeyed: None, count: Some(1) }, &mut found);
    let Found { mut faults, mut costs } = found;
    let total = costs.iter().fold(0, |total, (cost, _)| cost.saturating_add(total));
    if total > SCHEMA_COST_MAX {
        costs.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        faults.extend(
            costs
                .iter()
                .take(4)
                .filter(|(cost, _)| *cost >= SCHEMA_COST_MAX / 100)
                .map(|(_, field)| forbidden(field, why)),
        );
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        faults.push(too_costly(place, what, total, SCHEMA_COST_MAX));
    }
    faults
}

fn forbidden(field: &str, why: &str) -> Cause {
    Cause { reason: "FieldValueForbidden", field: field.to_owned(), message: format!("Forbidden: {why}") }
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

/// Returns the type of the schema's values.
fn visit(schema: &Rules, place: &str, around: Around<'_>, found: &mut Found) -> Type {
    let Around { is_root, unkeyed, count } = around;
    let entries = match (&schema.items, &schema.additional) {
        (Some(_), _) => schema.max_items,
        (_, Some(_)) => schema.max_properties,
        _ => Some(1),
    };
    let inner = count.zip(entries).map(|(count, entries)| count.saturating_mul(entries));
    let mut below = |schema: &Rules, step: &str, unkeyed| {
        visit(schema, &format!("{place}.{step}"), Around { is_root: false, unkeyed, count: inner }, found)
    };
    let own = match (schema.types.as_slice(), &schema.items, &schema.additional) {
        (["array"], Some(items), _) => {
            let unkeyed = unkeyed.or((schema.list_type != "map").then_some(place));
            Type::with("list", vec![below(items, "items", unkeyed)])
        }
        (["object"], _, Some(values)) => {
            Type::with("map", vec![Type::named("string"), below(values, "additionalProperties", unkeyed)])
        }
        (["object"], ..) => {
            let fields = schema.properties.iter();
            let mut fields: Vec<_> = fields
                .map(|(name, field)| (name.clone(), below(field, &format!("properties[{name}]"), unkeyed)))
                .collect();
            if (is_root || schema.is_embedded) && !describes_its_name(schema) {
                let metadata = Type::plain("selfType.metadata", &[("name", "string"), ("generateName", "string")]);
                fields.extend(["apiVersion", "kind"].map(|name| (name.to_owned(), Type::named("string"))));
                fields.push(("metadata".to_owned(), metadata));
            }
            if fields.is_empty() { Type::Dyn } else { Type::object("selfType", fields) }
        }
        (["string"], ..) => Type::named(match schema.format.as_str() {
            "date" | "date-time" => "timestamp",
            "duration" => "duration",
            "byte" => "bytes",
            _ => "string",
        }),
        (["integer"], ..) => Type::named("int"),
        (["number"], ..) => Type::named("double"),
        (["boolean"], ..) => Type::named("bool"),
        _ => Type::Dyn,
    };
    for (at, rule) in schema.expressions.iter().enumerate() {
        let field = |name: &str| format!("{place}.x-kubernetes-validations[{at}].{name}");
        match compile(rule, &own, unkeyed) {
            Ok((program, message)) => {
                let count = count.unwrap_or_else(|| estimate::most_in_request(schema));
                let message = message.map(|message| ("messageExpression", estimate::cost(&message, schema)));
                for (name, cost) in
                    [("rule", estimate::cost(&program, schema).saturating_mul(count))].into_iter().chain(message)
                {
                    if cost > RULE_COST_MAX {
                        found.faults.push(too_costly(
                            &field(name),
                            &format!("estimated {name} cost"),
                            cost,
                            RULE_COST_MAX,
                        ));
                    }
                    found.costs.push((cost, field(name)));
                }
            }
            Err((name, value, why)) => found.faults.push(Cause {
                reason: "FieldValueInvalid",
                field: field(name),
                message: format!("Invalid value: {value}: {why}"),
            }),
        }
    }
    if found.faults.is_empty() {
        found.faults = default_faults(schema, place);
    }
    own
}

/// Whether the schema of a resource has all that rules see of every resource. If not, they see only that of its metadata.
fn describes_its_name(schema: &Rules) -> bool {
    let has = |of: &Rules, names: [&str; 2]| names.iter().all(|name| of.properties.contains_key(*name));
    has(schema, ["apiVersion", "kind"])
        && schema.properties.get("metadata").is_some_and(|it| has(it, ["name", "generateName"]))
}

/// A default must pass the rules of its field.
fn default_faults(schema: &Rules, place: &str) -> Vec<Cause> {
    let Some(default) = &schema.default else { return Vec::new() };
    let mut faults =
        CustomRules::new(schema).map(|rules| rules.judge(schema, default, None).faults).unwrap_or_default();
    for fault in &mut faults {
        fault.field = match fault.field.as_str() {
            "<nil>" => format!("{place}.default"),
            entry if entry.starts_with('[') => format!("{place}.default{entry}"),
            field => format!("{place}.default.{field}"),
        };
    }
    faults
}

/// The field of a rule, the value that is shown, and what is wrong.
type Fault = (&'static str, String, String);

/// The rule, and the expression of its message.
fn compile(rule: &Rule, own: &Type, unkeyed: Option<&str>) -> Result<(Program, Option<Program>), Fault> {
    let old = if rule.optional_old_self { Type::with("optional_type", vec![own.clone()]) } else { own.clone() };
    let variables = [("self", own.clone()), ("oldSelf", old)];
    let compiled = |source: &str, gives: &'static str| {
        let program = Program::typed(source, &variables)?;
        let fits = program.gives.as_ref().is_none_or(|found| found.has_dyn() || *found == Type::named(gives));
        Ok::<_, String>(fits.then_some(program))
    };
    let program = match compiled(&rule.rule, "bool") {
        Ok(Some(program)) => program,
        Ok(None) => return Err(("rule", shown(rule), "cel expression must evaluate to a bool".to_owned())),
        Err(why) => return Err(("rule", shown(rule), format!("compilation failed: {why}"))),
    };
    if let Some(list) = unkeyed.filter(|_| program.uses("oldSelf")) {
        let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
        return Err(("rule", quote(&rule.rule), why));
    }
    if rule.optional_old_self && !program.uses("oldSelf") {
        return Err(("optionalOldSelf", "true".to_owned(), "may not be set if oldSelf is not used in rule".to_owned()));
    }
    if rule.message_expression.is_empty() {
        return Ok((program, None));
    }
    let why = match compiled(&rule.message_expression, "string") {
        Ok(Some(message)) => return Ok((program, Some(message))),
        Ok(None) => "messageExpression must evaluate to a string".to_owned(),
        Err(why) => format!("messageExpression compilation failed: {why}"),
    };
    Err(("messageExpression", shown(rule), why))
}

/// A rule as the server's own struct.
fn shown(rule: &Rule) -> String {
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
    fn rules_must_fit_their_schema() {
        for (rule, why) in [
            ("self.a__dash__b > 0 && self.at < timestamp('2030-01-01T00:00:00Z')", ""),
            ("self.a +", "Syntax error"),
            ("self.nope == 1", "undefined field 'nope'"),
            ("self.at + 1 > 0", "found no matching overload for '_+_'"),
            ("self.at", "cel expression must evaluate to a bool"),
            ("self == oldSelf", "uncorrelatable portion of the schema within list"),
        ] {
            let schema = json!({"type": "array", "maxItems": 10, "items": {
                "type": "object", "x-kubernetes-validations": [{"rule": rule}],
                "properties": {"a-b": {"type": "integer"}, "at": {"type": "string", "format": "date-time"}},
            }});
            match rule_faults(&Rules::new(&schema), "list").as_slice() {
                [] => assert_eq!(why, "", "{rule}"),
                [fault, ..] => {
                    assert_eq!(fault.field, "list.items.x-kubernetes-validations[0].rule");
                    assert!(!why.is_empty() && fault.message.contains(why), "{fault}");
                }
            }
        }
    }
}
