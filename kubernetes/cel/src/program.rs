//! An expression, read and looked through once.

use std::collections::HashMap;
use std::sync::Arc;

use cel::common::ast::{IdedExpr, SourceInfo};
use cel::parser::{ParseErrors, PrattParser};

use crate::check::{Checked, check};
use crate::types::{Kind, Type};

/// An expression that can be evaluated.
#[derive(Debug)]
pub struct Program {
    pub(crate) expression: IdedExpr,
    /// The variables it asks for.
    free: Vec<String>,
    pub(crate) gives: Option<Type>,
    pub(crate) kinds: HashMap<u64, Kind>,
}

const NOTHING: &str = "ERROR: <input>:1:0: Syntax error: mismatched input '<EOF>' expecting {'[', '{', '(', '.', '-', '!', \
                       'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// As in the original, letters of a whole expression.
const LETTERS_MAX: usize = 100_000;
/// What stands within or behind each other, so that nobody runs out of stack who walks through the expression.
const DEPTH_MAX: usize = 250;

/// Refuses what is too long, or may be too deep. Each operator counts as a level until a comma or a logical operator comes.
fn within_limits(source: &str) -> Result<(), String> {
    let letters = source.chars().count();
    if letters > LETTERS_MAX {
        let why = format!("expression code point size exceeds limit: size: {letters}, limit {LETTERS_MAX}");
        return Err(format!("ERROR: <input>:-1:0: {why}"));
    }
    // For each open bracket: conditions, and the levels since the last comma. The depth is the sum of all.
    let (mut open, mut depth) = (vec![(0, 0)], 0);
    let (mut rest, mut before) = (source, ' ');
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    while let Some(letter) = rest.chars().next() {
        let mut length = letter.len_utf8();
        let (conditions, levels): &mut (usize, usize) = open.last_mut().expect("the outermost never closes");
        let counted = *conditions + *levels;
        match letter {
            '"' | '\'' => length = text_length(rest, matches!(before, 'r' | 'R')),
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
            return Err(format!("ERROR: <input>:-1:0: expression recursion limit exceeded: {DEPTH_MAX}"));
        }
        match letter {
            '(' | '[' | '{' => open.push((0, 0)),
            ')' | ']' | '}' if open.len() > 1 => drop(open.pop()),
            _ => {}
        }
        before = letter;
        rest = &rest[length..];
    }
    Ok(())
}

/// The length of a text with its quotes, one or three on each side.
fn text_length(source: &str, is_raw: bool) -> usize {
    let quote = &source[..1];
    let triple = quote.repeat(3);
    let quotes = if source.starts_with(&triple) { triple.as_str() } else { quote };
    let mut at = quotes.len();
    while at < source.len() && !source[at..].starts_with(quotes) {
        let mut letters = source[at..].chars();
        let is_escape = letters.next() == Some('\\') && !is_raw;
        if is_escape {
            letters.next();
        }
        at = source.len() - letters.as_str().len();
    }
    source.len().min(at + quotes.len())
}

impl Program {
    /// `variables` are the names that the expression may use. The fault is in the words of a compiler.
    pub fn new(source: &str, variables: &[&str]) -> Result<Program, String> {
        let variables: Vec<(&str, Type)> = variables.iter().map(|name| (*name, Type::Dyn)).collect();
        Program::checked(source, &variables, false)
    }

    /// The same where values must have the types that functions take.
    pub fn typed(source: &str, variables: &[(&str, Type)]) -> Result<Program, String> {
        Program::checked(source, variables, true)
    }

    fn checked(source: &str, variables: &[(&str, Type)], is_typed: bool) -> Result<Program, String> {
        if source.trim().is_empty() {
            return Err(NOTHING.to_owned());
        }
        within_limits(source)?;
        let expression = parse(source).map_err(|errors| {
            let errors = errors.errors.iter().map(|error| complaint(source, error.pos, &error.msg));
            errors.collect::<Vec<String>>().join("\n")
        })?;
        let Checked { free, gives, kinds, faults } = check(&expression, variables, is_typed);
        if faults.is_empty() {
            return Ok(Program { expression, free, gives, kinds });
        }
        let places = Places::of(source);
        let mut faults: Vec<_> = faults.into_iter().map(|(part, why)| (places.place(source, part), why)).collect();
        faults.sort_unstable();
        faults.dedup();
        let texts = faults.into_iter().map(|(place, why)| complaint(source, place, &why));
        Err(texts.collect::<Vec<String>>().join("\n"))
    }

    pub fn uses(&self, variable: &str) -> bool {
        self.free.iter().any(|name| name == variable)
    }
}

fn parse(source: &str) -> Result<IdedExpr, ParseErrors> {
    PrattParser::new().enable_optional_syntax(true).enable_ident_escape_syntax(true).parse(source)
}

/// Where the parts of an expression are. The parser tells it with its errors only, so it is given one behind the end.
struct Places(Option<Arc<SourceInfo>>);

impl Places {
    fn of(source: &str) -> Places {
        let errors = parse(&format!("{source}\n)")).err().map(|errors| errors.errors).unwrap_or_default();
        Places(errors.into_iter().find_map(|error| error.source_info))
    }

    /// Line and column, from 1.
    fn place(&self, source: &str, part: u64) -> (isize, isize) {
        let start = self.0.as_ref().and_then(|places| places.offset_for(part)).map_or(0, |(start, _)| start as usize);
        let (before, rest) = source.split_at_checked(start).unwrap_or(("", source));
        // A function is shown by its bracket.
        let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(0);
        let before = if rest[word..].starts_with(['(', '{']) { &source[..before.len() + word] } else { before };
        let column = before.rsplit('\n').next().map_or(0, |text| text.chars().count()) + 1;
        let line = before.matches('\n').count() + 1;
        (isize::try_from(line).unwrap_or(1), isize::try_from(column).unwrap_or(1))
    }
}

/// `ERROR: <input>:1:3: …`, with the line and a mark below it.
fn complaint(source: &str, (line, column): (isize, isize), text: &str) -> String {
    let text = match text.strip_prefix("Syntax error: mismatched input") {
        Some(rest) if rest.ends_with("expecting <EOF>") => format!("Syntax error: extraneous input{rest}"),
        Some(" '<EOF>' expecting expression") => NOTHING.trim_start_matches("ERROR: <input>:1:0: ").to_owned(),
        _ => text.to_owned(),
    };
    let shown = usize::try_from(line - 1).ok().and_then(|line| source.lines().nth(line)).unwrap_or("");
    let (column, text) = match word_behind_number(shown, column) {
        Some((column, word)) if text == "int literal has unexpected trailing characters" => {
            (column, format!("Syntax error: extraneous input '{word}' expecting <EOF>"))
        }
        _ => (column, text),
    };
    let shown = shown.replace('\t', " ");
    let dots = ".".repeat(usize::try_from(column - 1).unwrap_or(0));
    format!("ERROR: <input>:{line}:{column}: {text}\n | {shown}\n | {dots}^")
}

/// `x` and its column, for `5x` in a line.
fn word_behind_number(line: &str, column: isize) -> Option<(isize, String)> {
    let number = line.chars().skip(usize::try_from(column - 1).ok()?);
    let digits = number.clone().take_while(char::is_ascii_digit).count();
    let word = number.skip(digits).take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    Some((column + isize::try_from(digits).ok()?, word))
}
