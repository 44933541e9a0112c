//! Decodes protobuf bodies into JSON documents.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::decode_varint;
use serde_json::{Map, Value};

use super::{BYTES, FIXED32, FIXED64, PREFIX, VARINT, VARINT_BYTES_MAX, schema};
use crate::codec::error::{DecodeError, check_kind};
use crate::codec::{MAX_DEPTH, double, empty, json};
use crate::quantity::{Quantity, QuantityError};
use crate::time;
use crate::types::{Member, Shape, Type};

/// Why a body cannot be decoded. The messages follow those of upstream's generated code.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum WireError {
    #[error("empty data")]
    Empty,
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    MissingPrefix,
    #[error("unexpected EOF")]
    UnexpectedEof,
    #[error("proto: integer overflow")]
    Overflow,
    #[error("proto: illegal tag {number} (wire type {wire_type})")]
    IllegalTag { number: u64, wire_type: u64 },
    #[error("proto: illegal wireType {0}")]
    IllegalWireType(u8),
    #[error("proto: wrong wireType")]
    WrongWireType,
    #[error("proto: exceeded max depth")]
    TooDeep,
    #[error(transparent)]
    Quantity(#[from] QuantityError),
    #[error("Time.MarshalJSON: year outside of range [0,9999]")]
    TimeOutOfRange,
    #[error("raw data is not JSON")]
    RawNotJson,
}

/// Decodes a complete body.
pub(in crate::codec) fn read(bytes: &[u8], of: &Type) -> Result<Value, DecodeError> {
    let Envelope { api_version, kind, message, content } = envelope(bytes)?;
    let mut map = if content == "application/json" {
        match json::read(message, of, false)?.0 {
            Value::Object(map) => map,
            _ => Map::new(),
        }
    } else {
        // The message has the type that the envelope names, so check that before decoding it.
        if of.is_kind {
            check_kind(&serde_json::json!({"kind": kind, "apiVersion": api_version}), of)?;
        }
        let mut map = Map::new();
        read_message(message, of, &mut map, 0).map_err(|error| DecodeError::Unfit {
            kind: kind.to_owned(),
            version: api_version.rsplit('/').next().unwrap_or("").to_owned(),
            text: error.to_string(),
        })?;
        empty::fill(&mut map, of);
        map
    };
    for (name, text) in [("kind", kind), ("apiVersion", api_version)] {
        if !text.is_empty() && of.field(name).is_some() {
            map.insert(name.to_owned(), Value::from(text));
        }
    }
    Ok(Value::Object(map))
}

/// Returns the `kind` and `apiVersion` of a body, or `None` if it is not protobuf.
pub fn protobuf_kind(bytes: &[u8]) -> Option<Value> {
    let Envelope { api_version, kind, .. } = envelope(bytes).ok()?;
    Some(serde_json::json!({"kind": kind, "apiVersion": api_version}))
}

pub(super) struct Envelope<'a> {
    api_version: &'a str,
    kind: &'a str,
    pub message: &'a [u8],
    pub content: &'a str,
}

pub(super) fn envelope(bytes: &[u8]) -> Result<Envelope<'_>, DecodeError> {
    let unreadable = |error: WireError| DecodeError::Unreadable(error.to_string());
    if bytes.is_empty() {
        return Err(unreadable(WireError::Empty));
    }
    let body = bytes.strip_prefix(PREFIX).ok_or_else(|| unreadable(WireError::MissingPrefix))?;
    let mut api_version = "";
    let mut kind = "";
    let mut message = &b""[..];
    let mut content = "";
    let mut parts = WireReader { bytes: body };
    while let Some((number, part)) = parts.next().map_err(unreadable)? {
        match (number, part) {
            (1, WireValue::Bytes(meta)) => {
                let mut meta = WireReader { bytes: meta };
                while let Some((number, part)) = meta.next().map_err(unreadable)? {
                    match (number, part) {
                        (1, WireValue::Bytes(text)) => api_version = std::str::from_utf8(text).unwrap_or(""),
                        (2, WireValue::Bytes(text)) => kind = std::str::from_utf8(text).unwrap_or(""),
                        _ => {}
                    }
                }
            }
            (2, WireValue::Bytes(raw)) => message = raw,
            (4, WireValue::Bytes(text)) => content = std::str::from_utf8(text).unwrap_or(""),
            _ => {}
        }
    }
    Ok(Envelope { api_version, kind, message, content })
}

