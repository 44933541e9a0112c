//! Encodes an OpenAPI v2 document as protobuf (gnostic's `openapi.v2.Document`), which is what kubectl requests.

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};

use super::assembly::Entries;

/// The protobuf type of a field.
enum FieldType {
    Text,
    Texts,
    Bool,
    Int64,
    Double,
    Single(Message),
    Repeated(Message),
}

#[derive(Clone, Copy)]
enum Message {
    Document,
    Info,
    Paths,
    PathItem,
    Operation,
    Parameter,
    Body,
    Query,
    Path,
    Responses,
    Response,
    Schema,
    /// A schema inside a wrapper message.
    Wrapped,
    /// Schemas by name.
    Schemas,
    SchemaOrFlag,
    Types,
    SecurityDefinitions,
    ApiKey,
    Requirement,
    /// An arbitrary value, encoded as YAML text.
    Any,
}

type Row = (&'static str, u32, FieldType);

const DOCUMENT: &[Row] = &[
    ("swagger", 1, FieldType::Text),
    ("info", 2, FieldType::Single(Message::Info)),
    ("paths", 8, FieldType::Single(Message::Paths)),
    ("definitions", 9, FieldType::Single(Message::Schemas)),
    ("security", 12, FieldType::Repeated(Message::Requirement)),
    ("securityDefinitions", 13, FieldType::Single(Message::SecurityDefinitions)),
];
const INFO: &[Row] = &[("title", 1, FieldType::Text), ("version", 2, FieldType::Text)];
const PATH_ITEM: &[Row] = &[
    ("get", 2, FieldType::Single(Message::Operation)),
    ("put", 3, FieldType::Single(Message::Operation)),
    ("post", 4, FieldType::Single(Message::Operation)),
    ("delete", 5, FieldType::Single(Message::Operation)),
    ("options", 6, FieldType::Single(Message::Operation)),
    ("head", 7, FieldType::Single(Message::Operation)),
    ("patch", 8, FieldType::Single(Message::Operation)),
    ("parameters", 9, FieldType::Repeated(Message::Parameter)),
];
const OPERATION: &[Row] = &[
    ("tags", 1, FieldType::Texts),
    ("description", 3, FieldType::Text),
    ("operationId", 5, FieldType::Text),
    ("produces", 6, FieldType::Texts),
    ("consumes", 7, FieldType::Texts),
    ("parameters", 8, FieldType::Repeated(Message::Parameter)),
    ("responses", 9, FieldType::Single(Message::Responses)),
    ("schemes", 10, FieldType::Texts),
];
const BODY: &[Row] = &[
    ("description", 1, FieldType::Text),
    ("name", 2, FieldType::Text),
    ("in", 3, FieldType::Text),
    ("required", 4, FieldType::Bool),
    ("schema", 5, FieldType::Single(Message::Schema)),
];
const QUERY: &[Row] = &[
    ("required", 1, FieldType::Bool),
    ("in", 2, FieldType::Text),
    ("description", 3, FieldType::Text),
    ("name", 4, FieldType::Text),
    ("type", 6, FieldType::Text),
    ("uniqueItems", 20, FieldType::Bool),
];
const PATH: &[Row] = &[
    ("required", 1, FieldType::Bool),
    ("in", 2, FieldType::Text),
    ("description", 3, FieldType::Text),
    ("name", 4, FieldType::Text),
    ("type", 5, FieldType::Text),
    ("uniqueItems", 18, FieldType::Bool),
];
const RESPONSE: &[Row] = &[("description", 1, FieldType::Text), ("schema", 2, FieldType::Single(Message::Wrapped))];
const SCHEMA: &[Row] = &[
    ("$ref", 1, FieldType::Text),
    ("format", 2, FieldType::Text),
    ("title", 3, FieldType::Text),
    ("description", 4, FieldType::Text),
    ("multipleOf", 6, FieldType::Double),
    ("maximum", 7, FieldType::Double),
    ("exclusiveMaximum", 8, FieldType::Bool),
    ("minimum", 9, FieldType::Double),
    ("exclusiveMinimum", 10, FieldType::Bool),
    ("maxLength", 11, FieldType::Int64),
    ("minLength", 12, FieldType::Int64),
    ("pattern", 13, FieldType::Text),
    ("maxItems", 14, FieldType::Int64),
    ("minItems", 15, FieldType::Int64),
    ("uniqueItems", 16, FieldType::Bool),
    ("maxProperties", 17, FieldType::Int64),
    ("minProperties", 18, FieldType::Int64),
    ("required", 19, FieldType::Texts),
    ("additionalProperties", 21, FieldType::Single(Message::SchemaOrFlag)),
    ("type", 22, FieldType::Single(Message::Types)),
    ("items", 23, FieldType::Single(Message::Wrapped)),
    ("properties", 25, FieldType::Single(Message::Schemas)),
];
const API_KEY: &[Row] = &[
    ("type", 1, FieldType::Text),
    ("name", 2, FieldType::Text),
    ("in", 3, FieldType::Text),
    ("description", 4, FieldType::Text),
];

/// Encodes a document from [`v2`](super::v2) as protobuf.
pub fn v2_protobuf(document: &Value) -> Vec<u8> {
    message(Message::Document, document)
}

/// Encodes one entry of a document's `paths`.
pub(super) fn path_entry(name: &str, item: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    named(2, name, &message(Message::PathItem, item), &mut out);
    out
}

/// Encodes one entry of a document's `definitions`, or of a schema's `properties`.
pub(super) fn definition_entry(name: &str, schema: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    named(1, name, &message(Message::Schema, schema), &mut out);
    out
}

/// Writes a document whose paths and definitions are already encoded. `frame` has its other fields.
pub(super) fn write_document(frame: &Value, paths: &Entries, definitions: &Entries, out: &mut Vec<u8>) {
    for (name, number, _) in DOCUMENT {
        let entries = match *name {
            "paths" => paths,
            "definitions" => definitions,
            _ => {
                out.extend(v2_protobuf(&json!({*name: frame[name]})));
                continue;
            }
        };
        encode_key(*number, WireType::LengthDelimited, out);
        encode_varint(entries.values().map(|entry| entry.len() as u64).sum(), out);
        entries.values().for_each(|entry| out.extend_from_slice(entry));
    }
}

fn bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// Writes a map entry as a message with a name and a value.
fn named(number: u32, name: &str, value: &[u8], out: &mut Vec<u8>) {
    let mut entry = Vec::with_capacity(name.len() + value.len() + 8);
    bytes(1, name.as_bytes(), &mut entry);
    bytes(2, value, &mut entry);
    bytes(number, &entry, out);
}

/// Returns a message that has only this field.
fn within(number: u32, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 6);
    bytes(number, value, &mut out);
    out
}

