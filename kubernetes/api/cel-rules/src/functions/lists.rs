//! The list and set libraries.

use std::cmp::Ordering;
use std::rc::Rc;

use crate::budget::Budget;
use crate::failure::Failure;
use crate::value::{Index, Result, Val, equal};

/// Concatenates two lists. List type `map` merges by key, with `b` taking precedence, and list type `set` is a union.
fn concatenate<'a>(a: &Val<'a>, b: &Val<'a>, budget: &Budget) -> Result<'a> {
    let mut items = a.copy_items(budget)?;
    let others = b.copy_items(budget)?;
    let keys = match (a, a.list_type()) {
        (Val::Array(_, Some(rules)), "map") => Some(&rules.list_keys),
        (_, "set") => None,
        _ => {
            items.extend(others);
            return Ok(Val::list(items));
        }
    };
    let identity = |item: &Val<'a>| match keys {
        Some(keys) => Val::list(keys.iter().map(|key| Val::Optional(item.field(key, false).map(Rc::new))).collect()),
        None => item.clone(),
    };
    let mut index = Index::of(items.iter().map(identity), budget)?;
    for other in others {
        match index.insert(identity(&other), items.len(), budget)? {
            Some(at) if keys.is_some() => items[at] = other,
            Some(_) => {}
            None => items.push(other),
        }
    }
    Ok(Val::list(items))
}

pub fn call<'a>(name: &str, args: &[Val<'a>], budget: &Budget) -> Option<Result<'a>> {
    if let ("lists.range", [Val::Int(count)]) = (name, args) {
        let Ok(size) = usize::try_from(*count) else {
            return Some(Err(Failure::new(format!("lists.range: size must be non-negative, got {count}"))));
        };
        let bytes = size.saturating_mul(size_of::<Val<'_>>());
        return Some(budget.allocate(bytes).map(|()| Val::list((0..*count).map(Val::Int).collect())));
    }
    if let ("@in", [item, list]) = (name, args) {
        return list.is_list().then(|| position(list, item, false, budget).map(|at| Val::Bool(at.is_some())));
    }
    let (list, rest) = args.split_first().filter(|(list, _)| list.is_list())?;
    let items = || list.copy_items(budget);
    Some(match (name, rest) {
        ("_+_", [other]) if other.is_list() => concatenate(list, other, budget),
        ("isSorted", _) => {
            items().map(|items| Val::Bool(items.is_sorted_by(|a, b| a.compare(b) != Some(Ordering::Greater))))
        }
        ("sum", _) => items().and_then(|items| sum(&items)),
        ("min" | "max", _) => items().and_then(|items| {
            let wanted = if name == "min" { Ordering::Less } else { Ordering::Greater };
            let better = |best: Val<'a>, item: Val<'a>| if item.compare(&best) == Some(wanted) { item } else { best };
            items.into_iter().reduce(better).ok_or_else(|| Failure::new(format!("{name} called on empty list")))
        }),
        ("indexOf" | "lastIndexOf", [item]) => position(list, item, name == "lastIndexOf", budget)
            .map(|at| Val::Int(at.and_then(|at| i64::try_from(at).ok()).unwrap_or(-1))),
        ("sets.contains" | "sets.intersects" | "sets.equivalent", [other]) if other.is_list() => {
            compare_sets(name, list, other, budget).map(Val::Bool)
        }
        ("slice", [Val::Int(from), Val::Int(until)]) => slice(list, *from, *until, budget),
        ("flatten", [Val::Int(..0)]) => Err(Failure::new("level must be non-negative")),
        ("first" | "last", []) => {
            let at = if name == "first" { 0 } else { list.len()?.saturating_sub(1) };
            super::find(list, &Val::Uint(at as u64), budget)
                .and_then(|item| Val::Optional(item.map(Rc::new)).checked(budget))
        }
        ("unwrapOpt" | "optional.unwrap", []) => items().and_then(|items| unwrap_optionals(&items, budget)),
        ("flatten", [] | [Val::Int(_)]) => {
            let mut flat = Vec::new();
            flatten(list, rest.first().and_then(Val::as_int).unwrap_or(1), &mut flat, budget).map(|()| Val::list(flat))
        }
        ("distinct", _) => distinct(list, budget),
        ("reverse", _) => items().map(|items| Val::list(items.into_iter().rev().collect())),
        ("sort", _) => {
            items().and_then(|items| sort(items.into_iter().map(|item| (item.clone(), item)).collect(), budget))
        }
        _ => return None,
    })
}

