//! Serializes whole objects as JSON, YAML or protobuf.

use bytes::Bytes;
use schema::{Object, codec};

use super::negotiate::{Media, Negotiated};
use crate::api::{Status, type_of};

/// Serializes an object in the negotiated media type. As upstream's, JSON ends with a newline unless it is indented.
pub fn document(accepted: &Negotiated, object: &Object) -> Result<Bytes, Status> {
    let of = type_of(object);
    let json = || match &of {
        Some(of) => codec::encode_json(object, of),
        None => object.to_string().into_bytes(),
    };
    Ok(match accepted.media {
        Media::Json if accepted.pretty => indent(&json()).into(),
        Media::Json => {
            let mut line = json();
            line.push(b'\n');
            line.into()
        }
        Media::Yaml => match &of {
            Some(of) => codec::encode_yaml(object, of).into(),
            None => codec::encode_yaml(object, &untyped()).into(),
        },
        Media::Protobuf => {
            let of = of.ok_or_else(|| Status::new(406, "NotAcceptable", "custom resources have no protobuf form"))?;
            codec::encode_protobuf(object, &of).into()
        }
    })
}

/// A type that preserves unknown fields.
fn untyped() -> schema::Type {
    let mut of = schema::Type::default();
    of.keeps_unknown = true;
    of
}

/// Pretty-prints JSON with two spaces per level, like Go's encoder.
pub fn indent(json: &[u8]) -> Vec<u8> {
    indent_from(&mut 0, json)
}

/// Like [`indent`], for a chunk that starts and ends between two values. `depth` carries over between chunks.
pub fn indent_from(depth: &mut usize, json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len() * 2);
    let mut in_string = false;
    let mut at = 0;
    let line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 2 * depth, b' ');
    };
    while at < json.len() {
        let byte = json[at];
        at += 1;
        if in_string {
            out.push(byte);
            match byte {
                b'\\' => {
                    out.extend(json.get(at));
                    at += 1;
                }
                b'"' => in_string = false,
                _ => {}
            }
            continue;
        }
        match byte {
            b'\n' => {}
            b'{' | b'[' => {
                out.push(byte);
                if let Some(end @ (b'}' | b']')) = json.get(at) {
                    out.push(*end);
                    at += 1;
                } else {
                    *depth += 1;
                    line(&mut out, *depth);
                }
            }
            b'}' | b']' => {
                *depth -= 1;
                line(&mut out, *depth);
                out.push(byte);
            }
            b',' => {
                out.push(byte);
                line(&mut out, *depth);
            }
            b':' => out.extend_from_slice(b": "),
            _ => {
                in_string = byte == b'"';
                out.push(byte);
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_like_go() {
        let text = indent(br#"{"a":[1,{"b":"x:\"{,"}],"c":{},"d":[]}"#);
        let expected =
            "{\n  \"a\": [\n    1,\n    {\n      \"b\": \"x:\\\"{,\"\n    }\n  ],\n  \"c\": {},\n  \"d\": []\n}";
        assert_eq!(String::from_utf8(text).unwrap(), expected);
    }
}
