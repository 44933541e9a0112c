//! The prices of functions, by the sizes of their arguments. The target of a call is its first argument.

use super::{Part, UNKNOWN};
use crate::types::Kind;

/// What a call costs besides its arguments, and the size of its result where that follows from theirs.
pub fn price(name: &str, arguments: &[Part<'_>]) -> (u64, Option<u64>) {
    let size = |at: usize| arguments.get(at).map_or(0, |argument| argument.size);
    let is = |at: usize, kind: Kind| arguments.get(at).is_some_and(|argument| argument.kind == kind);
    let (first, second) = (size(0), size(1));
    let (both, item) = (first.saturating_add(second), arguments.first().and_then(Part::entry_size).unwrap_or(0));
    match name {
        "_&&_" | "_||_" => (0, None),
        "_==_" | "_!=_" => (reading(first.min(second)), None),
        "_<_" | "_<=_" | "_>_" | "_>=_" if is(0, Kind::Text) => (reading(first.min(second)), None),
        "_+_" if is(0, Kind::Text) => (reading(both), Some(both)),
        "_+_" if is(0, Kind::List) => (1, Some(both)),
        "@in" if is(1, Kind::List) => (second, None),
        "contains" if is(0, Kind::List) => (first.saturating_mul(second).saturating_add(1), None),
        "contains" => (reading(first).saturating_mul(reading(second)), None),
        "startsWith" | "endsWith" => (reading(second), None),
        "matches" => (searching(first, second), None),
        "find" | "findAll" => (searching(first, second), Some(first)),
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" if is(0, Kind::List) => {
            (first.saturating_mul(1 + reading(item)), None)
        }
        "indexOf" | "lastIndexOf" | "format" | "cidr" | "ip" | "isCIDR" | "isIP" | "quantity" | "isQuantity"
        | "semver" | "isSemver" => (reading(first), None),
        "lowerAscii" | "upperAscii" | "substring" | "trim" | "url" | "bytes" | "quote" => (reading(first), Some(first)),
        "split" => (first.div_ceil(5), Some(arguments.get(2).and_then(|limit| limit.number).unwrap_or(first))),
        "replace" => (first.div_ceil(5), Some(first)),
        "join" => {
            let joined = first.saturating_mul(item).saturating_add(second.saturating_mul(first.saturating_sub(1)));
            (reading(joined), Some(joined))
        }
        "containsIP" => (4 + reading(second), None),
        "containsCIDR" => (7 + reading(second), None),
        "validate" => (reading(second).saturating_mul(32), None),
        "string" if is(0, Kind::Text) => (1, Some(first)),
        "string" | "orValue" | "value" => (1, Some(UNKNOWN)),
        _ => (1, None),
    }
}

fn reading(bytes: u64) -> u64 {
    bytes.div_ceil(10)
}

fn searching(bytes: u64, pattern: u64) -> u64 {
    reading(bytes.saturating_add(1)).saturating_mul(pattern.div_ceil(4))
}