/// The position of the first or the last item that equals `wanted`.
fn position<'a>(
    list: &Val<'a>,
    wanted: &Val<'a>,
    is_last: bool,
    budget: &Budget,
) -> std::result::Result<Option<usize>, Failure> {
    let length = list.len().unwrap_or(0);
    for step in 0..length {
        let at = if is_last { length - 1 - step } else { step };
        if let Some(item) = list.item(at, budget)?
            && equal(&item, wanted, budget)?
        {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

fn compare_sets<'a>(name: &str, a: &Val<'a>, b: &Val<'a>, budget: &Budget) -> std::result::Result<bool, Failure> {
    // Whether `items` has an item for which membership in `set` is `wanted`.
    let any = |items: &Val<'a>, set: &Val<'a>, wanted: bool| {
        for item in items.elements(budget) {
            if position(set, &*item?, false, budget)?.is_some() == wanted {
                return Ok::<_, Failure>(true);
            }
        }
        Ok(false)
    };
    Ok(match name {
        "sets.intersects" => any(b, a, true)?,
        "sets.contains" => !any(b, a, false)?,
        _ => !any(b, a, false)? && !any(a, b, false)?,
    })
}

fn slice<'a>(list: &Val<'a>, from: i64, until: i64, budget: &Budget) -> Result<'a> {
    let length = list.len().unwrap_or(0);
    let invalid = |reason: &str| Failure::new(format!("cannot slice({from}, {until}), {reason}"));
    let (from, until) = match usize::try_from(from).ok().zip(usize::try_from(until).ok()) {
        None => return Err(invalid("negative indexes not supported")),
        Some(_) if from > until => return Err(invalid("start index must be less than or equal to end index")),
        Some((_, until)) if until > length => return Err(invalid(&format!("list is length {length}"))),
        Some(range) => range,
    };
    let items = (from..until).filter_map(|at| list.item(at, budget).transpose());
    items.map(|item| item?.copy(budget)).collect::<std::result::Result<_, _>>().map(Val::list)
}

fn flatten<'a>(
    list: &Val<'a>,
    depth: i64,
    flat: &mut Vec<Val<'a>>,
    budget: &Budget,
) -> std::result::Result<(), Failure> {
    for item in list.elements(budget) {
        match &*item? {
            item if item.is_list() && depth > 0 => flatten(item, depth - 1, flat, budget)?,
            item => flat.push(item.copy(budget)?),
        }
    }
    Ok(())
}

/// The values of the optionals that have one.
fn unwrap_optionals<'a>(items: &[Val<'a>], budget: &Budget) -> Result<'a> {
    let mut values = Vec::new();
    for item in items {
        match item {
            Val::Optional(Some(value)) => values.push(value.copy(budget)?),
            Val::Optional(None) => {}
            other => return Err(Failure::new(format!("value of type {} is not optional", other.type_name()))),
        }
    }
    Ok(Val::list(values))
}

fn distinct<'a>(list: &Val<'a>, budget: &Budget) -> Result<'a> {
    let mut index = Index::default();
    let mut kept = Vec::new();
    for item in list.copy_items(budget)? {
        if index.insert(item.clone(), kept.len(), budget)?.is_none() {
            kept.push(item);
        }
    }
    Ok(Val::list(kept))
}

/// Sorts pairs of a key and an item, and returns the items.
pub fn sort<'a>(mut keyed: Vec<(Val<'a>, Val<'a>)>, budget: &Budget) -> Result<'a> {
    // The standard library's sort panics unless the order is total.
    if let Some((first, _)) = keyed.first() {
        if first.compare(first).is_none() && !matches!(first, Val::Double(_)) {
            return Err(Failure::new("list elements must be comparable"));
        }
        if keyed.iter().any(|(key, _)| key.type_name() != first.type_name()) {
            return Err(Failure::new("list elements must have the same type"));
        }
    }
    budget.allocate(keyed.iter().map(|(key, _)| key.text_bytes()).sum())?;
    keyed.sort_by(|(a, _), (b, _)| match (a, b) {
        (Val::Double(a), Val::Double(b)) => a.total_cmp(b),
        _ => a.compare(b).unwrap_or(Ordering::Equal),
    });
    Ok(Val::list(keyed.into_iter().map(|(_, item)| item).collect()))
}

fn sum<'a>(items: &[Val<'a>]) -> Result<'a> {
    let Some((first, rest)) = items.split_first() else { return Ok(Val::Int(0)) };
    if !matches!(first, Val::Int(_) | Val::Uint(_) | Val::Double(_) | Val::Duration(_)) {
        return Err(Failure::no_overload());
    }
    let add = |total: Val<'a>, item: &Val<'a>| {
        super::arithmetic("_+_", &[total, item.clone()]).unwrap_or_else(|| Err(Failure::no_overload()))
    };
    rest.iter().try_fold(first.clone(), add)
}
