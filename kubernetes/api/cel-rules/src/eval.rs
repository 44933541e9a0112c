//! The interpreter, with runtime cost tracking.

mod macros;
mod path;

use std::rc::Rc;

use cel::common::ast::{CallExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, ListExpr, StructExpr, operators};

use crate::budget::Budget;
use crate::check::qualified_function;
use crate::failure::Failure;
use crate::functions;
use crate::program::Program;
use crate::value::{Index, Result, Val, to_cel_string};

const NEW_LIST_COST: u64 = 10;
const NEW_MAP_COST: u64 = 30;
const NEW_OBJECT_COST: u64 = 40;

/// Resolves variable names to values (an activation, in cel-go).
pub trait Variables<'a> {
    fn get(&self, name: &str) -> Option<Val<'a>>;
}

impl<'a, const N: usize> Variables<'a> for [(&str, Val<'a>); N] {
    fn get(&self, name: &str) -> Option<Val<'a>> {
        self.iter().find(|(known, _)| *known == name).map(|(_, value)| value.clone())
    }
}

impl Program {
    pub fn eval<'a>(&'a self, variables: &dyn Variables<'a>, budget: &Budget) -> Result<'a> {
        budget.call(|| Interpreter { program: self, variables, budget }.value(&self.expression, None))
    }
}

/// A chain of the local variables that macros declare.
struct Scope<'s, 'a> {
    name: &'a str,
    /// An accumulator may hold an error, because a later iteration can still decide the result.
    value: Result<'a>,
    parent: Option<&'s Scope<'s, 'a>>,
}

type Enclosing<'s, 'a> = Option<&'s Scope<'s, 'a>>;

struct Interpreter<'w, 'a> {
    program: &'a Program,
    variables: &'w dyn Variables<'a>,
    budget: &'w Budget,
}

