//! Compilation: size limits, parsing and checking.

use std::collections::HashMap;
use std::sync::Arc;

use cel::common::ast::{IdedExpr, SourceInfo};
use cel::parser::{ParseErrors, PrattParser};

use crate::check::{Checked, check};
use crate::error::{CODE_POINTS_MAX, CompileError, DEPTH_MAX, UNEXPECTED_END};
use crate::types::{Kind, Type};

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    pub(crate) expression: IdedExpr,
    /// The declared variables that the expression references.
    free: Vec<String>,
    pub(crate) result_type: Option<Type>,
    pub(crate) kinds: HashMap<u64, Kind>,
}

/// Rejects an expression that is too long or may nest too deeply. Each operator counts as one level until the next
/// comma or logical operator.
fn check_limits(source: &str) -> Result<(), CompileError> {
    let size = source.chars().count();
    if size > CODE_POINTS_MAX {
        return Err(CompileError::TooLong { size });
    }
    // Each open bracket counts its conditionals and the levels since the last comma. The depth is the sum of all.
    let (mut open, mut depth) = (vec![(0, 0)], 0);
    let (mut rest, mut before) = (source, ' ');
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    while let Some(character) = rest.chars().next() {
        let mut length = character.len_utf8();
        let (conditions, levels): &mut (usize, usize) = open.last_mut().expect("the outermost never closes");
        let counted = *conditions + *levels;
        match character {
            '"' | '\'' => length = string_literal_length(rest, matches!(before, 'r' | 'R')),
            '/' if rest.starts_with("//") => length = rest.find('\n').unwrap_or(rest.len()),
            ',' => (*conditions, *levels) = (0, 0),
            '&' | '|' | ':' => *levels = 0,
            '?' => (*conditions, *levels) = (*conditions + 1, 0),
            '=' if matches!(before, '=' | '!' | '<' | '>') => {}
            '.' | '+' | '-' | '*' | '/' | '%' | '!' | '<' | '>' | '=' | '(' | '[' | '{' => *levels += 1,
            'i' if rest.starts_with("in") && !is_word(before) && !rest[2..].starts_with(is_word) => *levels += 1,
            ')' | ']' | '}' => (*conditions, *levels) = (0, 0),
            _ => {}
        }
        depth = depth + *conditions + *levels - counted;
        if depth > DEPTH_MAX {
            return Err(CompileError::TooDeep);
        }
        match character {
            '(' | '[' | '{' => open.push((0, 0)),
            ')' | ']' | '}' if open.len() > 1 => drop(open.pop()),
            _ => {}
        }
        before = character;
        rest = &rest[length..];
    }
    Ok(())
}

/// The length in bytes of a string literal, including its single or triple quotes.
fn string_literal_length(source: &str, is_raw: bool) -> usize {
    let quote = &source[..1];
    let triple = quote.repeat(3);
    let quotes = if source.starts_with(&triple) { triple.as_str() } else { quote };
    let mut at = quotes.len();
    while at < source.len() && !source[at..].starts_with(quotes) {
        let mut characters = source[at..].chars();
        let is_escape = characters.next() == Some('\\') && !is_raw;
        if is_escape {
            characters.next();
        }
        at = source.len() - characters.as_str().len();
    }
    source.len().min(at + quotes.len())
}

impl Program {
    #[deprecated(note = "use `Program::compile_untyped`")]
    pub fn new(source: &str, variables: &[&str]) -> Result<Program, String> {
        Program::compile_untyped(source, variables).map_err(|error| error.to_string())
    }

    #[deprecated(note = "use `Program::compile_typed`")]
    pub fn typed(source: &str, variables: &[(&str, Type)]) -> Result<Program, String> {
        Program::compile_typed(source, variables).map_err(|error| error.to_string())
    }

    /// Compiles an expression that may reference `variables`, without type checking. Errors are worded as by cel-go.
    pub fn compile_untyped(source: &str, variables: &[&str]) -> Result<Program, CompileError> {
        let variables: Vec<(&str, Type)> = variables.iter().map(|name| (*name, Type::Dyn)).collect();
        Program::compile(source, &variables, false)
    }

