//! Estimates how much memory a document takes as an [`Object`](crate::Object), without building it.
//!
//! Its length says little: a long string takes its own size, a list of tiny objects 80 times as much, and YAML aliases
//! multiply whatever they refer to. All results are in bytes.

use std::collections::HashMap;

use serde::de::IgnoredAny;
use serde_saphyr::granit_parser::{Event, Parser};

pub use super::protobuf::footprint::of_protobuf;

/// The limit for a request body. Ordinary objects reach the store's size limit first.
pub const MAX: usize = 64 << 20;

/// The first node of a map.
pub(super) const OBJECT: usize = 640;
/// A value in a list or map.
pub(super) const ITEM: usize = 48;
/// What a map entry takes in addition to its value.
pub(super) const ENTRY: usize = 80;

/// Estimates the memory of a JSON document.
pub fn of_json(json: &[u8]) -> usize {
    let mut total = json.len();
    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        at += 1;
        match byte {
            b'"' => at += string_length(&json[at..]),
            // An empty list item still counts, because defaults may fill it. `managedFields` are full of `:{}`.
            b':' if json[at..].starts_with(b"{}") => (total, at) = (total + ENTRY, at + 2),
            b':' => total += ENTRY,
            b'{' => total += OBJECT,
            // A list starts with room for four items.
            b'[' => total += 3 * ITEM,
            b',' => total += ITEM,
            _ => {}
        }
    }
    total
}

/// The length of the rest of a JSON string, including the closing quote.
fn string_length(rest: &[u8]) -> usize {
    let mut at = 0;
    while let Some(found) = rest.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if rest[at + found] == b'"' {
            return at + found + 1;
        }
        at += found + 2;
    }
    rest.len()
}

/// Estimates the memory of a YAML document, with its aliases expanded. Counting stops beyond [`MAX`].
pub fn of_yaml(yaml: &[u8]) -> usize {
    // The decoder tries JSON first, and builds the value up to the first error.
    let as_json = if matches!(yaml.trim_ascii_start(), [b'{' | b'[', ..]) { of_json(yaml) } else { 0 };
    if as_json > MAX || as_json > 0 && serde_json::from_slice::<IgnoredAny>(yaml).is_ok() {
        return as_json;
    }
    let mut total = 0;
    let mut anchored: HashMap<usize, usize> = HashMap::new();
    // The anchor of each open collection, and the total before it.
    let mut open: Vec<(usize, usize)> = Vec::new();
    for (event, _) in Parser::new_from_str(&String::from_utf8_lossy(yaml)).map_while(Result::ok) {
        match event {
            Event::Scalar(text, _, anchor, ..) => {
                total += ITEM + text.len();
                anchored.insert(anchor, ITEM + text.len());
            }
            Event::MappingStart(_, anchor, ..) => {
                open.push((anchor, total));
                total += ITEM + OBJECT;
            }
            Event::SequenceStart(_, anchor, ..) => {
                open.push((anchor, total));
                total += 3 * ITEM;
            }
            Event::MappingEnd | Event::SequenceEnd => {
                anchored.extend(open.pop().map(|(anchor, before)| (anchor, total - before)));
            }
            Event::Alias(anchor) => total += anchored.get(&anchor).copied().unwrap_or(ITEM),
            _ => {}
        }
        if total > MAX {
            break;
        }
    }
    total.max(as_json)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{builtin, codec};

    #[test]
    fn punctuation_in_strings_is_only_text() {
        let plain = json!({"a": "x".repeat(9)}).to_string();
        let odd = json!({"a": "{[\",:\\{"}).to_string();
        assert_eq!(of_json(odd.as_bytes()), of_json(plain.as_bytes()));
        assert_eq!(of_json(b"\"a\\"), 3);
    }

    #[test]
    fn all_encodings_of_an_object_have_a_similar_footprint() {
        let of = builtin("core/v1.Pod").unwrap();
        let pod = json!({"spec": {"containers": [{"name": "a", "env": vec![json!({"name": "b"}); 1000]}]}});
        for footprint in [
            of_json(&codec::encode_json(&pod, &of)),
            of_yaml(codec::encode_yaml(&pod, &of).as_bytes()),
            of_protobuf(&codec::encode_protobuf(&pod, &of), &of),
        ] {
            assert!((1000 * OBJECT..1500 * OBJECT).contains(&footprint), "{footprint}");
        }
    }

    #[test]
    fn an_alias_counts_as_what_it_refers_to() {
        let nested = |levels: usize| {
            let level = |at: usize| format!("l{at}: &l{at} [{}]\n", format!("*l{}, ", at - 1).repeat(10));
            of_yaml(format!("l0: &l0 {{a: b}}\n{}", (1..=levels).map(level).collect::<String>()).as_bytes())
        };
        assert!((1000 * OBJECT..2000 * OBJECT).contains(&nested(3)));
        assert!(nested(30) > MAX);
        assert!(of_yaml(format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a, ".repeat(1000)).as_bytes()) > MAX);
    }
}
