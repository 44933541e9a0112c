//! Kubernetes' protobuf encoding, converted directly between bytes and JSON documents.
//!
//! A body is `k8s\0` followed by a `runtime.Unknown`, which holds the `TypeMeta` (field 1) and the object's message
//! (field 2). Every field that is not a Go pointer is written, even when empty. Messages are written back to front, so
//! that a length is known by the time its prefix is written.

mod decode;
pub mod footprint;
pub mod transcode;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{encode_varint, encoded_len_varint};
use serde_json::{Map, Value};

use super::write;
use crate::object::ObjectExt;
use crate::time;
use crate::types::{Field, Member, Shape, Type, TypeRef, builtin};

pub use decode::protobuf_kind;
pub(super) use decode::read;

/// The magic number that starts a protobuf body.
pub const PREFIX: &[u8; 4] = b"k8s\0";

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
const BYTES: u8 = 2;
const FIXED32: u8 = 5;
const VARINT_BYTES_MAX: usize = 10;

/// Encodes an object as a complete protobuf body.
pub fn encode_protobuf(object: &Value, of: &Type) -> Vec<u8> {
    let mut out = ReverseBuffer::with_capacity(1024);
    let empty = Map::new();
    envelope_to(&mut out, object.text("/apiVersion"), object.text("/kind"), |out| {
        message_to(out, object.as_object().unwrap_or(&empty), of);
    });
    out.finish()
}

/// Encodes an object as one entry of the `items` field of a list message.
pub fn encode_protobuf_item(object: &Value, of: &Type) -> Vec<u8> {
    let mut out = ReverseBuffer::with_capacity(2048);
    out.field(2, |out| message_to(out, object.as_object().unwrap_or(&Map::new()), of));
    out.finish()
}

/// Returns the parts of a list body that precede and follow `bytes` bytes of encoded items. `list` has no items.
pub fn around_protobuf_items(list: &Value, of: &Type, bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let mut before = ReverseBuffer::with_capacity(256);
    let mut after = ReverseBuffer::with_capacity(4);
    message_to(&mut before, list.as_object().unwrap_or(&Map::new()), of);
    before.varint((before.bytes.len() - before.start + bytes) as u64);
    before.tag(2, BYTES);
    head_to(&mut before, list.text("/apiVersion"), list.text("/kind"));
    tail_to(&mut after);
    (before.finish(), after.finish())
}

/// Wraps an encoded message in the `runtime.Unknown` envelope.
pub fn encode_protobuf_unknown(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let mut out = ReverseBuffer::with_capacity(message.len() + 64);
    envelope_to(&mut out, api_version, kind, |out| out.put(message));
    out.finish()
}

/// Encodes a `WatchEvent` for one frame. `object` is the object's complete body, including `k8s\0`.
pub fn encode_watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let mut out = ReverseBuffer::with_capacity(object.len() + 32);
    out.field(2, |out| out.field(1, |out| out.put(object)));
    out.text(1, kind);
    out.finish()
}

fn envelope_to(out: &mut ReverseBuffer, api_version: &str, kind: &str, write: impl FnOnce(&mut ReverseBuffer)) {
    tail_to(out);
    out.field(2, write);
    head_to(out, api_version, kind);
}

fn tail_to(out: &mut ReverseBuffer) {
    out.text(4, "");
    out.text(3, "");
}

fn head_to(out: &mut ReverseBuffer, api_version: &str, kind: &str) {
    out.field(1, |out| {
        out.text(2, kind);
        out.text(1, api_version);
    });
    out.put(PREFIX);
}

/// A buffer that is filled from back to front.
struct ReverseBuffer {
    bytes: Vec<u8>,
    /// The offset of the first written byte.
    start: usize,
}

impl ReverseBuffer {
    fn with_capacity(size: usize) -> ReverseBuffer {
        ReverseBuffer { bytes: vec![0; size], start: size }
    }

    fn put(&mut self, bytes: &[u8]) {
        if bytes.len() > self.start {
            let written = self.bytes.len() - self.start;
            let size = (self.bytes.len() * 2).max(written + bytes.len() + 64);
            let mut grown = vec![0; size];
            grown[size - written..].copy_from_slice(&self.bytes[self.start..]);
            self.start = size - written;
            self.bytes = grown;
        }
        let start = self.start - bytes.len();
        self.bytes[start..self.start].copy_from_slice(bytes);
        self.start = start;
    }

    fn varint(&mut self, value: u64) {
        let mut bytes = [0; VARINT_BYTES_MAX];
        encode_varint(value, &mut bytes.as_mut_slice());
        self.put(&bytes[..encoded_len_varint(value)]);
    }

    fn tag(&mut self, number: u32, wire: u8) {
        self.varint(u64::from(number) << 3 | u64::from(wire));
    }

    /// Writes a length-delimited field.
    fn field(&mut self, number: u32, write: impl FnOnce(&mut ReverseBuffer)) {
        let end = self.bytes.len() - self.start;
        write(self);
        let length = self.bytes.len() - self.start - end;
        self.varint(length as u64);
        self.tag(number, BYTES);
    }

