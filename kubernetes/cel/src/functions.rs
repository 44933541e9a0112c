//! The function library. Calls are dispatched by name and argument types.

mod cost;
mod lists;
mod names;
mod network;
mod strings;
mod time;
mod urls;

use std::collections::HashSet;
use std::rc::Rc;
use std::sync::LazyLock;

use jiff::SignedDuration;

use crate::budget::Budget;
use crate::failure::Failure;
use crate::value::{Result, Val, equal, to_cel_string};

/// The names of functions and operators. In a name with a dot, the prefix is a namespace.
const NAMES: &str = "
    _==_ _!=_ _<_ _<=_ _>_ _>=_ _+_ _-_ _*_ _/_ _%_ -_ !_ _[_] @in _&&_ _||_ _?_:_ _?._ _[?_] @not_strictly_false
    bool bytes double dyn duration int string timestamp type uint size matches
    abs charAt indexOf lastIndexOf join lowerAscii upperAscii replace split substring trim format strings.quote
    contains startsWith endsWith find findAll
    isSorted sum min max slice flatten distinct reverse sort lists.range sets.contains sets.equivalent sets.intersects
    url isURL ip isIP ip.isCanonical cidr isCIDR quantity isQuantity semver isSemver format.named jsonpatch.escapeKey
    format.dns1123Label format.dns1123Subdomain format.dns1035Label format.qualifiedName format.dns1123LabelPrefix
    format.dns1123SubdomainPrefix format.dns1035LabelPrefix format.labelValue format.uri format.uuid format.byte
    format.date format.datetime
    optional.of optional.none optional.ofNonZeroValue
";

pub fn is_known(name: &str) -> bool {
    static KNOWN: LazyLock<HashSet<&str>> = LazyLock::new(|| NAMES.split_whitespace().collect());
    KNOWN.contains(name)
}

const TYPES: [&str; 16] = [
    "bool",
    "bytes",
    "double",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "int",
    "kubernetes.NamedFormat",
    "kubernetes.Quantity",
    "kubernetes.Semver",
    "kubernetes.URL",
    "list",
    "map",
    "net.CIDR",
    "net.IP",
    "null_type",
    "string",
];
const OTHER_TYPES: [&str; 3] = ["optional_type", "type", "uint"];

pub fn type_named(name: &str) -> Option<&'static str> {
    TYPES.into_iter().chain(OTHER_TYPES).find(|known| *known == name)
}

/// Charges for a call and runs it.
pub fn call<'a>(name: &str, args: &[Val<'a>], budget: &Budget) -> Result<'a> {
    cost::charge(name, args, budget)?;
    run(name, args, budget)
}

/// Runs a call. It charges only for the work that the arguments' sizes do not show.
pub fn run<'a>(name: &str, args: &[Val<'a>], budget: &Budget) -> Result<'a> {
    let result = basic(name, args, budget)
        .or_else(|| arithmetic(name, args))
        .or_else(|| lists::call(name, args, budget))
        .or_else(|| strings::call(name, args, budget))
        .or_else(|| [time::call, network::call, urls::call, names::call].into_iter().find_map(|call| call(name, args)));
    result.unwrap_or_else(|| Err(Failure::no_overload()))
}

/// Sorts pairs of a key and an item, and returns the items.
pub fn sort_by_key<'a>(keyed: Vec<(Val<'a>, Val<'a>)>, budget: &Budget) -> Result<'a> {
    budget.spend(cost::sort(keyed.len() as u64, keyed.first().map(|(key, _)| key)))?;
    lists::sort(keyed, budget)
}

fn bool<'a>(value: bool) -> Option<Result<'a>> {
    Some(Ok(Val::Bool(value)))
}

