//! The checks of literals: their elements' types, format strings, and the constants that upstream folds.

use cel::common::ast::{CallExpr, Expr, IdedExpr};

use super::{Checker, text};
use crate::budget::Budget;
use crate::error::ERRORS_MAX;
use crate::failure::shortened;
use crate::functions::{self, format};
use crate::types::Type;
use crate::value::Val;

const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

/// The items of a list literal, or the keys or the values of a map literal.
#[derive(Default)]
pub struct Elements {
    /// The most general type so far.
    pub common: Option<Type>,
    /// The first element, and those that may have another type.
    distinct: Vec<(u64, Type)>,
}

impl<'a> Checker<'a> {
    fn literal_error(&mut self, id: u64, reason: String) {
        if self.is_typed && self.literal_errors.len() < ERRORS_MAX {
            self.literal_errors.push((id, shortened(reason)));
        }
    }

    pub(super) fn add_element(&mut self, all: &mut Elements, element: &'a IdedExpr, is_optional: bool) {
        let found = self.element(element, is_optional);
        if all.distinct.len() < ERRORS_MAX && all.distinct.first().is_none_or(|(_, first)| *first != found) {
            all.distinct.push((element.id, found.clone()));
        }
        all.common = Some(match all.common.take() {
            None => found,
            Some(common) if self.known.unify_all([(&common, found.clone())].into_iter()) => common.more_general(found),
            Some(_) => Type::Dyn,
        });
    }

    /// Reports the first `limit` elements whose type differs from the first one's. The arguments of `format` may differ.
    pub(super) fn require_same_type(&mut self, all: &Elements, limit: usize) {
        let types = all.distinct.iter().map(|(id, found)| (*id, self.known.resolve(found).without_variables()));
        let types: Vec<(u64, Type)> = types.collect();
        let Some((_, first)) = types.first().filter(|_| self.format_depth == 0 && !self.has_assumed_dyn) else {
            return;
        };
        for (id, found) in types.iter().filter(|(_, found)| found != first).take(limit) {
            self.literal_error(*id, format!("expected type '{first}' but found '{found}'"));
        }
    }

    /// Checks the literal arguments of a call: durations, timestamps, regular expressions and format strings.
    pub(super) fn check_arguments(&mut self, id: u64, name: &str, call: &CallExpr) {
        let pattern = call.args.get(usize::from(call.target.is_none()));
        match (name, call.args.as_slice()) {
            _ if !self.is_typed => {}
            ("duration" | "timestamp", [IdedExpr { id, expr: Expr::Literal(literal) }])
                if functions::call(name, &[Val::of_literal(literal)], &Budget::default()).is_err() =>
            {
                self.literal_error(*id, format!("invalid {name} argument"));
            }
            ("matches" | "find" | "findAll", _) => {
                let Some((pattern, source)) = pattern.zip(pattern.and_then(text)) else { return };
                match schema::pattern::validate(source) {
                    Ok(()) => {}
                    Err(_) if name == "matches" => self.literal_error(pattern.id, "invalid matches argument".into()),
                    Err(error) => self.constant_error(error.to_string()),
                }
            }
            ("format", [IdedExpr { expr: Expr::List(values), .. }]) => {
                let template = call.target.as_deref().and_then(text);
                if let Some(Err((id, reason))) = template.map(|text| self.check_format(id, text, &values.elements)) {
                    self.literal_error(id, reason);
                }
            }
            _ => {}
        }
    }

    fn check_format(&self, id: u64, template: &str, values: &[IdedExpr]) -> Result<(), (u64, String)> {
        let mut count = 0;
        for piece in format::pieces(template) {
            let format::Piece::Clause(clause) = piece.map_err(|reason| (id, reason))? else { continue };
            let value = values.get(count).ok_or_else(|| (id, format::missing_argument(count)))?;
            self.check_format_argument(clause, value)?;
            count += 1;
        }
        if count < values.len() {
            let reason =
                format!("too many arguments supplied to string.format (expected {count}, got {})", values.len());
            return Err((id, reason));
        }
        Ok(())
    }

    fn check_format_argument(&self, clause: format::Clause, value: &IdedExpr) -> Result<(), (u64, String)> {
        if let Some(name) = self.format_arguments.get(&value.id).filter(|name| *name != "dyn") {
            clause.accept(name).map_err(|reason| (value.id, reason))?;
        }
        let Expr::List(list) = &value.expr else { return Ok(()) };
        list.elements.iter().try_for_each(|item| self.check_format_argument(clause, item))
    }

    pub(super) fn is_constant(&self, expression: &IdedExpr) -> bool {
        matches!(expression.expr, Expr::Literal(_))
            || self.constant.as_ref().is_some_and(|(id, _)| *id == expression.id)
    }

    /// Notes a subexpression that upstream evaluates during compilation, so that it has no runtime cost.
    pub(super) fn set_constant(&mut self, id: u64, value: Val<'a>) {
        self.fixed_costs.insert(id, 0);
        self.constant = Some((id, value));
    }

    /// Evaluates the conversion of a constant, whose failure is a compile error.
    pub(super) fn fold_conversion(&mut self, id: u64, name: &str, call: &'a CallExpr) {
        let [argument] = call.args.as_slice() else { return };
        if call.target.is_some() || !CONVERSIONS.contains(&name) {
            return;
        }
        let value = match (&argument.expr, self.constant.take()) {
            (Expr::Literal(literal), _) => Val::of_literal(literal),
            (_, Some((of, value))) if of == argument.id => value,
            _ => return,
        };
        match functions::call(name, &[value], &Budget::default()) {
            Ok(value) => self.set_constant(id, value),
            Err(failure) => self.constant_error(failure.to_string()),
        }
    }

    fn constant_error(&mut self, reason: String) {
        if self.is_typed {
            self.constant_error.get_or_insert(shortened(reason));
        }
    }
}
