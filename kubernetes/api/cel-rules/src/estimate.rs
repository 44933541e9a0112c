//! Static cost estimation: the worst-case cost of an expression for the largest values that its schema allows.
//!
//! Costs and size estimates match upstream's, even where upstream's are inaccurate, because they decide which
//! CustomResourceDefinitions are accepted.

mod calls;
mod sizes;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue};
use schema::structural::Rules;

pub use self::sizes::max_cardinality;
use crate::check::{bound, qualified_function, qualified_type};
use crate::program::Program;
use crate::types::Kind;

/// The size of an unbounded value.
const UNKNOWN: u64 = u64::MAX;
const NEW_LIST: u64 = 10;
const NEW_MAP: u64 = 30;

/// The estimated cost of a validation rule. `schema` is the schema of `self`, which may be the whole resource.
pub fn cost(program: &Program, schema: &Rules, is_resource: bool) -> u64 {
    let own = Estimate { origin: Origin::At(schema), ..Estimate::UNBOUNDED };
    let variables = vec![("self", own), ("oldSelf", own)];
    Estimator { program, variables, root: Some(schema), resource: is_resource.then_some(schema) }.total()
}

/// The estimated cost of an expression whose only variable is `name`.
pub fn cost_with(program: &Program, name: &str, schema: &Rules) -> u64 {
    let variables = vec![(name, Estimate { origin: Origin::At(schema), ..Estimate::UNBOUNDED })];
    Estimator { program, variables, root: None, resource: None }.total()
}

/// The schema node that a value comes from.
#[derive(Clone, Copy)]
enum Origin<'a> {
    Computed,
    At(&'a Rules),
    /// The value is below a known node, but has no schema itself.
    Unknown,
}

/// The estimate for a subexpression.
#[derive(Clone, Copy)]
struct Estimate<'a> {
    cost: u64,
    size: u64,
    kind: Kind,
    origin: Origin<'a>,
    /// The maximum key and value sizes of a list or map that the expression constructs.
    entries: Option<[u64; 2]>,
    /// The value of an integer literal, or the length of a string literal.
    literal: Option<u64>,
}

impl Estimate<'_> {
    const UNBOUNDED: Self =
        Estimate { cost: 0, size: UNKNOWN, kind: Kind::Other, origin: Origin::Computed, entries: None, literal: None };

    fn new(cost: u64, size: u64) -> Self {
        Estimate { cost, size, ..Estimate::UNBOUNDED }
    }

    fn and(self, cost: u64) -> Self {
        Estimate { cost: self.cost.saturating_add(cost), ..self }
    }

    /// The maximum element size of a list of strings or bytes.
    fn element_size(&self) -> Option<u64> {
        let item = match self.origin {
            Origin::At(schema) => sizes::entry(schema),
            _ => None,
        };
        (self.kind == Kind::Texts).then(|| item.map_or(UNKNOWN, sizes::max_size))
    }
}

/// The larger key size and the larger value size of two collections.
fn union(a: Option<[u64; 2]>, b: Option<[u64; 2]>) -> Option<[u64; 2]> {
    a.zip(b).map(|(a, b)| [a[0].max(b[0]), a[1].max(b[1])])
}

struct Estimator<'a> {
    program: &'a Program,
    variables: Vec<(&'a str, Estimate<'a>)>,
    /// The schema that is assumed for a field or element of a computed value.
    root: Option<&'a Rules>,
    /// The schema of the whole resource, if that is `self`.
    resource: Option<&'a Rules>,
}

impl<'a> Estimator<'a> {
    fn total(mut self) -> u64 {
        let program = self.program;
        program.traverse(move || self.visit(&program.expression).cost).unwrap_or(UNKNOWN)
    }

