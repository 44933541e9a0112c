//! Type-checks the device selectors of dynamic resource allocation and limits their estimated cost.

use std::sync::LazyLock;

use schema::Cause;
use schema::go_format::quote;
use schema::structural::Rules;
use serde_json::{Value, json};

use crate::estimate;
use crate::program::Program;
use crate::types::Type;

const BYTES_MAX: usize = 10 << 10;
const COST_MAX: u64 = 1_000_000;

const FIELDS: [(&str, &str); 4] = [
    ("driver", "string"),
    ("allowMultipleAllocations", "bool"),
    ("attributes", "map<string,map<string,dyn>>"),
    ("capacity", "map<string,map<string,kubernetes.Quantity>>"),
];

/// The maximum sizes of a device's fields, for cost estimation.
static SIZES: LazyLock<Rules> = LazyLock::new(|| {
    let text = |bytes: u64| json!({"type": "string", "format": "byte", "maxLength": bytes});
    let map = |of: Value| json!({"type": "object", "maxProperties": 32, "additionalProperties": of});
    let fields = json!({"driver": text(63), "attributes": map(map(text(64))), "capacity": map(map(text(8)))});
    Rules::new(&json!({"type": "object", "properties": fields}))
});

/// The validation error of a selector, if any. `field` is the field path of the expression.
pub fn validate_device_selector(expression: &str, field: String) -> Option<Cause> {
    let invalid = |reason: String| ("FieldValueInvalid", format!("Invalid value: {}: {reason}", quote(expression)));
    let (reason, message) = if expression.len() > BYTES_MAX {
        ("FieldValueTooLong", format!("Too long: may not be more than {BYTES_MAX} bytes"))
    } else {
        match Program::compile_typed(
            expression,
            &[("device", Type::plain("kubernetes.DRADevice", &FIELDS)), ("cel", Type::Dyn)],
        ) {
            Err(reason) => invalid(format!("compilation failed: {reason}")),
            Ok(program) => match program
                .result_type
                .as_ref()
                .filter(|result_type| !["bool", "dyn"].contains(&&*result_type.name()))
            {
                Some(result_type) => {
                    invalid(format!("must evaluate to bool or the unknown type, not {}", result_type.name()))
                }
                None if estimate::cost_with(&program, "device", &SIZES) <= COST_MAX => return None,
                None => ("FieldValueForbidden", "Forbidden: too complex, exceeds cost limit".to_owned()),
            },
        }
    };
    Some(Cause { reason, field, message })
}
