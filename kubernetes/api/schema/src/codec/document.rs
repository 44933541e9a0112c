//! JSON that a server wrote: stored values and responses. They are read by the parser that reads requests, so that
//! whatever was accepted reads back the same.

use serde_json::Value;

use super::{MAX_DEPTH, json};

/// Lists, tables and reviews add levels around an object, and earlier releases stored objects somewhat deeper than
/// [`MAX_DEPTH`].
const MAX_READ_DEPTH: usize = MAX_DEPTH + 40;

/// Parses a stored value or a response. `None` if it is not JSON or is nested too deeply.
pub fn parse_json(json: &[u8]) -> Option<Value> {
    json::parse_within(json, MAX_READ_DEPTH)
}

/// Like [`parse_json`], but JSON that is nested too deeply is [cut](cut_json).
pub fn parse_or_cut_json(json: &[u8]) -> Option<Value> {
    parse_json(json).or_else(|| parse_json(&cut_json(json)))
}

/// The nesting depth of arrays and objects.
pub fn json_depth(json: &[u8]) -> usize {
    brackets(json).map(|(_, depth)| depth).max().unwrap_or(0)
}

/// Replaces the arrays and objects that are deeper than [`MAX_DEPTH`] with `null`.
pub fn cut_json(json: &[u8]) -> Vec<u8> {
    let mut kept = Vec::new();
    let mut from = 0;
    for (at, _) in brackets(json).filter(|(_, depth)| *depth == MAX_DEPTH + 1) {
        if matches!(json[at], b'[' | b'{') {
            kept.extend_from_slice(&json[from..at]);
            kept.extend_from_slice(b"null");
        }
        from = at + 1;
    }
    kept.extend_from_slice(&json[from..]);
    kept
}

/// The offset of each bracket outside strings, with the depth of the array or object that it opens or closes.
fn brackets(json: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    let mut at = 0;
    let mut depth = 0_usize;
    std::iter::from_fn(move || {
        loop {
            let byte = *json.get(at)?;
            at += 1;
            match byte {
                b'[' | b'{' => {
                    depth += 1;
                    return Some((at - 1, depth));
                }
                b']' | b'}' => {
                    depth = depth.checked_sub(1)?;
                    return Some((at - 1, depth + 1));
                }
                b'"' => loop {
                    at += memchr::memchr2(b'"', b'\\', json.get(at..)?)? + 1;
                    if json[at - 1] == b'"' {
                        break;
                    }
                    at += 1;
                },
                _ => {}
            }
        }
    })
}