    fn visit(&mut self, expression: &'a IdedExpr) -> Estimate<'a> {
        let kind = self.program.kinds.get(&expression.id).copied().unwrap_or(Kind::Scalar);
        let part = match &expression.expr {
            Expr::Literal(LiteralValue::String(text)) => {
                let length = text.inner().chars().count() as u64;
                Estimate { literal: Some(length), ..Estimate::new(0, length) }
            }
            Expr::Literal(LiteralValue::Bytes(bytes)) => Estimate::new(0, bytes.inner().len() as u64),
            Expr::Literal(LiteralValue::Int(number)) => {
                Estimate { literal: Some(u64::try_from(*number.inner()).unwrap_or(0)), ..Estimate::new(0, 1) }
            }
            Expr::Literal(_) | Expr::Unspecified | Expr::Struct(_) => Estimate::new(0, 1),
            Expr::Ident(name) => {
                // An identifier that is not a variable is a type name.
                let known = self.variable(name).unwrap_or_else(|| self.child(Estimate::UNBOUNDED, |_| None));
                let size = sizes::at(known.origin).unwrap_or(if kind == Kind::Scalar { 1 } else { known.size });
                Estimate { cost: 1, size, literal: None, ..known }
            }
            Expr::Select(select) if qualified_type(select).is_some() => {
                self.child(Estimate::UNBOUNDED, |_| None).and(1)
            }
            Expr::Select(select) if select.test => Estimate::new(self.visit(&select.operand).cost, 1),
            Expr::Select(select) => {
                let operand = self.visit(&select.operand);
                // In a validation rule, a map value that is selected with field syntax has no size estimate.
                let of_map = |schema| sizes::entry(schema).filter(|_| self.root.is_none());
                let field = self.child(operand, |schema| {
                    if select.field == "metadata" && self.is_resource(schema) {
                        return sizes::resource_metadata(schema);
                    }
                    sizes::field(schema, &select.field).or_else(|| of_map(schema))
                });
                field.and(operand.cost).and(u64::from(matches!(operand.kind, Kind::Map | Kind::Object)))
            }
            Expr::List(list) => {
                let (cost, item) = self.all(&list.elements);
                Estimate { entries: Some([1, item]), ..Estimate::new(cost, list.elements.len() as u64) }.and(NEW_LIST)
            }
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some(entry),
                    EntryExpr::StructField(_) => None,
                });
                let keys = self.all(entries.clone().map(|entry| &entry.key));
                let values = self.all(entries.map(|entry| &entry.value));
                let whole = Estimate::new(NEW_MAP, map.entries.len() as u64).and(keys.0).and(values.0);
                Estimate { entries: Some([keys.1, values.1]), ..whole }
            }
            Expr::Comprehension(fold) => self.fold(fold),
            Expr::Call(call) => self.call(call),
        };
        Estimate { kind, size: if part.size == UNKNOWN && kind == Kind::Scalar { 1 } else { part.size }, ..part }
    }

    fn is_resource(&self, schema: &Rules) -> bool {
        schema.is_embedded || self.resource.is_some_and(|resource| std::ptr::eq(resource, schema))
    }

    fn variable(&self, name: &str) -> Option<Estimate<'a>> {
        self.variables.iter().rev().find(|(known, _)| *known == name).map(|(_, part)| *part)
    }

    /// The total cost of the expressions, and the largest of their sizes.
    fn all(&mut self, all: impl IntoIterator<Item = &'a IdedExpr>) -> (u64, u64) {
        let parts = all.into_iter().map(|one| self.visit(one));
        parts.fold((0, 0), |(cost, size), part| (part.cost.saturating_add(cost), part.size.max(size)))
    }

    fn child(&self, whole: Estimate<'a>, step: impl FnOnce(&'a Rules) -> Option<&'a Rules>) -> Estimate<'a> {
        let schema = match whole.origin {
            Origin::Computed => self.root,
            Origin::At(schema) => step(schema),
            Origin::Unknown => None,
        };
        let origin = schema.map_or(Origin::Unknown, Origin::At);
        Estimate { origin, ..Estimate::new(0, sizes::at(origin).unwrap_or(UNKNOWN)) }
    }

    /// Declares the iteration variables for `range`: one for an element or key, or two for a key and its value.
    fn enter(&mut self, range: Estimate<'a>, names: &[&'a str]) {
        let [key, value] = range.entries.unwrap_or([UNKNOWN; 2]);
        let key = Estimate { size: key, ..self.child(range, sizes::key) };
        let value = Estimate { size: value, ..self.child(range, sizes::entry) };
        let first = if names.len() == 1 && range.kind.is_list() { value } else { key };
        self.variables.extend(names.iter().copied().zip([first, value]));
    }

    fn fold(&mut self, fold: &'a ComprehensionExpr) -> Estimate<'a> {
        let range = self.visit(&fold.iter_range);
        let start = self.visit(&fold.accu_init);
        let depth = self.variables.len();
        self.variables.push((&fold.accu_var, start));
        let names: Vec<&str> = std::iter::once(&fold.iter_var).chain(&fold.iter_var2).map(String::as_str).collect();
        self.enter(range, &names);
        let test = self.visit(&fold.loop_cond);
        let step = self.visit(&fold.loop_step);
        let result = self.visit(&fold.result);
        self.variables.truncate(depth);
        let steps = step.and(test.cost).cost.saturating_mul(range.size);
        let size = if start.kind == Kind::Scalar { 1 } else { range.size };
        Estimate { entries: step.entries, ..Estimate::new(steps, size) }
            .and(range.cost)
            .and(start.cost)
            .and(result.cost)
    }

    /// Estimates a macro that the parser left as a call, at the cost of upstream's expansion.
    fn macro_call(&mut self, call: &'a CallExpr, count: usize, target: Estimate<'a>) -> Estimate<'a> {
        let name = call.func_name.as_str();
        let (names, mut body) = call.args.split_at(count);
        let depth = self.variables.len();
        let names: Vec<&str> =
            names.iter().map(|name| if let Expr::Ident(name) = &name.expr { name.as_str() } else { "" }).collect();
        let mut given = target;
        match name {
            "bind" => {
                (given, body) = (self.visit(&body[0]), &body[1..]);
                self.variables.push((names[0], given));
            }
            "optMap" | "optFlatMap" => self.variables.push((names[0], Estimate::UNBOUNDED)),
            _ => self.enter(target, &names),
        }
        let (last, before) = body.split_last().expect("a macro has more arguments than names");
        let before = self.all(before).0;
        let last = self.visit(last);
        self.variables.truncate(depth);
        let each =
            |around: u64, size: u64| Estimate::new(last.and(before).and(around).cost.saturating_mul(target.size), size);
        let own = match name {
            "bind" => Estimate { origin: Origin::Computed, literal: None, ..last }.and(NEW_LIST),
            "optMap" => Estimate::new(last.cost, UNKNOWN).and(target.cost).and(NEW_LIST + 3),
            "optFlatMap" => Estimate::new(last.cost, UNKNOWN).and(target.cost).and(NEW_LIST + 2),
            "all" => each(3, 1).and(1),
            "exists" => each(4, 1).and(1),
            "existsOne" | "exists_one" => each(2, 1).and(2),
            "transformList" => {
                Estimate { entries: Some([1, last.size]), ..each(NEW_LIST + 2, target.size) }.and(NEW_LIST + 1)
            }
            "transformMap" => each(3, target.size).and(NEW_MAP + 1),
            "transformMapEntry" => each(2, target.size).and(NEW_MAP + 1),
            _ => {
                let (cost, size) = calls::sort_cost(target.size, last.kind == Kind::Text);
                each(NEW_LIST + 2, size).and(cost).and(2 * NEW_LIST + 3)
            }
        };
        own.and(given.cost)
    }

    fn call(&mut self, call: &'a CallExpr) -> Estimate<'a> {
        // In `sets.contains(…)`, `sets` is a namespace and not a receiver.
        let qualified = qualified_function(call);
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let mut arguments: Vec<Estimate<'a>> = target.map(|target| self.visit(target)).into_iter().collect();
        if let count @ 1.. = bound(&call.func_name, call.args.len()) {
            return self.macro_call(call, count, arguments.pop().unwrap_or(Estimate::UNBOUNDED));
        }
        arguments.extend(call.args.iter().map(|argument| self.visit(argument)));
        let own = match (qualified.as_deref().unwrap_or(&call.func_name), arguments.as_slice()) {
            ("_?_:_", [test, yes, no]) => {
                let either = Estimate::new(yes.cost.max(no.cost), yes.size.max(no.size));
                return Estimate { entries: union(yes.entries, no.entries), ..either }.and(test.cost);
            }
            ("dyn", [value]) => Estimate { entries: value.entries, ..Estimate::new(1, value.size) },
            ("_[_]", [all, _]) if all.kind != Kind::Opaque => {
                let entry = self.child(*all, sizes::entry);
                Estimate { size: all.entries.map_or(entry.size, |[_, value]| value), ..entry }.and(1)
            }
            ("_+_", [a, b]) if a.kind.is_list() => {
                Estimate { entries: union(a.entries, b.entries), ..Estimate::new(1, a.size.saturating_add(b.size)) }
            }
            // The global overload of `matches` has only the default call cost.
            ("matches", _) if target.is_none() => Estimate::new(1, 1),
            ("ip", _) if target.is_some() => Estimate::new(1, UNKNOWN),
            (name, _) => {
                let (cost, size) = calls::call_cost(name, &arguments);
                Estimate::new(cost, size)
            }
        };
        arguments.iter().fold(own, |all, argument| all.and(argument.cost))
    }
}
