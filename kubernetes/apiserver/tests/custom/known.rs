//! The differences from kube-apiserver that have a known reason. `docs/development/testing.md` lists them.

use schema::ObjectExt;
use serde_json::Value;

use super::recording::{APPLY, Answer, Difference, NO_RESPONSE, Step};

const OWNERSHIP: &str = "/metadata/managedFields";
const GENERATION: &str = "/metadata/generation";

/// A request and the two answers to it, which differ.
pub struct Mismatch<'a> {
    pub step: &'a Step,
    /// The object before the request.
    pub before: &'a Value,
    pub recorded: &'a Answer,
    pub found: &'a Answer,
    /// Empty unless both servers accepted the request.
    pub differences: &'a [Difference],
}

impl Mismatch<'_> {
    pub fn known_reason(&self) -> Option<&'static str> {
        if self.recorded.code == NO_RESPONSE && self.found.code == 422 {
            Some("upstream panics on a JSON patch that descends into a null")
        } else if self.refusal().contains("expected int, got float64") {
            Some("upstream's CEL fails on an integer that is written as 3.0")
        } else if self.is_about_status_metadata() {
            Some("before 1.36, a write to the status owns the metadata that it sends")
        } else if self.is_about_emptied_value() {
            Some("before 1.36, an apply turns a list or object that it empties into null")
        } else if self.is_about_large_integers() {
            Some("upstream rounds integers beyond 2^53 in managedFields, and beyond 2^63 in objects")
        } else {
            None
        }
    }

    /// Upstream's error message, or an empty string.
    fn refusal(&self) -> &str {
        self.recorded.body.text("")
    }

    fn differs_only_in(&self, parts: &[&str]) -> bool {
        let is_within = |difference: &Difference| parts.iter().any(|part| difference.pointer.starts_with(part));
        !self.differences.is_empty() && self.differences.iter().all(is_within)
    }

    fn is_about_status_metadata(&self) -> bool {
        let other_ownership = |answer: &Answer| {
            let mut managers = answer.body.map(OWNERSHIP).cloned().unwrap_or_default();
            managers.retain(|_, fields| {
                fields.as_object_mut().is_some_and(|fields| {
                    fields.remove("f:metadata");
                    !fields.is_empty()
                })
            });
            managers
        };
        let is_conflict = self.recorded.code == 409 && self.refusal().contains(" .metadata.");
        self.step.path.contains("/status?")
            && (is_conflict
                || self.differs_only_in(&[OWNERSHIP]) && other_ownership(self.recorded) == other_ownership(self.found))
    }

    fn is_about_emptied_value(&self) -> bool {
        let has_applied = self.before.map(OWNERSHIP).into_iter().flatten().any(|(key, _)| key.contains(" Apply "));
        if self.step.content_type != APPLY || !has_applied {
            return false;
        }
        // Upstream refuses a null that the request does not have.
        let mut errors = self.refusal().split(": Invalid value: \"null\"").collect::<Vec<_>>();
        errors.pop();
        let is_sent = |text: &&str| {
            let name = text.rsplit([' ', '.', '[']).next().unwrap_or_default();
            name.ends_with(']') || self.step.body.contains(&format!("\"{name}\":null"))
        };
        let sent: Value = serde_json::from_str(&self.step.body).expect("the generator writes JSON");
        // Upstream drops the null, or replaces it with a default.
        let is_emptied = |difference: &Difference| {
            let mut places = std::iter::successors(Some(difference.pointer.as_str()), |pointer| {
                pointer.rsplit_once('/').map(|(parent, _)| parent)
            });
            // Nested defaults may have filled the value again, but nothing that was stored may be missing.
            let is_new = self.before.pointer(&difference.pointer).is_none();
            let is_empty_in = |object: &Value, place: &str| object.pointer(place).is_some_and(is_empty);
            places.any(|place| is_empty_in(&self.found.body, place) || is_new && is_empty_in(&sent, place))
        };
        let mut content = self.differences.iter().filter(|difference| !difference.pointer.starts_with("/metadata/"));
        // A null in the request leaves a list or object as it is, and pruning then empties it.
        let is_sent_over_content = !errors.is_empty() && has_new_null(self.before, None, &sent);
        !errors.iter().all(is_sent)
            || is_sent_over_content
            || has_new_null(self.before, Some(&sent), &self.recorded.body)
            || content.next().is_some_and(is_emptied) && content.all(is_emptied)
    }

    fn is_about_large_integers(&self) -> bool {
        let has_large = |text: &str| text.split(|c: char| !c.is_ascii_digit()).any(|digits| digits.len() >= 16);
        let has_large_key = |difference: &Difference| {
            let values = difference.recorded.iter().chain(&difference.found).map(Value::to_string);
            values.chain([difference.pointer.clone()]).any(|text| has_large(&text))
        };
        let is_sent_back = |digits: &str| self.step.body.contains(digits) || self.before.to_string().contains(digits);
        // An item whose key was rounded has no owner, so upstream finds no conflict over it and does not remove it.
        let has_rounded_key = has_large(&self.before["metadata"]["managedFields"].to_string());
        has_rounded_key
            || self.differs_only_in(&[OWNERSHIP]) && self.differences.iter().any(has_large_key)
            || self.differs_only_in(&[GENERATION])
                && ["9223372036854776000", "18446744073709552000", "1.8446744073709552e"].into_iter().any(is_sent_back)
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(serde_json::Map::is_empty)
}

/// Whether `after` has a null that was not sent where `before` had a list or object.
fn has_new_null(before: &Value, sent: Option<&Value>, after: &Value) -> bool {
    match (before, after) {
        (Value::Object(_) | Value::Array(_), Value::Null) => sent != Some(&Value::Null),
        (Value::Object(before), Value::Object(after)) => after.iter().any(|(name, after)| {
            before.get(name).is_some_and(|before| has_new_null(before, sent.and_then(|sent| sent.get(name)), after))
        }),
        // Items may have moved, so each is compared with the old items of the same name.
        (Value::Array(before), Value::Array(after)) => after.iter().any(|after| {
            let is_same = |item: &&Value| item.get("name").is_some() && item.get("name") == after.get("name");
            let sent = sent.and_then(Value::as_array).and_then(|items| items.iter().find(is_same));
            before.iter().filter(is_same).any(|before| has_new_null(before, sent, after))
        }),
        _ => false,
    }
}
