//! Kubernetes' protobuf, straight between bytes and documents.
//!
//! A body is `k8s\0` and a `runtime.Unknown`: the object's kind and version (1), and its message (2). In a message every field
//! that is not a pointer is written, empty or not. Messages are written from their end to their beginning, so that a length is
//! known when its place comes.

pub mod transcode;

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::error::DecodeError;
use super::{MAX_DEPTH, empty, json, write};
use crate::object::ObjectExt;
use crate::quantity::Quantity;
use crate::time;
use crate::types::{Field, Member, Shape, Type, TypeRef, builtin};

/// How a body in protobuf begins.
pub const PREFIX: &[u8; 4] = b"k8s\0";

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
const BYTES: u8 = 2;
const FIXED32: u8 = 5;

/// The object as a body.
pub fn encode_protobuf(object: &Value, of: &Type) -> Vec<u8> {
    let mut out = Backwards::with_capacity(1024);
    let empty = Map::new();
    envelope_to(&mut out, object.text("/apiVersion"), object.text("/kind"), |out| {
        message_to(out, object.as_object().unwrap_or(&empty), of);
    });
    out.finish()
}

/// An object as it stands in the message of its list.
pub fn encode_protobuf_item(object: &Value, of: &Type) -> Vec<u8> {
    let mut out = Backwards::with_capacity(2048);
    out.field(2, |out| message_to(out, object.as_object().unwrap_or(&Map::new()), of));
    out.finish()
}

/// What stands before and after so many bytes of items in a body. `list` is that list without items.
pub fn around_protobuf_items(list: &Value, of: &Type, bytes: usize) -> (Vec<u8>, Vec<u8>) {
    let (mut before, mut after) = (Backwards::with_capacity(256), Backwards::with_capacity(4));
    message_to(&mut before, list.as_object().unwrap_or(&Map::new()), of);
    before.varint((before.bytes.len() - before.start + bytes) as u64);
    before.tag(2, BYTES);
    head_to(&mut before, list.text("/apiVersion"), list.text("/kind"));
    tail_to(&mut after);
    (before.finish(), after.finish())
}

/// A body around a message that is there already.
pub fn encode_protobuf_unknown(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let mut out = Backwards::with_capacity(message.len() + 64);
    envelope_to(&mut out, api_version, kind, |out| out.put(message));
    out.finish()
}

/// An event of a watch, as it stands in a frame. `object` is the whole body of the object, `k8s\0` included.
pub fn encode_watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let mut out = Backwards::with_capacity(object.len() + 32);
    out.field(2, |out| out.field(1, |out| out.put(object)));
    out.text(1, kind);
    out.finish()
}

fn envelope_to(out: &mut Backwards, api_version: &str, kind: &str, write: impl FnOnce(&mut Backwards)) {
    tail_to(out);
    out.field(2, write);
    head_to(out, api_version, kind);
}

fn tail_to(out: &mut Backwards) {
    out.text(4, "");
    out.text(3, "");
}

fn head_to(out: &mut Backwards, api_version: &str, kind: &str) {
    out.field(1, |out| {
        out.text(2, kind);
        out.text(1, api_version);
    });
    out.put(PREFIX);
}

/// Bytes that grow at their beginning.
struct Backwards {
    bytes: Vec<u8>,
    /// What is written stands from here on.
    start: usize,
}

