//! Encodes JSON as Go does: fields are in declaration order, `omitempty` applies, and `<`, `>` and `&` are escaped.

use std::io::Write;

use serde_json::{Map, Number, Value};

use super::empty;
use crate::types::{Shape, Type, TypeRef, builtin};

/// Encodes the object as JSON, without a trailing newline.
pub fn encode_json(object: &Value, of: &Type) -> Vec<u8> {
    let mut out = Vec::with_capacity(4096);
    write_json(object, of, &mut out);
    out
}

/// Appends the object to `out`.
pub fn write_json(object: &Value, of: &Type, out: &mut Vec<u8>) {
    match object {
        Value::Object(map) => object_to(map, of, out),
        other => write_value(other, out),
    }
}

/// Types with at most this many fields are ordered through an array on the stack. Larger types use map lookups.
const SLOTS: usize = 64;

fn object_to(map: &Map<String, Value>, of: &Type, out: &mut Vec<u8>) {
    out.push(b'{');
    let begin = out.len();
    let mut slots = [None; SLOTS];
    let is_small = of.fields.len() <= SLOTS;
    if is_small {
        for (name, value) in map {
            if let Some(position) = of.position(name) {
                slots[position] = Some(value);
            }
        }
    }
    for (position, field) in of.fields.iter().enumerate() {
        let value = if is_small { slots[position] } else { map.get(field.name.as_ref()) };
        match value {
            Some(value) if !empty::is_omitted(field, value) => {
                name_to(&field.name, begin, out);
                if value.is_null() && !field.is_nullable {
                    write_value(&empty::of_field(field), out);
                } else {
                    shape_to(value, &field.shape, out);
                }
            }
            None if field.is_shown => {
                name_to(&field.name, begin, out);
                let empty = empty::of_field(field);
                shape_to(&empty, &field.shape, out);
            }
            _ => {}
        }
    }
    if of.keeps_unknown {
        for (name, value) in map.iter().filter(|(name, _)| of.field(name).is_none()) {
            name_to(name, begin, out);
            write_value(value, out);
        }
    }
    out.push(b'}');
}

/// Writes a key of the object whose first key starts at offset `begin`.
fn name_to(name: &str, begin: usize, out: &mut Vec<u8>) {
    if out.len() > begin {
        out.push(b',');
    }
    string_to(name, out);
    out.push(b':');
}

fn shape_to(value: &Value, shape: &Shape, out: &mut Vec<u8>) {
    match (shape, value) {
        (Shape::Struct(of), Value::Object(map)) => object_to(map, of, out),
        (Shape::List(list), Value::Array(items)) => list_to(items, out, |item, out| shape_to(item, &list.items, out)),
        (Shape::Map(map), Value::Object(values)) => map_to(values, out, |value, out| shape_to(value, &map.values, out)),
        (Shape::SchemaOrBool | Shape::SchemaOrList | Shape::SchemaOrNames, Value::Object(map)) => {
            object_to(map, &schema(), out)
        }
        (Shape::SchemaOrList, Value::Array(items)) => list_to(items, out, |item, out| shape_to(item, shape, out)),
        _ => write_value(value, out),
    }
}

fn schema() -> TypeRef {
    builtin("apiextensions.k8s.io/v1.JSONSchemaProps").expect("JSONSchemaProps is a built-in type")
}

fn list_to(items: &[Value], out: &mut Vec<u8>, mut write: impl FnMut(&Value, &mut Vec<u8>)) {
    out.push(b'[');
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(item, out);
    }
    out.push(b']');
}

fn map_to(map: &Map<String, Value>, out: &mut Vec<u8>, mut write: impl FnMut(&Value, &mut Vec<u8>)) {
    out.push(b'{');
    let begin = out.len();
    for (name, value) in map {
        name_to(name, begin, out);
        write(value, out);
    }
    out.push(b'}');
}

/// Appends a value without a type. Keys are sorted, as in upstream's encoding of custom resources.
pub fn write_value(value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Null => out.extend_from_slice(b"null"),
        Value::Bool(true) => out.extend_from_slice(b"true"),
        Value::Bool(false) => out.extend_from_slice(b"false"),
        Value::Number(number) => number_to(number, out),
        Value::String(text) => string_to(text, out),
        Value::Array(items) => list_to(items, out, write_value),
        Value::Object(map) => map_to(map, out, write_value),
    }
}

