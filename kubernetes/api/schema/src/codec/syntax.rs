//! Produces the syntax errors of Go's `encoding/json`, and extracts the `apiVersion` and `kind` of a body.
//!
//! This code runs only after decoding has failed, so it need not be fast.

/// Why the `apiVersion` and `kind` of a body cannot be read.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum SyntaxError {
    #[error("unexpected end of JSON input")]
    UnexpectedEnd,
    #[error("invalid character '{}' {context}", quoted(*.byte))]
    InvalidCharacter { byte: u8, context: String },
    #[error(
        "json: cannot unmarshal {0} into Go value of type struct {{ APIVersion string \"json:\\\"apiVersion,omitempty\\\"\"; Kind string \"json:\\\"kind,omitempty\\\"\" }}"
    )]
    NotAnObject(&'static str),
    #[error("json: cannot unmarshal {found} into Go struct field .{field} of type string")]
    NotAString { found: &'static str, field: &'static str },
}

/// The token that the scanner expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Value,
    /// A value, or the end of an empty list.
    ValueOrEnd,
    Key,
    KeyOrEnd,
    Colon,
    /// A comma, or the end of the object or list.
    Next,
    Nothing,
}

const DEPTH_MAX: usize = 10_000;

/// Returns the first syntax error, or `None` for valid JSON.
pub(super) fn error(bytes: &[u8]) -> Option<SyntaxError> {
    Scan { bytes, at: 0, open: Vec::new() }.run().err()
}

struct Scan<'a> {
    bytes: &'a [u8],
    at: usize,
    /// The stack of open brackets.
    open: Vec<u8>,
}

impl Scan<'_> {
    fn run(&mut self) -> Result<(), SyntaxError> {
        let mut expected = Expected::Value;
        while let Some(&byte) = self.bytes.get(self.at) {
            if matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                self.at += 1;
                continue;
            }
            expected = match (expected, byte) {
                (Expected::Nothing, _) => return Err(self.invalid("after top-level value")),
                (Expected::ValueOrEnd, b']') | (Expected::KeyOrEnd, b'}') => self.close(),
                (Expected::Value | Expected::ValueOrEnd, b'{' | b'[') => {
                    self.open.push(byte);
                    // Our limit is lower than Go's, but the message is the same.
                    if self.open.len() > super::MAX_DEPTH.min(DEPTH_MAX) {
                        return Err(self.invalid("exceeded max depth"));
                    }
                    self.at += 1;
                    if byte == b'{' { Expected::KeyOrEnd } else { Expected::ValueOrEnd }
                }
                (Expected::Value | Expected::ValueOrEnd, _) => {
                    self.scalar(byte)?;
                    self.after_value()
                }
                (Expected::Key | Expected::KeyOrEnd, b'"') => {
                    self.string()?;
                    Expected::Colon
                }
                (Expected::Key | Expected::KeyOrEnd, _) => {
                    return Err(self.invalid("looking for beginning of object key string"));
                }
                (Expected::Colon, b':') => {
                    self.at += 1;
                    Expected::Value
                }
                (Expected::Colon, _) => return Err(self.invalid("after object key")),
                (Expected::Next, _) => {
                    let is_object = self.open.last() == Some(&b'{');
                    match byte {
                        b',' => {
                            self.at += 1;
                            if is_object { Expected::Key } else { Expected::Value }
                        }
                        b'}' if is_object => self.close(),
                        b']' if !is_object => self.close(),
                        _ if is_object => return Err(self.invalid("after object key:value pair")),
                        _ => return Err(self.invalid("after array element")),
                    }
                }
            };
        }
        if expected == Expected::Nothing { Ok(()) } else { Err(SyntaxError::UnexpectedEnd) }
    }

    fn close(&mut self) -> Expected {
        self.at += 1;
        self.open.pop();
        self.after_value()
    }

    fn after_value(&self) -> Expected {
        if self.open.is_empty() { Expected::Nothing } else { Expected::Next }
    }

    /// An error at the current byte.
    fn invalid(&self, place: &str) -> SyntaxError {
        match self.bytes.get(self.at) {
            None => SyntaxError::UnexpectedEnd,
            Some(&byte) => SyntaxError::InvalidCharacter { byte, context: place.to_owned() },
        }
    }

    fn scalar(&mut self, first: u8) -> Result<(), SyntaxError> {
        match first {
            b'"' => self.string(),
            b't' => self.literal("true"),
            b'f' => self.literal("false"),
            b'n' => self.literal("null"),
            b'-' | b'0'..=b'9' => self.number(),
            _ => Err(self.invalid("looking for beginning of value")),
        }
    }

    fn literal(&mut self, literal: &str) -> Result<(), SyntaxError> {
        for letter in literal.chars() {
            if self.bytes.get(self.at).copied() != u8::try_from(letter).ok() {
                return Err(self.invalid(&format!("in literal {literal} (expecting '{letter}')")));
            }
            self.at += 1;
        }
        Ok(())
    }

    fn digits(&mut self, place: &str) -> Result<(), SyntaxError> {
        let from = self.at;
        while self.bytes.get(self.at).is_some_and(u8::is_ascii_digit) {
            self.at += 1;
        }
        if self.at == from { Err(self.invalid(place)) } else { Ok(()) }
    }

    fn number(&mut self) -> Result<(), SyntaxError> {
        if self.bytes.get(self.at) == Some(&b'-') {
            self.at += 1;
        }
        if self.bytes.get(self.at) == Some(&b'0') {
            self.at += 1;
        } else {
            self.digits("in numeric literal")?;
        }
        if self.bytes.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.digits("after decimal point in numeric literal")?;
        }
        if matches!(self.bytes.get(self.at), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.bytes.get(self.at), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits("in exponent of numeric literal")?;
        }
        Ok(())
    }

    fn string(&mut self) -> Result<(), SyntaxError> {
        self.at += 1;
        loop {
            match self.bytes.get(self.at) {
                None => return Err(SyntaxError::UnexpectedEnd),
                Some(b'"') => break,
                Some(0..0x20) => return Err(self.invalid("in string literal")),
                Some(b'\\') => {
                    self.at += 1;
                    match self.bytes.get(self.at) {
                        Some(b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => {}
                        Some(b'u') => {
                            for _ in 0..4 {
                                self.at += 1;
                                if !self.bytes.get(self.at).is_some_and(u8::is_ascii_hexdigit) {
                                    return Err(self.invalid("in \\u hexadecimal character escape"));
                                }
                            }
                        }
                        _ => return Err(self.invalid("in string escape code")),
                    }
                }
                Some(_) => {}
            }
            self.at += 1;
        }
        self.at += 1;
        Ok(())
    }
}