fn basic<'a>(name: &str, args: &[Val<'a>], budget: &Budget) -> Option<Result<'a>> {
    let order = |wanted: fn(std::cmp::Ordering) -> bool| {
        let [a, b] = args else { return Err(Failure::no_overload()) };
        a.compare(b).map(|order| Val::Bool(wanted(order))).ok_or_else(Failure::no_overload)
    };
    Some(match (name, args) {
        ("_==_", [a, b]) => equal(a, b, budget).map(Val::Bool),
        ("_!=_", [a, b]) => equal(a, b, budget).map(|is_equal| Val::Bool(!is_equal)),
        ("_<_", _) => order(std::cmp::Ordering::is_lt),
        ("_<=_", _) => order(std::cmp::Ordering::is_le),
        ("_>_", _) => order(std::cmp::Ordering::is_gt),
        ("_>=_", _) => order(std::cmp::Ordering::is_ge),
        ("!_", [Val::Bool(flag)]) => Ok(Val::Bool(!flag)),
        ("_[_]", [value, key]) => index(value, key, budget),
        ("@in", [key, Val::Host(host)]) if host.map().is_some() => {
            return bool(host.map().into_iter().flatten().any(|(own, _)| own.equals(key)));
        }
        ("@in", [key, map @ (Val::Object(..) | Val::Map(_))]) => {
            map.lookup(key, budget).map(|found| Val::Bool(found.is_some()))
        }
        ("size", [value]) => {
            let length = value.len().and_then(|length| i64::try_from(length).ok());
            length.map(Val::Int).ok_or_else(Failure::no_overload)
        }
        ("type", [value]) => Ok(Val::Type(value.type_name())),
        ("dyn", [value]) => Ok(value.clone()),
        ("bool", [Val::Bool(flag)]) => Ok(Val::Bool(*flag)),
        ("bool", [Val::Text(text)]) => match text.as_ref() {
            "1" | "t" | "true" | "TRUE" | "True" => Ok(Val::Bool(true)),
            "0" | "f" | "false" | "FALSE" | "False" => Ok(Val::Bool(false)),
            _ => Err(Failure::new("type conversion error from 'string' to 'bool'")),
        },
        ("bytes", [Val::Text(text)]) => Ok(Val::Bytes(text.as_bytes().into())),
        ("bytes", [value @ Val::Bytes(_)]) | ("string", [value @ Val::Text(_)]) => Ok(value.clone()),
        ("string", [Val::Bytes(bytes)]) => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(Val::text(text)),
            Err(_) => Err(Failure::new("invalid UTF-8 in bytes, cannot convert to string")),
        },
        ("string", [value]) => value.charge_conversion(budget).map(|()| Val::text(to_cel_string(value))),
        ("int" | "uint" | "double", [value]) => number(name, value),
        ("optional.none", []) => Ok(Val::Optional(None)),
        ("optional.of", [value]) => some(value, budget),
        ("optional.ofNonZeroValue", [value]) => {
            let is_zero = value.is_empty()
                || match value {
                    Val::Null | Val::Bool(false) | Val::Int(0) | Val::Uint(0) => true,
                    Val::Double(double) => *double == 0.0,
                    Val::Duration(duration) => duration.is_zero(),
                    _ => false,
                };
            if is_zero { Ok(Val::Optional(None)) } else { some(value, budget) }
        }
        ("hasValue", [Val::Optional(value)]) => return bool(value.is_some()),
        ("value", [Val::Optional(value)]) => {
            value.as_deref().cloned().ok_or_else(|| Failure::new("optional.none() dereference"))
        }
        ("or", [first @ Val::Optional(value), other]) => {
            Ok(if value.is_some() { first.clone() } else { other.clone() })
        }
        ("orValue", [Val::Optional(value), other]) => Ok(value.as_deref().unwrap_or(other).clone()),
        _ => return None,
    })
}

fn some<'a>(value: &Val<'a>, budget: &Budget) -> Result<'a> {
    Val::some(value.copy(budget)?).checked(budget)
}

/// Implements `value[?key]`.
pub fn optional_index<'a>(value: &Val<'a>, key: &Val<'a>, budget: &Budget) -> Result<'a> {
    let value = if let Val::Optional(inner) = value { inner.as_deref() } else { Some(value) };
    match value.map(|value| index(value, key, budget)) {
        Some(Err(Failure::TooCostly)) => Err(Failure::TooCostly),
        found => Ok(Val::Optional(found.and_then(Result::ok).map(Rc::new))),
    }
}

fn index<'a>(value: &Val<'a>, key: &Val<'a>, budget: &Budget) -> Result<'a> {
    if let Val::Optional(_) = value {
        return optional_index(value, key, budget);
    }
    if let Some(found) = value.lookup(key, budget)? {
        return Ok(found);
    }
    match value {
        Val::Array(..) | Val::List(_) => {
            let at = match key {
                Val::Int(at) => *at,
                Val::Uint(at) => i64::try_from(*at).unwrap_or(i64::MAX),
                Val::Double(at) if at.fract() == 0.0 => *at as i64,
                _ => return Err(Failure::no_overload()),
            };
            let item = value.item(usize::try_from(at).unwrap_or(usize::MAX), budget)?;
            item.ok_or_else(|| Failure::new(format!("index out of bounds: {at}")))?.copy(budget)
        }
        Val::Object(..) | Val::Map(_) => {
            key.charge_conversion(budget)?;
            Err(Failure::new(format!("no such key: {}", to_cel_string(key))))
        }
        _ => Err(Failure::no_overload()),
    }
}

