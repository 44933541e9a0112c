//! What an expression can cost at most, for the largest values that its schema allows.
//!
//! The prices are those of Kubernetes, since definitions are written to stay within them. So are the sizes, also where
//! Kubernetes is wrong about one: it refuses by them.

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
const NEW_LIST: u64 = 10;
const NEW_MAP: u64 = 30;

/// Of a definition's rule. `schema` is that of `self`.
pub fn cost(program: &Program, schema: &Rules) -> u64 {
    let own = Part { place: Place::At(schema), ..Part::NOTHING };
    let variables = vec![("self", own), ("oldSelf", own)];
    Walk { program, variables, root: Some(schema) }.look(&program.expression).cost
}

/// Of an expression with one variable.
pub fn cost_with(program: &Program, name: &str, schema: &Rules) -> u64 {
    let variables = vec![(name, Part { place: Place::At(schema), ..Part::NOTHING })];
    Walk { program, variables, root: None }.look(&program.expression).cost
}

/// Where in the schema a value is.
#[derive(Clone, Copy)]
enum Place<'a> {
    Computed,
    At(&'a Rules),
    /// Below a place that is known.
    Lost,
}

/// What is known of a part of an expression.
#[derive(Clone, Copy)]
struct Part<'a> {
    cost: u64,
    size: u64,
    kind: Kind,
    place: Place<'a>,
    /// The sizes of its keys and values, if it is a list or a map that the expression has put together.
    entries: Option<[u64; 2]>,
    /// The number, or the text's length, if it is a literal.
    literal: Option<u64>,
}

impl Part<'_> {
    const NOTHING: Self =
        Part { cost: 0, size: UNKNOWN, kind: Kind::Other, place: Place::Computed, entries: None, literal: None };

    fn new(cost: u64, size: u64) -> Self {
        Part { cost, size, ..Part::NOTHING }
    }

    fn and(self, cost: u64) -> Self {
        Part { cost: self.cost.saturating_add(cost), ..self }
    }

    /// Of each of its items, if they are texts.
    fn text_size(&self) -> Option<u64> {
        let item = match self.place {
            Place::At(schema) => sizes::entry(schema),
            _ => None,
        };
        (self.kind == Kind::Texts).then(|| item.map_or(UNKNOWN, sizes::largest))
    }
}

/// The sizes of entries that are in either.
fn union(a: Option<[u64; 2]>, b: Option<[u64; 2]>) -> Option<[u64; 2]> {
    a.zip(b).map(|(a, b)| [a[0].max(b[0]), a[1].max(b[1])])
}

struct Walk<'a> {
    program: &'a Program,
    variables: Vec<(&'a str, Part<'a>)>,
    /// What a piece of a computed value is taken for.
    root: Option<&'a Rules>,
}