impl Backwards {
    fn with_capacity(size: usize) -> Backwards {
        Backwards { bytes: vec![0; size], start: size }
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

    fn varint(&mut self, mut value: u64) {
        let mut bytes = [0; 10];
        let mut count = 0;
        while value > 0x7f {
            bytes[count] = value.to_le_bytes()[0] | 0x80;
            value >>= 7;
            count += 1;
        }
        bytes[count] = value.to_le_bytes()[0];
        self.put(&bytes[..=count]);
    }

    fn tag(&mut self, number: u32, wire: u8) {
        self.varint(u64::from(number) << 3 | u64::from(wire));
    }

    /// A field with a length.
    fn field(&mut self, number: u32, write: impl FnOnce(&mut Backwards)) {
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

fn message_to(out: &mut Backwards, map: &Map<String, Value>, of: &Type) {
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

fn field_to(out: &mut Backwards, value: &Value, field: &Field) {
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

/// One value with its number. `null` stands for the empty value.
fn value_to(out: &mut Backwards, number: u32, value: &Value, shape: &Shape) {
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

/// What stands within the length of a value that is a message.
fn inner_to(out: &mut Backwards, value: &Value, shape: &Shape) {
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
        // A list in a list or a map: protobuf has no such thing, and the tables have none.
        _ => {}
    }
}

fn schema() -> TypeRef {
    builtin("apiextensions.k8s.io/v1.JSONSchemaProps").expect("the table has the schema of schemas")
}

/// Why a message cannot be read, as gogo's protobuf words it.
type Refusal = Cow<'static, str>;

const ENDED: Refusal = Cow::Borrowed("unexpected EOF");

/// Reads a body.
pub(super) fn read(bytes: &[u8], of: &Type) -> Result<Value, DecodeError> {
    let Envelope { api_version, kind, message, content } = envelope(bytes)?;
    let mut map = if content == "application/json" {
        match json::read(message, of, false)?.0 {
            Value::Object(map) => map,
            _ => Map::new(),
        }
    } else {
        // The message is of the type that the body names.
        if of.is_kind {
            super::error::check_kind(&serde_json::json!({"kind": kind, "apiVersion": api_version}), of)?;
        }
        let mut map = Map::new();
        read_message(message, of, &mut map, 0).map_err(|text| DecodeError::Unfit {
            kind: kind.to_owned(),
            version: api_version.rsplit('/').next().unwrap_or("").to_owned(),
            text: text.into_owned(),
        })?;
        tidy(&mut map, of);
        map
    };
    for (name, text) in [("kind", kind), ("apiVersion", api_version)] {
        if !text.is_empty() && of.field(name).is_some() {
            map.insert(name.to_owned(), Value::from(text));
        }
    }
    Ok(Value::Object(map))
}

/// `kind` and `apiVersion` of a body, if it is in protobuf.
pub fn protobuf_kind(bytes: &[u8]) -> Option<Value> {
    let Envelope { api_version, kind, .. } = envelope(bytes).ok()?;
    Some(serde_json::json!({"kind": kind, "apiVersion": api_version}))
}

struct Envelope<'a> {
    api_version: &'a str,
    kind: &'a str,
    message: &'a [u8],
    content: &'a str,
}

fn envelope(bytes: &[u8]) -> Result<Envelope<'_>, DecodeError> {
    let unreadable = |text: Refusal| DecodeError::Unreadable(text.into_owned());
    if bytes.is_empty() {
        return Err(unreadable(Cow::Borrowed("empty data")));
    }
    let body = bytes.strip_prefix(PREFIX).ok_or_else(|| {
        unreadable(Cow::Borrowed(
            "provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]",
        ))
    })?;
    let (mut api_version, mut kind, mut message, mut content) = ("", "", &b""[..], "");
    let mut parts = Parts { bytes: body };
    while let Some((number, part)) = parts.next().map_err(unreadable)? {
        match (number, part) {
            (1, Part::Bytes(meta)) => {
                let mut meta = Parts { bytes: meta };
                while let Some((number, part)) = meta.next().map_err(unreadable)? {
                    match (number, part) {
                        (1, Part::Bytes(text)) => api_version = std::str::from_utf8(text).unwrap_or(""),
                        (2, Part::Bytes(text)) => kind = std::str::from_utf8(text).unwrap_or(""),
                        _ => {}
                    }
                }
            }
            (2, Part::Bytes(raw)) => message = raw,
            (4, Part::Bytes(text)) => content = std::str::from_utf8(text).unwrap_or(""),
            _ => {}
        }
    }
    Ok(Envelope { api_version, kind, message, content })
}

enum Part<'a> {
    Number(u64),
    Double(f64),
    Bytes(&'a [u8]),
}

/// The fields of a message, in the order in which they stand there.
struct Parts<'a> {
    bytes: &'a [u8],
}

impl<'a> Parts<'a> {
    fn next(&mut self) -> Result<Option<(u32, Part<'a>)>, Refusal> {
        loop {
            if self.bytes.is_empty() {
                return Ok(None);
            }
            let tag = self.varint()?;
            let number = u32::try_from(tag >> 3).ok().filter(|number| *number > 0 && *number < 1 << 29);
            let Some(number) = number else {
                return Err(format!("proto: illegal tag {} (wire type {})", tag >> 3, tag & 7).into());
            };
            let part = match tag.to_le_bytes()[0] & 7 {
                VARINT => Part::Number(self.varint()?),
                FIXED64 => Part::Double(f64::from_le_bytes(self.take(8)?.try_into().expect("eight were taken"))),
                BYTES => {
                    let length = usize::try_from(self.varint()?).map_err(|_| ENDED)?;
                    Part::Bytes(self.take(length)?)
                }
                FIXED32 => {
                    self.take(4)?;
                    continue;
                }
                wire => return Err(format!("proto: illegal wireType {wire}").into()),
            };
            return Ok(Some((number, part)));
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Refusal> {
        let (taken, rest) = self.bytes.split_at_checked(length).ok_or(ENDED)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, Refusal> {
        let mut value = 0u64;
        for (at, &byte) in self.bytes.iter().take(10).enumerate() {
            value |= u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                self.bytes = &self.bytes[at + 1..];
                return Ok(value);
            }
        }
        Err(if self.bytes.len() < 10 { ENDED } else { Cow::Borrowed("proto: integer overflow") })
    }
}

/// Adds the fields of a message to `map`. An embedded message adds to the same one.
fn read_message(bytes: &[u8], of: &Type, map: &mut Map<String, Value>, depth: usize) -> Result<(), Refusal> {
    if depth > MAX_DEPTH {
        return Err(Cow::Borrowed("proto: exceeded max depth"));
    }
    let mut parts = Parts { bytes };
    while let Some((number, part)) = parts.next()? {
        let field = match of.member(number) {
            None => continue,
            Some(Member::Embedded(at)) => {
                if let Part::Bytes(inner) = part {
                    read_message(inner, &of.embedded[usize::from(at)].1, map, depth + 1)?;
                }
                continue;
            }
            Some(Member::Field(at)) => &of.fields[usize::from(at)],
        };
        match &field.shape {
            Shape::List(list) => {
                let value = read_value(part, &list.items, depth)?;
                match map.get_mut(field.name.as_ref()) {
                    Some(Value::Array(items)) => items.push(value),
                    _ => {
                        map.insert(field.name.to_string(), Value::Array(vec![value]));
                    }
                }
            }
            Shape::Map(values) => {
                let Part::Bytes(entry) = part else { continue };
                let (mut key, mut value) = (Cow::Borrowed(""), None);
                let mut parts = Parts { bytes: entry };
                while let Some((number, part)) = parts.next()? {
                    match (number, part) {
                        (1, Part::Bytes(text)) => key = String::from_utf8_lossy(text),
                        (2, part) => value = Some(read_value(part, &values.values, depth)?),
                        _ => {}
                    }
                }
                let value = value.unwrap_or_else(|| empty::of_shape(&values.values));
                let entries = map.entry(field.name.to_string()).or_insert_with(|| Value::Object(Map::new()));
                if let Value::Object(entries) = entries {
                    entries.insert(key.into_owned(), value);
                }
            }
            shape => {
                let value = read_value(part, shape, depth)?;
                if !empty::is_omitted(field, &value) {
                    map.insert(field.name.to_string(), value);
                }
            }
        }
    }
    Ok(())
}

fn read_value(part: Part<'_>, shape: &Shape, depth: usize) -> Result<Value, Refusal> {
    let wrong = || Cow::Borrowed("proto: wrong wireType");
    Ok(match (shape, part) {
        (Shape::Bool, Part::Number(number)) => Value::Bool(number != 0),
        #[expect(clippy::cast_possible_truncation, reason = "protobuf cuts an int32 off")]
        (Shape::Int32, Part::Number(number)) => Value::from(number.cast_signed() as i32),
        (Shape::Int64, Part::Number(number)) => Value::from(number.cast_signed()),
        (Shape::Double, Part::Double(number)) => super::double(number).map_or(Value::Null, Value::Number),
        (Shape::String, Part::Bytes(bytes)) => Value::String(String::from_utf8_lossy(bytes).into_owned()),
        (Shape::Bytes, Part::Bytes(bytes)) => Value::String(STANDARD.encode(bytes)),
        (Shape::Struct(of), Part::Bytes(bytes)) => {
            let mut map = Map::new();
            read_message(bytes, of, &mut map, depth + 1)?;
            tidy(&mut map, of);
            Value::Object(map)
        }
        (shape, Part::Bytes(bytes)) => read_scalar_message(bytes, shape, depth)?,
        _ => return Err(wrong()),
    })
}

/// Values that are messages in protobuf and none in JSON.
fn read_scalar_message(bytes: &[u8], shape: &Shape, depth: usize) -> Result<Value, Refusal> {
    let mut parts = Parts { bytes };
    let (mut numbers, mut texts) = ([0i64; 2], Vec::new());
    while let Some((number, part)) = parts.next()? {
        match part {
            Part::Number(value) if (1..=2).contains(&number) => {
                numbers[usize::from(number == 2)] = value.cast_signed();
            }
            Part::Bytes(bytes) => texts.push((number, bytes)),
            _ => {}
        }
    }
    let first = texts.first().map_or(&b""[..], |(_, bytes)| bytes);
    let text = |bytes: &[u8]| Value::String(String::from_utf8_lossy(bytes).into_owned());
    Ok(match shape {
        Shape::Quantity => {
            let text = String::from_utf8_lossy(first);
            let text = if text.is_empty() { Cow::Borrowed("0") } else { text };
            Value::from(Quantity::canonical(&text).map_err(|error| error.to_string())?.into_owned())
        }
        Shape::Time | Shape::MicroTime if bytes.is_empty() => Value::Null,
        Shape::Time | Shape::MicroTime => {
            let nanos = i128::from(numbers[0]) * 1_000_000_000 + i128::from(numbers[1]);
            let time = time::Time::from_unix_timestamp_nanos(nanos)
                .map_err(|_| Cow::Borrowed("Time.MarshalJSON: year outside of range [0,9999]"))?;
            Value::from(if matches!(shape, Shape::Time) { time::format(time) } else { time::format_micro(time) })
        }
        Shape::Duration => Value::from(time::format_duration(numbers[0])),
        Shape::IntOrString if numbers[0] == 1 => text(first),
        Shape::IntOrString => Value::from(numbers[1]),
        Shape::Any if first.is_empty() => Value::Null,
        Shape::Any => json::parse(first).ok_or(Cow::Borrowed("raw data is not JSON"))?,
        Shape::Strings => texts.iter().map(|(_, bytes)| text(bytes)).collect(),
        Shape::SchemaOrBool | Shape::SchemaOrList | Shape::SchemaOrNames => {
            let read = |bytes: &[u8]| read_value(Part::Bytes(bytes), &Shape::Struct(schema()), depth);
            match (shape, texts.first()) {
                (Shape::SchemaOrBool, None) => Value::Bool(numbers[0] != 0),
                (Shape::SchemaOrBool, Some((_, bytes))) | (_, Some((1, bytes))) => read(bytes)?,
                (Shape::SchemaOrList, _) => {
                    Value::Array(texts.iter().map(|(_, bytes)| read(bytes)).collect::<Result<_, _>>()?)
                }
                _ => texts.iter().map(|(_, bytes)| text(bytes)).collect(),
            }
        }
        _ => return Err(Cow::Borrowed("proto: wrong wireType")),
    })
}

/// Drops what is omitted when it is empty, and fills in what is shown.
fn tidy(map: &mut Map<String, Value>, of: &Type) {
    empty::fill(map, of);
}
