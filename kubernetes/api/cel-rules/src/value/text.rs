//! The text form of values.

use jiff::SignedDuration;
use schema::go_format::quote;

use super::Val;

/// Converts a value as `string()` does.
pub fn to_cel_string(value: &Val<'_>) -> String {
    match value {
        Val::Null => "null".to_owned(),
        Val::Bool(flag) => flag.to_string(),
        Val::Int(int) => int.to_string(),
        Val::Uint(int) => int.to_string(),
        Val::Double(double) if double.is_infinite() => if *double > 0.0 { "+Inf" } else { "-Inf" }.to_owned(),
        Val::Double(double) if double.is_nan() || *double == 0.0 || (1e-4..1e6).contains(&double.abs()) => {
            double.to_string()
        }
        Val::Double(double) => {
            let (number, power) = scientific(&format!("{double:e}"));
            format!("{number}e{power:+03}")
        }
        Val::Text(text) => text.clone().into_owned(),
        Val::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Val::Duration(duration) => format_duration(*duration),
        Val::Time(time) => time.to_string(),
        Val::Type(name) | Val::Format(name) => (*name).to_owned(),
        Val::Quantity(quantity) => quantity.to_string(),
        Val::Url(url) => url.to_string(),
        Val::Ip(address) => address.to_string(),
        Val::Network(address, length) => format!("{address}/{length}"),
        Val::Version(version) => version.to_string(),
        Val::Array(..) | Val::List(_) => {
            let items = value.items().unwrap_or_default();
            format!("[{}]", items.iter().map(as_item).collect::<Vec<String>>().join(", "))
        }
        Val::Object(..) | Val::Map(_) => {
            let entries = value.entries().unwrap_or_default();
            let mut entries: Vec<_> = entries.iter().map(|(key, value)| (as_item(key), as_item(value))).collect();
            entries.sort_unstable();
            let entries: Vec<String> = entries.iter().map(|(key, value)| format!("{key}:{value}")).collect();
            format!("{{{}}}", entries.join(", "))
        }
        Val::Optional(value) => value.as_ref().map_or("optional.none()".to_owned(), |value| to_cel_string(value)),
        Val::Host(host) => host.type_name().to_owned(),
    }
}

/// Formats an element of a list or map as a CEL literal.
fn as_item(value: &Val<'_>) -> String {
    match value {
        Val::Double(double) if double.is_finite() => format!("{double:.6}"),
        Val::Text(_) | Val::Double(_) => quote(&to_cel_string(value)),
        Val::Bytes(_) => format!("b{}", quote(&to_cel_string(value))),
        Val::Duration(_) => format!("duration({})", quote(&to_cel_string(value))),
        Val::Time(_) => format!("timestamp({})", quote(&to_cel_string(value))),
        _ => to_cel_string(value),
    }
}

/// Formats a duration in seconds, as CEL does: `5400s`.
fn format_duration(duration: SignedDuration) -> String {
    let text = format!("{}.{:09}", duration.as_secs().unsigned_abs(), duration.subsec_nanos().unsigned_abs());
    let sign = if duration.is_negative() { "-" } else { "" };
    format!("{sign}{}s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Splits `1.5e3` into mantissa and exponent.
pub fn scientific(text: &str) -> (String, i32) {
    let (number, power) = text.split_once('e').unwrap_or((text, "0"));
    (number.to_owned(), power.parse().unwrap_or(0))
}
