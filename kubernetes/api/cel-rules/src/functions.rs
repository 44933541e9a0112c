//! The function library. Calls are dispatched by name and argument types.

mod cost;
pub mod format;
mod lists;
mod names;
mod network;
mod strings;
mod time;
mod urls;

use jiff::SignedDuration;

use crate::budget::Budget;
use crate::failure::Failure;
use crate::types::Type;
use crate::value::{Result, Val, equal, to_cel_string};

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
    result.unwrap_or_else(|| Err(no_overload(name, args)))
}

/// Upstream's error for arguments of the wrong types. That of an operator names it only if the first operand has no
/// such operator at all.
fn no_overload(name: &str, args: &[Val<'_>]) -> Failure {
    let first = args.first().unwrap_or(&Val::Null);
    let is_number = matches!(first, Val::Int(_) | Val::Uint(_) | Val::Double(_));
    let is_time = matches!(first, Val::Duration(_) | Val::Time(_));
    let is_string = matches!(first, Val::Text(_) | Val::Bytes(_));
    let has_operator = match name {
        "!_" | "@in" | "contains" | "startsWith" | "endsWith" => true,
        "_+_" => is_number || is_time || is_string || first.is_list(),
        "_-_" => is_number || is_time,
        "_*_" | "_/_" => is_number,
        "_%_" => matches!(first, Val::Int(_) | Val::Uint(_)),
        "_<_" | "_<=_" | "_>_" | "_>=_" => is_number || is_time || is_string || matches!(first, Val::Bool(_)),
        "-_" => matches!(first, Val::Bool(_)),
        "matches" => matches!(first, Val::Text(_)),
        "size" | "sort" => false,
        _ => {
            let types: Vec<&str> = args.iter().map(Val::type_name).collect();
            return Failure::new(format!("no such overload: {name}({})", types.join(", ")));
        }
    };
    if has_operator { Failure::no_overload() } else { Failure::new(format!("no such overload: {name}")) }
}

/// The sum of an empty list, from the type of the result.
pub fn zero<'a>(of: Option<&Type>) -> Val<'a> {
    match of {
        Some(Type::Named(name, _)) if name == "uint" => Val::Uint(0),
        Some(Type::Named(name, _)) if name == "double" => Val::Double(0.0),
        Some(Type::Named(name, _)) if name == "duration" => Val::Duration(SignedDuration::ZERO),
        _ => Val::Int(0),
    }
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
        let [a, b] = args else { return None };
        let is_number = |value: &Val<'_>| matches!(value, Val::Int(_) | Val::Uint(_) | Val::Double(_));
        match a.compare(b) {
            None if is_number(a) && is_number(b) => Some(Err(Failure::new("NaN values cannot be ordered"))),
            order => bool(wanted(order?)),
        }
    };
    Some(match (name, args) {
        ("_==_", [a @ (Val::Quantity(_) | Val::Url(_) | Val::Ip(_) | Val::Network(..) | Val::Version(_)), b])
            if a.type_name() != b.type_name() && !matches!(b, Val::Null) =>
        {
            Err(Failure::no_overload())
        }
        ("_==_", [a, b]) => equal(a, b, budget).map(Val::Bool),
        ("_!=_", [a, b]) => equal(a, b, budget).map(|is_equal| Val::Bool(!is_equal)),
        ("_<_", _) => order(std::cmp::Ordering::is_lt)?,
        ("_<=_", _) => order(std::cmp::Ordering::is_le)?,
        ("_>_", _) => order(std::cmp::Ordering::is_gt)?,
        ("_>=_", _) => order(std::cmp::Ordering::is_ge)?,
        ("!_", [Val::Bool(flag)]) => Ok(Val::Bool(!flag)),
        ("@in", [key, Val::Host(host)]) if host.map().is_some() => {
            return bool(host.map().into_iter().flatten().any(|(own, _)| own.equals(key)));
        }
        ("@in", [key, map @ (Val::Object(..) | Val::Map(_))]) => {
            map.lookup(key, budget).map(|found| Val::Bool(found.is_some()))
        }
        ("size", [value]) => Ok(Val::Int(i64::try_from(value.len()?).ok()?)),
        ("type", [value]) => Ok(Val::Type(value.type_name())),
        ("dyn", [value]) => Ok(value.clone()),
        ("bool", [Val::Bool(flag)]) => Ok(Val::Bool(*flag)),
        ("bool", [Val::Text(text)]) => go_strconv::parse_bool(text)
            .map(Val::Bool)
            .ok_or_else(|| Failure::new("type conversion error from 'string' to 'bool'")),
        ("bytes", [Val::Text(text)]) => Ok(Val::Bytes(text.as_bytes().into())),
        ("bytes", [value @ Val::Bytes(_)]) | ("string", [value @ Val::Text(_)]) => Ok(value.clone()),
        ("string", [Val::Bytes(bytes)]) => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(Val::text(text)),
            Err(_) => Err(Failure::new("invalid UTF-8 in bytes, cannot convert to string")),
        },
        ("string", [value @ (Val::Bool(_) | Val::Int(_) | Val::Uint(_) | Val::Double(_))])
        | ("string", [value @ (Val::Duration(_) | Val::Time(_) | Val::Ip(_) | Val::Network(..))]) => {
            Ok(Val::text(to_cel_string(value)))
        }
        ("int" | "uint" | "double", [value @ (Val::Int(_) | Val::Uint(_) | Val::Double(_) | Val::Text(_))])
        | ("int", [value @ (Val::Duration(_) | Val::Time(_))]) => number(name, value),
        ("optional.none", []) => Ok(Val::Optional(None)),
        ("optional.of", [value]) => some(value, budget),
        ("optional.ofNonZeroValue", [value]) => {
            let is_zero = value.is_empty()
                || match value {
                    Val::Null | Val::Bool(false) | Val::Int(0) | Val::Uint(0) => true,
                    Val::Double(double) => *double == 0.0,
                    Val::Duration(duration) => duration.is_zero(),
                    Val::Time(instant) => instant.as_duration() == time::EARLIEST,
                    _ => false,
                };
            if is_zero { Ok(Val::Optional(None)) } else { some(value, budget) }
        }
        ("hasValue", [Val::Optional(value)]) => return bool(value.is_some()),
        ("value", [Val::Optional(value)]) => {
            value.as_deref().cloned().ok_or_else(|| Failure::new("optional.none() dereference"))
        }
        _ => return None,
    })
}

