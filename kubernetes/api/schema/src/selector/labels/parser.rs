//! The lexer and parser for the string form of a label selector.

use std::borrow::Cow;

use super::{LabelSelector, Operator, Requirement, SelectorError};
use crate::formats;
use crate::go_format::quote;

pub(super) fn parse(text: &str) -> Result<LabelSelector, SelectorError> {
    Parser { tokens: Lexer { text: text.as_bytes(), at: 0 }.all(), at: 0 }.selector()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    End,
    Error,
    Identifier,
    /// `in` and `notin` count as identifiers where a key or value is expected.
    In,
    NotIn,
    /// One of `) , ! == = > < != (`.
    Symbol,
}

type Token<'a> = (Kind, Cow<'a, str>);

struct Lexer<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Lexer<'a> {
    fn all(mut self) -> Vec<Token<'a>> {
        let mut tokens = Vec::new();
        loop {
            let token = self.next();
            let is_end = token.0 == Kind::End;
            tokens.push(token);
            if is_end {
                return tokens;
            }
        }
    }

    fn next(&mut self) -> Token<'a> {
        let is_space = |byte: &u8| b" \t\r\n".contains(byte);
        let is_symbol = |byte: &u8| b"=!(),><".contains(byte);
        self.at += self.text[self.at..].iter().take_while(|byte| is_space(byte)).count();
        let rest = &self.text[self.at..];
        // A zero byte ends the input, as it does upstream.
        let Some(first) = rest.first().filter(|byte| **byte != 0) else { return (Kind::End, "".into()) };
        if !is_symbol(first) {
            let len = rest.iter().take_while(|byte| !is_space(byte) && !is_symbol(byte) && **byte != 0).count();
            self.at += len;
            let word = String::from_utf8_lossy(&rest[..len]);
            let kind = match &*word {
                "in" => Kind::In,
                "notin" => Kind::NotIn,
                _ => Kind::Identifier,
            };
            return (kind, word);
        }
        let len = rest.iter().take_while(|byte| is_symbol(byte)).count();
        // Extend the token for as long as it remains a valid symbol.
        let mut end = 0;
        for upto in 1..=len {
            if matches!(&rest[..upto], b")" | b"," | b"!" | b"==" | b"=" | b">" | b"<" | b"!=" | b"(") {
                end = upto;
            } else if end > 0 {
                break;
            }
        }
        self.at += end.max(1);
        (if end == 0 { Kind::Error } else { Kind::Symbol }, String::from_utf8_lossy(&rest[..end.max(1)]))
    }
}

struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    at: usize,
}

fn expected<T>(found: &str, what: &str) -> Result<T, SelectorError> {
    Err(SelectorError(format!("found '{found}', expected: {what}")))
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &Token<'a> {
        // The last token is `End`; reading past it returns it again.
        &self.tokens[self.at.min(self.tokens.len() - 1)]
    }

    fn take(&mut self) -> Token<'a> {
        let token = self.peek().clone();
        self.at += 1;
        token
    }

    /// Whether the next token can be a key or a value.
    fn is_identifier(&self) -> bool {
        matches!(self.peek().0, Kind::Identifier | Kind::In | Kind::NotIn)
    }

    fn is_symbol(&self, symbol: &str) -> bool {
        let (kind, text) = self.peek();
        *kind == Kind::Symbol && text == symbol
    }

    fn selector(mut self) -> Result<LabelSelector, SelectorError> {
        let mut requirements = Vec::new();
        loop {
            if self.peek().0 == Kind::End {
                return Ok(LabelSelector::new(requirements));
            }
            if !self.is_identifier() && !self.is_symbol("!") {
                return expected(&self.peek().1, "!, identifier, or 'end of string'");
            }
            let requirement = self.requirement();
            requirements.push(
                requirement
                    .map_err(|SelectorError(why)| SelectorError(format!("unable to parse requirement: {why}")))?,
            );
            match self.take() {
                (Kind::End, _) => return Ok(LabelSelector::new(requirements)),
                (Kind::Symbol, text) if text == "," => {
                    if !self.is_identifier() && !self.is_symbol("!") {
                        return expected(&self.peek().1, "identifier after ','");
                    }
                }
                (_, text) => return expected(&text, "',' or 'end of string'"),
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, SelectorError> {
        let is_negated = self.is_symbol("!");
        if is_negated {
            self.take();
        }
        if !self.is_identifier() {
            return expected(&self.peek().1, "identifier");
        }
        let key = self.take().1;
        let errors = formats::qualified_name(&key);
        if !errors.is_empty() {
            return Err(SelectorError(format!("<nil>: Invalid value: {}: {}", quote(&key), errors.join("; "))));
        }
        if is_negated {
            return Requirement::new(&key, Operator::DoesNotExist, Vec::new());
        }
        if self.peek().0 == Kind::End || self.is_symbol(",") {
            return Requirement::new(&key, Operator::Exists, Vec::new());
        }
        let (kind, text) = self.take();
        let operator = match (kind, &*text) {
            (Kind::In, _) => Operator::In,
            (Kind::NotIn, _) => Operator::NotIn,
            (Kind::Symbol, "=" | "==") => Operator::Equals,
            (Kind::Symbol, "!=") => Operator::NotEquals,
            (Kind::Symbol, ">") => Operator::GreaterThan,
            (Kind::Symbol, "<") => Operator::LessThan,
            _ => return expected(&text, "in, notin, =, ==, !=, gt, lt"),
        };
        let values = match operator {
            Operator::In | Operator::NotIn => self.values()?,
            _ if self.peek().0 == Kind::End || self.is_symbol(",") => vec![String::new()],
            _ if self.is_identifier() => vec![self.take().1.into_owned()],
            _ => return expected(&self.peek().1, "identifier"),
        };
        Requirement::new(&key, operator, values)
    }

    /// Parses `(a,b)`. An omitted item is the empty string.
    fn values(&mut self) -> Result<Vec<String>, SelectorError> {
        let (_, open) = self.take();
        if open != "(" {
            return Err(SelectorError(format!("found '{open}' expected: '('")));
        }
        let mut values: Vec<String> = Vec::new();
        if !self.is_identifier() && !self.is_symbol(",") && !self.is_symbol(")") {
            return expected(&self.peek().1, "',', ')' or identifier");
        }
        loop {
            let value = if self.is_identifier() { self.take().1.into_owned() } else { String::new() };
            let was_identifier = !value.is_empty();
            values.push(value);
            if self.is_symbol(",") {
                self.take();
            } else if self.is_symbol(")") {
                self.take();
                values.sort_unstable();
                values.dedup();
                return Ok(values);
            } else if was_identifier {
                return expected(&self.peek().1, "',' or ')'");
            } else {
                return expected(&self.peek().1, "',', or identifier");
            }
        }
    }
}
