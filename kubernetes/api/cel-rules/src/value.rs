//! Runtime values. Values from a JSON document borrow from it instead of copying.

mod access;
mod constructed;
mod equality;
mod host;
mod mutation;
mod text;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::net::IpAddr;
use std::rc::Rc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cel::common::ast::LiteralValue;
use jiff::{SignedDuration, Timestamp};
use schema::Quantity;
use schema::structural::{Rules, parse_duration_format};
use serde_json::{Map, Value};

use crate::budget::Budget;
use crate::failure::Failure;
pub use constructed::{JSON_PATCH, JSON_PATCH_STRINGS};
pub use equality::{Index, equal};
pub use host::Host;
pub use text::{scientific, to_cel_string};

pub type Result<'a> = std::result::Result<Val<'a>, Failure>;

#[derive(Clone, Debug)]
pub enum Val<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    Text(Cow<'a, str>),
    Bytes(Rc<[u8]>),
    Duration(SignedDuration),
    Time(Timestamp),
    /// A JSON array with its schema.
    Array(&'a [Value], Option<&'a Rules>),
    Object(&'a Map<String, Value>, Option<&'a Rules>),
    List(Rc<Vec<Val<'a>>>),
    Map(Rc<Vec<(Val<'a>, Val<'a>)>>),
    Optional(Option<Rc<Val<'a>>>),
    Type(&'static str),
    Quantity(Quantity),
    Url(Rc<str>),
    Ip(IpAddr),
    Network(IpAddr, u8),
    Version(Rc<semver::Version>),
    /// A named format of the Kubernetes format library.
    Format(&'static str),
    /// An object that is implemented in Rust.
    Host(Rc<dyn Host<'a> + 'a>),
}

impl<'a> Val<'a> {
    /// Wraps a JSON value. The schema decides its CEL type.
    pub fn of(value: &'a Value, rules: Option<&'a Rules>) -> Val<'a> {
        let is = |name: &str| rules.is_some_and(|rules| rules.types == [name]);
        match value {
            Value::Null => Val::Null,
            Value::Bool(flag) => Val::Bool(*flag),
            Value::Number(number) => match number.as_i64() {
                Some(int) if !is("number") => Val::Int(int),
                _ if is("integer") => Val::Int(number.as_f64().unwrap_or(0.0) as i64),
                _ => Val::Double(number.as_f64().unwrap_or(0.0)),
            },
            Value::String(text) => {
                let typed = match rules.map_or("", |rules| rules.format.as_str()) {
                    "date-time" => parse_time(text).map(Val::Time),
                    "date" => parse_time(&format!("{text}T00:00:00Z")).map(Val::Time),
                    "duration" => parse_duration_format(text).map(SignedDuration::from_nanos).map(Val::Duration),
                    "byte" => STANDARD.decode(text).ok().map(|bytes| Val::Bytes(bytes.into())),
                    _ => None,
                };
                typed.unwrap_or(Val::Text(Cow::Borrowed(text)))
            }
            Value::Array(items) => Val::Array(items, rules),
            Value::Object(fields) => Val::Object(fields, rules),
        }
    }

    pub(crate) fn of_literal(literal: &'a LiteralValue) -> Val<'a> {
        match literal {
            LiteralValue::Boolean(flag) => Val::Bool(*flag.inner()),
            LiteralValue::Bytes(bytes) => Val::Bytes(bytes.inner().into()),
            LiteralValue::Double(double) => Val::Double(*double.inner()),
            LiteralValue::Int(int) => Val::Int(*int.inner()),
            LiteralValue::Null => Val::Null,
            LiteralValue::String(text) => Val::Text(text.inner().into()),
            LiteralValue::UInt(int) => Val::Uint(*int.inner()),
        }
    }

    pub fn text(text: impl Into<String>) -> Val<'a> {
        Val::Text(Cow::Owned(text.into()))
    }

    pub fn list(items: Vec<Val<'a>>) -> Val<'a> {
        Val::List(Rc::new(items))
    }

    pub fn some(value: Val<'a>) -> Val<'a> {
        Val::Optional(Some(Rc::new(value)))
    }

    pub fn type_name(&self) -> &'static str {
        match self {
            Val::Null => "null_type",
            Val::Bool(_) => "bool",
            Val::Int(_) => "int",
            Val::Uint(_) => "uint",
            Val::Double(_) => "double",
            Val::Text(_) => "string",
            Val::Bytes(_) => "bytes",
            Val::Duration(_) => "google.protobuf.Duration",
            Val::Time(_) => "google.protobuf.Timestamp",
            Val::Array(..) | Val::List(_) => "list",
            Val::Object(..) | Val::Map(_) => "map",
            Val::Optional(_) => "optional_type",
            Val::Type(_) => "type",
            Val::Quantity(_) => "kubernetes.Quantity",
            Val::Url(..) => "kubernetes.URL",
            Val::Ip(_) => "net.IP",
            Val::Network(..) => "net.CIDR",
            Val::Version(_) => "kubernetes.Semver",
            Val::Format(_) => "kubernetes.NamedFormat",
            Val::Host(host) => host.type_name(),
        }
    }

    pub fn as_text(&self) -> Option<&str> {
        if let Val::Text(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_int(&self) -> Option<i64> {
        if let Val::Int(int) = self { Some(*int) } else { None }
    }

    /// The number of elements, entries, code points or bytes.
    pub fn len(&self) -> Option<usize> {
        Some(match self {
            Val::Array(items, _) => items.len(),
            Val::Object(fields, _) => fields.len(),
            Val::List(items) => items.len(),
            Val::Map(entries) => entries.len(),
            Val::Host(host) => host.map()?.len(),
            Val::Text(text) => text.chars().count(),
            Val::Bytes(bytes) => bytes.len(),
            _ => return None,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.len() == Some(0)
    }

    /// The items of a list.
    pub fn items(&self) -> Option<Cow<'_, [Val<'a>]>> {
        match self {
            Val::List(items) => Some(Cow::Borrowed(items.as_slice())),
            Val::Array(items, rules) => {
                let rules = rules.and_then(|rules| rules.items.as_deref());
                Some(Cow::Owned(items.iter().map(|item| Val::of(item, rules)).collect()))
            }
            _ => None,
        }
    }

    /// The entries of a map.
    pub fn entries(&self) -> Option<Cow<'_, [(Val<'a>, Val<'a>)]>> {
        match self {
            Val::Map(entries) => Some(Cow::Borrowed(entries.as_slice())),
            Val::Host(host) => host.map().map(Cow::Borrowed),
            Val::Object(fields, rules) => Some(Cow::Owned(
                fields
                    .iter()
                    .map(|(name, value)| {
                        (
                            Val::Text(Cow::Borrowed(name.as_str())),
                            Val::of(value, rules.and_then(|rules| rules.of(name))),
                        )
                    })
                    .collect(),
            )),
            _ => None,
        }
    }

    /// Looks up a map key.
    pub fn get(&self, key: &Val<'a>) -> Option<Val<'a>> {
        match self {
            Val::Map(_) => self.lookup(key, &Budget::unlimited()).ok()?,
            Val::Object(..) => self.field(key.as_text()?, false),
            Val::Host(host) if host.map().is_some() => host.field(key.as_text()?)?.ok(),
            _ => None,
        }
    }

    /// Looks up a field. With `is_escaped`, `name` may also be the escaped form that expressions use.
    ///
    /// A null field is absent if the schema declares fields. In a map, null is an ordinary value.
    pub fn field(&self, name: &str, is_escaped: bool) -> Option<Val<'a>> {
        match self {
            Val::Object(fields, rules) => {
                let found = fields.get_key_value(name);
                let (name, value) = match found {
                    None if is_escaped => fields.get_key_value(&unescape(name)?)?,
                    found => found?,
                };
                let is_absent = value.is_null() && rules.is_some_and(|rules| !rules.properties.is_empty());
                (!is_absent).then(|| Val::of(value, rules.and_then(|rules| rules.of(name))))
            }
            Val::Map(_) | Val::Host(_) => self.get(&Val::text(name)),
            _ => None,
        }
    }

    pub fn equals(&self, other: &Val<'a>) -> bool {
        equal(self, other, &Budget::unlimited()) == Ok(true)
    }

    /// Returns `None` if the values are not comparable.
    pub fn compare(&self, other: &Val<'a>) -> Option<Ordering> {
        match (self, other) {
            (Val::Int(a), Val::Int(b)) => Some(a.cmp(b)),
            (Val::Uint(a), Val::Uint(b)) => Some(a.cmp(b)),
            (Val::Int(a), Val::Uint(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
            (Val::Uint(a), Val::Int(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
            (Val::Bool(a), Val::Bool(b)) => Some(a.cmp(b)),
            (Val::Text(a), Val::Text(b)) => Some(a.cmp(b)),
            (Val::Bytes(a), Val::Bytes(b)) => Some(a.cmp(b)),
            (Val::Duration(a), Val::Duration(b)) => Some(a.cmp(b)),
            (Val::Time(a), Val::Time(b)) => Some(a.cmp(b)),
            _ => self.number()?.partial_cmp(&other.number()?),
        }
    }

    fn number(&self) -> Option<f64> {
        match self {
            Val::Int(int) => Some(*int as f64),
            Val::Uint(int) => Some(*int as f64),
            Val::Double(double) => Some(*double),
            _ => None,
        }
    }

    /// The value as JSON, for patches and annotations.
    pub fn to_json(&self) -> Value {
        match self {
            Val::Bool(flag) => Value::Bool(*flag),
            Val::Int(int) => (*int).into(),
            Val::Uint(int) => (*int).into(),
            Val::Double(double) => (*double).into(),
            Val::Array(items, _) => Value::Array(items.to_vec()),
            Val::Object(fields, _) => Value::Object((*fields).clone()),
            Val::List(items) => Value::Array(items.iter().map(Val::to_json).collect()),
            Val::Null | Val::Optional(None) => Value::Null,
            Val::Host(host) if host.constructor().is_none() => Value::Null,
            Val::Map(_) | Val::Host(_) => {
                let entries = self.entries().unwrap_or_default();
                let entries = entries.iter().map(|(key, value)| (to_cel_string(key), value.to_json()));
                Value::Object(entries.collect())
            }
            Val::Optional(Some(value)) => value.to_json(),
            _ => Value::String(to_cel_string(self)),
        }
    }
}

/// Parses a time. `Timestamp` ends on 9999-12-30, and stands there for the later times that people write for "never".
pub fn parse_time(text: &str) -> Option<Timestamp> {
    text.parse().ok().or_else(|| {
        let a_year_earlier = format!("9998{}", text.strip_prefix("9999")?);
        a_year_earlier.parse::<Timestamp>().ok().map(|_| Timestamp::MAX)
    })
}

/// CEL's reserved words. A field with such a name is escaped as `__name__`.
const RESERVED: [&str; 20] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
];

/// Decodes an escaped field name: `a__dash__b` becomes `a-b`.
pub fn unescape(name: &str) -> Option<String> {
    if let Some(word) = name.strip_prefix("__").and_then(|name| name.strip_suffix("__"))
        && (RESERVED.contains(&word) || word == "while")
    {
        return Some(word.to_owned());
    }
    name.contains("__").then(|| {
        let marked = name.replace("__underscores__", "\0");
        marked.replace("__dot__", ".").replace("__dash__", "-").replace("__slash__", "/").replace('\0', "__")
    })
}
