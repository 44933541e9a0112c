//! A cursor that walks an object and records field errors, like upstream's `field.Path` and `field.ErrorList`.
//!
//! ```text
//! let port = at.at("spec").at("ports").item(0).at("port");   has a path and a value, even if the field is absent
//! port.invalid("must be …");                                 spec.ports[0].port: Invalid value: 0: must be …
//! ```

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::fmt::Write;

use serde_json::Value;

use super::formats::Messages;
use crate::Cause;
use crate::go_format::quote;
use crate::{Quantity, Shape, interrupt};

static NULL: Value = Value::Null;

/// Validation stops after this many errors, or bytes of errors.
const ERRORS_MAX: usize = 1000;
const ERROR_BYTES_MAX: usize = 1 << 20;
/// Validation stops after visiting this many fields. Each visit keeps a path segment.
const VISITS_MAX: usize = 1 << 23;
const VISITS_PER_INTERRUPT_CHECK: usize = 1024;

/// The errors recorded so far, and the path segments of all visited fields.
///
/// At a limit the report stops: from then on all lists and maps appear to end, and the object is invalid.
#[derive(Default)]
pub struct Report<'a> {
    segments: RefCell<Vec<(u32, Segment<'a>)>>,
    causes: RefCell<Vec<Cause>>,
    error_bytes: Cell<usize>,
    /// Why validation stopped.
    stopped: Cell<Option<&'static str>>,
    /// The number of errors since then.
    omitted: Cell<usize>,
}

#[derive(Clone, Copy)]
enum Segment<'a> {
    Name(&'a str),
    Index(usize),
    Key(&'a str),
}

/// A field of an object, with its path. Absent values read as empty.
#[derive(Clone, Copy)]
pub struct At<'a> {
    pub value: &'a Value,
    /// The 1-based index of the last path segment in the report, or 0 for the root.
    position: u32,
    report: &'a Report<'a>,
    /// The value's type, if it is known. Only builds with debug assertions track it, to reject misspelt field names.
    shape: Option<&'a Shape>,
}

impl<'a> Report<'a> {
    pub fn root(&'a self, object: &'a Value) -> At<'a> {
        At { value: object, position: 0, report: self, shape: None }
    }

    /// Like [`Self::root`], for an object of a known type.
    pub(crate) fn typed_root(&'a self, object: &'a Value, shape: Option<&'a Shape>) -> At<'a> {
        At { shape: shape.filter(|_| cfg!(debug_assertions)), ..self.root(object) }
    }

    pub fn take(&self) -> Vec<Cause> {
        let mut causes = self.causes.take();
        causes.extend(self.stopped.get().map(|why| Cause {
            reason: "FieldValueTooMany",
            field: "<nil>".to_owned(),
            message: format!("Too many: validation stopped early because {why}"),
        }));
        causes
    }

    fn stop(&self, why: &'static str) {
        self.stopped.set(self.stopped.get().or(Some(why)));
    }

    fn is_running(&self) -> bool {
        self.stopped.get().is_none()
    }

    fn add(&self, cause: impl FnOnce() -> Cause) {
        if self.causes.borrow().len() >= ERRORS_MAX || self.error_bytes.get() >= ERROR_BYTES_MAX {
            self.stop("there are too many errors");
        }
        if !self.is_running() {
            return self.omitted.set(self.omitted.get() + 1);
        }
        let cause = cause();
        self.error_bytes.set(self.error_bytes.get() + cause.field.len() + cause.message.len());
        self.causes.borrow_mut().push(cause);
    }
}

