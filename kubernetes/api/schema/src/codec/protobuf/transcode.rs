//! Transcodes stored JSON to protobuf in one pass, without building a document. Go clients request protobuf.
//!
//! The result is equivalent to that of [`super::encode_protobuf`], but its bytes differ: fields keep their JSON order,
//! omitted fields stay omitted, and an embedded message is repeated for each of its fields, which decoders merge.

use std::borrow::Cow;

use prost::encoding::encode_varint;

use super::{BYTES, ReverseBuffer, VARINT, value_to};
use crate::codec::MAX_DEPTH;
use crate::types::{Field, Shape, Type};

/// Returns the object as a protobuf body, or `None` unless `json` is compact and of this type.
pub fn transcode(json: &[u8], of: &Type) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(json.len());
    Transcoder { json: std::str::from_utf8(json).ok()?, out: &mut out, depth: 0 }.message(of)?;
    Some(super::encode_protobuf_unknown(of.api_version(), of.short_name(), &out))
}

/// Appends the object as an entry of a list's `items`. Returns false and appends nothing if [`transcode`] would fail.
pub fn transcode_item(json: &[u8], of: &Type, out: &mut Vec<u8>) -> bool {
    let (Ok(json), before) = (std::str::from_utf8(json), out.len()) else { return false };
    let is_done = Transcoder { json, out, depth: 0 }.sized(2, |item| item.message(of)).is_some();
    if !is_done {
        out.truncate(before);
    }
    is_done
}

struct Transcoder<'a> {
    /// The unread input.
    json: &'a str,
    out: &'a mut Vec<u8>,
    depth: usize,
}

impl<'a> Transcoder<'a> {
    fn message(&mut self, of: &Type) -> Option<()> {
        self.each(b'{', b'}', |this| {
            let name = this.key()?;
            this.member(of.field(&name)?, of)
        })
    }

    fn member(&mut self, field: &Field, of: &Type) -> Option<()> {
        if field.number == 0 {
            let embedded = of.embedded.iter().find_map(|(at, inner)| Some((at, inner, inner.field(&field.name)?)));
            return match embedded {
                Some((number, inner, field)) => self.sized(*number, |this| this.member(field, inner)),
                None => self.raw().map(drop),
            };
        }
        match &field.shape {
            _ if self.json.starts_with("null") => self.raw().map(drop),
            Shape::List(list) => self.each(b'[', b']', |this| this.value(field.number, &list.items)),
            Shape::Map(map) => self.each(b'{', b'}', |this| {
                this.sized(field.number, |entry| {
                    let key = entry.key()?;
                    entry.put_text(1, &key);
                    entry.value(2, &map.values)
                })
            }),
            shape => self.value(field.number, shape),
        }
    }

    fn value(&mut self, number: u32, shape: &Shape) -> Option<()> {
        match shape {
            Shape::Struct(of) => self.sized(number, |this| this.message(of)),
            Shape::String => self.text().map(|text| self.put_text(number, &text)),
            Shape::Quantity => self.sized(number, |this| this.value(1, &Shape::String)),
            Shape::Any if !self.json.starts_with("null") => {
                self.sized(number, |this| this.raw().map(|json| this.put_text(1, json)))
            }
            Shape::Bool => self.raw().map(|word| self.put_number(number, i64::from(word == "true"))),
            Shape::Int32 | Shape::Int64 => self.raw()?.parse().ok().map(|value| self.put_number(number, value)),
            _ => {
                let mut bytes = ReverseBuffer::with_capacity(32);
                value_to(&mut bytes, number, &serde_json::from_str(self.raw()?).ok()?, shape);
                self.out.extend(bytes.finish());
                Some(())
            }
        }
    }

    /// Calls `read` for each entry of an object or array.
    fn each(&mut self, open: u8, close: u8, mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.take(open).filter(|()| self.depth < MAX_DEPTH)?;
        self.depth += 1;
        while self.take(close).is_none() {
            read(self)?;
            self.take(b',');
        }
        self.depth -= 1;
        Some(())
    }

    fn take(&mut self, byte: u8) -> Option<()> {
        (self.json.as_bytes().first() == Some(&byte)).then(|| self.json = &self.json[1..])
    }

