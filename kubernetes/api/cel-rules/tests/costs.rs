//! `costs.tsv` records the factor by which kube-apiserver 1.34.3 finds each rule over budget for a million items. `-`
//! means that the rule is accepted. The rules with `dyn` were recorded from 1.36.2.

use cel_rules::validate_rules;
use schema::structural::Rules;
use serde_json::json;

#[test]
fn cost_estimates_match_upstream() {
    let text = json!({"type": "string", "maxLength": 50});
    for (expected, rule) in include_str!("costs.tsv").lines().map(|line| line.split_once('\t').unwrap()) {
        let item = json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}], "properties": {
            "n": {"type": "integer"}, "s": text, "u": {"type": "string"},
            "l": {"type": "array", "maxItems": 5, "items": text},
            "m": {"type": "object", "maxProperties": 5, "additionalProperties": text},
        }});
        let faults = validate_rules(&Rules::new(&json!({"type": "array", "maxItems": 1_000_000, "items": item})), "");
        match faults.first() {
            Some(fault) => assert!(fault.message.contains(&format!("factor of {expected} (")), "{rule}: {fault}"),
            None => assert_eq!(expected, "-", "{rule}"),
        }
    }
}

#[test]
fn a_default_must_pass_the_rules_of_its_field() {
    for (default, fields) in [(0, vec!["n.default"]), (1, vec![])] {
        let schema = json!({"type": "integer", "default": default, "x-kubernetes-validations": [{"rule": "self > 0"}]});
        let faults = validate_rules(&Rules::new(&schema), "n");
        assert_eq!(faults.iter().map(|fault| fault.field.as_str()).collect::<Vec<_>>(), fields);
    }
}
