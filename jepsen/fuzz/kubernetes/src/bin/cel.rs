//! Rules of a custom resource: checked, estimated and evaluated.
#![no_main]

use schema::structural::Rules;
use serde_json::json;

libfuzzer_sys::fuzz_target!(|rule: &str| {
    let text = json!({"type": "string"});
    let schema = Rules::new(&json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}], "properties": {
        "n": {"type": "integer"}, "s": text, "l": {"type": "array", "items": text},
        "m": {"type": "object", "additionalProperties": text},
    }}));
    cel_rules::validate_rules(&schema, "");
    let object = json!({"n": i64::MIN, "s": "aé/1", "l": ["b", ""], "m": {"k": "1h"}});
    cel_rules::CustomRules::new(&schema).expect("it has a rule").validate(&schema, &object, Some(&object));
});
