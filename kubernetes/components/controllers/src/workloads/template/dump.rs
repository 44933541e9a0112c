//! Prints a pod template as Go's `spew` does. Upstream's `ComputeHash` hashes this text, so ReplicaSets get the same
//! names as from kube-controller-manager. The printer is generic: it walks the template's JSON along a table of Go
//! types.
//!
//! `types.tsv` has a line for each struct: its name, then its fields with their types, in the order of their
//! declaration. A slash introduces the field's JSON name if that differs in more than the first letter. An empty JSON
//! name marks an embedded struct.

use std::{collections::HashMap, fmt::Write, sync::LazyLock};

use schema::ObjectExt;
use serde_json::Value;

struct Field {
    name: &'static str,
    json: String,
    type_name: &'static str,
}

static TYPES: LazyLock<HashMap<&'static str, Vec<Field>>> = LazyLock::new(|| {
    let field = |text: &'static str| {
        let (names, type_name) = text.split_once(' ').expect("a field has a type");
        let (name, json) = match names.split_once('/') {
            Some((name, json)) => (name, json.to_owned()),
            None => (names, names[..1].to_lowercase() + &names[1..]),
        };
        Field { name, json, type_name }
    };
    let line = |line: &'static str| {
        let (name, fields) = line.split_once('\t').unwrap_or((line, ""));
        (name, fields.split('\t').filter(|text| !text.is_empty()).map(field).collect())
    };
    include_str!("types.tsv").lines().map(line).collect()
});

pub fn dump(template: &Value) -> String {
    let mut text = String::from("(v1.PodTemplateSpec)");
    value(&mut text, "v1.PodTemplateSpec", template);
    text
}

/// Prints without the type, as the elements of lists and maps are.
fn value(text: &mut String, type_name: &str, json: &Value) {
    let is_empty = match json {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    if let Some(item) = type_name.strip_prefix("[]") {
        return if is_empty { text.push_str("<nil>") } else { list(text, item, json) };
    }
    if type_name == "map[string]string" || type_name == "v1.ResourceList" {
        return if is_empty { text.push_str("<nil>") } else { map(text, type_name, json) };
    }
    if let Some(target) = type_name.strip_prefix('*') {
        return if json.is_null() { text.push_str("<nil>") } else { value(text, target, json) };
    }
    match type_name {
        "v1.Time" => text.push_str("{Time:(time.Time){wall:(uint64)0 ext:(int64)0 loc:(*time.Location)<nil>}}"),
        "resource.Quantity" => quantity(text, json.as_str().unwrap_or("")),
        "intstr.IntOrString" => {
            let tag = u8::from(json.is_string());
            let number = json.as_i64().unwrap_or(0);
            let name = json.as_str().unwrap_or("");
            print(text, format_args!("{{Type:(intstr.Type){tag} IntVal:(int32){number} StrVal:(string){name}}}"));
        }
        "bool" => text.push_str(if *json == true { "true" } else { "false" }),
        "int32" | "int64" => print(text, format_args!("{}", json.as_i64().unwrap_or(0))),
        _ => match TYPES.get(type_name) {
            Some(fields) => structure(text, fields, json),
            // All other types are named string types.
            None => text.push_str(json.as_str().unwrap_or("")),
        },
    }
}

fn print(text: &mut String, what: std::fmt::Arguments<'_>) {
    text.write_fmt(what).expect("writing to a String cannot fail");
}

fn structure(text: &mut String, fields: &[Field], json: &Value) {
    text.push('{');
    for (at, field) in fields.iter().enumerate() {
        let space = if at > 0 { " " } else { "" };
        print(text, format_args!("{space}{}:({})", field.name, field.type_name));
        let inner = if field.json.is_empty() { Some(json) } else { json.get(&field.json) };
        value(text, field.type_name, inner.unwrap_or(&Value::Null));
    }
    text.push('}');
}

fn list(text: &mut String, type_name: &str, json: &Value) {
    text.push('[');
    for (at, item) in json.items("").iter().enumerate() {
        text.push_str(if at > 0 { " " } else { "" });
        value(text, type_name, item);
    }
    text.push(']');
}

fn map(text: &mut String, type_name: &str, json: &Value) {
    text.push_str("map[");
    let item_type_name = if type_name == "v1.ResourceList" { "resource.Quantity" } else { "string" };
    for (at, (key, item)) in json.as_object().into_iter().flatten().enumerate() {
        let space = if at > 0 { " " } else { "" };
        print(text, format_args!("{space}{key}:"));
        value(text, item_type_name, item);
    }
    text.push(']');
}

/// Prints a quantity that is in canonical form, as the API server returns it: an integer with a suffix.
fn quantity(text: &mut String, quantity: &str) {
    let digits = quantity.find(|c: char| !c.is_ascii_digit() && c != '-').unwrap_or(quantity.len());
    let (number, suffix) = quantity.split_at(digits);
    let number: i64 = number.parse().unwrap_or(0);
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|known| *known == suffix);
    let decimal =
        [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];
    let decimal = decimal.iter().find(|(known, _)| *known == suffix).map(|(_, exponent)| *exponent);
    let (value, scale, format) = match (binary, decimal) {
        (Some(at), _) => (number << (10 * (at + 1)), 0, "BinarySI"),
        (_, Some(exponent)) => (number, exponent, "DecimalSI"),
        _ => (number, suffix[1..].parse().unwrap_or(0), "DecimalExponent"),
    };
    // Go caches the parsed text only if it is certain that the text is canonical.
    let is_kept = quantity == "0" || if binary.is_some() { number & 7 != 0 } else { number != 0 && number % 1000 != 0 };
    let kept = if is_kept { quantity } else { "" };
    print(
        text,
        format_args!(
            "{{i:(resource.int64Amount){{value:(int64){value} scale:(resource.Scale){scale}}} \
             d:(resource.infDecAmount){{Dec:(*inf.Dec)<nil>}} s:(string){kept} Format:(resource.Format){format}}}"
        ),
    );
}