    fn text(&mut self, number: u32, text: &str) {
        self.put(text.as_bytes());
        self.varint(text.len() as u64);
        self.tag(number, BYTES);
    }

    fn number(&mut self, number: u32, value: i64) {
        self.varint(value.cast_unsigned());
        self.tag(number, VARINT);
    }

    fn finish(mut self) -> Vec<u8> {
        self.bytes.drain(..self.start);
        self.bytes
    }
}

fn message_to(out: &mut ReverseBuffer, map: &Map<String, Value>, of: &Type) {
    for (number, member) in of.by_number().iter().rev() {
        match member {
            Member::Embedded(at) => {
                let (_, inner) = &of.embedded[usize::from(*at)];
                out.field(*number, |out| message_to(out, map, inner));
            }
            Member::Field(at) => {
                let field = &of.fields[usize::from(*at)];
                field_to(out, map.get(field.name.as_ref()).unwrap_or(&Value::Null), field);
            }
        }
    }
}

fn field_to(out: &mut ReverseBuffer, value: &Value, field: &Field) {
    match (&field.shape, value) {
        (Shape::List(list), _) => {
            for item in value.as_array().into_iter().flatten().rev() {
                value_to(out, field.number, item, &list.items);
            }
        }
        (Shape::Map(map), _) => {
            for (key, value) in value.as_object().into_iter().flatten().rev() {
                out.field(field.number, |out| {
                    value_to(out, 2, value, &map.values);
                    out.text(1, key);
                });
            }
        }
        (Shape::Bytes, Value::Null) => {}
        (_, Value::Null) if field.is_pointer => {}
        (shape, value) => value_to(out, field.number, value, shape),
    }
}

/// Writes one tagged value. `null` is written as the zero value.
fn value_to(out: &mut ReverseBuffer, number: u32, value: &Value, shape: &Shape) {
    match shape {
        Shape::String => out.text(number, value.as_str().unwrap_or("")),
        Shape::Bool => out.number(number, i64::from(value.as_bool().unwrap_or(false))),
        Shape::Int32 | Shape::Int64 => out.number(number, value.as_i64().unwrap_or(0)),
        Shape::Double => {
            out.put(&value.as_f64().unwrap_or(0.0).to_le_bytes());
            out.tag(number, FIXED64);
        }
        Shape::Bytes => {
            let bytes = STANDARD.decode(value.as_str().unwrap_or("")).unwrap_or_default();
            out.field(number, |out| out.put(&bytes));
        }
        _ => out.field(number, |out| inner_to(out, value, shape)),
    }
}

/// Writes the content of a value that is encoded as a message.
fn inner_to(out: &mut ReverseBuffer, value: &Value, shape: &Shape) {
    match shape {
        Shape::Struct(of) => match value {
            Value::Object(map) => message_to(out, map, of),
            _ => message_to(out, &Map::new(), of),
        },
        Shape::Quantity => match value {
            Value::String(text) => out.text(1, text),
            Value::Null => out.text(1, "0"),
            other => out.text(1, &other.to_string()),
        },
        Shape::Time | Shape::MicroTime => {
            if let Some(time) = value.as_str().and_then(time::parse) {
                let nanos = if matches!(shape, Shape::Time) { 0 } else { time.microsecond() * 1000 };
                out.number(2, i64::from(nanos));
                out.number(1, time.unix_timestamp());
            }
        }
        Shape::Duration => out.number(1, value.as_str().and_then(time::parse_duration).unwrap_or(0)),
        Shape::IntOrString => {
            let text = value.as_str();
            out.text(3, text.unwrap_or(""));
            out.number(2, value.as_i64().unwrap_or(0));
            out.number(1, i64::from(text.is_some()));
        }
        Shape::Any if !value.is_null() => {
            let mut json = Vec::with_capacity(256);
            write::write_value(value, &mut json);
            out.field(1, |out| out.put(&json));
        }
        Shape::Strings => {
            for item in value.as_array().into_iter().flatten().rev() {
                out.text(1, item.as_str().unwrap_or(""));
            }
        }
        Shape::SchemaOrBool => {
            if value.is_object() {
                out.field(2, |out| inner_to(out, value, &Shape::Struct(schema())));
            }
            out.number(1, i64::from(*value != Value::Bool(false)));
        }
        Shape::SchemaOrList | Shape::SchemaOrNames => match value {
            Value::Object(_) => out.field(1, |out| inner_to(out, value, &Shape::Struct(schema()))),
            _ => {
                for item in value.as_array().into_iter().flatten().rev() {
                    match item.as_str() {
                        Some(name) => out.text(2, name),
                        None => out.field(2, |out| inner_to(out, item, &Shape::Struct(schema()))),
                    }
                }
            }
        },
        // Protobuf cannot nest a list directly in a list or map, and no built-in type does.
        _ => {}
    }
}

fn schema() -> TypeRef {
    builtin("apiextensions.k8s.io/v1.JSONSchemaProps").expect("JSONSchemaProps is a built-in type")
}