    fn key(&mut self) -> Option<Cow<'a, str>> {
        self.text().filter(|_| self.take(b':').is_some())
    }

    fn text(&mut self) -> Option<Cow<'a, str>> {
        let inside = self.json.strip_prefix('"')?;
        let end = quote_or_escape(inside.as_bytes())?;
        if inside.as_bytes()[end] == b'\\' {
            return serde_json::from_str(self.raw()?).ok().map(Cow::Owned);
        }
        self.json = &inside[end + 1..];
        Some(Cow::Borrowed(&inside[..end]))
    }

    /// Returns the source text of the next value.
    fn raw(&mut self) -> Option<&'a str> {
        let bytes = self.json.as_bytes();
        let mut at = 0;
        let mut open = 0usize;
        loop {
            match bytes.get(at)? {
                b',' | b':' | b'}' | b']' if open == 0 => break,
                b' ' | b'\n' | b'\r' | b'\t' => return None,
                b'{' | b'[' => open += 1,
                b'}' | b']' => open -= 1,
                b'"' => loop {
                    at += 1 + quote_or_escape(bytes.get(at + 1..)?)?;
                    if bytes[at] == b'"' {
                        break;
                    }
                    at += 1;
                },
                _ => {}
            }
            at += 1;
        }
        let value;
        (value, self.json) = self.json.split_at(at);
        (at > 0).then_some(value)
    }

    /// Writes a length-delimited field. One byte is reserved for the length, and a longer length shifts the content.
    fn sized(&mut self, number: u32, write: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        self.put_tag(number, BYTES);
        let at = self.out.len();
        self.out.push(0);
        write(self)?;
        let end = self.out.len();
        encode_varint((end - at - 1) as u64, self.out);
        self.out[at] = self.out.remove(end);
        let further = self.out.len() - end;
        self.out[at + 1..].rotate_right(further);
        Some(())
    }

    fn put_text(&mut self, number: u32, text: &str) {
        self.put_tag(number, BYTES);
        encode_varint(text.len() as u64, self.out);
        self.out.extend_from_slice(text.as_bytes());
    }

    fn put_number(&mut self, number: u32, value: i64) {
        self.put_tag(number, VARINT);
        encode_varint(value.cast_unsigned(), self.out);
    }

    fn put_tag(&mut self, number: u32, wire: u8) {
        encode_varint(u64::from(number) << 3 | u64::from(wire), self.out);
    }
}

fn quote_or_escape(bytes: &[u8]) -> Option<usize> {
    memchr::memchr2(b'"', b'\\', bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::codec::{Encoding, Strictness, decode, encode_json, encode_protobuf};
    use crate::types::types;

    fn full(of: &Type, levels: usize) -> Value {
        let levels = if of.name.ends_with("JSONSchemaProps") { levels.min(1) } else { levels };
        let fields = of.fields.iter().filter(|_| levels > 0);
        fields.map(|field| (field.name.to_string(), any(&field.shape, levels - 1))).collect()
    }

    fn any(shape: &Shape, levels: usize) -> Value {
        match shape {
            Shape::Struct(of) => full(of, levels),
            Shape::List(list) => json!([any(&list.items, levels)]),
            Shape::Map(map) => json!({"a": any(&map.values, levels), "\"<": any(&map.values, 0)}),
            Shape::String if levels.is_multiple_of(2) => json!("é \"}\\"),
            Shape::String | Shape::Bytes | Shape::IntOrString => json!("dGV4"),
            Shape::Bool | Shape::SchemaOrBool => json!(true),
            Shape::Int32 | Shape::Int64 => json!(-7),
            Shape::Double => json!(1.5),
            Shape::Quantity => json!("5Mi"),
            Shape::Time => json!("2026-01-02T03:04:05Z"),
            Shape::MicroTime => json!("2026-01-02T03:04:05.000006Z"),
            Shape::Duration => json!("5s"),
            Shape::Strings | Shape::SchemaOrNames => json!(["a", "b"]),
            Shape::Any => json!({"k:{\"a\":\"]\"}": [1, null]}),
            Shape::SchemaOrList => json!({"type": "string"}),
        }
    }

    #[test]
    fn transcoding_matches_encoding_for_every_kind() {
        for of in types().iter().filter(|of| of.is_kind && !of.name.ends_with("List")) {
            for levels in [1, 3, 14] {
                let mut object = full(of, levels);
                (object["kind"], object["apiVersion"]) = (of.short_name().into(), of.api_version().into());
                let read = |body: &[u8]| decode(body, of, Encoding::Protobuf, Strictness::Strict).unwrap().object;
                let short = transcode(&encode_json(&object, of), of).expect(&of.name);
                assert_eq!(read(&short), read(&encode_protobuf(&object, of)));
            }
        }
    }
}
