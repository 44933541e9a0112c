//! The differences from kube-apiserver that have a known reason.
//!
//! A reason must account for everything that differs, or a fault could hide behind it.

use schema::ObjectExt;
use serde_json::Value;

use super::recording::{APPLY, Answer, Difference, MESSAGE_CHARS_MAX, NO_RESPONSE, Step};

const OWNERSHIP: &str = "/metadata/managedFields";
const GENERATION: &str = "/metadata/generation";
const JSON_PATCH: &str = "application/json-patch+json";
const EMPTIED: &str = "before 1.36, an apply turns a list or object that it empties into null";

/// The differences that no simple rule tells from a fault, as `seed/step`. Each was traced in the source of 1.36.
const TRACED: [(&str, &str); 5] = [
    (EMPTIED, "170/6 205/145 297/25 299/152 461/26 476/108 508/148 608/59 680/3 680/85 694/147 708/38"),
    (EMPTIED, "708/99 737/88 745/7 758/35 762/76 812/58"),
    ("upstream cannot track duplicate items for a manager in another version", "218/43 527/126 642/68"),
    ("before 1.36, a write to the status takes the spec that it sends from a manager in another version", "9/28"),
    ("upstream writes -0.0 as -0 in managedFields", "266/146 553/82 762/150"),
];

pub fn traced_reason(seed: u64, step: usize) -> Option<&'static str> {
    let place = format!("{seed}/{step}");
    TRACED.into_iter().find(|(_, places)| places.split(' ').any(|known| known == place)).map(|(reason, _)| reason)
}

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
        let recorded = self.recorded;
        let found = self.found;
        if recorded.code == NO_RESPONSE && [200, 422].contains(&found.code) && self.step.content_type == JSON_PATCH {
            Some("upstream panics on a JSON patch that meets a null")
        } else if found.code < 300
            && fails_only_with(recorded, &["invalid data"])
            && self.refusal().contains("got float64")
        {
            Some("upstream's CEL fails on an integer that is written as 3.0")
        } else if fails_only_with(found, &["with format int32", "with format float"]) && exceeds_int32(&recorded.body) {
            Some("before 1.36, a number may exceed its format")
        } else if self.is_about_status_metadata() {
            Some("before 1.36, a write to the status owns the metadata that it sends")
        } else if self.is_about_two_versions() {
            Some("upstream's apply drops an owned field if the owner of its list item uses another version")
        } else if self.is_about_emptied_value() {
            Some(EMPTIED)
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

    /// The managers before the request, as `manager operation apiVersion subresource`.
    fn managers(&self) -> impl Iterator<Item = &String> {
        self.before.map(OWNERSHIP).into_iter().flat_map(|managers| managers.keys())
    }

    /// Whether the request is an apply by a manager that has applied before. Only such a request removes fields.
    fn may_prune(&self) -> bool {
        let is_own = |manager: &str| self.step.path.contains(&format!("fieldManager={manager}"));
        self.step.content_type == APPLY
            && self.managers().filter_map(|key| key.split_once(" Apply ")).any(|(manager, _)| is_own(manager))
    }

    /// The differences outside `managedFields` and the generation.
    fn content(&self) -> Vec<&Difference> {
        let is_content = |it: &&Difference| !it.pointer.starts_with(OWNERSHIP) && it.pointer != GENERATION;
        self.differences.iter().filter(is_content).collect()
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
        let fields = |prefix: &str| self.refusal().matches(prefix).count();
        let is_conflict = self.recorded.code == 409 && (1..=fields(" .metadata.")).contains(&fields(" ."));
        self.step.path.contains("/status?")
            && (is_conflict
                || self.differs_only_in(&[OWNERSHIP]) && other_ownership(self.recorded) == other_ownership(self.found))
    }

    fn is_about_two_versions(&self) -> bool {
        let has_version = |version: &str| self.managers().any(|key| key.contains(version));
        let is_kept = |it: &&Difference| it.recorded.is_none() && it.found.as_ref() == self.before.pointer(&it.pointer);
        let is_owned = |it: &Difference| it.pointer.contains("/k:{") && it.recorded.is_none();
        self.may_prune()
            && has_version("/v1 ")
            && has_version("/v2 ")
            && !self.content().is_empty()
            && self.content().iter().all(is_kept)
            && self.differences.iter().any(is_owned)
    }

    fn is_about_emptied_value(&self) -> bool {
        if !self.may_prune() {
            return false;
        }
        let sent: Value = serde_json::from_str(&self.step.body).expect("the generator writes JSON");
        match (self.recorded.code, self.found.code) {
            (422, ..300) => self.refuses_emptied_value(&sent),
            // A null is exempt from the constraints that the empty value violates.
            (..300, 422) => has_new_null(self.before, Some(&sent), &self.recorded.body),
            _ => !self.content().is_empty() && self.content().iter().all(|it| self.is_emptied(it, &sent)),
        }
    }

    /// Whether upstream refuses only nulls, of which pruning has made at least one. Since 1.36 an emptied object stays,
    /// and an emptied list mostly goes.
    fn refuses_emptied_value(&self, sent: &Value) -> bool {
        let nulls = errors(self.recorded).into_iter().filter_map(|error| error.split_once(": Invalid value: \"null\""));
        let nulls: Vec<(String, &str)> = nulls.map(|(path, detail)| (format!(".{path}"), detail)).collect();
        let is_pruned = |(path, _): &(String, &str)| {
            // A null in the request leaves a list or object as it is, and pruning then empties it.
            !has_at(sent, path, Value::is_null) || has_at(self.before, path, |old| old.is_object() || old.is_array())
        };
        let stays = |(path, detail): &(String, &str)| {
            !detail.contains("type object") || has_at(&self.found.body, path, Value::is_object)
        };
        fails_only_with(self.recorded, &["value: \"null\"", "value: null"])
            && nulls.iter().any(is_pruned)
            && nulls.iter().all(stays)
    }

    /// Whether upstream has a null for an emptied value, or has dropped that null or replaced it with a default.
    fn is_emptied(&self, difference: &Difference, sent: &Value) -> bool {
        let pointer = difference.pointer.as_str();
        if difference.recorded == Some(Value::Null) {
            return difference.found.as_ref().is_none_or(|found| found.is_object() || found.is_array());
        }
        let mut places = std::iter::successors(Some(pointer), |place| place.rsplit_once('/').map(|(parent, _)| parent));
        // Nested defaults may have filled the value again, but nothing that was stored may be missing.
        let is_new = self.before.pointer(pointer).is_none();
        let is_empty_in = |object: &Value, place: &str| object.pointer(place).is_some_and(is_empty);
        places.any(|place| is_empty_in(&self.found.body, place) || is_new && is_empty_in(sent, place))
    }

    fn is_about_large_integers(&self) -> bool {
        let has_large = |text: &str| large_integers(text).next().is_some();
        let involves_large = |difference: &Difference| {
            let values = difference.recorded.iter().chain(&difference.found).map(Value::to_string);
            difference.pointer == GENERATION || values.chain([difference.pointer.clone()]).any(|text| has_large(&text))
        };
        let is_sent_back = |digits: &str| self.step.body.contains(digits) || self.before.to_string().contains(digits);
        if self.differs_only_in(&[GENERATION]) {
            return ["9223372036854776000", "18446744073709552000", "1.8446744073709552e"]
                .into_iter()
                .any(is_sent_back);
        }
        // An item whose key was rounded has no owner, so upstream finds no conflict over it and does not remove it.
        let is_rounded = |digits: &str| digits.parse::<f64>().is_ok_and(|float| float.to_string() != digits);
        let has_rounded_key = large_integers(&self.before["metadata"]["managedFields"].to_string()).any(is_rounded);
        if self.differences.is_empty() {
            return has_rounded_key && self.found.code == 409 && has_large(self.found.body.text(""));
        }
        (has_rounded_key || self.differs_only_in(&[OWNERSHIP])) && self.differences.iter().all(involves_large)
    }
}

