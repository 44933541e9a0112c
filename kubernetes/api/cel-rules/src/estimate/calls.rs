//! The estimated cost of each function, from the sizes of its arguments. The receiver counts as the first argument.

use super::{Estimate, NEW_LIST, UNKNOWN};
use crate::types::Kind;

/// The length that upstream assumes for the name of a format.
const FORMAT_NAME_MAX: u64 = 64;

/// The cost of a call without that of its arguments, and the size of its result.
pub fn call_cost(name: &str, arguments: &[Estimate<'_>]) -> (u64, u64) {
    let at = |at: usize| arguments.get(at).copied().unwrap_or(Estimate::new(0, 0));
    let first = at(0).size;
    let second = at(1).size;
    let item = at(0).element_size().unwrap_or(0);
    let both = first.saturating_add(second);
    let pairs = first.saturating_mul(second);
    // A `dyn` argument may be a string.
    let are_strings = arguments.iter().all(|argument| matches!(argument.kind, Kind::Text | Kind::Bytes | Kind::Other));
    let cost = match name {
        "_&&_" | "_||_" => 0,
        "_==_" if at(0).kind == Kind::Fixed && at(1).kind == Kind::Fixed => 1,
        "_==_" if at(0).kind == Kind::Format && at(1).kind == Kind::Format => traversal_cost(FORMAT_NAME_MAX),
        "_==_" | "_!=_" => traversal_cost(first.min(second)),
        "_<_" | "_<=_" | "_>_" | "_>=_" if are_strings => traversal_cost(first.min(second)),
        "_+_" if are_strings => return (traversal_cost(both), both),
        "@in" if at(1).kind.is_list() || at(1).kind == Kind::Other => second,
        "sets.contains" | "sets.intersects" => pairs.saturating_add(1),
        "sets.equivalent" => pairs.saturating_mul(2).saturating_add(1),
        "contains" => traversal_cost(first).saturating_mul(traversal_cost(second)),
        "startsWith" | "endsWith" => traversal_cost(second),
        "matches" => regex_cost(first, second),
        "find" | "findAll" => return (regex_cost(first, second), first),
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" if at(0).kind.is_list() => {
            first.saturating_mul(1 + traversal_cost(item))
        }
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" | "format" | "cidr" | "ip" | "isCIDR"
        | "isIP" | "quantity" | "isQuantity" | "semver" | "isSemver" => traversal_cost(first),
        "ip.isCanonical" => first.div_ceil(5),
        "lowerAscii" | "upperAscii" | "substring" | "trim" | "url" | "jsonpatch.escapeKey" => {
            return (traversal_cost(first), first);
        }
        "bytes" if at(0).kind != Kind::Bytes => return (traversal_cost(first), first.saturating_mul(4)),
        "string" if matches!(at(0).kind, Kind::Bytes | Kind::Other) => {
            return (traversal_cost(first).max(u64::from(at(0).kind == Kind::Other)), first);
        }
        "strings.quote" => return (traversal_cost(first), first.saturating_mul(2).saturating_add(2)),
        "split" => return (first.div_ceil(5), at(2).literal.unwrap_or(first)),
        "replace" => return (first.div_ceil(5), replaced_size(first, at(1).literal.unwrap_or(0), at(2).size)),
        "join" => {
            let joined = first.saturating_mul(item).saturating_add(second.saturating_mul(first.saturating_sub(1)));
            return (traversal_cost(joined), joined);
        }
        "containsIP" | "containsCIDR" => {
            let parsing = if at(1).kind == Kind::Fixed { 0 } else { traversal_cost(second) };
            parsing + if name == "containsIP" { 4 } else { 7 }
        }
        "validate" => traversal_cost(second).saturating_mul(32),
        "lists.range" => return new_list_cost(at(0).literal.unwrap_or(UNKNOWN), 1),
        "slice" => return new_list_cost(at(2).literal.unwrap_or(first).wrapping_sub(at(1).literal.unwrap_or(0)), 1),
        "reverse" => return new_list_cost(first, 1),
        "flatten" => return new_list_cost(first, arguments.get(1).map_or(1, |depth| depth.literal.unwrap_or(UNKNOWN))),
        "distinct" => return sort_cost(first, false),
        "sort" => return sort_cost(first, at(0).kind == Kind::Texts),
        _ => 1,
    };
    (cost, UNKNOWN)
}

fn traversal_cost(bytes: u64) -> u64 {
    bytes.div_ceil(10)
}

fn regex_cost(bytes: u64, pattern: u64) -> u64 {
    traversal_cost(bytes.saturating_add(1)).saturating_mul(pattern.div_ceil(4))
}

/// The maximum length of a string after each match of at least `old` characters is replaced by `new` characters.
fn replaced_size(text: u64, old: u64, new: u64) -> u64 {
    match old {
        0 => text.saturating_add(1).saturating_mul(new).saturating_add(text),
        _ if new <= old => text,
        _ => text.div_ceil(old).saturating_mul(new),
    }
}

/// The cost and size of a new list whose elements cost `each`.
fn new_list_cost(items: u64, each: u64) -> (u64, u64) {
    (items.saturating_mul(each).saturating_add(NEW_LIST + 1), items)
}

/// Assumes that every pair of elements is compared. As upstream, the number of pairs is also the result's size.
pub fn sort_cost(items: u64, are_strings: bool) -> (u64, u64) {
    let (cost, pairs) = new_list_cost(items.saturating_mul(items), 2);
    (cost.saturating_add(if are_strings { traversal_cost(pairs) } else { 0 }), pairs)
}
