//! Merges tolerations from several sources.

use std::collections::{HashMap, HashSet, VecDeque};

use schema::Toleration;
use serde_json::Value;

/// Drops each toleration that another one covers.
pub fn merge(all: &[Value]) -> Vec<Value> {
    let mut seen = HashSet::new();
    let all: Vec<&Value> = all.iter().filter(|toleration| seen.insert(*toleration)).collect();
    let parsed: Vec<Toleration> = all.iter().map(|toleration| Toleration::from_object(toleration)).collect();
    let mut later: HashMap<Scope<'_>, VecDeque<&Toleration>> = HashMap::new();
    parsed.iter().for_each(|toleration| later.entry(scope(toleration)).or_default().push_back(toleration));
    let mut kept: HashMap<Scope<'_>, VecDeque<&Toleration>> = HashMap::new();
    let mut merged = Vec::new();
    for (value, toleration) in all.into_iter().zip(&parsed) {
        later.get_mut(&scope(toleration)).and_then(VecDeque::pop_front);
        let wider = wider_scopes(toleration);
        let is_covered = [&kept, &later]
            .into_iter()
            .any(|of| wider.iter().filter_map(|scope| of.get(scope)).flatten().any(|other| covers(other, toleration)));
        if !is_covered {
            kept.entry(scope(toleration)).or_default().push_back(toleration);
            merged.push(value.clone());
        }
    }
    merged
}

/// The key, the value unless any will do, and the effect.
type Scope<'a> = (&'a str, Option<&'a str>, &'a str);

fn scope(toleration: &Toleration) -> Scope<'_> {
    (&toleration.key, (toleration.operator != "Exists").then_some(&toleration.value), &toleration.effect)
}

/// The scopes of the tolerations that may cover this one.
fn wider_scopes(toleration: &Toleration) -> Vec<Scope<'_>> {
    let (key, value, effect) = scope(toleration);
    [(key, value), (key, None), ("", None)]
        .into_iter()
        .flat_map(|(key, value)| [(key, value, effect), (key, value, "")])
        .collect()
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
