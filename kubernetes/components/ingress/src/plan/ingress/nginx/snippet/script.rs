//! Reads `rewrite`, `return`, `break` and `if`. An error continues a sentence about the directive.

use std::collections::BTreeSet;

use super::{super::template, syntax::Directive};
use crate::{
    config::{Piece, Step, TextMatch, Then},
    plan::ingress::annotations::{Parsed, pattern},
};

/// Returns nothing for any other directive. `skipped` gets the causes for what an `if` has in vain.
pub fn step(directive: &Directive, skipped: &mut BTreeSet<String>) -> Option<Parsed<Step>> {
    match (&directive.words()[..], &directive.block) {
        (["if", condition @ ..], Some(block)) => Some(conditional(condition, block, skipped)),
        _ => simple_step(directive),
    }
}

fn simple_step(directive: &Directive) -> Option<Parsed<Step>> {
    Some(match directive.words()[..] {
        _ if directive.block.is_some() => return None,
        ["rewrite", from, to] => rewrite(from, to, None),
        ["rewrite", from, to, flag] => rewrite(from, to, Some(flag)),
        ["return", url] if is_redirect(url) => reply("302", url),
        ["return", status] => reply(status, ""),
        ["return", status, text] => reply(status, text),
        ["break"] => Ok(Step::Break),
        _ => return None,
    })
}

fn is_redirect(text: &str) -> bool {
    ["http://", "https://", "$scheme"].iter().any(|start| text.starts_with(start))
}

fn rewrite(from: &str, to: &str, flag: Option<&str>) -> Parsed<Step> {
    let then = match flag {
        Some("permanent") => Then::Redirect(301),
        Some("redirect") => Then::Redirect(302),
        None | Some("last" | "break") if is_redirect(to) => Then::Redirect(302),
        None => Then::Continue,
        Some("last") => Then::Last,
        Some("break") => Then::Break,
        Some(flag) => return Err(format!("has the unknown flag {flag:.40}")),
    };
    Ok(Step::Rewrite { pattern: expression(from, false)?, to: template::parse(to)?, then })
}

fn reply(status: &str, text: &str) -> Parsed<Step> {
    let status = status.parse().ok().filter(|status| (200..1000).contains(status)).ok_or("has an invalid status")?;
    Ok(Step::Return { status, text: template::parse_lines(text)? })
}

pub fn expression(text: &str, is_any_case: bool) -> Parsed<String> {
    let flags = if is_any_case { "(?i)" } else { "" };
    pattern(&format!("{flags}{text}")).map_err(|cause| format!("has {text:.60}, which {cause}"))
}

fn conditional(condition: &[&str], block: &[Directive], skipped: &mut BTreeSet<String>) -> Parsed<Step> {
    let words = without_parentheses(condition).ok_or("lacks the parentheses of its condition")?;
    let expected = match words[..] {
        [_] => None,
        [_, "=" | "!=", text] if text.contains('$') => return Err("compares two variables".into()),
        [_, "=" | "!=", text] => Some(TextMatch::Exact(text.into())),
        [_, "~" | "!~", text] => Some(TextMatch::Pattern(expression(text, false)?)),
        [_, "~*" | "!~*", text] => Some(TextMatch::Pattern(expression(text, true)?)),
        _ => return Err("has an unsupported condition".into()),
    };
    let is_negated = words.get(1).is_some_and(|operator| operator.starts_with('!'));
    let subject = match &template::parse(words[0])?[..] {
        [subject] if !matches!(subject, Piece::Text(_) | Piece::Capture(_)) => subject.clone(),
        _ => return Err("has an unsupported condition".into()),
    };
    let (headers, others): (Vec<&Directive>, Vec<&Directive>) = block.iter().partition(|it| sets_response_header(it));
    skipped.extend(headers.iter().map(|it| format!("has a directive {} that has no effect inside if", it.name())));
    let steps =
        others.into_iter().map(|directive| simple_step(directive).unwrap_or_else(|| Err(directive.never_run())));
    Ok(Step::If { subject, expected, is_negated, steps: steps.collect::<Parsed<_>>()? })
}

/// Further arguments may be a restriction after a missing semicolon.
fn sets_response_header(directive: &Directive) -> bool {
    let words = directive.words();
    let is_known = matches!(
        words[..],
        ["add_header", _, _] | ["add_header", _, _, "always"] | ["more_set_headers" | "expires", _]
    );
    is_known && directive.block.is_none()
}

/// Each parenthesis is a word of its own, or a part of the first or last word.
fn without_parentheses<'a>(condition: &[&'a str]) -> Option<Vec<&'a str>> {
    let mut words = condition.to_vec();
    match words.first()?.strip_prefix('(')? {
        "" => _ = words.remove(0),
        first => words[0] = first,
    }
    let last = words.pop()?.strip_suffix(')')?;
    words.extend((!last.is_empty()).then_some(last));
    Some(words)
}