pub(super) enum WireValue<'a> {
    Number(u64),
    Double(f64),
    Bytes(&'a [u8]),
}

/// Iterates over the fields of a message in wire order.
pub(super) struct WireReader<'a> {
    pub bytes: &'a [u8],
}

impl<'a> WireReader<'a> {
    pub fn next(&mut self) -> Result<Option<(u32, WireValue<'a>)>, WireError> {
        loop {
            if self.bytes.is_empty() {
                return Ok(None);
            }
            let tag = self.varint()?;
            let number = u32::try_from(tag >> 3).ok().filter(|number| *number > 0 && *number < 1 << 29);
            let Some(number) = number else {
                return Err(WireError::IllegalTag { number: tag >> 3, wire_type: tag & 7 });
            };
            let part = match tag.to_le_bytes()[0] & 7 {
                VARINT => WireValue::Number(self.varint()?),
                FIXED64 => WireValue::Double(f64::from_le_bytes(self.take(8)?.try_into().expect("eight were taken"))),
                BYTES => {
                    let length = usize::try_from(self.varint()?).map_err(|_| WireError::UnexpectedEof)?;
                    WireValue::Bytes(self.take(length)?)
                }
                FIXED32 => {
                    self.take(4)?;
                    continue;
                }
                wire => return Err(WireError::IllegalWireType(wire)),
            };
            return Ok(Some((number, part)));
        }
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        let (taken, rest) = self.bytes.split_at_checked(length).ok_or(WireError::UnexpectedEof)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, WireError> {
        let mut rest = self.bytes;
        let Ok(value) = decode_varint(&mut rest) else { return self.malformed_varint() };
        self.bytes = rest;
        Ok(value)
    }

    /// Handles a varint that prost rejects. Upstream tells truncation from overflow, and it discards the excess bits of
    /// a tenth byte instead of failing.
    #[cold]
    fn malformed_varint(&mut self) -> Result<u64, WireError> {
        let (&(mut varint), rest) =
            self.bytes.split_first_chunk::<VARINT_BYTES_MAX>().ok_or(WireError::UnexpectedEof)?;
        varint[VARINT_BYTES_MAX - 1] &= 0x81;
        self.bytes = rest;
        decode_varint(&mut varint.as_slice()).map_err(|_| WireError::Overflow)
    }
}

/// Adds the fields of a message to `map`. The fields of embedded messages go into the same map.
fn read_message(bytes: &[u8], of: &Type, map: &mut Map<String, Value>, depth: usize) -> Result<(), WireError> {
    if depth > MAX_DEPTH {
        return Err(WireError::TooDeep);
    }
    let mut parts = WireReader { bytes };
    while let Some((number, part)) = parts.next()? {
        let field = match of.member(number) {
            None => continue,
            Some(Member::Embedded(at)) => {
                if let WireValue::Bytes(inner) = part {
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
                let WireValue::Bytes(entry) = part else { continue };
                let mut key = Cow::Borrowed("");
                let mut value = None;
                let mut parts = WireReader { bytes: entry };
                while let Some((number, part)) = parts.next()? {
                    match (number, part) {
                        (1, WireValue::Bytes(text)) => key = String::from_utf8_lossy(text),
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

fn read_value(part: WireValue<'_>, shape: &Shape, depth: usize) -> Result<Value, WireError> {
    Ok(match (shape, part) {
        (Shape::Bool, WireValue::Number(number)) => Value::Bool(number != 0),
        #[expect(clippy::cast_possible_truncation, reason = "protobuf cuts an int32 off")]
        (Shape::Int32, WireValue::Number(number)) => Value::from(number.cast_signed() as i32),
        (Shape::Int64, WireValue::Number(number)) => Value::from(number.cast_signed()),
        (Shape::Double, WireValue::Double(number)) => double(number).map_or(Value::Null, Value::Number),
        (Shape::String, WireValue::Bytes(bytes)) => Value::String(String::from_utf8_lossy(bytes).into_owned()),
        (Shape::Bytes, WireValue::Bytes(bytes)) => Value::String(STANDARD.encode(bytes)),
        (Shape::Struct(of), WireValue::Bytes(bytes)) => {
            let mut map = Map::new();
            read_message(bytes, of, &mut map, depth + 1)?;
            empty::fill(&mut map, of);
            Value::Object(map)
        }
        (shape, WireValue::Bytes(bytes)) => read_scalar_message(bytes, shape, depth)?,
        _ => return Err(WireError::WrongWireType),
    })
}

/// Decodes a value that is a message in protobuf but has a custom JSON form, such as a quantity or a time.
fn read_scalar_message(bytes: &[u8], shape: &Shape, depth: usize) -> Result<Value, WireError> {
    let mut parts = WireReader { bytes };
    let mut numbers = [0i64; 2];
    let mut texts = Vec::new();
    while let Some((number, part)) = parts.next()? {
        match part {
            WireValue::Number(value) if (1..=2).contains(&number) => {
                numbers[usize::from(number == 2)] = value.cast_signed();
            }
            WireValue::Bytes(bytes) => texts.push((number, bytes)),
            _ => {}
        }
    }
    let first = texts.first().map_or(&b""[..], |(_, bytes)| bytes);
    let text = |bytes: &[u8]| Value::String(String::from_utf8_lossy(bytes).into_owned());
    Ok(match shape {
        Shape::Quantity => {
            let text = String::from_utf8_lossy(first);
            let text = if text.is_empty() { Cow::Borrowed("0") } else { text };
            Value::from(Quantity::canonical(&text)?.into_owned())
        }
        Shape::Time | Shape::MicroTime if bytes.is_empty() => Value::Null,
        Shape::Time | Shape::MicroTime => {
            let nanos = i128::from(numbers[0]) * 1_000_000_000 + i128::from(numbers[1]);
            let time = time::Time::from_unix_timestamp_nanos(nanos).ok().filter(|time| time.year() >= 0);
            let time = time.ok_or(WireError::TimeOutOfRange)?;
            Value::from(if matches!(shape, Shape::Time) { time::format(time) } else { time::format_micro(time) })
        }
        Shape::Duration => Value::from(time::format_duration(numbers[0])),
        Shape::IntOrString if numbers[0] == 1 => text(first),
        Shape::IntOrString => read_value(WireValue::Number(numbers[1].cast_unsigned()), &Shape::Int32, depth)?,
        Shape::Any if first.is_empty() => Value::Null,
        Shape::Any => json::parse(first).ok_or(WireError::RawNotJson)?,
        Shape::Strings => texts.iter().map(|(_, bytes)| text(bytes)).collect(),
        Shape::SchemaOrBool | Shape::SchemaOrList | Shape::SchemaOrNames => {
            let read = |bytes: &[u8]| read_value(WireValue::Bytes(bytes), &Shape::Struct(schema()), depth);
            match (shape, texts.first()) {
                (Shape::SchemaOrBool, None) => Value::Bool(numbers[0] != 0),
                (Shape::SchemaOrBool, Some((_, bytes))) | (_, Some((1, bytes))) => read(bytes)?,
                (Shape::SchemaOrList, _) => {
                    Value::Array(texts.iter().map(|(_, bytes)| read(bytes)).collect::<Result<_, _>>()?)
                }
                _ => texts.iter().map(|(_, bytes)| text(bytes)).collect(),
            }
        }
        _ => return Err(WireError::WrongWireType),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_varints_are_handled_as_in_go() {
        let read = |bytes: &[u8]| WireReader { bytes }.varint();
        assert_eq!(read(&[0xac, 0x02]), Ok(300));
        assert_eq!(read(&[]), Err(WireError::UnexpectedEof));
        assert_eq!(read(&[0xff; 9]), Err(WireError::UnexpectedEof));
        assert_eq!(read(&[0xff; 10]), Err(WireError::Overflow));
        assert_eq!(read(&[0xff; 11]), Err(WireError::Overflow));
        let overlong = [[0xff; 9].as_slice(), &[0x7f, 0x05]].concat();
        let mut parts = WireReader { bytes: &overlong };
        assert_eq!((parts.varint(), parts.varint()), (Ok(u64::MAX), Ok(5)));
    }
}
