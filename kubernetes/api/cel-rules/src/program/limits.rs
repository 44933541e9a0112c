//! Limits on the size and depth of expressions, and a stack for the recursive passes over deep ones.

use cel::common::ast::{EntryExpr, Expr, IdedExpr, operators};

use crate::error::{CODE_POINTS_MAX, CompileError, DEPTH_MAX, TREE_DEPTH_MAX};

/// An expression with at most this many operators and brackets is compiled on the caller's stack.
const SHALLOW_TOKENS_MAX: usize = 100;
/// Enough for the parser to build and drop a tree with one level for each code point. Only used pages take memory.
const STACK_BYTES: usize = 128 << 20;

/// Whether the source could be deep enough to need [`with_stack`]. It relies on no knowledge of the syntax.
pub fn may_be_deep(source: &str) -> bool {
    let punctuation = source.bytes().filter(u8::is_ascii_punctuation).count();
    punctuation + source.matches("in").count() > SHALLOW_TOKENS_MAX
}

/// Runs a recursive pass, on a thread with a large stack if `is_deep`.
pub fn with_stack<T: Send>(is_deep: bool, pass: impl FnOnce() -> T + Send) -> Result<T, CompileError> {
    if !is_deep {
        return Ok(pass());
    }
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("cel-compiler".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, pass).map_err(|error| CompileError::Thread(error.to_string()))?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Rejects a source that is too long, or that chains far too many selections and calls. The parser's time is quadratic
/// in the length of such a chain.
pub fn check_source(source: &str) -> Result<(), CompileError> {
    let size = source.chars().count();
    if size > CODE_POINTS_MAX {
        return Err(CompileError::TooLong { size });
    }
    // The dots of the current operand and of the longest earlier one; `outer` has them for the enclosing brackets.
    let mut outer = Vec::new();
    let mut chain = 0;
    let mut longest = 0;
    let mut rest = source;
    let mut before = ' ';
    while let Some(character) = rest.chars().next() {
        let mut length = character.len_utf8();
        match character {
            '"' | '\'' => length = string_literal_length(rest, matches!(before, 'r' | 'R')),
            '/' if rest.starts_with("//") => length = rest.find('\n').unwrap_or(rest.len()),
            '.' => chain += 1,
            '(' | '[' | '{' => outer.push((std::mem::take(&mut chain), std::mem::take(&mut longest))),
            ')' | ']' | '}' => {
                let inner = chain.max(longest);
                (chain, longest) = outer.pop().unwrap_or_default();
                chain = inner.max(chain);
            }
            '?' if before == '.' => {}
            ',' | '&' | '|' | '?' | ':' | '+' | '-' | '*' | '/' | '%' | '<' | '>' | '=' => {
                longest = longest.max(std::mem::take(&mut chain));
            }
            _ => {}
        }
        // Dots also occur in numbers and qualified names. `check_tree` applies the exact limit.
        if chain > DEPTH_MAX + DEPTH_MAX / 10 {
            return Err(CompileError::TooDeep);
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

/// Rejects a tree that is too deep: by upstream's count, or by the number of all its levels.
pub fn check_tree(root: &IdedExpr) -> Result<(), CompileError> {
    let mut pending = vec![(root, 0, 1)];
    while let Some((expression, counted, levels)) = pending.pop() {
        let counted = counted + usize::from(is_counted(&expression.expr));
        if counted > DEPTH_MAX || levels > TREE_DEPTH_MAX {
            return Err(CompileError::TooDeep);
        }
        pending.extend(children(&expression.expr).into_iter().map(|child| (child, counted, levels + 1)));
    }
    Ok(())
}

/// cel-go counts binary operators other than `&&` and `||`, conditionals, selections, indexes and member calls.
fn is_counted(expression: &Expr) -> bool {
    let Expr::Call(call) = expression else { return matches!(expression, Expr::Select(_) | Expr::Comprehension(_)) };
    let name = call.func_name.as_str();
    let is_operator = name.starts_with(['_', '@']) && ![operators::LOGICAL_AND, operators::LOGICAL_OR].contains(&name);
    // The calls that a macro expands to use its accumulator.
    let is_expanded = call.args.iter().any(|it| matches!(&it.expr, Expr::Ident(name) if name.starts_with('@')));
    call.target.is_some() || is_operator && call.args.len() > 1 && !is_expanded
}

fn children(expression: &Expr) -> Vec<&IdedExpr> {
    let entries = match expression {
        Expr::Call(call) => return call.target.as_deref().into_iter().chain(&call.args).collect(),
        Expr::Select(select) => return vec![&select.operand],
        Expr::List(list) => return list.elements.iter().collect(),
        Expr::Comprehension(fold) => {
            return vec![&fold.iter_range, &fold.accu_init, &fold.loop_cond, &fold.loop_step, &fold.result];
        }
        Expr::Map(map) => &map.entries,
        Expr::Struct(object) => &object.entries,
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => return Vec::new(),
    };
    let parts = entries.iter().flat_map(|entry| match &entry.expr {
        EntryExpr::MapEntry(entry) => [Some(&entry.key), Some(&entry.value)],
        EntryExpr::StructField(field) => [None, Some(&field.value)],
    });
    parts.flatten().collect()
}
