//! What a rule can cost at most, for the largest values that its schema allows.
//!
//! The prices are those of Kubernetes, since definitions are written to stay within them. Where a type or a size is not
//! followed here, the estimate is the lower one: the budget at run time holds in any case.

mod calls;
mod sizes;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue};
use schema::validate::Rules;

pub use self::sizes::most_in_request;
use crate::check::bound;
use crate::program::Program;
use crate::types::Kind;

/// The size of a value that can be of any size.
const UNKNOWN: u64 = u64::MAX;

/// `schema` is that of `self`.
pub fn cost(program: &Program, schema: &Rules) -> u64 {
    let own = Part::NOTHING.of(Some(schema));
    Walk { program, variables: vec![("self", own), ("oldSelf", own)] }.look(&program.expression).cost
}

/// What is known of a part of an expression.
#[derive(Clone, Copy)]
struct Part<'a> {
    cost: u64,
    size: u64,
    kind: Kind,
    /// If it is a piece of the object.
    schema: Option<&'a Rules>,
    /// If it is a literal number.
    number: Option<u64>,
}

impl<'a> Part<'a> {
    const NOTHING: Self = Part { cost: 0, size: 0, kind: Kind::Other, schema: None, number: None };

    fn new(cost: u64, size: u64) -> Self {
        Part { cost, size, ..Part::NOTHING }
    }

    fn of(self, schema: Option<&'a Rules>) -> Self {
        Part { size: schema.map_or(0, sizes::largest), schema, ..self }
    }

    fn and(self, cost: u64) -> Self {
        Part { cost: self.cost.saturating_add(cost), ..self }
    }

    fn entry(self) -> Self {
        self.of(self.schema.and_then(sizes::entry))
    }

    fn entry_size(&self) -> Option<u64> {
        self.schema.and_then(sizes::entry).filter(|entry| entry.types == ["string"]).map(sizes::largest)
    }
}

struct Walk<'a> {
    program: &'a Program,
    variables: Vec<(&'a str, Part<'a>)>,
}

impl<'a> Walk<'a> {
    fn look(&mut self, expression: &'a IdedExpr) -> Part<'a> {
        let kind = self.program.kinds.get(&expression.id).copied().unwrap_or(Kind::Other);
        let part = match &expression.expr {
            Expr::Literal(LiteralValue::String(text)) => Part::new(0, text.inner().chars().count() as u64),
            Expr::Literal(LiteralValue::Int(number)) => {
                Part { number: u64::try_from(*number.inner()).ok(), ..Part::new(0, 1) }
            }
            Expr::Literal(_) | Expr::Unspecified | Expr::Struct(_) => Part::new(0, 1),
            Expr::Ident(name) => Part { cost: 1, ..self.variable(name).unwrap_or(Part::NOTHING) },
            Expr::Select(select) if select.test => Part::new(self.look(&select.operand).cost, 1),
            Expr::Select(select) => {
                let operand = self.look(&select.operand);
                let field = operand.schema.and_then(|schema| sizes::field(schema, &select.field));
                operand.of(field).and(u64::from(operand.kind != Kind::Other || operand.schema.is_some()))
            }
            Expr::List(list) => Part::new(self.sum(&list.elements), list.elements.len() as u64).and(10),
            Expr::Map(map) => {
                let parts = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some([&entry.key, &entry.value]),
                    EntryExpr::StructField(_) => None,
                });
                Part::new(self.sum(parts.flatten()), map.entries.len() as u64).and(30)
            }
            Expr::Comprehension(fold) => self.fold(fold),
            Expr::Call(call) => self.call(call, kind),
        };
        // A number that is no piece of the object has the size 1.
        let least = u64::from(kind == Kind::Other && part.schema.is_none());
        Part { kind, size: part.size.max(least), ..part }
    }

    fn variable(&self, name: &str) -> Option<Part<'a>> {
        self.variables.iter().rev().find(|(known, _)| *known == name).map(|(_, part)| *part)
    }

    fn sum(&mut self, all: impl IntoIterator<Item = &'a IdedExpr>) -> u64 {
        all.into_iter().map(|one| self.look(one).cost).fold(0, u64::saturating_add)
    }

    /// The cost of `body` for all entries of `range`, which it knows by these names.
    fn repeated(&mut self, range: Part<'a>, names: &[&'a str], body: impl IntoIterator<Item = &'a IdedExpr>) -> u64 {
        let (depth, key) = (self.variables.len(), range.of(Some(&sizes::KEY)));
        let is_map = range.schema.is_some_and(|schema| schema.additional.is_some());
        let first = if is_map || names.len() > 1 { key } else { range.entry() };
        self.variables.extend(names.iter().copied().zip([first, range.entry()]));
        let each = self.sum(body);
        self.variables.truncate(depth);
        each.saturating_mul(range.size)
    }

    fn fold(&mut self, fold: &'a ComprehensionExpr) -> Part<'a> {
        let (range, start) = (self.look(&fold.iter_range), self.look(&fold.accu_init));
        self.variables.push((&fold.accu_var, start));
        let names: Vec<&str> = std::iter::once(&fold.iter_var).chain(&fold.iter_var2).map(String::as_str).collect();
        let steps = self.repeated(range, &names, [&fold.loop_cond, &fold.loop_step]);
        let result = self.look(&fold.result);
        self.variables.pop();
        let size = if start.kind == Kind::Other { 1 } else { range.size };
        Part::new(steps, size).and(range.cost).and(start.cost).and(result.cost)
    }

    /// A macro that the parser has left as a call.
    fn binding(&mut self, call: &'a CallExpr, count: usize, target: Part<'a>) -> Part<'a> {
        let (names, body) = call.args.split_at(count);
        let names: Vec<&str> =
            names.iter().map(|name| if let Expr::Ident(name) = &name.expr { name.as_str() } else { "" }).collect();
        let range = if count == 2 { target } else { Part::new(0, 1) };
        // For each entry the result so far is read twice and tested.
        let around = if count == 2 { range.size.saturating_mul(3).saturating_add(1) } else { 0 };
        Part::new(self.repeated(range, &names, body), 1).and(target.cost).and(around)
    }

    fn call(&mut self, call: &'a CallExpr, gives: Kind) -> Part<'a> {
        // `sets` in `sets.contains(…)` is no value.
        let target = call
            .target
            .as_deref()
            .filter(|target| !matches!(&target.expr, Expr::Ident(name) if self.variable(name).is_none()));
        let mut arguments: Vec<Part<'a>> = target.map(|target| self.look(target)).into_iter().collect();
        if let count @ 1.. = bound(&call.func_name, call.args.len()) {
            return self.binding(call, count, arguments.pop().unwrap_or(Part::NOTHING));
        }
        arguments.extend(call.args.iter().map(|argument| self.look(argument)));
        match (call.func_name.as_str(), arguments.as_slice()) {
            ("_?_:_", [test, yes, no]) => Part::new(yes.cost.max(no.cost), yes.size.max(no.size)).and(test.cost),
            ("_[_]", [all, at]) => all.entry().and(at.cost).and(1),
            (name, _) => {
                let (cost, size) = calls::price(name, &arguments);
                let size = size.filter(|_| gives != Kind::Other).unwrap_or(1);
                arguments.iter().fold(Part::new(cost, size), |all, argument| all.and(argument.cost))
            }
        }
    }
}