impl<'a> At<'a> {
    fn step(self, part: Segment<'a>, value: &'a Value) -> At<'a> {
        let mut segments = self.report.segments.borrow_mut();
        segments.push((self.position, part));
        if segments.len().is_multiple_of(VISITS_PER_INTERRUPT_CHECK) {
            if segments.len() >= VISITS_MAX {
                self.report.stop("the object has too many fields");
            } else if interrupt::is_requested() {
                self.report.stop("it takes too long");
            }
        }
        let shape = match self.shape {
            Some(Shape::List(list)) => Some(&list.items),
            Some(Shape::Map(map)) => Some(&map.values),
            _ => None,
        };
        At { value, position: u32::try_from(segments.len()).unwrap_or(u32::MAX), report: self.report, shape }
    }

    /// Returns a field. With debug assertions, it panics if the value's type is known and has no such field.
    #[track_caller]
    pub fn at(self, name: &'a str) -> At<'a> {
        match self.shape {
            Some(Shape::Struct(of)) => assert!(of.field(name).is_some(), "{} has no field {name:?}", of.name),
            None
            | Some(Shape::Map(_) | Shape::Any | Shape::SchemaOrBool | Shape::SchemaOrList | Shape::SchemaOrNames) => {}
            Some(shape) => panic!("{shape:?} has no field {name:?}"),
        }
        self.at_unchecked(name)
    }

    /// Returns a field that the type may lack: in code that several types share, or for a path that only upstream's
    /// errors have.
    pub(crate) fn at_unchecked(self, name: &'a str) -> At<'a> {
        let at = self.step(Segment::Name(name), self.value.get(name).unwrap_or(&NULL));
        match self.shape {
            Some(Shape::Struct(of)) => At { shape: of.field(name).map(|field| &field.shape), ..at },
            _ => at,
        }
    }

    /// Returns the key and value of a map entry, if it exists.
    pub fn entry(self, key: &str) -> Option<(&'a str, At<'a>)> {
        let (key, value) = self.value.as_object()?.get_key_value(key)?;
        Some((key, self.step(Segment::Key(key), value)))
    }

    /// Returns the map entry with this key.
    pub fn key(self, key: &'a str) -> At<'a> {
        self.step(Segment::Key(key), self.value.get(key).unwrap_or(&NULL))
    }

    pub fn item(self, at: usize) -> At<'a> {
        self.step(Segment::Index(at), self.value.get(at).unwrap_or(&NULL))
    }

    /// Returns the same value with another field name, for errors in which upstream uses that name.
    pub fn renamed(self, name: &'a str) -> At<'a> {
        self.under(self.parent(), name)
    }

    /// Returns the same path with another value.
    pub fn with(self, value: &'a Value) -> At<'a> {
        At { value, shape: None, ..self }
    }

    /// Returns the same value at the path `parent.name`, for errors that upstream reports there.
    pub fn under(self, parent: At<'a>, name: &'a str) -> At<'a> {
        At { shape: self.shape, ..parent.step(Segment::Name(name), self.value) }
    }

    /// Returns the same value with the last path segment replaced by a map key.
    pub(crate) fn as_key(self, key: &'a str) -> At<'a> {
        At { shape: self.shape, ..self.parent().step(Segment::Key(key), self.value) }
    }

    /// Returns the same value with an empty path, for errors about the whole object.
    pub(crate) fn at_root(self) -> At<'a> {
        At { position: 0, ..self }
    }

    /// Returns the parent's path, without its value.
    fn parent(self) -> At<'a> {
        let segments = self.report.segments.borrow();
        let position = (self.position as usize).checked_sub(1).map_or(0, |at| segments[at].0);
        At { value: &NULL, position, report: self.report, shape: None }
    }

    pub fn items(self) -> impl Iterator<Item = At<'a>> + use<'a> {
        let items = self.value.as_array().map_or(&[][..], Vec::as_slice);
        let items = items.iter().take_while(move |_| self.report.is_running());
        items.enumerate().map(move |(at, item)| self.step(Segment::Index(at), item))
    }

    /// Iterates over the keys and values of a map.
    pub fn entries(self) -> impl Iterator<Item = (&'a str, At<'a>)> + use<'a> {
        let entries = self.value.as_object().into_iter().flatten().take_while(move |_| self.report.is_running());
        entries.map(move |(key, value)| {
            let key = key.as_str();
            (key, self.step(Segment::Key(key), value))
        })
    }

    pub fn texts(self) -> impl Iterator<Item = &'a str> + use<'a> {
        let items = self.value.as_array().into_iter().flatten().take_while(move |_| self.report.is_running());
        items.filter_map(Value::as_str)
    }

    /// Returns the values that a string field has in the items of a list.
    pub fn texts_of(self, field: &'a str) -> HashSet<&'a str> {
        self.items().map(|item| item.at(field).text()).collect()
    }

    /// Returns the first item of each name in a list.
    pub fn by_name(self) -> HashMap<&'a str, At<'a>> {
        let mut by_name = HashMap::new();
        for item in self.items() {
            by_name.entry(item.at("name").text()).or_insert(item);
        }
        by_name
    }

    pub fn is_set(self) -> bool {
        !self.value.is_null()
    }

    /// Whether the value is absent, `""`, 0, false, `[]` or `{}`.
    pub fn is_empty(self) -> bool {
        match self.value {
            Value::Null => true,
            Value::Bool(flag) => !flag,
            Value::Number(number) => number.as_f64() == Some(0.0),
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
        }
    }

    pub fn len(self) -> usize {
        match self.value {
            Value::Array(items) => items.len(),
            Value::Object(fields) => fields.len(),
            Value::String(text) => text.len(),
            _ => 0,
        }
    }

    pub fn text(self) -> &'a str {
        self.value.as_str().unwrap_or("")
    }

    pub fn int(self) -> i64 {
        self.value.as_i64().unwrap_or(0)
    }

    pub fn flag(self) -> bool {
        self.value.as_bool().unwrap_or(false)
    }

    pub fn quantity(self) -> Quantity {
        quantity(self.value)
    }

    pub fn path(self) -> String {
        let segments = self.report.segments.borrow();
        let mut parts = Vec::new();
        let mut position = self.position;
        while let Some(at) = (position as usize).checked_sub(1) {
            parts.push(segments[at].1);
            position = segments[at].0;
        }
        let mut path = String::new();
        for part in parts.into_iter().rev() {
            let _ = match part {
                Segment::Name(name) if path.is_empty() => write!(path, "{name}"),
                Segment::Name(name) => write!(path, ".{name}"),
                Segment::Index(at) => write!(path, "[{at}]"),
                Segment::Key(key) => write!(path, "[{key}]"),
            };
        }
        path
    }

    /// Returns the number of errors so far. Callers compare it before and after a check.
    pub fn count(self) -> usize {
        self.report.causes.borrow().len() + self.report.omitted.get()
    }

    /// Drops all errors after the first `count`.
    pub fn truncate(self, count: usize) {
        self.report.causes.borrow_mut().truncate(count);
    }

    /// Sorts the errors after the first `count` by their text.
    pub fn sort(self, count: usize) {
        if let Some(causes) = self.report.causes.borrow_mut().get_mut(count..) {
            causes.sort_by_cached_key(Cause::to_string);
        }
    }

    fn record(self, reason: &'static str, kind: &str, value: Option<String>, detail: &str) {
        let mut message = kind.to_owned();
        for part in [value.as_deref(), Some(detail).filter(|detail| !detail.is_empty())].into_iter().flatten() {
            message.push_str(": ");
            message.push_str(part);
        }
        self.report.add(|| Cause { reason, field: self.path(), message });
    }

    /// Formats the value for a message. An absent value appears as an empty string.
    fn rendered(self) -> String {
        if self.value.is_null() { "\"\"".to_owned() } else { rendered(self.value) }
    }

    pub fn required(self, detail: &str) {
        self.record("FieldValueRequired", "Required value", None, detail);
    }

    pub fn forbidden(self, detail: &str) {
        self.record("FieldValueForbidden", "Forbidden", None, detail);
    }

    pub fn invalid(self, detail: &str) {
        self.record("FieldValueInvalid", "Invalid value", Some(self.rendered()), detail);
    }

    /// Like [`Self::invalid`], with another value in the message.
    pub(crate) fn invalid_as(self, value: impl Into<Value>, detail: &str) {
        self.record("FieldValueInvalid", "Invalid value", Some(rendered(&value.into())), detail);
    }

    /// Like [`Self::invalid`], with a value that is already formatted.
    pub(crate) fn invalid_text(self, rendered: &str, detail: &str) {
        self.record("FieldValueInvalid", "Invalid value", Some(rendered.to_owned()), detail);
    }

    /// Like [`Self::invalid`], without a value in the message.
    pub(crate) fn invalid_without_value(self, detail: &str) {
        self.record("FieldValueInvalid", "Invalid value", None, detail);
    }

    /// Records an error whose path is relative to this field.
    pub fn adopt(self, cause: Cause) {
        let path = self.path();
        let dot = if path.is_empty() || cause.field.is_empty() { "" } else { "." };
        let field = format!("{path}{dot}{}", cause.field);
        self.report.add(|| Cause { field, ..cause });
    }

    /// Records one `Invalid value` error for each message.
    pub fn each(self, errors: Messages) {
        for error in errors {
            self.invalid(&error);
        }
    }

    pub fn unsupported(self, supported: &[&str]) {
        self.unsupported_as(self.rendered(), supported);
    }

    pub(crate) fn unsupported_as(self, rendered: String, supported: &[&str]) {
        let supported: Vec<String> = supported.iter().map(|value| quote(value)).collect();
        let detail = format!("supported values: {}", supported.join(", "));
        self.record("FieldValueNotSupported", "Unsupported value", Some(rendered), &detail);
    }

    pub fn duplicate(self) {
        self.record("FieldValueDuplicate", "Duplicate value", Some(self.rendered()), "");
    }

    pub(crate) fn duplicate_as(self, value: impl Into<Value>, detail: &str) {
        self.record("FieldValueDuplicate", "Duplicate value", Some(rendered(&value.into())), detail);
    }

    /// Like [`Self::duplicate`], with a value that is already formatted.
    pub(crate) fn duplicate_text(self, rendered: &str) {
        self.duplicate_detail(rendered, "");
    }

    pub(crate) fn duplicate_detail(self, rendered: &str, detail: &str) {
        self.record("FieldValueDuplicate", "Duplicate value", Some(rendered.to_owned()), detail);
    }

    pub fn not_found(self, value: impl Into<Value>, detail: &str) {
        self.record("FieldValueNotFound", "Not found", Some(rendered(&value.into())), detail);
    }

    pub fn too_long(self, max: usize) {
        let bytes = if max == 1 { "byte" } else { "bytes" };
        self.record("FieldValueTooLong", "Too long", None, &format!("may not be more than {max} {bytes}"));
    }

    pub(crate) fn too_many(self, max: usize) {
        self.too_many_of(self.len(), max);
    }

    pub(crate) fn too_many_of(self, actual: usize, max: usize) {
        let items = if max == 1 { "item" } else { "items" };
        let detail = format!("must have at most {max} {items}");
        self.record("FieldValueTooMany", "Too many", Some(actual.to_string()), &detail);
    }

    pub fn internal(self, detail: &str) {
        self.record("InternalError", "Internal error", None, detail);
    }

    // Common checks.

    /// Rejects an empty value, and returns whether there is a value.
    pub fn require(self) -> bool {
        if self.is_empty() {
            self.required("");
        }
        !self.is_empty()
    }

    /// Rejects each of the named fields that is empty.
    pub(crate) fn require_all(self, names: &[&'static str]) {
        for name in names {
            self.at(name).require();
        }
    }

    /// Rejects a value that is not in `supported`, and returns whether it is.
    pub fn one_of(self, supported: &[&str]) -> bool {
        let is_supported = supported.contains(&self.text());
        if !is_supported {
            self.unsupported(supported);
        }
        is_supported
    }

    pub fn check_format(self, format: fn(&str) -> Messages) {
        self.each(format(self.text()));
    }

    /// Checks the format of the string unless it is empty.
    pub(crate) fn check_format_if_set(self, format: fn(&str) -> Messages) {
        if !self.is_empty() {
            self.check_format(format);
        }
    }

    pub(crate) fn not_negative(self) {
        if self.int() < 0 {
            self.invalid("must be greater than or equal to 0");
        }
    }

    pub fn positive(self) {
        if self.int() <= 0 {
            self.invalid_as(self.int(), "must be greater than zero");
        }
    }

    pub fn within(self, min: i64, max: i64) {
        if !(min..=max).contains(&self.int()) {
            self.invalid_as(self.int(), &super::formats::range(min, max));
        }
    }

    /// Rejects a change to an immutable optional field.
    pub fn immutable(self, old: At<'_>) {
        super::internal::immutable(self, old, "*j");
    }

    /// Rejects a change to an immutable string.
    pub(crate) fn immutable_string(self, old: At<'_>) {
        super::internal::immutable(self, old, "s");
    }
}

pub fn quantity(value: &Value) -> Quantity {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or(Quantity::new(0, crate::Format::Decimal))
}

/// Formats a value for an error message.
fn rendered(value: &Value) -> String {
    value.as_str().map_or_else(|| super::internal::rendered(value, "j"), quote)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn errors_have_field_paths_and_upstream_messages() {
        let object = json!({"spec": {"ports": [{"port": 0}], "type": "X"}, "data": {"a/b": "c"}});
        let report = Report::default();
        let root = report.root(&object);
        root.at("spec").at("ports").item(0).at("port").within(1, 9);
        root.at("spec").at("type").one_of(&["A", "B"]);
        root.at("data").key("a/b").duplicate();
        root.at("spec").at("absent").at("too").require();
        root.at("spec").at("type").renamed("Kind").too_long(1);
        let texts: Vec<String> = report.take().iter().map(Cause::to_string).collect();
        assert_eq!(
            texts,
            [
                "spec.ports[0].port: Invalid value: 0: must be between 1 and 9, inclusive",
                "spec.type: Unsupported value: \"X\": supported values: \"A\", \"B\"",
                "data[a/b]: Duplicate value: \"c\"",
                "spec.absent.too: Required value",
                "spec.Kind: Too long: may not be more than 1 byte",
            ]
        );
    }
}
