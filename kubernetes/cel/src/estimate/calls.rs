//! The prices of functions, by the sizes of their arguments. The target of a call is its first argument.

use super::{NEW_LIST, Part, UNKNOWN};
use crate::types::Kind;

/// What a call costs besides its arguments, and the size of its result.
pub fn price(name: &str, arguments: &[Part<'_>]) -> (u64, u64) {
    let at = |at: usize| arguments.get(at).copied().unwrap_or(Part::new(0, 0));
    let (first, second, item) = (at(0).size, at(1).size, at(0).text_size().unwrap_or(0));
    let (both, pairs) = (first.saturating_add(second), first.saturating_mul(second));
    // What is not typed may be a text.
    let are_texts = arguments.iter().all(|argument| matches!(argument.kind, Kind::Text | Kind::Bytes | Kind::Other));
    let cost = match name {
        "_&&_" | "_||_" => 0,
        "_==_" if at(0).kind == Kind::Fixed && at(1).kind == Kind::Fixed => 1,
        "_==_" | "_!=_" => reading(first.min(second)),
        "_<_" | "_<=_" | "_>_" | "_>=_" if are_texts => reading(first.min(second)),
        "_+_" if are_texts => return (reading(both), both),
        "@in" if at(1).kind.is_list() => second,
        "sets.contains" | "sets.intersects" => pairs.saturating_add(1),
        "sets.equivalent" => pairs.saturating_mul(2).saturating_add(1),
        "contains" => reading(first).saturating_mul(reading(second)),
        "startsWith" | "endsWith" => reading(second),
        "matches" => searching(first, second),
        "find" | "findAll" => return (searching(first, second), first),
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" if at(0).kind.is_list() => {
            first.saturating_mul(1 + reading(item))
        }
        "ip" if at(0).kind == Kind::Fixed => 1,
        "indexOf" | "lastIndexOf" | "format" | "cidr" | "ip" | "isCIDR" | "isIP" | "quantity" | "isQuantity"
        | "semver" | "isSemver" => reading(first),
        "ip.isCanonical" => first.div_ceil(5),
        "lowerAscii" | "upperAscii" | "substring" | "trim" | "url" | "jsonpatch.escapeKey" => {
            return (reading(first), first);
        }
        "bytes" if at(0).kind != Kind::Bytes => return (reading(first), first.saturating_mul(4)),
        "string" if matches!(at(0).kind, Kind::Bytes | Kind::Other) => return (reading(first).max(1), first),
        "strings.quote" => return (reading(first), first.saturating_mul(2).saturating_add(2)),
        "split" => return (first.div_ceil(5), at(2).literal.unwrap_or(first)),
        "replace" => return (first.div_ceil(5), replaced(first, at(1).literal.unwrap_or(0), at(2).size)),
        "join" => {
            let joined = first.saturating_mul(item).saturating_add(second.saturating_mul(first.saturating_sub(1)));
            return (reading(joined), joined);
        }
        "containsIP" | "containsCIDR" => {
            let parsing = if at(1).kind == Kind::Fixed { 0 } else { reading(second) };
            parsing + if name == "containsIP" { 4 } else { 7 }
        }
        "validate" => reading(second).saturating_mul(32),
        "lists.range" => return listing(at(0).literal.unwrap_or(UNKNOWN), 1),
        "slice" => return listing(at(2).literal.unwrap_or(first).wrapping_sub(at(1).literal.unwrap_or(0)), 1),
        "reverse" => return listing(first, 1),
        "flatten" => return listing(first, arguments.get(1).map_or(1, |depth| depth.literal.unwrap_or(UNKNOWN))),
        "distinct" => return sorting(first, false),
        "sort" => return sorting(first, at(0).kind == Kind::Texts),
        _ => 1,
    };
    (cost, UNKNOWN)
}

fn reading(bytes: u64) -> u64 {
    bytes.div_ceil(10)
}

fn searching(bytes: u64, pattern: u64) -> u64 {
    reading(bytes.saturating_add(1)).saturating_mul(pattern.div_ceil(4))
}

/// The length of a text in which each piece of at least `old` letters becomes one of `new`.
fn replaced(text: u64, old: u64, new: u64) -> u64 {
    match old {
        0 => text.saturating_add(1).saturating_mul(new).saturating_add(text),
        _ if new <= old => text,
        _ => text.div_ceil(old).saturating_mul(new),
    }
}

/// A new list, each of whose items costs `each`.
fn listing(items: u64, each: u64) -> (u64, u64) {
    (items.saturating_mul(each).saturating_add(NEW_LIST + 1), items)
}

/// Each item is compared with each, and the result counts as that large.
pub fn sorting(items: u64, are_texts: bool) -> (u64, u64) {
    let (cost, pairs) = listing(items.saturating_mul(items), 2);
    (cost.saturating_add(if are_texts { reading(pairs) } else { 0 }), pairs)
}