fn number<'a>(name: &str, value: &Val<'a>) -> Result<'a> {
    let overflow = || Failure::new("integer overflow");
    let invalid = || Failure::new(format!("type conversion error from '{}' to '{name}'", value.type_name()));
    let whole: i128 = match value {
        Val::Int(int) => i128::from(*int),
        Val::Uint(int) => i128::from(*int),
        Val::Double(double) if name == "double" => return Ok(Val::Double(*double)),
        Val::Double(double) if double.is_finite() => *double as i128,
        Val::Double(_) => return Err(overflow()),
        Val::Text(text) if name == "double" => {
            let is_too_large = |double: &f64| double.is_infinite() && text.contains(|c: char| c.is_ascii_digit());
            return text.parse().ok().filter(|double| !is_too_large(double)).map(Val::Double).ok_or_else(invalid);
        }
        Val::Text(text) if name == "int" => return text.parse().map(Val::Int).map_err(|_| invalid()),
        Val::Text(text) if text.starts_with('+') => return Err(invalid()),
        Val::Text(text) => return text.parse().map(Val::Uint).map_err(|_| invalid()),
        Val::Time(time) => i128::from(time.as_second()),
        Val::Duration(duration) => duration.as_nanos(),
        _ => return Err(Failure::no_overload()),
    };
    match name {
        "int" => i64::try_from(whole).map(Val::Int).map_err(|_| overflow()),
        "uint" => u64::try_from(whole).map(Val::Uint).map_err(|_| overflow()),
        _ => Ok(Val::Double(whole as f64)),
    }
}

fn arithmetic<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    let overflow = || Failure::new("integer overflow");
    Some(match (name, args) {
        ("-_", [Val::Int(int)]) => int.checked_neg().map(Val::Int).ok_or_else(overflow),
        ("-_", [Val::Double(double)]) => Ok(Val::Double(-double)),
        ("_/_" | "_%_", [Val::Int(_), Val::Int(0)] | [Val::Uint(_), Val::Uint(0)]) => {
            Err(Failure::new(if name == "_/_" { "division by zero" } else { "modulus by zero" }))
        }
        (_, [Val::Int(a), Val::Int(b)]) => {
            let result = match name {
                "_+_" => a.checked_add(*b),
                "_-_" => a.checked_sub(*b),
                "_*_" => a.checked_mul(*b),
                "_/_" => a.checked_div(*b),
                "_%_" => a.checked_rem(*b),
                _ => return None,
            };
            result.map(Val::Int).ok_or_else(overflow)
        }
        (_, [Val::Uint(a), Val::Uint(b)]) => {
            let result = match name {
                "_+_" => a.checked_add(*b),
                "_-_" => a.checked_sub(*b),
                "_*_" => a.checked_mul(*b),
                "_/_" => a.checked_div(*b),
                "_%_" => a.checked_rem(*b),
                _ => return None,
            };
            result.map(Val::Uint).ok_or_else(overflow)
        }
        (_, [Val::Double(a), Val::Double(b)]) => Ok(Val::Double(match name {
            "_+_" => a + b,
            "_-_" => a - b,
            "_*_" => a * b,
            "_/_" => a / b,
            _ => return None,
        })),
        ("_+_", [Val::Text(a), Val::Text(b)]) => Ok(Val::text(format!("{a}{b}"))),
        ("_+_", [Val::Bytes(a), Val::Bytes(b)]) => Ok(Val::Bytes([&a[..], &b[..]].concat().into())),
        ("_+_", [Val::Duration(a), Val::Duration(b)]) => a.checked_add(*b).map(Val::Duration).ok_or_else(overflow),
        ("_-_", [Val::Duration(a), Val::Duration(b)]) => a.checked_sub(*b).map(Val::Duration).ok_or_else(overflow),
        ("_+_", [Val::Time(time), Val::Duration(by)] | [Val::Duration(by), Val::Time(time)]) => {
            time.checked_add(*by).map(Val::Time).map_err(|_| Failure::new("timestamp overflow"))
        }
        ("_-_", [Val::Time(time), Val::Duration(by)]) => {
            time.checked_sub(*by).map(Val::Time).map_err(|_| Failure::new("timestamp overflow"))
        }
        ("_-_", [Val::Time(a), Val::Time(b)]) => {
            let nanos = a.as_nanosecond() - b.as_nanosecond();
            i64::try_from(nanos).map(|nanos| Val::Duration(SignedDuration::from_nanos(nanos))).map_err(|_| overflow())
        }
        _ => return None,
    })
}