fn message(of: Message, value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    let entries = || value.as_object().into_iter().flatten();
    match of {
        Message::Document => fields(DOCUMENT, 16, value, &mut out),
        Message::Info => fields(INFO, 7, value, &mut out),
        Message::PathItem => fields(PATH_ITEM, 10, value, &mut out),
        Message::Operation => fields(OPERATION, 13, value, &mut out),
        Message::Body => fields(BODY, 6, value, &mut out),
        Message::Query => fields(QUERY, 23, value, &mut out),
        Message::Path => fields(PATH, 22, value, &mut out),
        Message::Response => fields(RESPONSE, 5, value, &mut out),
        Message::Schema => fields(SCHEMA, 31, value, &mut out),
        Message::ApiKey => fields(API_KEY, 5, value, &mut out),
        Message::Parameter => {
            let parameter = match value["in"].as_str() {
                Some("body") => within(1, &message(Message::Body, value)),
                Some("path") => within(2, &within(4, &message(Message::Path, value))),
                _ => within(2, &within(3, &message(Message::Query, value))),
            };
            out = within(1, &parameter);
        }
        Message::Paths => entries().for_each(|(name, item)| out.extend(path_entry(name, item))),
        Message::Schemas => entries().for_each(|(name, item)| out.extend(definition_entry(name, item))),
        Message::Responses => entries().for_each(|(name, item)| {
            named(1, name, &within(1, &message(Message::Response, item)), &mut out);
        }),
        Message::SecurityDefinitions => entries().for_each(|(name, item)| {
            named(1, name, &within(2, &message(Message::ApiKey, item)), &mut out);
        }),
        Message::Requirement => {
            entries().for_each(|(name, item)| named(1, name, &message(Message::Types, item), &mut out))
        }
        Message::Wrapped => out = within(1, &message(Message::Schema, value)),
        Message::SchemaOrFlag => match value {
            Value::Bool(is_true) => out.extend([2 << 3, u8::from(*is_true)]),
            schema => out = within(1, &message(Message::Schema, schema)),
        },
        Message::Types => match value {
            Value::Array(items) => {
                items.iter().for_each(|item| bytes(1, item.as_str().unwrap_or("").as_bytes(), &mut out))
            }
            only => bytes(1, only.as_str().unwrap_or("").as_bytes(), &mut out),
        },
        // gnostic expects YAML here, and JSON is valid YAML.
        Message::Any => bytes(2, value.to_string().as_bytes(), &mut out),
    }
    out
}

/// Writes the fields of a message. Vendor extensions (`x-…`) go into the field numbered `extensions`.
fn fields(rows: &[Row], extensions: u32, value: &Value, out: &mut Vec<u8>) {
    for (name, number, form) in rows {
        let Some(value) = value.get(name) else { continue };
        let items = || value.as_array().into_iter().flatten();
        match form {
            FieldType::Text => bytes(*number, value.as_str().unwrap_or("").as_bytes(), out),
            FieldType::Texts => items().for_each(|item| bytes(*number, item.as_str().unwrap_or("").as_bytes(), out)),
            FieldType::Bool => {
                encode_key(*number, WireType::Varint, out);
                encode_varint(u64::from(value == &Value::Bool(true)), out);
            }
            FieldType::Int64 => {
                encode_key(*number, WireType::Varint, out);
                encode_varint(value.as_i64().unwrap_or(0).cast_unsigned(), out);
            }
            FieldType::Double => {
                encode_key(*number, WireType::SixtyFourBit, out);
                out.extend_from_slice(&value.as_f64().unwrap_or(0.0).to_le_bytes());
            }
            FieldType::Single(of) => bytes(*number, &message(*of, value), out),
            FieldType::Repeated(of) => items().for_each(|item| bytes(*number, &message(*of, item), out)),
        }
    }
    for (name, value) in value.as_object().into_iter().flatten().filter(|(name, _)| name.starts_with("x-")) {
        named(extensions, name, &message(Message::Any, value), out);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_document_uses_gnostic_field_numbers() {
        let document = json!({"swagger": "2.0", "definitions": {"a": {"type": "object", "x-b": [1]}}});
        let schema = b"\xb2\x01\x08\x0a\x06object\xfa\x01\x0c\x0a\x03x-b\x12\x05\x12\x03[1]";
        let mut expected = b"\x0a\x032.0\x4a".to_vec();
        let entry = [&b"\x0a\x01a\x12"[..], &[u8::try_from(schema.len()).unwrap()], schema].concat();
        expected.extend([u8::try_from(entry.len() + 2).unwrap(), 0x0a, u8::try_from(entry.len()).unwrap()]);
        expected.extend(entry);
        assert_eq!(v2_protobuf(&document), expected);
    }
}
