//! Equality and hashing of values, charged to a budget.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use super::Val;
use crate::budget::Budget;
use crate::failure::Failure;

type Result<T> = std::result::Result<T, Failure>;

pub fn equal<'a>(a: &Val<'a>, b: &Val<'a>, budget: &Budget) -> Result<bool> {
    budget.visit(1)?;
    match (a, b) {
        (Val::Optional(Some(a)), Val::Optional(Some(b))) => equal(a, b, budget),
        (Val::Array(..) | Val::List(_), Val::Array(..) | Val::List(_)) => same_items(a, b, budget),
        (Val::Object(..) | Val::Map(_), Val::Object(..) | Val::Map(_)) if a.len() != b.len() => Ok(false),
        (Val::Object(..), Val::Object(..)) => same_fields(a, b, budget),
        (Val::Map(entries), other @ Val::Object(..)) | (other @ Val::Object(..), Val::Map(entries)) => {
            same_entries(entries, budget, |key| other.lookup(key, budget))
        }
        (Val::Map(entries), Val::Map(others)) => same_maps(entries, others, budget),
        (Val::Host(_), Val::Host(_)) => match a.as_constructed().zip(b.as_constructed()) {
            Some(((name, fields), (other, others))) if name == other && fields.len() == others.len() => {
                same_maps(fields, others, budget)
            }
            _ => Ok(false),
        },
        _ => {
            budget.scan(a.text_bytes().min(b.text_bytes()))?;
            Ok(same_scalar(a, b))
        }
    }
}

fn same_scalar<'a>(a: &Val<'a>, b: &Val<'a>) -> bool {
    match (a, b) {
        (Val::Null, Val::Null) | (Val::Optional(None), Val::Optional(None)) => true,
        (Val::Type(a), Val::Type(b)) | (Val::Format(a), Val::Format(b)) => a == b,
        (Val::Quantity(a), Val::Quantity(b)) => a == b,
        (Val::Url(a), Val::Url(b)) => a == b,
        (Val::Ip(a), Val::Ip(b)) => a == b,
        (Val::Network(a, m), Val::Network(b, n)) => (a, m) == (b, n),
        (Val::Version(a), Val::Version(b)) => a.cmp_precedence(b) == Ordering::Equal,
        _ => a.compare(b) == Some(Ordering::Equal),
    }
}

/// Compares lists. Order is ignored for the list types `set` and `map`.
fn same_items<'a>(a: &Val<'a>, b: &Val<'a>, budget: &Budget) -> Result<bool> {
    if a.len() != b.len() {
        return Ok(false);
    }
    for at in 0..a.len().unwrap_or(0) {
        if let (Some(item), Some(other)) = (&a.item(at, budget)?, &b.item(at, budget)?)
            && !equal(item, other, budget)?
        {
            return same_unordered_items(a, b, budget);
        }
    }
    Ok(true)
}

fn same_unordered_items<'a>(a: &Val<'a>, b: &Val<'a>, budget: &Budget) -> Result<bool> {
    if ![a, b].iter().any(|list| ["set", "map"].contains(&list.list_type())) {
        return Ok(false);
    }
    let others = Index::of(b.copy_items(budget)?, budget)?;
    let mut matched = HashSet::new();
    for item in a.elements(budget) {
        let Some(at) = others.find(&*item?, budget)? else { return Ok(false) };
        matched.insert(at);
    }
    // With duplicates in `a`, an item of `b` may be left over although the lengths are equal.
    Ok(matched.len() == others.buckets.values().map(Vec::len).sum::<usize>())
}

/// Compares two JSON objects of the same size. Unlike a lookup, it also sees null fields.
fn same_fields<'a>(a: &Val<'a>, b: &Val<'a>, budget: &Budget) -> Result<bool> {
    let (Val::Object(fields, rules), Val::Object(others, other_rules)) = (a, b) else { return Ok(false) };
    for ((name, value), (other_name, other)) in fields.iter().zip(*others) {
        budget.scan(name.len())?;
        let Some(other) = (if name == other_name { Some(other) } else { others.get(name) }) else { return Ok(false) };
        let value = Val::read(value, rules.and_then(|rules| rules.of(name)), budget)?;
        if !equal(&value, &Val::read(other, other_rules.and_then(|rules| rules.of(name)), budget)?, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn same_maps<'a>(entries: &[(Val<'a>, Val<'a>)], others: &[(Val<'a>, Val<'a>)], budget: &Budget) -> Result<bool> {
    let keys = Index::of(others.iter().map(|(key, _)| key.clone()), budget)?;
    same_entries(entries, budget, |key| keys.find(key, budget)?.map(|at| others[at].1.copy(budget)).transpose())
}

fn same_entries<'a>(
    entries: &[(Val<'a>, Val<'a>)],
    budget: &Budget,
    lookup: impl Fn(&Val<'a>) -> Result<Option<Val<'a>>>,
) -> Result<bool> {
    for (key, value) in entries {
        let Some(other) = lookup(key)? else { return Ok(false) };
        if !equal(value, &other, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A hash that is the same for equal values. It ignores the order of items and the type of numbers.
fn fingerprint(value: &Val<'_>, budget: &Budget) -> Result<u64> {
    budget.visit(2)?;
    budget.allocate(value.text_bytes())?;
    let mut sum = 0u64;
    value.for_each_child(budget, &mut |child| {
        sum = sum.wrapping_add(fingerprint(child, budget)?);
        Ok(())
    })?;
    Ok(match value {
        Val::Text(text) => hash_of(text),
        Val::Bytes(bytes) => hash_of(bytes),
        Val::Time(time) => hash_of(time),
        Val::Duration(duration) => hash_of(duration),
        Val::Bool(flag) => hash_of(flag),
        // Adding zero turns -0.0 into 0.0.
        _ => hash_of(value.number().map_or(sum, |number| (number + 0.0).to_bits())),
    })
}

/// A hash table from values to their positions.
#[derive(Default)]
pub struct Index<'a> {
    buckets: HashMap<u64, Vec<(Val<'a>, usize)>>,
}

impl<'a> Index<'a> {
    pub fn of(values: impl IntoIterator<Item = Val<'a>>, budget: &Budget) -> Result<Index<'a>> {
        let mut index = Index::default();
        for (at, value) in values.into_iter().enumerate() {
            index.insert(value, at, budget)?;
        }
        Ok(index)
    }

    pub fn find(&self, value: &Val<'a>, budget: &Budget) -> Result<Option<usize>> {
        find_in(self.buckets.get(&fingerprint(value, budget)?).map_or(&[], Vec::as_slice), value, budget)
    }

    /// Adds the value, or returns the position of an equal one.
    pub fn insert(&mut self, value: Val<'a>, at: usize, budget: &Budget) -> Result<Option<usize>> {
        let bucket = self.buckets.entry(fingerprint(&value, budget)?).or_insert_with(|| Vec::with_capacity(1));
        let known = find_in(bucket, &value, budget)?;
        if known.is_none() {
            budget.allocate(2 * value.footprint())?;
            bucket.push((value, at));
        }
        Ok(known)
    }
}

fn find_in<'a>(bucket: &[(Val<'a>, usize)], value: &Val<'a>, budget: &Budget) -> Result<Option<usize>> {
    for (known, at) in bucket {
        if equal(known, value, budget)? {
            return Ok(Some(*at));
        }
    }
    Ok(None)
}
