//! The interpreter, with runtime cost tracking.

mod macros;

use std::rc::Rc;

use cel::common::ast::{
    CallExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, ListExpr, LiteralValue, SelectExpr, operators,
};

use crate::budget::Budget;
use crate::failure::Failure;
use crate::functions;
use crate::program::Program;
use crate::value::{Index, Result, Val};

const NEW_LIST_COST: u64 = 10;
const NEW_MAP_COST: u64 = 30;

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
        budget.call(|| Interpreter { variables, budget }.value(&self.expression, None))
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
    variables: &'w dyn Variables<'a>,
    budget: &'w Budget,
}

fn name_of(expression: &IdedExpr) -> Option<&str> {
    if let Expr::Ident(name) = &expression.expr { Some(name) } else { None }
}

fn is_literal(expression: &IdedExpr) -> bool {
    matches!(expression.expr, Expr::Literal(_))
}

/// Upstream builds a list of literals at compile time, so it costs nothing, and neither does a search in it.
fn is_constant(list: &ListExpr) -> bool {
    list.elements.iter().all(is_literal)
}

impl<'a> Interpreter<'_, 'a> {
    fn value(&self, expression: &'a IdedExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.check()?;
        let value = match &expression.expr {
            Expr::Literal(literal) => self::literal(literal),
            Expr::Ident(name) => self.variable(name, 1, scope),
            Expr::Select(select) => self.select(select, scope),
            Expr::Call(call) => self.call(call, scope),
            Expr::Comprehension(fold) => self.fold(fold, scope),
            Expr::List(list) => self.list(list, scope),
            Expr::Map(map) => self.entries(&map.entries, scope),
            Expr::Struct(object) => self.entries(&object.entries, scope),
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

    fn select(&self, select: &'a SelectExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        if let Some(name) = qualified_type(select) {
            return Ok(Val::Type(name));
        }
        let operand = self.value(&select.operand, scope)?;
        self.charge_selection(&operand, &select.field, u64::from(!select.test))?;
        if select.test { has(&operand, &select.field) } else { field(&operand, &select.field) }
    }

    fn charge_selection(&self, operand: &Val<'a>, name: &str, cost: u64) -> std::result::Result<(), Failure> {
        match operand {
            Val::Optional(Some(inner)) => return self.charge_selection(inner, name, cost),
            Val::Map(entries) => self.budget.visit(entries.len() * (1 + name.len() / 64))?,
            _ => self.budget.allocate(name.len())?,
        }
        self.budget.spend(cost)
    }

    fn list(&self, list: &'a ListExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        self.budget.spend(if is_constant(list) { 0 } else { NEW_LIST_COST })?;
        let mut items = Vec::with_capacity(list.elements.len());
        for (at, element) in list.elements.iter().enumerate() {
            add_item(&mut items, self.value(element, scope), list.optional_indices.binary_search(&at).is_ok())?;
        }
        Val::list(items).checked(self.budget)
    }

    fn entries(&self, entries: &'a [IdedEntryExpr], scope: Enclosing<'_, 'a>) -> Result<'a> {
        let is_constant = |entry: &IdedEntryExpr| matches!(&entry.expr, EntryExpr::MapEntry(entry) if is_literal(&entry.key) && is_literal(&entry.value));
        self.budget.spend(if entries.iter().all(is_constant) { 0 } else { NEW_MAP_COST })?;
        let mut map = MapBuilder::default();
        for entry in entries {
            let (key, value, is_optional) = match &entry.expr {
                EntryExpr::MapEntry(entry) => (self.value(&entry.key, scope), &entry.value, entry.optional),
                EntryExpr::StructField(field) => {
                    (Ok(Val::Text(field.field.as_str().into())), &field.value, field.optional)
                }
            };
            map.add(key?, self.value(value, scope), is_optional, self.budget)?;
        }
        map.finish(self.budget)
    }

    fn call(&self, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        match (call.func_name.as_str(), call.args.as_slice()) {
            (operators::CONDITIONAL, [condition, yes, no]) => self.conditional(condition, yes, no, scope),
            (name @ (operators::LOGICAL_AND | operators::LOGICAL_OR), args) => {
                self.logic(name == operators::LOGICAL_OR, args, scope)
            }
            (operators::NOT_STRICTLY_FALSE, [argument]) => self.not_strictly_false(argument, scope),
            (operators::OPT_SELECT, [operand, field]) => self.optional_select(operand, field, scope),
            _ if macros::is_macro(call) => self.macro_call(call, scope),
            _ => self.function(call, scope),
        }
    }

    fn function(&self, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        let qualified = self.qualified_name(call);
        let target = call.target.as_deref().filter(|_| qualified.is_none());
        let mut values = Vec::with_capacity(call.args.len() + 1);
        for argument in target.into_iter().chain(&call.args) {
            values.push(self.value(argument, scope)?);
        }
        self.apply(call, qualified.as_deref(), &values)
    }

    /// The name of a function in a namespace, such as `lists.range`, unless a variable shadows the namespace.
    fn qualified_name(&self, call: &CallExpr) -> Option<String> {
        let namespace = name_of(call.target.as_ref()?)?;
        let name = [namespace, ".", &call.func_name].concat();
        (functions::is_known(&name) && self.variables.get(namespace).is_none()).then_some(name)
    }

    fn apply(&self, call: &CallExpr, qualified: Option<&str>, values: &[Val<'a>]) -> Result<'a> {
        let name = qualified.unwrap_or(&call.func_name);
        match (name, values, call.args.last().map(|last| &last.expr)) {
            (_, [Val::Host(host), arguments @ ..], _)
                if qualified.is_none() && call.target.is_some() && host.map().is_none() =>
            {
                self.budget.spend(host.cost(name))?;
                host.call(name, arguments).unwrap_or_else(|| Err(Failure::no_overload()))
            }
            (operators::OPT_INDEX, [operand, key], _) => {
                self.budget.spend(1)?;
                functions::optional_index(operand, key, self.budget)
            }
            (operators::IN, _, Some(Expr::List(list))) if is_constant(list) => {
                functions::run(name, values, self.budget)
            }
            _ => functions::call(name, values, self.budget),
        }
    }

    fn conditional(
        &self,
        condition: &'a IdedExpr,
        yes: &'a IdedExpr,
        no: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<'a> {
        let branch = if self.condition(condition, scope)? { yes } else { no };
        // Upstream does not charge for a variable as a branch.
        match name_of(branch) {
            Some(name) => self.variable(name, 0, scope),
            None => self.value(branch, scope),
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

    fn optional_select(&self, operand: &'a IdedExpr, field: &'a IdedExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        let name = if let Expr::Literal(LiteralValue::String(field)) = &field.expr { field.inner() } else { "" };
        let operand = self.value(operand, scope)?;
        self.charge_selection(&operand, name, 1)?;
        Ok(optional_field(&operand, name))
    }
}

fn add_item<'a>(items: &mut Vec<Val<'a>>, item: Result<'a>, is_optional: bool) -> std::result::Result<(), Failure> {
    match item? {
        Val::Optional(item) if is_optional => items.extend(item.as_deref().cloned()),
        _ if is_optional => {}
        item => items.push(item),
    }
    Ok(())
}

#[derive(Default)]
struct MapBuilder<'a> {
    entries: Vec<(Val<'a>, Val<'a>)>,
    keys: Index<'a>,
}

impl<'a> MapBuilder<'a> {
    fn add(
        &mut self,
        key: Val<'a>,
        value: Result<'a>,
        is_optional: bool,
        budget: &Budget,
    ) -> std::result::Result<(), Failure> {
        let value = match value? {
            Val::Optional(None) if is_optional => return Ok(()),
            Val::Optional(Some(value)) if is_optional => value.copy(budget)?,
            value => value,
        };
        if self.keys.insert(key.clone(), self.entries.len(), budget)?.is_some() {
            return Err(Failure::new("Failed with repeated key"));
        }
        self.entries.push((key, value));
        Ok(())
    }

    fn finish(self, budget: &Budget) -> Result<'a> {
        Val::Map(Rc::new(self.entries)).checked(budget)
    }
}

fn literal(literal: &LiteralValue) -> Result<'_> {
    Ok(match literal {
        LiteralValue::Boolean(flag) => Val::Bool(*flag.inner()),
        LiteralValue::Bytes(bytes) => Val::Bytes(bytes.inner().into()),
        LiteralValue::Double(double) => Val::Double(*double.inner()),
        LiteralValue::Int(int) => Val::Int(*int.inner()),
        LiteralValue::Null => Val::Null,
        LiteralValue::String(text) => Val::Text(text.inner().into()),
        LiteralValue::UInt(int) => Val::Uint(*int.inner()),
    })
}

/// Resolves a qualified type name such as `google.protobuf.Timestamp`.
fn qualified_type(select: &SelectExpr) -> Option<&'static str> {
    let package = match &select.operand.expr {
        Expr::Ident(name) if ["kubernetes", "net"].contains(&name.as_str()) => name,
        Expr::Select(inner) if inner.field == "protobuf" && name_of(&inner.operand) == Some("google") => {
            "google.protobuf"
        }
        _ => return None,
    };
    functions::type_named(&format!("{package}.{}", select.field)).filter(|_| !select.test)
}

fn has<'a>(operand: &Val<'a>, name: &str) -> Result<'a> {
    Ok(match operand {
        Val::Object(..) | Val::Map(_) => Val::Bool(operand.field(name, true).is_some()),
        Val::Optional(None) => Val::Bool(false),
        Val::Optional(Some(value)) => return has(value, name),
        Val::Host(host) => Val::Bool(host.field(name).is_some()),
        Val::Null => Val::Bool(false),
        _ => return Err(Failure::no_overload()),
    })
}

fn field<'a>(operand: &Val<'a>, name: &str) -> Result<'a> {
    let found = match operand {
        Val::Optional(_) => Some(Ok(optional_field(operand, name))),
        Val::Host(host) => host.field(name),
        Val::Object(..) | Val::Map(_) | Val::Null => operand.field(name, true).map(Ok),
        _ => Some(Err(Failure::no_overload())),
    };
    found.unwrap_or_else(|| Err(Failure::new(format!("no such key: {name}"))))
}

fn optional_field<'a>(operand: &Val<'a>, name: &str) -> Val<'a> {
    let operand = if let Val::Optional(inner) = operand { inner.as_deref() } else { Some(operand) };
    Val::Optional(operand.and_then(|operand| operand.field(name, true)).map(Rc::new))
}