fn some<'a>(value: &Val<'a>, budget: &Budget) -> Result<'a> {
    Val::some(value.copy(budget)?).checked(budget)
}

/// Implements `value[key]`.
pub fn index<'a>(value: &Val<'a>, key: &Val<'a>, budget: &Budget) -> Result<'a> {
    if let Some(found) = find(value, key, budget)? {
        return Ok(found);
    }
    key.charge_conversion(budget)?;
    let reason = if value.is_list() { "index out of bounds" } else { "no such key" };
    Err(Failure::new(format!("{reason}: {}", to_cel_string(key))))
}

/// Looks up an index or a key.
pub fn find<'a>(value: &Val<'a>, key: &Val<'a>, budget: &Budget) -> std::result::Result<Option<Val<'a>>, Failure> {
    let at = match (value, key) {
        _ if !value.is_list() => return value.lookup(key, budget),
        (_, Val::Int(at)) => *at,
        (_, Val::Uint(at)) => i64::try_from(*at).unwrap_or(i64::MAX),
        (_, Val::Double(at)) if at.fract() == 0.0 => *at as i64,
        (_, Val::Double(_)) => {
            return Err(Failure::new(format!("unsupported index value {} in list", to_cel_string(key))));
        }
        _ => return Err(Failure::new(format!("unsupported index type '{}' in list", key.type_name()))),
    };
    value.item(usize::try_from(at).unwrap_or(usize::MAX), budget)?.map(|item| item.copy(budget)).transpose()
}

fn overflow(type_name: &str) -> Failure {
    Failure::new(if type_name == "uint" { "unsigned integer overflow" } else { "integer overflow" })
}

fn number<'a>(name: &str, value: &Val<'a>) -> Result<'a> {
    let overflow = || overflow(name);
    let invalid = || Failure::new(format!("type conversion error from '{}' to '{name}'", value.type_name()));
    let whole: i128 = match value {
        Val::Int(int) => i128::from(*int),
        Val::Uint(int) => i128::from(*int),
        Val::Double(double) if name == "double" => return Ok(Val::Double(*double)),
        Val::Double(double) if *double <= i64::MIN as f64 || name == "uint" && *double < 0.0 => return Err(overflow()),
        Val::Double(double) if double.is_finite() => *double as i128,
        Val::Double(_) => return Err(overflow()),
        Val::Text(text) if name == "double" => {
            let is_too_large = |double: &f64| double.is_infinite() && text.contains(|c: char| c.is_ascii_digit());
            return text.parse().ok().filter(|double| !is_too_large(double)).map(Val::Double).ok_or_else(invalid);
        }
        Val::Text(text) if name == "int" => return text.parse().map(Val::Int).map_err(|_| invalid()),
        Val::Text(text) if text.starts_with('+') => return Err(invalid()),
        Val::Text(text) => return text.parse().map(Val::Uint).map_err(|_| invalid()),
        Val::Time(time) => time.as_nanosecond().div_euclid(1_000_000_000),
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
    let overflow = || overflow(args.first().map_or("", Val::type_name));
    // Upstream's durations have 64 bits.
    let duration = |nanos: i128| {
        i64::try_from(nanos).map(|nanos| Val::Duration(SignedDuration::from_nanos(nanos))).map_err(|_| overflow())
    };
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
        ("_+_", [Val::Duration(a), Val::Duration(b)]) => duration(a.as_nanos() + b.as_nanos()),
        ("_-_", [Val::Duration(a), Val::Duration(b)]) => duration(a.as_nanos() - b.as_nanos()),
        ("_+_", [Val::Time(start), Val::Duration(by)] | [Val::Duration(by), Val::Time(start)]) => {
            time::in_range(start.checked_add(*by).ok())
        }
        ("_-_", [Val::Time(start), Val::Duration(by)]) => time::in_range(start.checked_sub(*by).ok()),
        ("_-_", [Val::Time(a), Val::Time(b)]) => duration(a.as_nanosecond() - b.as_nanosecond()),
        _ => return None,
    })
}
