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
        let at = from + plain_length(&self.bytes[from..]);
        match self.bytes.get(at) {
            Some(b'"') => {
                self.at = at + 1;
                Ok(self.text_between(from, at))
            }
            Some(b'\\') => self.escaped(from, at),
            _ => Err(Stop::Syntax),
        }
    }

    fn text_between(&self, from: usize, to: usize) -> Cow<'a, str> {
        self.text.and_then(|text| text.get(from..to)).map_or_else(|| text_of(&self.bytes[from..to]), Cow::Borrowed)
    }

    /// Reads the rest of a string whose first backslash is at `at`.
    pub(super) fn escaped(&mut self, from: usize, at: usize) -> Result<Cow<'a, str>, Stop> {
        let mut text = self.text_between(from, at).into_owned();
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
                    let end = self.at + plain_length(&self.bytes[self.at..]);
                    text.push_str(&self.text_between(self.at, end));
                    self.at = end;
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

/// The number of bytes before the first quote, backslash or control character. It tests eight bytes at a time.
fn plain_length(bytes: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // Sets the high bit of the first byte that is less than `limit`. A borrow may also set those of later bytes.
    let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word & (ONES << 7);
    let equal = |word: u64, byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = equal(word, b'"') | equal(word, b'\\') | below(word, 0x20);
        if found != 0 {
            return index * 8 + found.trailing_zeros() as usize / 8;
        }
    }
    words.len() * 8 + rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0..0x20)).count()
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
    if is_canonical_base64(text.as_bytes()) {
        return Ok(text);
    }
    // Go's decoder skips line breaks.
    let joined = text.replace(['\r', '\n'], "");
    let decoded = LENIENT.decode(&joined).map(|bytes| Cow::Owned(STANDARD.encode(bytes)));
    decoded.map_err(|_| Base64Error { offset: invalid_offset(text.as_bytes()) })
}

/// Only the last four characters can hold padding or unused bits, so the others need not be decoded.
fn is_canonical_base64(text: &[u8]) -> bool {
    let (head, last) = text.split_at(text.len().saturating_sub(4));
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() | (byte == b'+') | (byte == b'/');
    // Unlike `all`, a fold has no branch, so it is vectorized.
    head.len().is_multiple_of(4)
        && head.iter().fold(true, |all, byte| all & is_digit(*byte))
        && STANDARD.decode(last).is_ok()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_plain_text_is_found_at_any_offset() {
        for (byte, filler) in (0..=u8::MAX).flat_map(|byte| [b' ', b'#', b']', 0x80, 0xff].map(|filler| (byte, filler)))
        {
            for at in 0..19 {
                let mut text = [filler; 19];
                text[at] = byte;
                let expected = if matches!(byte, b'"' | b'\\' | 0..0x20) { at } else { text.len() };
                assert_eq!(plain_length(&text), expected, "{text:?}");
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn base64_is_canonical_if_it_decodes(text in "([A-Za-z0-9+/]{4}){0,20}[AQg/=\n_]{0,5}([AQg/]{4})?") {
            proptest::prop_assert_eq!(is_canonical_base64(text.as_bytes()), STANDARD.decode(&text).is_ok());
        }
    }
}
