//! Merges tolerations from several sources.

use schema::Toleration;
use serde_json::Value;

/// Drops each toleration that another one covers.
pub fn merge(all: &[Value]) -> Vec<Value> {
    let covers =
        |wide: &Value, narrow: &Value| covers(&Toleration::from_object(wide), &Toleration::from_object(narrow));
    let mut merged: Vec<Value> = Vec::new();
    for (at, toleration) in all.iter().enumerate() {
        let is_covered = merged.iter().any(|other| covers(other, toleration))
            || all[at + 1..].iter().any(|other| other != toleration && covers(other, toleration));
        if !is_covered {
            merged.push(toleration.clone());
        }
    }
    merged
}

/// Whether `wide` tolerates everything that `narrow` does.
pub fn covers(wide: &Toleration, narrow: &Toleration) -> bool {
    if wide == narrow {
        return true;
    }
    let has_key = wide.key == narrow.key || wide.key.is_empty() && wide.operator == "Exists";
    let has_effect = wide.effect == narrow.effect || wide.effect.is_empty();
    let is_long = wide.effect != "NoExecute"
        || wide.seconds.is_none_or(|longest| narrow.seconds.is_some_and(|seconds| seconds <= longest));
    let has_value = match wide.operator.as_str() {
        "" | "Equal" => narrow.operator == "Equal" && narrow.value == wide.value,
        operator => operator == "Exists",
    };
    has_key && has_effect && is_long && has_value
}
