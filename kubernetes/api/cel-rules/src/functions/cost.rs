//! What a call is charged before it runs: upstream's runtime cost, and the work of reading its strings.

use crate::budget::Budget;
use crate::failure::Failure;
use crate::value::Val;

/// The cost of a call that creates a list, without its items.
const NEW_LIST: u64 = 11;
/// The memory of a parsed query, for each byte of its URL.
const QUERY_BYTES_PER_BYTE: usize = 64;

pub fn charge(name: &str, args: &[Val<'_>], budget: &Budget) -> Result<(), Failure> {
    let first = args.first().unwrap_or(&Val::Null);
    let second = args.get(1).unwrap_or(&Val::Null);
    if let "_==_" | "_!=_" | "_<_" | "_<=_" | "_>_" | "_>=_" = name {
        // Counting the characters of the longer string would be the only work that depends on its length.
        let cost = match (first, second) {
            (Val::Text(a), Val::Text(b)) => traversal(size(if a.len() < b.len() { first } else { second }, budget)?),
            _ => traversal(size(first, budget)?.min(size(second, budget)?)),
        };
        return budget.spend(cost);
    }
    let a = size(first, budget)?;
    let b = size(second, budget)?;
    let count = |at: usize| args.get(at).and_then(Val::as_int).map(|count| u64::try_from(count).unwrap_or(0));
    budget.spend(match name {
        "@in" if second.is_list() => b,
        "_+_" if matches!(first, Val::Text(_) | Val::Bytes(_)) => traversal(a + b),
        "startsWith"
        | "endsWith"
        | "strings.quote"
        | "format"
        | "url"
        | "lowerAscii"
        | "upperAscii"
        | "substring"
        | "trim"
        | "jsonpatch.escapeKey"
        | "cidr"
        | "ip"
        | "isIP"
        | "isCIDR"
        | "quantity"
        | "isQuantity"
        | "semver"
        | "isSemver"
        | "bytes" => traversal(a),
        "string" if matches!(first, Val::Bytes(_)) => traversal(a),
        "replace" | "split" | "ip.isCanonical" => traversal(2 * a),
        "contains" => traversal(a) * traversal(b),
        "matches" | "find" | "findAll" => traversal(1 + a) * b.div_ceil(4),
        // Upstream uses the length of the format's pattern, which is at least 30.
        "validate" => traversal(1 + b) * 8,
        "containsIP" | "containsCIDR" => traversal(b),
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" => deep_traversal(first, budget)?,
        "join" => traversal(2 * joined_size(first, if args.len() > 1 { b } else { 0 }, budget)?),
        "sets.contains" | "sets.intersects" => 1 + a * b,
        "sets.equivalent" => 1 + 2 * a * b,
        "lists.range" => NEW_LIST + count(0).unwrap_or(0),
        "slice" => NEW_LIST + count(2).unwrap_or(0).min(a).saturating_sub(count(1).unwrap_or(0)),
        "reverse" => NEW_LIST + a,
        "flatten" => a.saturating_mul(count(1).unwrap_or(1)).saturating_add(NEW_LIST),
        "distinct" | "sort" => sort(a, first.item(0, budget)?.as_deref()),
        // These only count or pass on their arguments.
        "size" | "dyn" | "type" | "orValue" | "optional.of" | "optional.ofNonZeroValue" | "@in" => 1,
        "getQuery" => budget.allocate(QUERY_BYTES_PER_BYTE * first.text_bytes()).map(|()| 1)?,
        // Upstream charges nothing more for parsing a string.
        _ => budget.visit(args.iter().map(Val::text_bytes).sum::<usize>() / 2).map(|()| 1)?,
    })
}

/// The cost of sorting `count` items: upstream assumes that every pair is compared.
pub fn sort(count: u64, first: Option<&Val<'_>>) -> u64 {
    let pairs = count * count;
    NEW_LIST + 2 * pairs + if let Some(Val::Text(_) | Val::Bytes(_)) = first { pairs / 10 } else { 0 }
}

fn size(value: &Val<'_>, budget: &Budget) -> Result<u64, Failure> {
    budget.scan(value.text_bytes())?;
    Ok(value.len().unwrap_or(1) as u64)
}

fn traversal(size: u64) -> u64 {
    size.div_ceil(10)
}

fn deep_traversal(value: &Val<'_>, budget: &Budget) -> Result<u64, Failure> {
    match value {
        Val::Text(_) | Val::Bytes(_) => Ok(value.text_bytes() as u64 / 10),
        Val::Array(..) | Val::List(_) | Val::Object(..) | Val::Map(_) => {
            let mut cost = 0;
            value.for_each_child(budget, &mut |child| deep_traversal(child, budget).map(|more| cost += more))?;
            Ok(cost)
        }
        _ => Ok(1),
    }
}

fn joined_size(list: &Val<'_>, separator: u64, budget: &Budget) -> Result<u64, Failure> {
    let sizes = list.elements(budget).map(|item| Ok::<_, Failure>(size(&*item?, budget)? + separator));
    Ok(sizes.sum::<Result<u64, _>>()?.saturating_sub(separator))
}
