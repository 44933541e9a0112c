//! The string and regular expression libraries.

use std::borrow::Cow;
use std::sync::Arc;

use schema::pattern::Pattern;

use crate::budget::Budget;
use crate::failure::Failure;
use crate::value::{Result, Val, scientific, to_cel_string};

/// The maximum precision of a formatting clause.
const DIGITS_MAX: usize = 1000;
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
        let between = rest.first().and_then(Val::as_text).unwrap_or("");
        let items = list.items()?;
        let texts: Option<Vec<&str>> = items.iter().map(Val::as_text).collect();
        return Some(texts.map(|texts| Val::text(texts.join(between))).ok_or_else(Failure::no_overload));
    }
    let text = args.first()?.as_text()?;
    let other = args.get(1).and_then(Val::as_text);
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
        ("indexOf" | "lastIndexOf", [_, _, Val::Int(at @ 0..)])
            if !position(text, *at).is_ok_and(|at| at < text.len() || other == Some("")) =>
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
                let part = text.get(..until).unwrap_or(text);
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
        ("substring", [_, Val::Int(from), rest @ ..]) => {
            let until = match rest {
                [Val::Int(until)] => position(text, *until),
                _ => Ok(text.len()),
            };
            position(text, *from).and_then(|from| {
                let part = text.get(from..until?);
                part.map(Val::text).ok_or_else(|| Failure::new("invalid substring range"))
            })
        }
        ("format", [_, values]) if values.is_list() => {
            values.copy_items(budget).and_then(|values| format(text, &values, budget)).map(Val::text)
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

/// Implements `format` with the clauses `%s`, `%d`, `%f`, `%e`, `%b`, `%x`, `%X` and `%o`, and an optional precision.
fn format(text: &str, values: &[Val<'_>], budget: &Budget) -> std::result::Result<String, Failure> {
    let mut output = String::with_capacity(text.len());
    let mut values = values.iter();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('%') {
        output.push_str(before);
        let kind_at = after.find(|c: char| c != '.' && !c.is_ascii_digit());
        let (options, kind) = kind_at.map_or((after, ""), |at| after.split_at(at));
        let Some(kind_letter) = kind.chars().next() else {
            return Err(Failure::new("could not parse formatting clause: unexpected end of format string"));
        };
        rest = &kind[kind_letter.len_utf8()..];
        if kind_letter == '%' {
            output.push('%');
            continue;
        }
        let digits: usize = options.strip_prefix('.').and_then(|digits| digits.parse().ok()).unwrap_or(6);
        if digits > DIGITS_MAX {
            return Err(Failure::new(format!("precision {digits} exceeds maximum allowed precision {DIGITS_MAX}")));
        }
        let value = values.next().ok_or_else(|| Failure::new("index out of range"))?;
        value.charge_conversion(budget)?;
        budget.allocate(digits)?;
        let part: Cow<'_, str> = match (kind_letter, value) {
            ('s', value) => to_cel_string(value).into(),
            ('d', Val::Int(int)) => int.to_string().into(),
            ('d', Val::Uint(int)) => int.to_string().into(),
            ('f' | 'e', Val::Double(double)) if !double.is_finite() => double.to_string().replace("inf", "∞").into(),
            ('f', Val::Double(double)) => group_thousands(&format!("{double:.digits$}")).into(),
            ('f', Val::Int(int)) => group_thousands(&format!("{:.digits$}", *int as f64)).into(),
            ('e', Val::Double(double)) => format_scientific(*double).into(),
            ('b', Val::Int(int)) if *int < 0 => format!("-{:b}", int.unsigned_abs()).into(),
            ('b', Val::Int(int)) => format!("{int:b}").into(),
            ('b', Val::Uint(int)) => format!("{int:b}").into(),
            ('b', Val::Bool(flag)) => u8::from(*flag).to_string().into(),
            ('o', Val::Int(int)) => format!("{}{:o}", if *int < 0 { "-" } else { "" }, int.unsigned_abs()).into(),
            ('o', Val::Uint(int)) => format!("{int:o}").into(),
            ('x' | 'X', value) => {
                let hex = match value {
                    Val::Int(int) => format!("{}{:x}", if *int < 0 { "-" } else { "" }, int.unsigned_abs()),
                    Val::Uint(int) => format!("{int:x}"),
                    Val::Text(text) => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
                    Val::Bytes(bytes) => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
                    _ => return Err(invalid(kind_letter, value)),
                };
                if kind_letter == 'X' { hex.to_uppercase().into() } else { hex.into() }
            }
            ('d' | 'f' | 'e' | 'b' | 'o', value) => return Err(invalid(kind_letter, value)),
            (other, _) => {
                return Err(Failure::new(format!(
                    "could not parse formatting clause: unrecognized formatting clause \"{other}\""
                )));
            }
        };
        output.push_str(&part);
    }
    output.push_str(rest);
    if values.next().is_some() { Err(Failure::new("too many arguments supplied to string.format")) } else { Ok(output) }
}

fn invalid(kind: char, value: &Val<'_>) -> Failure {
    Failure::new(format!("error during formatting: clause %{kind} cannot be used on {}", value.type_name()))
}

/// Adds thousands separators as in the en-US locale: `1234.5` becomes `1,234.5`.
fn group_thousands(number: &str) -> String {
    let mut text = number.to_owned();
    let sign = usize::from(number.starts_with('-'));
    let point = number.find('.').unwrap_or(number.len());
    (sign + 1..point).rev().skip(2).step_by(3).for_each(|at| text.insert(at, ','));
    text
}

/// Formats a number like `1.500000×10⁰³`.
fn format_scientific(value: f64) -> String {
    let (number, power) = scientific(&format!("{value:.6e}"));
    let raised = |character: char| {
        character.to_digit(10).and_then(|digit| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth(digit as usize)).unwrap_or('⁻')
    };
    let digits = format!("{}{:02}", if power < 0 { "-" } else { "" }, power.abs());
    format!("{number}×10{}", digits.chars().map(raised).collect::<String>())
}
