//! An OpenAPI 2 document in protobuf, the form that `kubectl` reads (gnostic's `openapi.v2.Document`).

use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::Value;

/// How a field is written.
enum Form {
    Text,
    Texts,
    Flag,
    Whole,
    Real,
    One(Message),
    Many(Message),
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
    /// A schema within a message of its own.
    Wrapped,
    /// Schemas by name.
    Schemas,
    SchemaOrFlag,
    Types,
    SecurityDefinitions,
    ApiKey,
    Requirement,
    /// Any value, as text.
    Any,
}

type Row = (&'static str, u32, Form);

const DOCUMENT: &[Row] = &[
    ("swagger", 1, Form::Text),
    ("info", 2, Form::One(Message::Info)),
    ("paths", 8, Form::One(Message::Paths)),
    ("definitions", 9, Form::One(Message::Schemas)),
    ("security", 12, Form::Many(Message::Requirement)),
    ("securityDefinitions", 13, Form::One(Message::SecurityDefinitions)),
];
const INFO: &[Row] = &[("title", 1, Form::Text), ("version", 2, Form::Text)];
const PATH_ITEM: &[Row] = &[
    ("get", 2, Form::One(Message::Operation)),
    ("put", 3, Form::One(Message::Operation)),
    ("post", 4, Form::One(Message::Operation)),
    ("delete", 5, Form::One(Message::Operation)),
    ("options", 6, Form::One(Message::Operation)),
    ("head", 7, Form::One(Message::Operation)),
    ("patch", 8, Form::One(Message::Operation)),
    ("parameters", 9, Form::Many(Message::Parameter)),
];
const OPERATION: &[Row] = &[
    ("tags", 1, Form::Texts),
    ("description", 3, Form::Text),
    ("operationId", 5, Form::Text),
    ("produces", 6, Form::Texts),
    ("consumes", 7, Form::Texts),
    ("parameters", 8, Form::Many(Message::Parameter)),
    ("responses", 9, Form::One(Message::Responses)),
    ("schemes", 10, Form::Texts),
];
const BODY: &[Row] = &[
    ("description", 1, Form::Text),
    ("name", 2, Form::Text),
    ("in", 3, Form::Text),
    ("required", 4, Form::Flag),
    ("schema", 5, Form::One(Message::Schema)),
];
const QUERY: &[Row] = &[
    ("required", 1, Form::Flag),
    ("in", 2, Form::Text),
    ("description", 3, Form::Text),
    ("name", 4, Form::Text),
    ("type", 6, Form::Text),
    ("uniqueItems", 20, Form::Flag),
];
const PATH: &[Row] = &[
    ("required", 1, Form::Flag),
    ("in", 2, Form::Text),
    ("description", 3, Form::Text),
    ("name", 4, Form::Text),
    ("type", 5, Form::Text),
    ("uniqueItems", 18, Form::Flag),
];
const RESPONSE: &[Row] = &[("description", 1, Form::Text), ("schema", 2, Form::One(Message::Wrapped))];
const SCHEMA: &[Row] = &[
    ("$ref", 1, Form::Text),
    ("format", 2, Form::Text),
    ("title", 3, Form::Text),
    ("description", 4, Form::Text),
    ("multipleOf", 6, Form::Real),
    ("maximum", 7, Form::Real),
    ("exclusiveMaximum", 8, Form::Flag),
    ("minimum", 9, Form::Real),
    ("exclusiveMinimum", 10, Form::Flag),
    ("maxLength", 11, Form::Whole),
    ("minLength", 12, Form::Whole),
    ("pattern", 13, Form::Text),
    ("maxItems", 14, Form::Whole),
    ("minItems", 15, Form::Whole),
    ("uniqueItems", 16, Form::Flag),
    ("maxProperties", 17, Form::Whole),
    ("minProperties", 18, Form::Whole),
    ("required", 19, Form::Texts),
    ("additionalProperties", 21, Form::One(Message::SchemaOrFlag)),
    ("type", 22, Form::One(Message::Types)),
    ("items", 23, Form::One(Message::Wrapped)),
    ("properties", 25, Form::One(Message::Schemas)),
];
const API_KEY: &[Row] =
    &[("type", 1, Form::Text), ("name", 2, Form::Text), ("in", 3, Form::Text), ("description", 4, Form::Text)];

/// The document, as [`v2`](super::v2) makes it, in protobuf.
pub fn v2_protobuf(document: &Value) -> Vec<u8> {
    message(Message::Document, document)
}

fn bytes(number: u32, bytes: &[u8], out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

/// An entry of a map: its name and its value.
fn named(number: u32, name: &str, value: &[u8], out: &mut Vec<u8>) {
    let mut entry = Vec::with_capacity(name.len() + value.len() + 8);
    bytes(1, name.as_bytes(), &mut entry);
    bytes(2, value, &mut entry);
    bytes(number, &entry, out);
}

/// A message with nothing but this field.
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
        Message::Paths => {
            entries().for_each(|(name, item)| named(2, name, &message(Message::PathItem, item), &mut out))
        }
        Message::Schemas => {
            entries().for_each(|(name, item)| named(1, name, &message(Message::Schema, item), &mut out))
        }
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
        // JSON is YAML, too.
        Message::Any => bytes(2, value.to_string().as_bytes(), &mut out),
    }
    out
}

/// The fields of a message, and those that begin with `x-` under a number of their own.
fn fields(rows: &[Row], extensions: u32, value: &Value, out: &mut Vec<u8>) {
    for (name, number, form) in rows {
        let Some(value) = value.get(name) else { continue };
        let items = || value.as_array().into_iter().flatten();
        match form {
            Form::Text => bytes(*number, value.as_str().unwrap_or("").as_bytes(), out),
            Form::Texts => items().for_each(|item| bytes(*number, item.as_str().unwrap_or("").as_bytes(), out)),
            Form::Flag => {
                encode_key(*number, WireType::Varint, out);
                encode_varint(u64::from(value == &Value::Bool(true)), out);
            }
            Form::Whole => {
                encode_key(*number, WireType::Varint, out);
                encode_varint(value.as_i64().unwrap_or(0).cast_unsigned(), out);
            }
            Form::Real => {
                encode_key(*number, WireType::SixtyFourBit, out);
                out.extend_from_slice(&value.as_f64().unwrap_or(0.0).to_le_bytes());
            }
            Form::One(of) => bytes(*number, &message(*of, value), out),
            Form::Many(of) => items().for_each(|item| bytes(*number, &message(*of, item), out)),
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
    fn a_document_is_written_by_gnostics_numbers() {
        let document = json!({"swagger": "2.0", "definitions": {"a": {"type": "object", "x-b": [1]}}});
        let schema = b"\xb2\x01\x08\x0a\x06object\xfa\x01\x0c\x0a\x03x-b\x12\x05\x12\x03[1]";
        let mut expected = b"\x0a\x032.0\x4a".to_vec();
        let entry = [&b"\x0a\x01a\x12"[..], &[u8::try_from(schema.len()).unwrap()], schema].concat();
        expected.extend([u8::try_from(entry.len() + 2).unwrap(), 0x0a, u8::try_from(entry.len()).unwrap()]);
        expected.extend(entry);
        assert_eq!(v2_protobuf(&document), expected);
    }
}