impl<'a> Walk<'a> {
    fn look(&mut self, expression: &'a IdedExpr) -> Part<'a> {
        let kind = self.program.kinds.get(&expression.id).copied().unwrap_or(Kind::Scalar);
        let part = match &expression.expr {
            Expr::Literal(LiteralValue::String(text)) => {
                let length = text.inner().chars().count() as u64;
                Part { literal: Some(length), ..Part::new(0, length) }
            }
            Expr::Literal(LiteralValue::Bytes(bytes)) => Part::new(0, bytes.inner().len() as u64),
            Expr::Literal(LiteralValue::Int(number)) => {
                Part { literal: Some(u64::try_from(*number.inner()).unwrap_or(0)), ..Part::new(0, 1) }
            }
            Expr::Literal(_) | Expr::Unspecified | Expr::Struct(_) => Part::new(0, 1),
            Expr::Ident(name) => {
                // What is no variable is the name of a type.
                let known = self.variable(name).unwrap_or_else(|| self.piece(Part::NOTHING, |_| None));
                let size = sizes::at(known.place).unwrap_or(if kind == Kind::Scalar { 1 } else { known.size });
                Part { cost: 1, size, literal: None, ..known }
            }
            Expr::Select(select) if select.test => Part::new(self.look(&select.operand).cost, 1),
            Expr::Select(select) => {
                let operand = self.look(&select.operand);
                // In a definition, a map's value has no size when it is named like a field.
                let of_map = |schema| sizes::entry(schema).filter(|_| self.root.is_none());
                let field =
                    self.piece(operand, |schema| sizes::field(schema, &select.field).or_else(|| of_map(schema)));
                field.and(operand.cost).and(u64::from(matches!(operand.kind, Kind::Map | Kind::Object)))
            }
            Expr::List(list) => {
                let (cost, item) = self.all(&list.elements);
                Part { entries: Some([1, item]), ..Part::new(cost, list.elements.len() as u64) }.and(NEW_LIST)
            }
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some(entry),
                    EntryExpr::StructField(_) => None,
                });
                let keys = self.all(entries.clone().map(|entry| &entry.key));
                let values = self.all(entries.map(|entry| &entry.value));
                let whole = Part::new(NEW_MAP, map.entries.len() as u64).and(keys.0).and(values.0);
                Part { entries: Some([keys.1, values.1]), ..whole }
            }
            Expr::Comprehension(fold) => self.fold(fold),
            Expr::Call(call) => self.call(call),
        };
        Part { kind, size: if part.size == UNKNOWN && kind == Kind::Scalar { 1 } else { part.size }, ..part }
    }

    fn variable(&self, name: &str) -> Option<Part<'a>> {
        self.variables.iter().rev().find(|(known, _)| *known == name).map(|(_, part)| *part)
    }

    /// The cost of all, and the size of the largest.
    fn all(&mut self, all: impl IntoIterator<Item = &'a IdedExpr>) -> (u64, u64) {
        let parts = all.into_iter().map(|one| self.look(one));
        parts.fold((0, 0), |(cost, size), part| (part.cost.saturating_add(cost), part.size.max(size)))
    }

    fn piece(&self, whole: Part<'a>, step: impl FnOnce(&'a Rules) -> Option<&'a Rules>) -> Part<'a> {
        let schema = match whole.place {
            Place::Computed => self.root,
            Place::At(schema) => step(schema),
            Place::Lost => None,
        };
        let place = schema.map_or(Place::Lost, Place::At);
        Part { place, ..Part::new(0, sizes::at(place).unwrap_or(UNKNOWN)) }
    }

    /// Makes an entry of `range` known by one name, or its key and its value by two.
    fn enter(&mut self, range: Part<'a>, names: &[&'a str]) {
        let [key, value] = range.entries.unwrap_or([UNKNOWN; 2]);
        let key = Part { size: key, ..self.piece(range, sizes::key) };
        let value = Part { size: value, ..self.piece(range, sizes::entry) };
        let first = if names.len() == 1 && range.kind.is_list() { value } else { key };
        self.variables.extend(names.iter().copied().zip([first, value]));
    }

    fn fold(&mut self, fold: &'a ComprehensionExpr) -> Part<'a> {
        let (range, start, depth) = (self.look(&fold.iter_range), self.look(&fold.accu_init), self.variables.len());
        self.variables.push((&fold.accu_var, start));
        let names: Vec<&str> = std::iter::once(&fold.iter_var).chain(&fold.iter_var2).map(String::as_str).collect();
        self.enter(range, &names);
        let (test, step, result) = (self.look(&fold.loop_cond), self.look(&fold.loop_step), self.look(&fold.result));
        self.variables.truncate(depth);
        let steps = step.and(test.cost).cost.saturating_mul(range.size);
        let size = if start.kind == Kind::Scalar { 1 } else { range.size };
        Part { entries: step.entries, ..Part::new(steps, size) }.and(range.cost).and(start.cost).and(result.cost)
    }

    /// A macro that the parser has left as a call. It costs what Kubernetes makes of it.
    fn binding(&mut self, call: &'a CallExpr, count: usize, target: Part<'a>) -> Part<'a> {
        let (name, (names, mut body), depth) =
            (call.func_name.as_str(), call.args.split_at(count), self.variables.len());
        let names: Vec<&str> =
            names.iter().map(|name| if let Expr::Ident(name) = &name.expr { name.as_str() } else { "" }).collect();
        let mut given = target;
        match name {
            "bind" => {
                (given, body) = (self.look(&body[0]), &body[1..]);
                self.variables.push((names[0], given));
            }
            "optMap" | "optFlatMap" => self.variables.push((names[0], Part::NOTHING)),
            _ => self.enter(target, &names),
        }
        let (last, before) = body.split_last().expect("a macro has more arguments than names");
        let (before, last) = (self.all(before).0, self.look(last));
        self.variables.truncate(depth);
        let each =
            |around: u64, size: u64| Part::new(last.and(before).and(around).cost.saturating_mul(target.size), size);
        let own = match name {
            "bind" => Part { place: Place::Computed, literal: None, ..last }.and(NEW_LIST),
            "optMap" => Part::new(last.cost, UNKNOWN).and(target.cost).and(NEW_LIST + 3),
            "optFlatMap" => Part::new(last.cost, UNKNOWN).and(target.cost).and(NEW_LIST + 2),
            "all" => each(3, 1).and(1),
            "exists" => each(4, 1).and(1),
            "existsOne" | "exists_one" => each(2, 1).and(2),
            "transformList" => {
                Part { entries: Some([1, last.size]), ..each(NEW_LIST + 2, target.size) }.and(NEW_LIST + 1)
            }
            "transformMap" => each(3, target.size).and(NEW_MAP + 1),
            "transformMapEntry" => each(2, target.size).and(NEW_MAP + 1),
            _ => {
                let (cost, size) = calls::sorting(target.size, last.kind == Kind::Text);
                each(NEW_LIST + 2, size).and(cost).and(2 * NEW_LIST + 3)
            }
        };
        own.and(given.cost)
    }

    fn call(&mut self, call: &'a CallExpr) -> Part<'a> {
        // `sets` in `sets.contains(…)` is no value.
        let space = call.target.as_deref().and_then(|target| match &target.expr {
            Expr::Ident(name) if self.variable(name).is_none() => Some(name),
            _ => None,
        });
        let target = call.target.as_deref().filter(|_| space.is_none());
        let mut arguments: Vec<Part<'a>> = target.map(|target| self.look(target)).into_iter().collect();
        if let count @ 1.. = bound(&call.func_name, call.args.len()) {
            return self.binding(call, count, arguments.pop().unwrap_or(Part::NOTHING));
        }
        arguments.extend(call.args.iter().map(|argument| self.look(argument)));
        let name = space.map_or_else(|| call.func_name.clone(), |space| format!("{space}.{}", call.func_name));
        let own = match (name.as_str(), arguments.as_slice()) {
            ("_?_:_", [test, yes, no]) => {
                let either = Part::new(yes.cost.max(no.cost), yes.size.max(no.size));
                return Part { entries: union(yes.entries, no.entries), ..either }.and(test.cost);
            }
            ("dyn", [value]) => Part { entries: value.entries, ..Part::new(1, value.size) },
            ("_[_]", [all, _]) if all.kind != Kind::Opaque => {
                let entry = self.piece(*all, sizes::entry);
                Part { size: all.entries.map_or(entry.size, |[_, value]| value), ..entry }.and(1)
            }
            ("_+_", [a, b]) if a.kind.is_list() => {
                Part { entries: union(a.entries, b.entries), ..Part::new(1, a.size.saturating_add(b.size)) }
            }
            // Called on nothing, it has no price of its own.
            ("matches", _) if target.is_none() => Part::new(1, 1),
            (name, _) => {
                let (cost, size) = calls::price(name, &arguments);
                Part::new(cost, size)
            }
        };
        arguments.iter().fold(own, |all, argument| all.and(argument.cost))
    }
}
