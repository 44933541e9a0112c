//! Whole numbers that were written as floats. Go writes the float 3.0 as `3`, and typed clients rely on that.

use serde_json::Value;

use crate::codec::double;

/// Replaces each whole float with the integer that upstream would store for it.
pub fn normalize_numbers(value: &mut Value) {
    match value {
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().and_then(double) {
                *number = whole;
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize_numbers),
        Value::Object(fields) => fields.values_mut().for_each(normalize_numbers),
        _ => {}
    }
}

/// Whether stored JSON may hold a number such as `3.0`, as earlier releases wrote it. Strings can give false positives.
pub fn may_have_whole_floats(json: &[u8]) -> bool {
    memchr::memmem::find_iter(json, b".0").any(|at| matches!(json.get(at + 2), Some(b',' | b']' | b'}')))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whole_floats_become_integers_and_other_numbers_stay() {
        let mut value = json!({"a": [3.0, -0.0, 1e18, 0.1, 1e300, i64::MAX, u64::MAX]});
        assert!(may_have_whole_floats(value.to_string().as_bytes()));
        normalize_numbers(&mut value);
        assert_eq!(value, json!({"a": [3, 0, 1_000_000_000_000_000_000_i64, 0.1, 1e300, i64::MAX, u64::MAX]}));
        assert!(!may_have_whole_floats(br#"{"image":"a:1.0","ratio":1.05}"#));
    }
}