impl<'a> Interpreter<'_, 'a> {
    fn value(&self, expression: &'a IdedExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.check()?;
        let value = match &expression.expr {
            Expr::Literal(literal) => Ok(Val::of_literal(literal)),
            Expr::Ident(name) => self.variable(name, 1, scope),
            Expr::Select(select) => self.select(select, scope).map(|path| path.value),
            Expr::Call(call) => self.call(expression.id, call, scope),
            Expr::Comprehension(fold) => self.fold(fold, scope),
            Expr::List(list) => self.list(expression.id, list, scope),
            Expr::Map(map) => self.map(expression.id, &map.entries, scope),
            Expr::Struct(object) => self.object(object, scope),
            Expr::Unspecified => Err(Failure::no_overload()),
        };
        self.charged(value)
    }

    /// Charges for a subexpression's result, which may be a copy, and may be kept in a list.
    fn charged(&self, result: Result<'a>) -> Result<'a> {
        self.budget.allocate(match &result {
            Ok(value @ (Val::Bytes(_) | Val::Url(_) | Val::Version(_))) => value.footprint() + value.text_bytes(),
            Ok(value) => value.footprint(),
            Err(Failure::Error(text)) => size_of::<Val<'_>>() + text.len(),
            Err(Failure::TooCostly) => 0,
        })?;
        result
    }

    fn variable(&self, name: &str, cost: u64, mut scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.spend(cost)?;
        let name = name.trim_start_matches('.');
        while let Some(inner) = scope {
            if inner.name == name {
                return inner.value.clone();
            }
            scope = inner.parent;
        }
        let value = self.variables.get(name).or_else(|| functions::type_named(name).map(Val::Type));
        value.ok_or_else(|| Failure::new(format!("no such attribute(s): {name}")))
    }

    fn fixed_cost(&self, id: u64) -> Option<u64> {
        self.program.fixed_costs.get(&id).copied()
    }

    fn list(&self, id: u64, list: &'a ListExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.spend(self.fixed_cost(id).unwrap_or(NEW_LIST_COST))?;
        let mut items = Vec::with_capacity(list.elements.len());
        for (at, element) in list.elements.iter().enumerate() {
            add_item(&mut items, self.value(element, scope), list.optional_indices.binary_search(&at).is_ok())?;
        }
        Val::list(items).checked(self.budget)
    }

    fn map(&self, id: u64, entries: &'a [IdedEntryExpr], scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.spend(self.fixed_cost(id).unwrap_or(NEW_MAP_COST))?;
        self.entries(entries, scope)?.finish(self.budget)
    }

    fn object(&self, object: &'a StructExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.spend(NEW_OBJECT_COST)?;
        self.budget.allocate(object.type_name.len())?;
        Val::construct(&object.type_name, self.entries(&object.entries, scope)?.entries)?.checked(self.budget)
    }

    fn entries(
        &self,
        entries: &'a [IdedEntryExpr],
        scope: Enclosing<'_, 'a>,
    ) -> std::result::Result<MapBuilder<'a>, Failure> {
        let mut map = MapBuilder::default();
        for entry in entries {
            let (key, value, is_optional) = match &entry.expr {
                EntryExpr::MapEntry(entry) => (self.value(&entry.key, scope), &entry.value, entry.optional),
                EntryExpr::StructField(field) => {
                    (Ok(Val::Text(field.field.as_str().into())), &field.value, field.optional)
                }
            };
            map.set(key?, self.value(value, scope), is_optional, self.budget)?;
        }
        Ok(map)
    }

    fn call(&self, id: u64, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        match (call.func_name.as_str(), call.args.as_slice()) {
            (name @ (operators::LOGICAL_AND | operators::LOGICAL_OR), args) => {
                self.logic(name == operators::LOGICAL_OR, args, scope)
            }
            (operators::NOT_STRICTLY_FALSE, [argument]) => self.not_strictly_false(argument, scope),
            ("or" | "orValue", [_]) => self.or_else(call, scope),
            _ if path::is_step(call) => self.step(call, scope).map(|path| path.value),
            _ if macros::is_macro(call) => self.macro_call(call, scope),
            _ => self.function(id, call, scope),
        }
    }

    fn function(&self, id: u64, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        let qualified = qualified_function(call);
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let mut values = Vec::with_capacity(call.args.len() + 1);
        for argument in target.into_iter().chain(&call.args) {
            values.push(self.value(argument, scope)?);
        }
        self.apply(id, call, qualified.as_deref(), &values)
    }

    fn apply(&self, id: u64, call: &CallExpr, qualified: Option<&str>, values: &[Val<'a>]) -> Result<'a> {
        let name = qualified.unwrap_or(&call.func_name);
        match (name, values, self.fixed_cost(id)) {
            (_, [Val::Host(host), arguments @ ..], _)
                if qualified.is_none() && call.target.is_some() && host.map().is_none() =>
            {
                self.budget.spend(host.cost(name))?;
                host.call(name, arguments).unwrap_or_else(|| Err(Failure::no_overload()))
            }
            ("sum", [list], _) if list.is_list() && list.is_empty() => Ok(functions::zero(self.program.sums.get(&id))),
            (_, _, Some(cost)) => {
                self.budget.spend(cost)?;
                self.budget.allocate(values.iter().map(Val::text_bytes).sum())?;
                functions::run(name, values, self.budget)
            }
            _ => functions::call(name, values, self.budget),
        }
    }

    /// Evaluates `or` and `orValue`. The alternative is evaluated only if it is needed.
    fn or_else(&self, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        match self.value(call.target.as_deref().ok_or_else(Failure::no_overload)?, scope)? {
            Val::Optional(None) => self.value(&call.args[0], scope),
            Val::Optional(Some(value)) if call.func_name == "orValue" => Ok(Rc::unwrap_or_clone(value)),
            value @ Val::Optional(_) => Ok(value),
            _ => Err(Failure::no_overload()),
        }
    }

    fn condition(&self, expression: &'a IdedExpr, scope: Enclosing<'_, 'a>) -> std::result::Result<bool, Failure> {
        match self.value(expression, scope) {
            Ok(Val::Bool(flag)) => Ok(flag),
            Ok(_) => Err(Failure::no_overload()),
            Err(failure) => Err(failure),
        }
    }

    /// Evaluates `&&` or `||`. An operand that decides the result wins, even if another operand fails.
    fn logic(&self, decides: bool, args: &'a [IdedExpr], scope: Enclosing<'_, 'a>) -> Result<'a> {
        let mut failure = None;
        for argument in args {
            match self.condition(argument, scope) {
                Ok(value) if value == decides => return Ok(Val::Bool(decides)),
                Ok(_) => {}
                Err(Failure::TooCostly) => return Err(Failure::TooCostly),
                Err(reason) => failure = failure.or(Some(reason)),
            }
        }
        failure.map_or(Ok(Val::Bool(!decides)), Err)
    }

    fn not_strictly_false(&self, argument: &'a IdedExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.spend(1)?;
        match self.condition(argument, scope) {
            Err(Failure::TooCostly) => Err(Failure::TooCostly),
            value => Ok(Val::Bool(value != Ok(false))),
        }
    }
}

fn add_item<'a>(items: &mut Vec<Val<'a>>, item: Result<'a>, is_optional: bool) -> std::result::Result<(), Failure> {
    match item? {
        Val::Optional(item) if is_optional => items.extend(item.as_deref().cloned()),
        item if is_optional => return Err(not_optional("list element", &item)),
        item => items.push(item),
    }
    Ok(())
}

fn not_optional(what: &str, value: &Val<'_>) -> Failure {
    Failure::new(format!("cannot initialize optional {what} from non-optional value of type {}", value.type_name()))
}

#[derive(Default)]
struct MapBuilder<'a> {
    entries: Vec<(Val<'a>, Val<'a>)>,
    keys: Index<'a>,
}

impl<'a> MapBuilder<'a> {
    /// Adds an entry of a literal, where the last of equal keys wins.
    fn set(
        &mut self,
        key: Val<'a>,
        value: Result<'a>,
        is_optional: bool,
        budget: &Budget,
    ) -> std::result::Result<(), Failure> {
        let value = match value? {
            Val::Optional(None) if is_optional => return Ok(()),
            Val::Optional(Some(value)) if is_optional => value.copy(budget)?,
            value if is_optional => return Err(not_optional("entry", &value)),
            value => value,
        };
        match self.keys.insert(key.clone(), self.entries.len(), budget)? {
            Some(at) => self.entries[at].1 = value,
            None => self.entries.push((key, value)),
        }
        Ok(())
    }

    /// Adds an entry of a comprehension, whose keys must differ.
    fn insert(&mut self, key: Val<'a>, value: Val<'a>, budget: &Budget) -> std::result::Result<(), Failure> {
        if self.keys.insert(key.clone(), self.entries.len(), budget)?.is_some() {
            key.charge_conversion(budget)?;
            return Err(Failure::new(format!("insert failed: key {} already exists", to_cel_string(&key))));
        }
        self.entries.push((key, value));
        Ok(())
    }

    fn finish(self, budget: &Budget) -> Result<'a> {
        Val::Map(Rc::new(self.entries)).checked(budget)
    }
}
