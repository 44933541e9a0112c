//! Evaluates paths of selections and indexes, such as `a.?b[0].c` (attributes, in cel-go).
//!
//! A path is optional from its first `.?` or `[?_]` on, or from the start if its root is an optional. An optional that
//! a step finds is an ordinary value without fields: `{'a': optional.of({'b': 1})}.a.b` fails.

use std::rc::Rc;

use cel::common::ast::{CallExpr, Expr, IdedExpr, LiteralValue, SelectExpr, operators};

use super::{Enclosing, Interpreter};
use crate::check::{name_of, qualified_type};
use crate::failure::Failure;
use crate::functions;
use crate::value::Val;

type Result<T> = std::result::Result<T, Failure>;

/// The result of a path's steps so far.
pub struct Path<'a> {
    pub value: Val<'a>,
    /// Whether `value` is an optional that the next step looks into.
    is_optional: bool,
}

impl<'a> Path<'a> {
    fn root(value: Val<'a>) -> Path<'a> {
        Path { is_optional: matches!(value, Val::Optional(_)), value }
    }

    fn plain(value: Val<'a>) -> Path<'a> {
        Path { value, is_optional: false }
    }

    fn optional(found: Option<Val<'a>>) -> Path<'a> {
        Path { value: Val::Optional(found.map(Rc::new)), is_optional: true }
    }

    /// The value that the next step applies to.
    fn target(&self) -> &Val<'a> {
        match &self.value {
            Val::Optional(Some(content)) if self.is_optional => content,
            value => value,
        }
    }
}

/// Whether a call is part of a path. A conditional is: the steps after it continue the path of its branch.
pub fn is_step(call: &CallExpr) -> bool {
    [operators::INDEX, operators::OPT_INDEX, operators::OPT_SELECT, operators::CONDITIONAL]
        .contains(&call.func_name.as_str())
}

impl<'a> Interpreter<'_, 'a> {
    /// Evaluates the operand of a step.
    fn path(&self, expression: &'a IdedExpr, scope: Enclosing<'_, 'a>) -> Result<Path<'a>> {
        self.budget.check()?;
        let path = match &expression.expr {
            Expr::Select(select) => self.select(select, scope),
            Expr::Call(call) if is_step(call) => self.step(call, scope),
            _ => return self.value(expression, scope).map(Path::root),
        };
        self.charged_path(path)
    }

    fn charged_path(&self, path: Result<Path<'a>>) -> Result<Path<'a>> {
        let is_optional = path.as_ref().is_ok_and(|path| path.is_optional);
        self.charged(path.map(|path| path.value)).map(|value| Path { value, is_optional })
    }

    pub(super) fn select(&self, select: &'a SelectExpr, scope: Enclosing<'_, 'a>) -> Result<Path<'a>> {
        if let Some(name) = qualified_type(select) {
            return Ok(Path::plain(Val::Type(name)));
        }
        let operand = self.path(&select.operand, scope)?;
        self.charge_selection(operand.target(), &select.field, u64::from(!select.test))?;
        match find_field(operand.target(), &select.field)? {
            found if select.test => Ok(Path::plain(Val::Bool(found.is_some()))),
            found if operand.is_optional => Ok(Path::optional(found)),
            Some(found) => Ok(Path::plain(found)),
            None if operand.value.as_constructed().is_some() => Ok(Path::plain(Val::Null)),
            None => Err(Failure::new(format!("no such key: {}", select.field))),
        }
    }

    fn charge_selection(&self, target: &Val<'a>, name: &str, cost: u64) -> Result<()> {
        match target {
            Val::Map(_) | Val::Host(_) => self.budget.visit(target.len().unwrap_or(1) * (1 + name.len() / 64))?,
            _ => self.budget.allocate(name.len())?,
        }
        self.budget.spend(cost)
    }

    /// Evaluates a call for which [`is_step`] holds.
    pub(super) fn step(&self, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<Path<'a>> {
        match (call.func_name.as_str(), call.args.as_slice()) {
            (operators::CONDITIONAL, [condition, yes, no]) => self.conditional(condition, yes, no, scope),
            (operators::OPT_SELECT, [operand, field]) => self.optional_select(operand, field, scope),
            (name, [operand, key]) => self.index(name == operators::OPT_INDEX, operand, key, scope),
            _ => Err(Failure::no_overload()),
        }
    }

    fn conditional(
        &self,
        condition: &'a IdedExpr,
        yes: &'a IdedExpr,
        no: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<Path<'a>> {
        let branch = if self.condition(condition, scope)? { yes } else { no };
        // Upstream does not charge for a variable as a branch.
        match name_of(branch) {
            Some(name) => self.variable(name, 0, scope).map(Path::root),
            None => self.path(branch, scope),
        }
    }

    fn optional_select(
        &self,
        operand: &'a IdedExpr,
        field: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<Path<'a>> {
        let name = if let Expr::Literal(LiteralValue::String(field)) = &field.expr { field.inner() } else { "" };
        let operand = self.path(operand, scope)?;
        let found = find_field(operand.target(), name)?;
        self.charge_selection(operand.target(), name, u64::from(found.is_some()))?;
        Ok(Path::optional(found))
    }

    fn index(
        &self,
        is_optional: bool,
        operand: &'a IdedExpr,
        key: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<Path<'a>> {
        let operand = self.path(operand, scope)?;
        // The path has ended, so the key is not evaluated and cannot fail.
        if operand.is_optional && matches!(operand.value, Val::Optional(None)) {
            return Ok(operand);
        }
        let key = self.value(key, scope)?;
        self.budget.spend(1)?;
        if is_optional || operand.is_optional {
            functions::find(operand.target(), &key, self.budget).map(Path::optional)
        } else {
            functions::index(&operand.value, &key, self.budget).map(Path::plain)
        }
    }
}

/// Looks up a field. Scalars and optionals have no fields. Only the fields of a schema have escaped names.
fn find_field<'a>(target: &Val<'a>, name: &str) -> Result<Option<Val<'a>>> {
    match target {
        Val::Host(host) => host.field(name).transpose(),
        Val::Array(..) | Val::List(_) => Err(Failure::new("unsupported index type 'string' in list")),
        Val::Object(_, Some(rules)) => Ok(target.field(name, !rules.properties.is_empty())),
        _ => Ok(target.field(name, false)),
    }
}
