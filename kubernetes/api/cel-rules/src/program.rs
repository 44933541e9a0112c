//! Compilation: size limits, parsing and checking.

mod limits;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use cel::common::ast::{IdedExpr, SourceInfo};
use cel::parser::{ParseErrors, PrattParser};

use crate::check::{Checked, check};
use crate::error::{CompileError, DEPTH_MAX, ERRORS_MAX, UNEXPECTED_END};
use crate::failure::shortened;
use crate::types::{Kind, Type};

/// Further errors are only counted once the reported ones have this size. Each of them quotes a source line.
const REPORT_BYTES_MAX: usize = 16 << 10;
/// A longer source line is not quoted, as upstream.
const SNIPPET_BYTES_MAX: usize = 16 << 10;

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    pub(crate) expression: IdedExpr,
    /// The declared variables that the expression references.
    free: Vec<String>,
    pub(crate) result_type: Option<Type>,
    pub(crate) kinds: HashMap<u64, Kind>,
    pub(crate) fixed_costs: BTreeMap<u64, u64>,
    pub(crate) sums: BTreeMap<u64, Type>,
    may_be_deep: bool,
}

impl Program {
    /// Compiles an expression that may reference `variables`, without type checking. Errors are worded as by cel-go.
    pub fn compile_untyped(source: &str, variables: &[&str]) -> Result<Program, CompileError> {
        let variables: Vec<(&str, Type)> = variables.iter().map(|name| (*name, Type::Dyn)).collect();
        Ok(Program { result_type: None, ..Program::compile_stored(source, &variables)? })
    }

    /// Compiles an expression of a stored object. Types are inferred but not checked, so that what an earlier release
    /// accepted keeps working.
    pub(crate) fn compile_stored(source: &str, variables: &[(&str, Type)]) -> Result<Program, CompileError> {
        Program::compile(source, variables, false)
    }

    /// Compiles and type-checks an expression.
    pub fn compile_typed(source: &str, variables: &[(&str, Type)]) -> Result<Program, CompileError> {
        Program::compile(source, variables, true)
    }

    fn compile(source: &str, variables: &[(&str, Type)], is_typed: bool) -> Result<Program, CompileError> {
        if source.trim().is_empty() {
            return Err(CompileError::Empty);
        }
        limits::check_source(source)?;
        let may_be_deep = limits::may_be_deep(source);
        limits::with_stack(may_be_deep, || {
            let expression = parse(source).map_err(|errors| syntax_error(source, &errors))?;
            limits::check_tree(&expression)?;
            let Checked { free, result_type, kinds, fixed_costs, sums, constant_error, errors } =
                check(&expression, variables, is_typed);
            if !errors.is_empty() {
                return Err(check_error(source, errors));
            }
            match constant_error {
                Some(reason) => Err(CompileError::Constant(reason)),
                None => Ok(Program { expression, free, result_type, kinds, fixed_costs, sums, may_be_deep }),
            }
        })?
    }

    /// Runs a recursive pass over the expression on a stack that is large enough for it.
    pub(crate) fn traverse<T: Send>(&self, pass: impl FnOnce() -> T + Send) -> Result<T, CompileError> {
        limits::with_stack(self.may_be_deep, pass)
    }

    pub fn uses(&self, variable: &str) -> bool {
        self.free.iter().any(|name| name == variable)
    }
}

fn parse(source: &str) -> Result<IdedExpr, ParseErrors> {
    let parser = PrattParser::new().max_recursion_depth(DEPTH_MAX as u16).enable_variadic_operator_asts(true);
    parser.enable_optional_syntax(true).enable_ident_escape_syntax(true).parse(source)
}

fn syntax_error(source: &str, ParseErrors { errors }: &ParseErrors) -> CompileError {
    if errors.iter().any(|error| error.msg.starts_with("expression recursion limit exceeded")) {
        return CompileError::TooDeep;
    }
    CompileError::Syntax(report(errors.len(), errors.iter().map(|error| format_error(source, error.pos, &error.msg))))
}

fn check_error(source: &str, mut errors: Vec<(u64, String)>) -> CompileError {
    let omitted = errors.len().saturating_sub(ERRORS_MAX);
    errors.truncate(ERRORS_MAX);
    let positions = Positions::of(source);
    let mut errors: Vec<_> = errors.into_iter().map(|(id, reason)| (positions.position(source, id), reason)).collect();
    errors.sort_unstable();
    errors.dedup();
    let texts = errors.iter().map(|(position, reason)| format_error(source, *position, reason));
    CompileError::Check(report(errors.len() + omitted, texts))
}

/// The first of `count` errors, and a line that counts the others.
fn report(count: usize, errors: impl Iterator<Item = String>) -> Vec<String> {
    let mut shown = Vec::new();
    let mut bytes = 0;
    for error in errors.take(ERRORS_MAX) {
        bytes += error.len();
        shown.push(error);
        if bytes >= REPORT_BYTES_MAX {
            break;
        }
    }
    if count > shown.len() {
        shown.push(format!("{} more errors were truncated", count - shown.len()));
    }
    shown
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
        // A call or a constructor is located at its opening bracket.
        let after =
            rest.strip_prefix('.').unwrap_or(rest).trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        let before = if after.starts_with(['(', '{']) { &source[..source.len() - after.len()] } else { before };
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
    let text = shortened(text);
    if shown.len() > SNIPPET_BYTES_MAX {
        return format!("ERROR: <input>:{line}:{column}: {text}");
    }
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
