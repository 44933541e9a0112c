//! A reader of DER (ITU-T X.690) that accepts the same encodings as Go. `None` always means malformed input.

use std::borrow::Cow;

use time::{Date, Month, OffsetDateTime, UtcOffset};

pub const BOOLEAN: u8 = 0x01;
pub const INTEGER: u8 = 0x02;
pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
pub const OID: u8 = 0x06;
pub const SEQUENCE: u8 = 0x30;
pub const SET: u8 = 0x31;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The encoded NULL.
pub const NULL: &[u8] = &[0x05, 0x00];

/// The context-specific tag `[number]` of a primitive value.
pub const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The context-specific tag `[number]` of a constructed value.
pub const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

#[derive(Clone, Copy)]
pub struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// With the tag and the length.
    pub encoded: &'a [u8],
}

/// An AlgorithmIdentifier.
pub struct Algorithm<'a> {
    pub id: &'a [u8],
    /// Encoded, or empty if there are none.
    pub parameters: &'a [u8],
}

/// The input that has not been read yet. As in Go, what follows the last known field of a sequence is ignored.
#[derive(Clone, Copy)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn is_next(&self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    pub fn any(&mut self) -> Option<Element<'a>> {
        let [tag, first, rest @ ..] = self.0 else { return None };
        let is_long_tag = tag & 0x1f == 0x1f;
        if is_long_tag {
            return None;
        }
        let (length, rest) = match first {
            0..=0x7f => (usize::from(*first), rest),
            0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = digits.iter().fold(0, |length, digit| (length << 8) | usize::from(*digit));
                let is_shortest = digits[0] != 0 && length > 0x7f;
                is_shortest.then_some((length, rest))?
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        let encoded = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element { tag: *tag, content, encoded })
    }

    pub fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        self.any().filter(|element| element.tag == tag)
    }

    pub fn content(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.element(tag)?.content)
    }

    pub fn nested(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.content(tag).map(Reader)
    }

    pub fn sequence(&mut self) -> Option<Reader<'a>> {
        self.nested(SEQUENCE)
    }

    /// Calls `read` if the next element has this tag. Otherwise the inner option is `None`.
    pub fn optional<T>(&mut self, tag: u8, read: impl FnOnce(&mut Self, u8) -> Option<T>) -> Option<Option<T>> {
        if self.is_next(tag) { read(self, tag).map(Some) } else { Some(None) }
    }

    /// Calls `read` until the input ends.
    pub fn all<T>(mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.is_empty() {
            items.push(read(&mut self)?);
        }
        Some(items)
    }

    pub fn boolean(&mut self, tag: u8) -> Option<bool> {
        match self.content(tag)? {
            [0x00] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// An integer of any size, in two's complement.
    fn big_integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.content(tag).filter(|digits| !matches!(digits, [] | [0x00, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..]))
    }

    pub fn integer(&mut self, tag: u8) -> Option<i64> {
        let digits = self.big_integer(tag).filter(|digits| digits.len() <= 8)?;
        let sign = if digits[0] > 0x7f { -1 } else { 0 };
        Some(digits.iter().fold(sign, |value, digit| (value << 8) | i64::from(*digit)))
    }

    /// An integer of any size that is not negative, as it is encoded.
    pub fn unsigned(&mut self) -> Option<&'a [u8]> {
        self.big_integer(INTEGER).filter(|digits| digits[0] <= 0x7f)
    }

    /// An integer of any size above zero, without a leading zero.
    pub fn positive(&mut self) -> Option<&'a [u8]> {
        let digits = self.unsigned()?;
        Some(digits.strip_prefix(&[0]).unwrap_or(digits)).filter(|digits| !digits.is_empty())
    }

    /// An object identifier with arcs of any size, as it is encoded.
    pub fn long_oid(&mut self) -> Option<&'a [u8]> {
        self.content(OID).filter(|oid| {
            let is_complete = oid.last().is_some_and(|last| *last <= 0x7f);
            is_complete && encoded_arcs(oid).all(|arc| arc[0] != 0x80)
        })
    }

    /// An object identifier whose arcs have at most 31 bits, as it is encoded.
    pub fn oid(&mut self) -> Option<&'a [u8]> {
        self.long_oid().filter(|oid| encoded_arcs(oid).all(|arc| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88)))
    }

    pub fn algorithm(&mut self) -> Option<Algorithm<'a>> {
        let mut fields = self.sequence()?;
        let id = fields.oid()?;
        let parameters = if fields.is_empty() { &[][..] } else { fields.any()?.encoded };
        Some(Algorithm { id, parameters })
    }

    /// The bytes of a bit string, and the number of unused bits at their end.
    pub fn bits(&mut self) -> Option<(&'a [u8], u32)> {
        let (unused, bytes) = self.content(BIT_STRING)?.split_first()?;
        let unused = u32::from(*unused);
        let zeros = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (unused <= zeros).then_some((bytes, unused))
    }

    /// A bit string that holds a key or a signature, with its unused bits moved to the front.
    pub fn aligned_bits(&mut self) -> Option<Cow<'a, [u8]>> {
        let (bytes, unused) = self.bits()?;
        if unused == 0 {
            return Some(bytes.into());
        }
        let before = [0].iter().chain(bytes);
        Some(before.zip(bytes).map(|(before, byte)| (before << (8 - unused)) | (byte >> unused)).collect())
    }

    /// Beyond RFC 5280, a time may have an offset from UTC, and a UTCTime may lack the seconds.
    pub fn time(&mut self) -> Option<OffsetDateTime> {
        let element = self.any()?;
        let (digits, zone) = element.content.split_at(element.content.iter().position(|byte| !byte.is_ascii_digit())?);
        let numbers = two_digit_numbers(digits)?;
        let (year, rest) = match (element.tag, numbers.as_slice()) {
            (UTC_TIME, [year @ 0..50, rest @ ..]) => (2000 + i32::from(*year), rest),
            (UTC_TIME, [year, rest @ ..]) => (1900 + i32::from(*year), rest),
            (GENERALIZED_TIME, [century, year, rest @ ..]) => (100 * i32::from(*century) + i32::from(*year), rest),
            _ => return None,
        };
        let [month, day, hour, minute, second] = match *rest {
            [month, day, hour, minute] if element.tag == UTC_TIME => [month, day, hour, minute, 0],
            _ => rest.try_into().ok()?,
        };
        let date = Date::from_calendar_date(year, Month::try_from(month).ok()?, day).ok()?;
        Some(date.with_hms(hour, minute, second).ok()?.assume_offset(utc_offset(zone)?))
    }
}

