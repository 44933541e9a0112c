//! The JSON tokenizer: brackets, literals, numbers and strings.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};

use super::{Reader, Stop};

impl<'a> Reader<'a> {
    pub(super) fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    pub(super) fn skip_space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\n' | b'\t' | b'\r')) {
            self.at += 1;
        }
    }

    pub(super) fn expect(&mut self, wanted: u8) -> Result<(), Stop> {
        self.skip_space();
        if self.peek() != Some(wanted) {
            return Err(Stop::Syntax);
        }
        self.at += 1;
        Ok(())
    }

    pub(super) fn literal(&mut self, literal: &str) -> Result<(), Stop> {
        if !self.bytes[self.at..].starts_with(literal.as_bytes()) {
            return Err(Stop::Syntax);
        }
        self.at += literal.len();
        Ok(())
    }

    /// Consumes the opening bracket of an object or array. Returns whether it has any items.
    pub(super) fn open(&mut self, end: u8) -> Result<bool, Stop> {
        self.depth += 1;
        if self.depth > self.max_depth {
            return Err(Stop::Syntax);
        }
        self.at += 1;
        self.skip_space();
        if self.peek() != Some(end) {
            return Ok(true);
        }
        self.close();
        Ok(false)
    }

    pub(super) fn close(&mut self) {
        self.at += 1;
        self.depth -= 1;
    }

    /// Consumes the comma or closing bracket after an item. Returns whether another item follows.
    pub(super) fn next(&mut self, end: u8) -> Result<bool, Stop> {
        self.skip_space();
        match self.peek() {
            Some(b',') => {
                self.at += 1;
                self.skip_space();
                Ok(true)
            }
            Some(byte) if byte == end => {
                self.close();
                Ok(false)
            }
            _ => Err(Stop::Syntax),
        }
    }

    pub(super) fn key(&mut self) -> Result<Cow<'a, str>, Stop> {
        if self.peek() != Some(b'"') {
            return Err(Stop::Syntax);
        }
        let key = self.string()?;
        self.expect(b':')?;
        self.skip_space();
        Ok(key)
    }

    pub(super) fn digits(&mut self) -> Result<(), Stop> {
        let from = self.at;
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        if self.at > from { Ok(()) } else { Err(Stop::Syntax) }
    }

    pub(super) fn number(&mut self) -> Result<&'a str, Stop> {
        let from = self.at;
        if self.peek() == Some(b'-') {
            self.at += 1;
        }
        if self.peek() == Some(b'0') {
            self.at += 1;
        } else {
            self.digits()?;
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }
        if matches!(self.peek(), Some(b'e' | b'E')) {
            self.at += 1;
            if matches!(self.peek(), Some(b'+' | b'-')) {
                self.at += 1;
            }
            self.digits()?;
        }
        std::str::from_utf8(&self.bytes[from..self.at]).map_err(|_| Stop::Syntax)
    }

    pub(super) fn string(&mut self) -> Result<Cow<'a, str>, Stop> {
        let from = self.at + 1;
        let mut at = from;
        loop {
            match self.bytes.get(at) {
                Some(b'"') => break,
                Some(b'\\') => return self.escaped(from, at),
                None | Some(0..0x20) => return Err(Stop::Syntax),
                Some(_) => at += 1,
            }
        }
        self.at = at + 1;
        Ok(text_of(&self.bytes[from..at]))
    }

    /// Reads the rest of a string whose first backslash is at `at`.
    pub(super) fn escaped(&mut self, from: usize, at: usize) -> Result<Cow<'a, str>, Stop> {
        let mut text = text_of(&self.bytes[from..at]).into_owned();
        self.at = at;
        loop {
            match self.peek().ok_or(Stop::Syntax)? {
                b'"' => {
                    self.at += 1;
                    return Ok(Cow::Owned(text));
                }
                b'\\' => {
                    self.at += 1;
                    let escape = self.peek().ok_or(Stop::Syntax)?;
                    self.at += 1;
                    text.push(match escape {
                        b'"' | b'\\' | b'/' => char::from(escape),
                        b'b' => '\u{8}',
                        b'f' => '\u{c}',
                        b'n' => '\n',
                        b'r' => '\r',
                        b't' => '\t',
                        b'u' => self.code_point()?,
                        _ => return Err(Stop::Syntax),
                    });
                }
                0..0x20 => return Err(Stop::Syntax),
                _ => {
                    let rest = &self.bytes[self.at..];
                    let end = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20));
                    let end = end.ok_or(Stop::Syntax)?;
                    text.push_str(&text_of(&rest[..end]));
                    self.at += end;
                }
            }
        }
    }

    pub(super) fn hex(&self, at: usize) -> Option<u32> {
        let digits = std::str::from_utf8(self.bytes.get(at..at + 4)?).ok()?;
        if digits.bytes().all(|byte| byte.is_ascii_hexdigit()) { u32::from_str_radix(digits, 16).ok() } else { None }
    }

    /// Reads the code point after `\u`. An unpaired surrogate becomes U+FFFD.
    pub(super) fn code_point(&mut self) -> Result<char, Stop> {
        let first = self.hex(self.at).ok_or(Stop::Syntax)?;
        self.at += 4;
        if (0xd800..0xdc00).contains(&first) && self.bytes[self.at..].starts_with(b"\\u") {
            let second = self.hex(self.at + 2).ok_or(Stop::Syntax)?;
            if (0xdc00..0xe000).contains(&second) {
                self.at += 6;
                let both = 0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00);
                return Ok(char::from_u32(both).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
        }
        Ok(char::from_u32(first).unwrap_or(char::REPLACEMENT_CHARACTER))
    }
}

/// Decodes UTF-8, replacing each invalid byte with U+FFFD as Go does.
pub(super) fn text_of(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = std::str::from_utf8(bytes) {
        return Cow::Borrowed(text);
    }
    let mut text = String::with_capacity(bytes.len() + 8);
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    Cow::Owned(text)
}

#[derive(Debug, thiserror::Error)]
#[error("illegal base64 data at input byte {offset}")]
pub(super) struct Base64Error {
    offset: usize,
}

const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true));

/// Returns the canonical form of base64 text.
pub(super) fn base64_of(text: Cow<'_, str>) -> Result<Cow<'_, str>, Base64Error> {
    if STANDARD.decode(text.as_bytes()).is_ok() {
        return Ok(text);
    }
    // Go's decoder skips line breaks.
    let joined = text.replace(['\r', '\n'], "");
    let decoded = LENIENT.decode(&joined).map(|bytes| Cow::Owned(STANDARD.encode(bytes)));
    decoded.map_err(|_| Base64Error { offset: invalid_offset(text.as_bytes()) })
}

/// Returns the offset that Go reports for invalid base64.
fn invalid_offset(text: &[u8]) -> usize {
    let mut bytes = text.iter().enumerate().filter(|(_, byte)| !b"\r\n".contains(byte));
    let mut digits = 0;
    while let Some((at, byte)) = bytes.next() {
        match (byte, digits % 4) {
            (b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/', _) => digits += 1,
            (b'=', 2) => match bytes.next() {
                Some((_, b'=')) => return bytes.next().map_or(text.len(), |(after, _)| after),
                Some((after, _)) => return after - 1,
                None => return text.len(),
            },
            (b'=', 3) => return bytes.next().map_or(text.len(), |(after, _)| after),
            _ => return at,
        }
    }
    text.len() - digits % 4
}
