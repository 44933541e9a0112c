//! Overwrites the `:authority` header in the bytes that an HTTP/2 client sends.
//!
//! gRPC clients of a Unix socket put its path there, plain or percent-encoded. That is not a valid authority, so the
//! `h2` crate would reset every request of a typical device plugin.
//!
//! The value is replaced in place by as many `x` without Huffman coding. No frame changes its length, and no entry of
//! the HPACK table grows, so the server still has every entry that the client refers to.

const PREFACE_LENGTH: usize = 24;
const FRAME_HEADER_LENGTH: usize = 9;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
const NAME: &[u8] = b":authority";
/// The index of [`NAME`] in HPACK's static table.
const NAME_INDEX: u8 = 1;

/// Follows the frames of one connection.
#[derive(Default)]
pub struct AuthorityFilter {
    preface_seen: usize,
    /// The header of the current frame, as far as it has arrived.
    header: Vec<u8>,
    /// The offset in the frame's payload.
    offset: usize,
    padding: usize,
    field: Field,
}

impl AuthorityFilter {
    pub fn rewrite(&mut self, bytes: &mut [u8]) {
        for byte in bytes {
            if self.preface_seen < PREFACE_LENGTH {
                self.preface_seen += 1;
                continue;
            }
            if self.header.len() < FRAME_HEADER_LENGTH {
                self.header.push(*byte);
            } else {
                self.payload(byte);
            }
            if self.header.len() == FRAME_HEADER_LENGTH && self.offset == self.length() {
                self.header.clear();
                (self.offset, self.padding) = (0, 0);
            }
        }
    }

    fn length(&self) -> usize {
        self.header[..3].iter().fold(0, |length, byte| (length << 8) | usize::from(*byte))
    }

    fn payload(&mut self, byte: &mut u8) {
        let kind = self.header[3];
        let flags = if kind == HEADERS { self.header[4] } else { 0 };
        if self.offset == 0 && flags & PADDED != 0 {
            self.padding = (*byte).into();
        }
        let start = usize::from(flags & PADDED != 0) + if flags & PRIORITY != 0 { 5 } else { 0 };
        if matches!(kind, HEADERS | CONTINUATION) && self.offset >= start && self.offset + self.padding < self.length()
        {
            self.field = self.field.next(byte);
        }
        self.offset += 1;
    }
}

/// What the next byte of a header block is (RFC 7541, section 6).
#[derive(Clone, Copy, Default)]
enum Field {
    #[default]
    Start,
    /// A further byte of an index or a table size.
    Index {
        has_value: bool,
    },
    /// The first byte of a string's length.
    Length(Text),
    LongLength {
        text: Text,
        length: usize,
        shift: u32,
    },
    Bytes {
        text: Text,
        left: usize,
    },
}

#[derive(Clone, Copy, PartialEq)]
enum Text {
    /// A literal name, and whether it equals [`NAME`] so far.
    Name(bool),
    Authority,
    OtherValue,
}

impl Field {
    fn next(self, byte: &mut u8) -> Self {
        let low_bits = usize::from(*byte & 0x7f);
        let high_bit = *byte & 0x80 != 0;
        match self {
            Self::Start => {
                let (mask, has_value) = match *byte {
                    0x80.. => (0x7f, false),
                    0x40.. => (0x3f, true),
                    0x20.. => (0x1f, false),
                    _ => (0x0f, true),
                };
                match *byte & mask {
                    index if index == mask => Self::Index { has_value },
                    _ if !has_value => Self::Start,
                    0 => Self::Length(Text::Name(true)),
                    NAME_INDEX => Self::Length(Text::Authority),
                    _ => Self::Length(Text::OtherValue),
                }
            }
            Self::Index { .. } if high_bit => self,
            Self::Index { has_value: true } => Self::Length(Text::OtherValue),
            Self::Index { has_value: false } => Self::Start,
            Self::Length(mut text) => {
                match &mut text {
                    // The high bit says that the string has Huffman coding.
                    Text::Authority => *byte &= 0x7f,
                    Text::Name(matches) => *matches = usize::from(*byte) == NAME.len(),
                    Text::OtherValue => {}
                }
                if low_bits == 0x7f {
                    Self::LongLength { text, length: 0x7f, shift: 0 }
                } else {
                    Self::bytes(text, low_bits)
                }
            }
            Self::LongLength { text, length, shift } => {
                let length = length.saturating_add(low_bits.checked_shl(shift).unwrap_or(0));
                let shift = shift.saturating_add(7);
                if high_bit { Self::LongLength { text, length, shift } } else { Self::bytes(text, length) }
            }
            Self::Bytes { mut text, left } => {
                match &mut text {
                    Text::Authority => *byte = b'x',
                    Text::Name(matches) => *matches = *matches && *byte == NAME[NAME.len() - left],
                    Text::OtherValue => {}
                }
                Self::bytes(text, left - 1)
            }
        }
    }

    fn bytes(text: Text, left: usize) -> Self {
        match (text, left) {
            (_, 1..) => Self::Bytes { text, left },
            (Text::Name(true), 0) => Self::Length(Text::Authority),
            (Text::Name(false), 0) => Self::Length(Text::OtherValue),
            (_, 0) => Self::Start,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Each kind of field, with `authority` as the string of each `:authority`.
    fn connection(authority: &[u8]) -> Vec<u8> {
        let long_value = [&[0x5f, 0x7f, 1][..], &[0x41; 128]].concat();
        let block = [
            b"\x3f\xe1\x1f\x83\x41",
            authority,
            &long_value,
            b"\x0f\x10\x02\x41\x01\x40\x0a:authority",
            authority,
            b"\x00\x0a:authoritz\x01/\x01",
            authority,
        ]
        .concat();
        let (first, second) = block.split_at(7);
        [
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            frame(4, 0, b""),
            frame(HEADERS, PADDED | PRIORITY, &[b"\x02\x41\x01\x41\x01\x41", first, b"\x41\x01"].concat()),
            frame(CONTINUATION, 4, second),
            frame(0, 0, b"\x41\x01/"),
        ]
        .concat()
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_arrive() {
        for (sent, chunk) in [(b"\x04/a/b", 1), (b"\x84\x01\x02\x03\x04", 7), (b"\x04%2Fa", 1000)] {
            let mut bytes = connection(sent);
            let mut filter = AuthorityFilter::default();
            bytes.chunks_mut(chunk).for_each(|chunk| filter.rewrite(chunk));
            assert_eq!(bytes, connection(b"\x04xxxx"));
        }
    }
}