    /// Compiles and type-checks an expression.
    pub fn compile_typed(source: &str, variables: &[(&str, Type)]) -> Result<Program, CompileError> {
        Program::compile(source, variables, true)
    }

    fn compile(source: &str, variables: &[(&str, Type)], is_typed: bool) -> Result<Program, CompileError> {
        if source.trim().is_empty() {
            return Err(CompileError::Empty);
        }
        check_limits(source)?;
        let expression = parse(source).map_err(|errors| {
            let errors = errors.errors.iter().map(|error| format_error(source, error.pos, &error.msg));
            CompileError::Syntax(errors.collect())
        })?;
        let Checked { free, result_type, kinds, errors } = check(&expression, variables, is_typed);
        if errors.is_empty() {
            return Ok(Program { expression, free, result_type, kinds });
        }
        let positions = Positions::of(source);
        let mut errors: Vec<_> =
            errors.into_iter().map(|(id, reason)| (positions.position(source, id), reason)).collect();
        errors.sort_unstable();
        errors.dedup();
        let texts = errors.into_iter().map(|(position, reason)| format_error(source, position, &reason));
        Err(CompileError::Check(texts.collect()))
    }

    pub fn uses(&self, variable: &str) -> bool {
        self.free.iter().any(|name| name == variable)
    }
}

fn parse(source: &str) -> Result<IdedExpr, ParseErrors> {
    PrattParser::new().enable_optional_syntax(true).enable_ident_escape_syntax(true).parse(source)
}

/// The source positions of subexpressions. The parser exposes them only in errors, so a syntax error is appended to get
/// them.
struct Positions(Option<Arc<SourceInfo>>);

impl Positions {
    fn of(source: &str) -> Positions {
        let errors = parse(&format!("{source}\n)")).err().map(|errors| errors.errors).unwrap_or_default();
        Positions(errors.into_iter().find_map(|error| error.source_info))
    }

    /// The one-based line and column of a subexpression.
    fn position(&self, source: &str, id: u64) -> (isize, isize) {
        let start =
            self.0.as_ref().and_then(|positions| positions.offset_for(id)).map_or(0, |(start, _)| start as usize);
        let (before, rest) = source.split_at_checked(start).unwrap_or(("", source));
        // A call is located at its opening bracket.
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(0);
        let before = if rest[word..].starts_with(['(', '{']) { &source[..before.len() + word] } else { before };
        let column = before.rsplit('\n').next().map_or(0, |text| text.chars().count()) + 1;
        let line = before.matches('\n').count() + 1;
        (isize::try_from(line).unwrap_or(1), isize::try_from(column).unwrap_or(1))
    }
}

/// Formats an error as `ERROR: <input>:1:3: …`, followed by the source line and a caret.
fn format_error(source: &str, (line, column): (isize, isize), text: &str) -> String {
    let text = match text.strip_prefix("Syntax error: mismatched input") {
        Some(rest) if rest.ends_with("expecting <EOF>") => format!("Syntax error: extraneous input{rest}"),
        Some(" '<EOF>' expecting expression") => UNEXPECTED_END.to_owned(),
        _ => text.to_owned(),
    };
    let shown = usize::try_from(line - 1).ok().and_then(|line| source.lines().nth(line)).unwrap_or("");
    let (column, text) = match number_suffix(shown, column) {
        Some((column, word)) if text == "int literal has unexpected trailing characters" => {
            (column, format!("Syntax error: extraneous input '{word}' expecting <EOF>"))
        }
        _ => (column, text),
    };
    let shown = shown.replace('\t', " ");
    let dots = ".".repeat(usize::try_from(column - 1).unwrap_or(0));
    format!("ERROR: <input>:{line}:{column}: {text}\n | {shown}\n | {dots}^")
}

/// The suffix of a number and its column: `x` for `5x`.
fn number_suffix(line: &str, column: isize) -> Option<(isize, String)> {
    let number = line.chars().skip(usize::try_from(column - 1).ok()?);
    let digits = number.clone().take_while(char::is_ascii_digit).count();
    let word = number.skip(digits).take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    Some((column + isize::try_from(digits).ok()?, word))
}
