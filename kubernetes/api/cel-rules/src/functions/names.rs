//! The quantity, semver and format libraries.

use std::cmp::Ordering;
use std::rc::Rc;

use schema::Quantity;
use schema::structural::Format;
use schema::validate::formats;
use semver::Version;

use crate::failure::Failure;
use crate::value::{Result, Val};

pub fn call<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    let result = match (name, args) {
        ("isQuantity", [Val::Text(text)]) => Ok(Val::Bool(text.parse::<Quantity>().is_ok())),
        ("quantity", [Val::Text(text)]) => {
            text.parse().map(Val::Quantity).map_err(|error| Failure::new(format!("{error}")))
        }
        ("isSemver", [Val::Text(text), rest @ ..]) => Ok(Val::Bool(version(text, rest).is_some())),
        ("semver", [Val::Text(text), rest @ ..]) => {
            let invalid = || Failure::new(format!("Invalid Semantic Version: {text:?}"));
            version(text, rest).map(|version| Val::Version(Rc::new(version))).ok_or_else(invalid)
        }
        (_, [Val::Quantity(quantity), rest @ ..]) => return of_quantity(name, *quantity, rest),
        (_, [Val::Version(version), rest @ ..]) => return of_version(name, version, rest),
        ("format.named", [Val::Text(text)]) => Ok(Val::Optional(
            FORMATS.into_iter().find(|known| *known == text.as_ref()).map(|known| Rc::new(Val::Format(known))),
        )),
        (_, []) => Ok(Val::Format(FORMATS.into_iter().find(|known| name.strip_prefix("format.") == Some(*known))?)),
        ("validate", [Val::Format(format), Val::Text(text)]) => {
            let format_errors = format_errors(format, text);
            Ok(if format_errors.is_empty() {
                Val::Optional(None)
            } else {
                Val::some(Val::list(format_errors.into_iter().map(Val::text).collect()))
            })
        }
        _ => return None,
    };
    Some(result)
}

const FORMATS: [&str; 13] = [
    "dns1123Label",
    "dns1123Subdomain",
    "dns1035Label",
    "qualifiedName",
    "dns1123LabelPrefix",
    "dns1123SubdomainPrefix",
    "dns1035LabelPrefix",
    "labelValue",
    "uri",
    "uuid",
    "byte",
    "date",
    "datetime",
];

fn format_errors(format: &str, text: &str) -> Vec<String> {
    // A name prefix may end with a dash.
    let start = || text.strip_suffix('-').map_or_else(|| text.to_owned(), |text| format!("{text}a"));
    let of = |name: &str, what: &str| {
        let fits = Format::named(name).is_none_or(|format| format.fits(text));
        if fits { Vec::new() } else { vec![what.to_owned()] }
    };
    match format {
        "dns1123Label" => formats::dns_label(text),
        "dns1123Subdomain" => formats::dns_subdomain(text),
        "dns1035Label" => formats::dns1035_label(text),
        "dns1123LabelPrefix" => formats::dns_label(&start()),
        "dns1123SubdomainPrefix" => formats::dns_subdomain(&start()),
        "dns1035LabelPrefix" => formats::dns1035_label(&start()),
        "qualifiedName" => formats::qualified_name(text),
        "labelValue" => formats::label_value(text),
        "uuid" => of("uuid", "does not match the UUID format"),
        "byte" => of("byte", "invalid base64"),
        "date" => of("date", "invalid date"),
        "datetime" => of("datetime", "invalid datetime"),
        _ => go_url::validate_request_uri(text).err().iter().map(ToString::to_string).collect(),
    }
}

fn of_quantity<'a>(name: &str, quantity: Quantity, rest: &[Val<'a>]) -> Option<Result<'a>> {
    let order = |wanted: fn(Ordering) -> bool| {
        if let [Val::Quantity(other)] = rest { Some(Ok(Val::Bool(wanted(quantity.cmp(other))))) } else { None }
    };
    let other = match rest {
        [Val::Quantity(other)] => Some(*other),
        [Val::Int(other)] => Some(Quantity::new(*other, quantity.format())),
        _ => None,
    };
    let is_whole = Quantity::new(quantity.value(), quantity.format()) == quantity;
    Some(match name {
        "isLessThan" => return order(Ordering::is_lt),
        "isGreaterThan" => return order(Ordering::is_gt),
        "compareTo" => Ok(Val::Int(quantity.cmp(&other?) as i64)),
        "sign" => Ok(Val::Int(if quantity.is_zero() {
            0
        } else if quantity.is_negative() {
            -1
        } else {
            1
        })),
        "isInteger" => Ok(Val::Bool(is_whole)),
        "asInteger" if is_whole => Ok(Val::Int(quantity.value())),
        "asInteger" => Err(Failure::new("cannot convert value to integer")),
        "asApproximateFloat" => Ok(Val::Double(quantity.as_f64())),
        "add" => Ok(Val::Quantity(quantity + other?)),
        "sub" => Ok(Val::Quantity(quantity - other?)),
        _ => return None,
    })
}

/// Parses a version. If the `normalize` argument is true, `v1.2` is read as `1.2.0`.
fn version(text: &str, rest: &[Val<'_>]) -> Option<Version> {
    if !matches!(rest, [Val::Bool(true)]) {
        return Version::parse(text).ok();
    }
    let text = text.strip_prefix('v').unwrap_or(text);
    let end = text.find(['-', '+']).unwrap_or(text.len());
    let (numbers, more) = text.split_at(end);
    let plain =
        |part: &str| Some(part.trim_start_matches('0')).filter(|part| !part.is_empty()).unwrap_or("0").to_owned();
    let mut parts: Vec<String> = numbers.split('.').map(plain).collect();
    if numbers.split('.').any(str::is_empty) || parts.len() < 3 && !more.is_empty() {
        return None;
    }
    while parts.len() < 3 {
        parts.push("0".to_owned());
    }
    Version::parse(&format!("{}{more}", parts.join("."))).ok()
}

fn of_version<'a>(name: &str, version: &Version, rest: &[Val<'a>]) -> Option<Result<'a>> {
    let number = |number: u64| Val::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let order = if let [Val::Version(other)] = rest { Some(version.cmp_precedence(other)) } else { None };
    Some(Ok(match name {
        "major" => number(version.major),
        "minor" => number(version.minor),
        "patch" => number(version.patch),
        "isLessThan" => Val::Bool(order?.is_lt()),
        "isGreaterThan" => Val::Bool(order?.is_gt()),
        "compareTo" => Val::Int(order? as i64),
        _ => return None,
    }))
}
