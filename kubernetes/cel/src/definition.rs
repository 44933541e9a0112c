//! Whether the rules of a definition's schema can ever hold: `self` has the type that the schema gives it.

use schema::validate::{Cause, Rule, Rules, go_json, quote};

use crate::program::Program;
use crate::types::Type;

/// `place`: where the schema stands in its definition.
pub fn rule_faults(schema: &Rules, place: &str) -> Vec<Cause> {
    let mut faults = Vec::new();
    visit(schema, place, true, None, &mut faults);
    faults
}

/// Returns the type of the schema's values. `unkeyed`: a list around them whose items cannot be told from older ones.
fn visit(schema: &Rules, place: &str, is_root: bool, unkeyed: Option<&str>, faults: &mut Vec<Cause>) -> Type {
    let mut below =
        |schema: &Rules, step: &str, unkeyed| visit(schema, &format!("{place}.{step}"), false, unkeyed, faults);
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
            if is_root || schema.is_embedded {
                let always = [("apiVersion", "string"), ("kind", "string"), ("metadata", "dyn")];
                fields.extend(always.map(|(name, of)| (name.to_owned(), Type::read(of))));
            }
            if fields.is_empty() { Type::Dyn } else { Type::object("selfType", fields) }
        }
        (["string"], ..) => Type::named(match schema.format.as_str() {
            "date" | "datetime" => "timestamp",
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
        faults.extend(fault(rule, &own, unkeyed).map(|(field, value, why)| Cause {
            reason: "FieldValueInvalid",
            field: format!("{place}.x-kubernetes-validations[{at}].{field}"),
            message: format!("Invalid value: {value}: {why}"),
        }));
    }
    own
}

/// The field of the rule, the value that is shown, and what is wrong.
fn fault(rule: &Rule, own: &Type, unkeyed: Option<&str>) -> Option<(&'static str, String, String)> {
    let old = if rule.optional_old_self { Type::with("optional_type", vec![own.clone()]) } else { own.clone() };
    let variables = [("self", own.clone()), ("oldSelf", old)];
    let compiled = |source: &str, gives: &'static str| {
        let program = Program::typed(source, &variables)?;
        let fits = program.gives.as_ref().is_none_or(|found| found.has_dyn() || *found == Type::named(gives));
        Ok::<_, String>(fits.then_some(program))
    };
    let program = match compiled(&rule.rule, "bool") {
        Ok(Some(program)) => program,
        Ok(None) => return Some(("rule", shown(rule), "cel expression must evaluate to a bool".to_owned())),
        Err(why) => return Some(("rule", shown(rule), format!("compilation failed: {why}"))),
    };
    if let Some(list) = unkeyed.filter(|_| program.uses("oldSelf")) {
        let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
        return Some(("rule", quote(&rule.rule), why));
    }
    let why = match compiled(Some(&rule.message_expression).filter(|text| !text.is_empty())?, "string") {
        Ok(Some(_)) => return None,
        Ok(None) => "messageExpression must evaluate to a string".to_owned(),
        Err(why) => format!("messageExpression compilation failed: {why}"),
    };
    Some(("messageExpression", shown(rule), why))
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
            let schema = json!({"type": "array", "items": {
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