/// The integers in a text that have at least as many digits as 2^53.
fn large_integers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_digit() && c != '.').filter(|digits| digits.len() >= 16 && !digits.contains('.'))
}

fn exceeds_int32(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(exceeds_int32),
        Value::Array(items) => items.iter().any(exceeds_int32),
        _ => value.as_f64().is_some_and(|number| !(f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number)),
    }
}

/// The complete validation errors in a refusal. Each starts with its field path.
fn errors(answer: &Answer) -> Vec<&str> {
    const KINDS: [&str; 4] = [" value: ", ": Required value", ": Too ", ": Forbidden"];
    let message = answer.body.text("");
    let list = message.split_once(" is invalid: ").map_or("", |(_, list)| list.trim_start_matches('['));
    let mut errors: Vec<&str> = list.split(", ").collect();
    if message.chars().count() == MESSAGE_CHARS_MAX {
        errors.pop();
    }
    errors.retain(|error| KINDS.iter().any(|kind| error.contains(kind)));
    errors
}

/// Whether validation has failed, and each error has one of these texts.
fn fails_only_with(answer: &Answer, texts: &[&str]) -> bool {
    let errors = errors(answer);
    !errors.is_empty() && errors.iter().all(|error| texts.iter().any(|text| error.contains(text)))
}

/// Whether the value at a field path such as `.spec.a[0]` satisfies `test`. Names may contain dots.
fn has_at(value: &Value, path: &str, test: fn(&Value) -> bool) -> bool {
    let has_below =
        |step: String, child: &Value| path.strip_prefix(&step).is_some_and(|rest| has_at(child, rest, test));
    match value {
        _ if path.is_empty() => test(value),
        Value::Object(fields) => fields.iter().any(|(name, child)| has_below(format!(".{name}"), child)),
        Value::Array(items) => items.iter().enumerate().any(|(at, item)| has_below(format!("[{at}]"), item)),
        _ => false,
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
