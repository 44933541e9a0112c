//! The list and set libraries.

use std::cmp::Ordering;

use crate::failure::Failure;
use crate::value::{Result, Val};

/// Concatenates two lists. List type `map` merges by key, with `b` taking precedence, and list type `set` is a union.
pub fn concatenate<'a>(a: &Val<'a>, b: &Val<'a>) -> Val<'a> {
    let mut items = a.items().unwrap_or_default().into_owned();
    let others = b.items().unwrap_or_default();
    let rules = if let Val::Array(_, rules) = a { *rules } else { None };
    match rules.map_or("", |rules| rules.list_type.as_str()) {
        "set" => {
            for other in others.iter() {
                if !items.iter().any(|item| item.equals(other)) {
                    items.push(other.clone());
                }
            }
        }
        "map" => {
            let keys = rules.map_or(&[][..], |rules| &rules.list_keys);
            let is_same = |a: &Val<'a>, b: &Val<'a>| {
                keys.iter().all(|key| match (a.field(key, false), b.field(key, false)) {
                    (Some(a), Some(b)) => a.equals(&b),
                    (None, None) => true,
                    _ => false,
                })
            };
            for other in others.iter() {
                match items.iter_mut().find(|item| is_same(item, other)) {
                    Some(item) => *item = other.clone(),
                    None => items.push(other.clone()),
                }
            }
        }
        _ => items.extend(others.iter().cloned()),
    }
    Val::list(items)
}

pub fn call<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    if let ("lists.range", [Val::Int(count)]) = (name, args) {
        if *count > 1_000_000 {
            return Some(Err(Failure::TooCostly));
        }
        return Some(Ok(Val::list((0..*count).map(Val::Int).collect())));
    }
    let items = args.first()?.items()?;
    let other = args.get(1);
    let place = |at: Option<usize>| Ok(Val::Int(at.and_then(|at| i64::try_from(at).ok()).unwrap_or(-1)));
    let has = |items: &[Val<'a>], wanted: &Val<'a>| items.iter().any(|item| item.equals(wanted));
    let in_order = |pair: &[Val<'a>]| pair[0].compare(&pair[1]).is_some_and(Ordering::is_le);
    Some(match name {
        "isSorted" => Ok(Val::Bool(items.windows(2).all(in_order))),
        "sum" => sum(&items),
        "min" | "max" => {
            let wanted = if name == "min" { Ordering::Less } else { Ordering::Greater };
            let better =
                |best: Val<'a>, item: &Val<'a>| if item.compare(&best) == Some(wanted) { item.clone() } else { best };
            match items.split_first() {
                Some((first, rest)) => Ok(rest.iter().fold(first.clone(), better)),
                None => Err(Failure::new(format!("{name} called on empty list"))),
            }
        }
        "indexOf" => place(items.iter().position(|item| other.is_some_and(|other| item.equals(other)))),
        "lastIndexOf" => place(items.iter().rposition(|item| other.is_some_and(|other| item.equals(other)))),
        "sets.contains" => Ok(Val::Bool(other?.items()?.iter().all(|item| has(&items, item)))),
        "sets.intersects" => Ok(Val::Bool(other?.items()?.iter().any(|item| has(&items, item)))),
        "sets.equivalent" => {
            let others = other?.items()?;
            Ok(Val::Bool(others.iter().all(|item| has(&items, item)) && items.iter().all(|item| has(&others, item))))
        }
        "slice" => {
            let [_, Val::Int(from), Val::Int(until)] = args else { return None };
            let range = usize::try_from(*from).ok().zip(usize::try_from(*until).ok());
            let part = range.and_then(|(from, until)| items.get(from..until));
            part.map(|part| Val::list(part.to_vec()))
                .ok_or_else(|| Failure::new(format!("cannot slice({from}, {until}), list is length {}", items.len())))
        }
        "flatten" => {
            let depth = other.and_then(Val::as_int).unwrap_or(1);
            if depth < 0 { Err(Failure::new("level must be non-negative")) } else { Ok(Val::list(flat(&items, depth))) }
        }
        "distinct" => {
            let mut kept: Vec<Val<'a>> = Vec::new();
            for item in items.iter() {
                if !has(&kept, item) {
                    kept.push(item.clone());
                }
            }
            Ok(Val::list(kept))
        }
        "reverse" => Ok(Val::list(items.iter().rev().cloned().collect())),
        "sort" => {
            let mut sorted = items.into_owned();
            sorted.sort_by(|a, b| a.compare(b).unwrap_or(Ordering::Equal));
            Ok(Val::list(sorted))
        }
        _ => return None,
    })
}

fn flat<'a>(items: &[Val<'a>], depth: i64) -> Vec<Val<'a>> {
    let inner = |item: &Val<'a>| match item.items() {
        Some(items) if depth > 0 => flat(&items, depth - 1),
        _ => vec![item.clone()],
    };
    items.iter().flat_map(inner).collect()
}

fn sum<'a>(items: &[Val<'a>]) -> Result<'a> {
    let Some((first, rest)) = items.split_first() else { return Ok(Val::Int(0)) };
    let add = |total: Val<'a>, item: &Val<'a>| {
        super::arithmetic("_+_", &[total, item.clone()]).unwrap_or_else(|| Err(Failure::no_overload()))
    };
    rest.iter().try_fold(first.clone(), add)
}