/// Escapes a byte as Go's errors do, which treat each byte as a code point.
fn quoted(byte: u8) -> String {
    match byte {
        7 => "\\a".to_owned(),
        8 => "\\b".to_owned(),
        9 => "\\t".to_owned(),
        10 => "\\n".to_owned(),
        11 => "\\v".to_owned(),
        12 => "\\f".to_owned(),
        13 => "\\r".to_owned(),
        b'\'' => "\\'".to_owned(),
        b'\\' => "\\\\".to_owned(),
        0x20..=0x7e | 0xa1..=0xac | 0xae..=0xff => char::from(byte).to_string(),
        0x80..=0xa0 | 0xad => format!("\\u{byte:04x}"),
        _ => format!("\\x{byte:02x}"),
    }
}

/// Returns the `apiVersion` and `kind` of a JSON object.
pub(super) fn identify(bytes: &[u8]) -> Result<(String, String), SyntaxError> {
    if let Some(error) = error(bytes) {
        return Err(error);
    }
    let found = super::json::parse(bytes).unwrap_or_default();
    let Some(map) = found.as_object() else {
        return Err(SyntaxError::NotAnObject(json_kind(&found)));
    };
    let read = |name: &'static str| match map.get(name) {
        None | Some(serde_json::Value::Null) => Ok(String::new()),
        Some(serde_json::Value::String(text)) => Ok(text.clone()),
        Some(other) => Err(SyntaxError::NotAString { found: json_kind(other), field: name }),
    };
    Ok((read("apiVersion")?, read("kind")?))
}

fn json_kind(value: &serde_json::Value) -> &'static str {
    match value {
        serde_json::Value::Null => "null",
        serde_json::Value::Bool(_) => "bool",
        serde_json::Value::Number(_) => "number",
        serde_json::Value::String(_) => "string",
        serde_json::Value::Array(_) => "array",
        serde_json::Value::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_worded_as_in_go() {
        for (text, expected) in [
            ("", "unexpected end of JSON input"),
            ("{", "unexpected end of JSON input"),
            ("{]", "invalid character ']' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":1 2}", "invalid character '2' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("{} x", "invalid character 'x' after top-level value"),
            ("trux", "invalid character 'x' in literal true (expecting 'e')"),
            ("-a", "invalid character 'a' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("\"\\q\"", "invalid character 'q' in string escape code"),
            ("\"\n\"", "invalid character '\\n' in string literal"),
            ("'a'", "invalid character '\\'' looking for beginning of value"),
            ("é", "invalid character 'Ã' looking for beginning of value"),
        ] {
            assert_eq!(error(text.as_bytes()).map(|error| error.to_string()).as_deref(), Some(expected), "{text}");
        }
        assert_eq!(error(br#" {"a":[1,-0.5e+3,"\u00e9\n",null,{}],"b":[]} "#), None);
    }
}
