//! The numeric constraints of a schema. Like upstream, they compare an integer with the constraint's integer part, and
//! only a float with the exact constraint.
//!
//! Since 1.36, upstream also refuses every value of a field whose constraint does not fit its format. That is left out,
//! because many CRDs declare an `int32` with a maximum of 4294967295.

use std::cmp::Ordering;

use serde_json::Number;

use crate::structural::{Bound, Rules};

/// A violated constraint.
pub enum Violation {
    /// A number does not fit the field's type and format. Upstream reports this without a field path.
    Range(String),
    /// What the value should be: `should be a multiple of 2`.
    Value(String),
}

/// Formats a number like Go's `%v`.
pub fn rendered(number: &Number) -> String {
    number.as_i64().map_or_else(|| float(number).to_string(), |integer| integer.to_string())
}

fn float(number: &Number) -> f64 {
    number.as_f64().unwrap_or(0.0)
}

/// Whether a float counts as an integer: it is exact in a double, and whole apart from a rounding error.
pub fn is_json_integer(number: f64) -> bool {
    const EXACT_MAX: f64 = ((1_u64 << 53) - 1) as f64;
    let whole = number.round();
    number.abs() <= EXACT_MAX && (number == whole || (number - whole).abs() < 1e-9 * whole.abs())
}

/// Whether `value` matches the entry `allowed` of an enum. It is converted to the entry's type first.
pub fn matches_enum(value: &Number, allowed: &Number) -> bool {
    match (value.as_i64(), allowed.as_i64()) {
        (Some(value), Some(allowed)) => value == allowed,
        (None, Some(allowed)) => float(value).trunc() == allowed as f64,
        (_, None) => float(value) == float(allowed),
    }
}

impl Rules {
    pub(super) fn number_violations(&self, number: &Number) -> Vec<Violation> {
        let integer = number.as_i64();
        let mut found = Vec::from_iter(self.range_violation(integer, float(number)));
        if let Some(factor) = self.multiple_of {
            let shown = if integer.is_some() { factor.trunc() } else { factor };
            let is_multiple = match integer {
                _ if shown <= 0.0 => false,
                Some(integer) => integer % factor as i64 == 0,
                None if factor < 1.0 => is_json_integer(1.0 / factor * float(number)),
                None => is_json_integer(float(number) / factor),
            };
            if !is_multiple {
                found.push(Violation::Value(format!("should be a multiple of {factor}")));
            }
        }
        let bounds = [(self.minimum, Ordering::Less, "greater"), (self.maximum, Ordering::Greater, "less")];
        for (bound, beyond, relation) in bounds {
            let Some(Bound { value: limit, is_exclusive }) = bound else { continue };
            let (order, limit) = match integer {
                Some(integer) => (Some(i128::from(integer).cmp(&(limit as i128))), limit.trunc() + 0.0),
                None => (float(number).partial_cmp(&limit), limit),
            };
            if order == Some(beyond) || (is_exclusive && order == Some(Ordering::Equal)) {
                let or_equal = if is_exclusive { "" } else { " or equal to" };
                found.push(Violation::Value(format!("should be {relation} than{or_equal} {limit}")));
            }
        }
        found
    }

    fn range_violation(&self, integer: Option<i64>, float: f64) -> Option<Violation> {
        let integer = || integer.or_else(|| float.to_string().parse().ok());
        let (kind, fits) = match (self.types.as_slice(), self.format.as_str()) {
            (["integer"], "int32") => ("integer", integer().is_some_and(|integer| i32::try_from(integer).is_ok())),
            (["integer"], _) => ("integer", integer().is_some()),
            (["number"], "float") => ("number", (float as f32).is_finite()),
            _ => return None,
        };
        (!fits).then(|| match self.format.as_str() {
            "" => Violation::Range(format!("Checked value must be of type {kind} (default format)")),
            format => Violation::Range(format!("Checked value must be of type {kind} with format {format}")),
        })
    }
}
