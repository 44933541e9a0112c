//! The syntax of nginx's configuration: words, directives and blocks.

use std::{iter::Peekable, str::Chars};

use crate::plan::ingress::annotations::Parsed;

/// A `location` with an `if` needs two levels.
const MAX_DEPTH: usize = 8;

pub struct Directive {
    /// The name, and then the arguments.
    words: Vec<String>,
    pub block: Option<Vec<Directive>>,
}

impl Directive {
    pub fn name(&self) -> &str {
        &self.words[0]
    }

    pub fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }

    /// The cause for a directive that is not understood.
    pub fn never_run(&self) -> String {
        format!("has the directive {:.40}, which is never run and may restrict access", self.name())
    }
}

/// Unlike in nginx, the last directive needs no semicolon.
pub fn parse(text: &str) -> Parsed<Vec<Directive>> {
    block(&mut text.chars().peekable(), 0)
}

fn block(rest: &mut Peekable<Chars<'_>>, depth: usize) -> Parsed<Vec<Directive>> {
    let mut all = Vec::new();
    let mut words = Vec::new();
    while let Some(&next) = rest.peek() {
        // Comments and closing braces begin only at the start of a word.
        if !next.is_ascii_whitespace() && !matches!(next, '#' | ';' | '{' | '}') {
            words.push(word(rest)?);
            continue;
        }
        rest.next();
        match next {
            '#' => _ = rest.find(|it| *it == '\n'),
            ';' if !words.is_empty() => all.push(Directive { words: std::mem::take(&mut words), block: None }),
            '{' if words.is_empty() => return Err("has a block without a directive".into()),
            '{' if depth == MAX_DEPTH => return Err("has too deeply nested blocks".into()),
            '{' => all.push(Directive { words: std::mem::take(&mut words), block: Some(block(rest, depth + 1)?) }),
            '}' if depth == 0 => return Err("has a closing brace without its block".into()),
            '}' if !words.is_empty() => return Err("lacks a semicolon before a closing brace".into()),
            '}' => return Ok(all),
            _ => {}
        }
    }
    if depth > 0 {
        return Err("has an unclosed block".into());
    }
    all.extend((!words.is_empty()).then_some(Directive { words, block: None }));
    Ok(all)
}

fn word(rest: &mut Peekable<Chars<'_>>) -> Parsed<String> {
    let quote = rest.next_if(|it| matches!(it, '"' | '\''));
    let is_end = |next: char, word: &str| match quote {
        Some(quote) => next == quote,
        // The brace of `${name}` opens no block.
        None => next.is_ascii_whitespace() || next == ';' || (next == '{' && !word.ends_with('$')),
    };
    let mut word = String::new();
    while let Some(next) = rest.next_if(|next| !is_end(*next, &word)) {
        match rest.next_if(|_| next == '\\') {
            Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
            Some('n') => word.push('\n'),
            Some('r') => word.push('\r'),
            Some('t') => word.push('\t'),
            other => word.extend([next].into_iter().chain(other)),
        }
    }
    if quote.is_some() && rest.next().is_none() {
        return Err("has an unclosed quote".into());
    }
    Ok(word)
}
