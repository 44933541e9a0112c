//! The string and regular expression libraries.

use std::sync::Arc;

use schema::pattern::Pattern;

use super::format;
use crate::budget::Budget;
use crate::failure::Failure;
use crate::value::{Result, Val};

/// A search rarely takes all the steps that its pattern allows, so this many count as one unit of work.
const SEARCH_STEPS_PER_WORK: usize = 32;
/// The memory of a short string in a list.
const PART_BYTES: usize = size_of::<Val<'_>>() + 8;

/// Returns the compiled pattern, and charges for a search of `text`.
fn pattern(source: &str, text: &str, budget: &Budget) -> std::result::Result<Arc<Pattern>, Failure> {
    let pattern = budget.pattern(source)?;
    budget.visit(text.len().saturating_mul(pattern.positions()) / SEARCH_STEPS_PER_WORK)?;
    Ok(pattern)
}

fn find_all<'a>(source: &str, text: &str, limit: usize, budget: &Budget) -> std::result::Result<Vec<Val<'a>>, Failure> {
    let mut found = Vec::new();
    pattern(source, text, budget)?.find_each(text, limit, |range| {
        // Each search may have read to the end of the text.
        budget.scan(text.len() - range.start)?;
        budget.allocate(PART_BYTES + range.len())?;
        found.push(Val::text(&text[range]));
        Ok::<_, Failure>(())
    })?;
    Ok(found)
}

/// A count argument. A negative one means no limit.
fn limit(argument: Option<&Val<'_>>) -> usize {
    argument.and_then(Val::as_int).and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// The byte offset of a character. CEL indexes strings by code point.
fn position(text: &str, at: i64) -> std::result::Result<usize, Failure> {
    let place =
        usize::try_from(at).ok().and_then(|at| text.char_indices().map(|(at, _)| at).chain([text.len()]).nth(at));
    place.ok_or_else(|| Failure::new(format!("index out of range: {at}")))
}

fn characters<'a>(text: &str) -> Result<'a> {
    Ok(Val::Int(i64::try_from(text.chars().count()).unwrap_or(i64::MAX)))
}

pub fn call<'a>(name: &str, args: &[Val<'a>], budget: &Budget) -> Option<Result<'a>> {
    if name == "strings.quote" {
        let characters = args.first()?.as_text()?.chars().map(|character| match character {
            '\x07'..='\r' | '"' | '\\' => {
                format!("\\{}", "abtnvfr".chars().nth(character as usize - 7).unwrap_or(character))
            }
            _ => character.to_string(),
        });
        return Some(Ok(Val::text(format!("\"{}\"", characters.collect::<String>()))));
    }
    if let ("join", [list @ (Val::Array(..) | Val::List(_)), rest @ ..]) = (name, args) {
        let between = rest.first().map_or(Some(""), Val::as_text)?;
        let items = list.items()?;
        let texts: Option<Vec<&str>> = items.iter().map(Val::as_text).collect();
        return Some(Ok(Val::text(texts?.join(between))));
    }
    let text = args.first()?.as_text()?;
    let other = args.get(1).and_then(Val::as_text);
    // All arguments after the second are counts or positions, except for the new text of `replace`.
    if args.iter().skip(if name == "replace" { 3 } else { 2 }).any(|argument| argument.as_int().is_none()) {
        return None;
    }
    let result = match (name, args) {
        ("contains", _) => Ok(Val::Bool(text.contains(other?))),
        ("startsWith", _) => Ok(Val::Bool(text.starts_with(other?))),
        ("endsWith", _) => Ok(Val::Bool(text.ends_with(other?))),
        ("matches", _) => pattern(other?, text, budget).map(|pattern| Val::Bool(pattern.is_match(text))),
        ("find", _) => find_all(other?, text, 1, budget).map(|mut found| found.pop().unwrap_or(Val::text(""))),
        ("findAll", _) => find_all(other?, text, limit(args.get(2)), budget).map(Val::list),
        ("lowerAscii", [_]) => Ok(Val::text(text.to_ascii_lowercase())),
        ("upperAscii", [_]) => Ok(Val::text(text.to_ascii_uppercase())),
        ("trim", [_]) => Ok(Val::text(text.trim())),
        ("charAt", [_, Val::Int(at)]) => {
            position(text, *at).map(|at| Val::text(text[at..].chars().next().map(String::from).unwrap_or_default()))
        }
        ("indexOf" | "lastIndexOf", [_, _, Val::Int(at)]) if other?.is_empty() => Ok(Val::Int(*at)),
        ("indexOf" | "lastIndexOf", [_, _, Val::Int(at @ 0..)])
            if !position(text, *at).is_ok_and(|at| at < text.len()) =>
        {
            Ok(Val::Int(-1))
        }
        ("indexOf", [_, _, rest @ ..]) => {
            let from = match rest {
                [Val::Int(from)] => position(text, *from),
                _ => Ok(0),
            };
            let wanted = other?;
            from.and_then(|from| {
                text[from..].find(wanted).map_or(Ok(Val::Int(-1)), |at| characters(&text[..from + at]))
            })
        }
        ("lastIndexOf", [_, _, rest @ ..]) => {
            let wanted = other?;
            let until = match rest {
                [Val::Int(until)] => position(text, *until).map(|at| (at + wanted.len()).min(text.len())),
                _ => Ok(text.len()),
            };
            until.and_then(|until| {
                let part = &text[..(0..=until).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0)];
                part.rfind(wanted).map_or(Ok(Val::Int(-1)), |at| characters(&text[..at]))
            })
        }
        ("replace", [_, _, new, rest @ ..]) => {
            let old = other?;
            let new = new.as_text()?;
            let count = text.matches(old).take(limit(rest.first())).count();
            budget.allocate(count.saturating_mul(new.len())).map(|()| Val::text(text.replacen(old, new, count)))
        }
        ("split", [_, _, rest @ ..]) => split(text, other?, limit(rest.first()), budget),
        ("substring", [_, Val::Int(from), Val::Int(until)]) if from > until => {
            Err(Failure::new(format!("invalid substring range. start: {from}, end: {until}")))
        }
        ("substring", [_, Val::Int(from), rest @ ..]) => {
            let until = match rest {
                [Val::Int(until)] => position(text, *until),
                _ => Ok(text.len()),
            };
            position(text, *from).and_then(|from| Ok(Val::text(&text[from..until?])))
        }
        ("format", [_, values]) if values.is_list() => {
            values.copy_items(budget).and_then(|values| format::call(text, &values, budget)).map(Val::text)
        }
        ("jsonpatch.escapeKey", [_]) => Ok(Val::text(text.replace('~', "~0").replace('/', "~1"))),
        _ => return None,
    };
    Some(result)
}

fn split<'a>(text: &str, by: &str, limit: usize, budget: &Budget) -> Result<'a> {
    let count = limit.min(if by.is_empty() { text.chars().count() } else { text.matches(by).count() + 1 });
    budget.allocate(count * PART_BYTES + text.len())?;
    if !by.is_empty() {
        return Ok(Val::list(text.splitn(count, by).map(Val::text).collect()));
    }
    let parts = text.char_indices().take(count).enumerate().map(|(number, (at, character))| {
        Val::text(if number + 1 == count { &text[at..] } else { &text[at..at + character.len_utf8()] })
    });
    Ok(Val::list(parts.collect()))
}