fn number_to(number: &Number, out: &mut Vec<u8>) {
    let written = match number.as_f64() {
        // Go writes whole numbers below 1e21 as their shortest digits, without a decimal point or an exponent.
        Some(float) if number.is_f64() && float.fract() == 0.0 && float.abs() < 1e21 => write!(out, "{float}"),
        _ => write!(out, "{number}"),
    };
    written.expect("writing to a Vec cannot fail");
}

/// How each byte is escaped: 0 for no escape, `u` for `\u00XX`, or else the character that follows the backslash.
const ESCAPES: [u8; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 0x20 {
        table[byte] = b'u';
        byte += 1;
    }
    table[8] = b'b';
    table[12] = b'f';
    table[b'\n' as usize] = b'n';
    table[b'\r' as usize] = b'r';
    table[b'\t' as usize] = b't';
    table[b'"' as usize] = b'"';
    table[b'\\' as usize] = b'\\';
    table[b'<' as usize] = b'u';
    table[b'>' as usize] = b'u';
    table[b'&' as usize] = b'u';
    table
};

/// Whether the text is ASCII and needs no escape.
fn is_plain_ascii(bytes: &[u8]) -> bool {
    // Without a branch or a table, the test of a whole block is vectorized.
    let is_plain = |byte: u8| {
        (0x20..0x80).contains(&byte)
            & (byte != b'"')
            & (byte != b'\\')
            & (byte != b'<')
            & (byte != b'>')
            & (byte != b'&')
    };
    let (blocks, rest) = bytes.as_chunks::<16>();
    blocks.iter().all(|block| block.iter().fold(true, |all, byte| all & is_plain(*byte)))
        && rest.iter().all(|byte| ESCAPES[usize::from(*byte)] == 0 && byte.is_ascii())
}

fn string_to(text: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    let bytes = text.as_bytes();
    if is_plain_ascii(bytes) {
        out.extend_from_slice(bytes);
        return out.push(b'"');
    }
    let mut from = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        let escape = ESCAPES[usize::from(byte)];
        // Go escapes U+2028 and U+2029 because they end a line in JavaScript.
        let is_line_end = byte == 0xe2 && matches!(bytes.get(at + 1..at + 3), Some([0x80, 0xa8 | 0xa9]));
        if escape == 0 && !is_line_end {
            continue;
        }
        out.extend_from_slice(&bytes[from..at]);
        from = at + 1;
        if is_line_end {
            out.extend_from_slice(if bytes[at + 2] == 0xa8 { b"\\u2028" } else { b"\\u2029" });
            from = at + 3;
        } else if escape == b'u' {
            write!(out, "\\u{byte:04x}").expect("writing to a Vec cannot fail");
        } else {
            out.extend_from_slice(&[b'\\', escape]);
        }
    }
    out.extend_from_slice(&bytes[from..]);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_written_in_declaration_order() {
        let namespace = json!({
            "apiVersion": "v1", "kind": "Namespace", "status": {}, "unknown": 1,
            "metadata": {"uid": "", "name": "<a>", "labels": {"b": "\u{2028}", "a": "\u{1}\""}, "generation": 0},
        });
        let text = encode_json(&namespace, &builtin("core/v1.Namespace").unwrap());
        assert_eq!(
            String::from_utf8(text).unwrap(),
            r#"{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"\u003ca\u003e","labels":{"a":"\u0001\"","b":"\u2028"}},"spec":{},"status":{}}"#
        );
    }

    #[test]
    fn numbers_are_written_as_in_go() {
        let mut out = Vec::new();
        write_value(&json!([1.0, 0.5, -3, 1e20, u64::MAX]), &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), "[1,0.5,-3,100000000000000000000,18446744073709551615]");
    }

    #[test]
    fn a_byte_is_plain_in_a_block_if_it_is_plain_alone() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| [0, 15, 16, 31, 32].map(|at| (byte, at))) {
            let mut text = [b'a'; 33];
            text[at] = byte;
            assert_eq!(is_plain_ascii(&text), ESCAPES[usize::from(byte)] == 0 && byte.is_ascii(), "{byte} at {at}");
        }
    }
}