fn encoded_arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte <= 0x7f)
}

/// Decodes the result of [`Reader::oid`].
pub fn arcs(oid: &[u8]) -> Vec<usize> {
    let decode = |arc: &[u8]| arc.iter().fold(0, |value, byte| (value << 7) | usize::from(byte & 0x7f));
    let mut arcs = encoded_arcs(oid).map(decode);
    let first_two = arcs.next().unwrap_or_default();
    let first = (first_two / 40).min(2);
    [first, first_two - 40 * first].into_iter().chain(arcs).collect()
}

fn two_digit_numbers(digits: &[u8]) -> Option<Vec<u8>> {
    let number = |pair: &[u8]| match pair {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9'] => Some(10 * (tens - b'0') + (ones - b'0')),
        _ => None,
    };
    digits.chunks(2).map(number).collect()
}

fn utc_offset(zone: &[u8]) -> Option<UtcOffset> {
    let (sign, digits) = match zone {
        b"Z" => return Some(UtcOffset::UTC),
        [b'+', digits @ ..] => (1, digits),
        [b'-', digits @ ..] => (-1, digits),
        _ => return None,
    };
    let [hours @ 0..=24, minutes @ 0..60] = two_digit_numbers(digits)?[..] else { return None };
    let offset = UtcOffset::from_whole_seconds(sign * (3600 * i32::from(hours) + 60 * i32::from(minutes))).ok()?;
    // UTC must be written as "Z".
    (!offset.is_utc()).then_some(offset)
}
