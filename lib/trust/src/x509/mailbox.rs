//! Email addresses (RFC 2821, section 4.1.2), for name constraints.

use super::host::is_domain;

#[derive(PartialEq, Eq, Hash)]
pub struct Mailbox {
    /// Without quotes and escapes.
    local: Vec<u8>,
    /// In lower case.
    pub domain: Vec<u8>,
}

impl Mailbox {
    /// `text` is ASCII.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (local, rest) = match text.strip_prefix(b"\"") {
            Some(text) => quoted_string(text)?,
            None => dot_string(text)?,
        };
        let domain = rest.strip_prefix(b"@").filter(|domain| is_domain(domain))?;
        Some(Self { local, domain: domain.to_ascii_lowercase() })
    }
}

/// Returns the content, and what follows the closing quote.
fn quoted_string(mut text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut content = Vec::new();
    loop {
        text = match text {
            [b'"', rest @ ..] => return Some((content, rest)),
            [] | [b'\0' | b'\t' | b'\n' | b'\r', ..] | [b'\\'] | [b'\\', b'\0' | b'\n' | b'\r', ..] => return None,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                content.push(*byte);
                rest
            }
        };
    }
}

/// Returns the atoms with their dots, and what follows them. RFC 3696 allows escapes here too.
fn dot_string(mut text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut content = Vec::new();
    loop {
        let (byte, rest) = match text {
            [b'\\', byte, rest @ ..] => (byte, rest),
            [byte, rest @ ..] if byte.is_ascii_alphanumeric() || b"!#$%&'*+-/=?^_`{|}~.".contains(byte) => (byte, rest),
            _ => break,
        };
        content.push(*byte);
        text = rest;
    }
    let has_empty_atom = content.split(|byte| *byte == b'.').any(<[u8]>::is_empty);
    (!has_empty_atom).then_some((content, text))
}
