//! Evaluates the macros that declare variables, at the cost of upstream's expansions.

use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, operators};

use super::{Enclosing, Interpreter, MapBuilder, NEW_LIST_COST, Scope};
use crate::check::{bound, name_of};
use crate::failure::Failure;
use crate::functions;
use crate::value::{Result, Val};

/// The cost of `result + [item]`, without the item.
const APPEND_COST: u64 = NEW_LIST_COST + 2;

/// Whether the parser has left a macro as this call.
pub fn is_macro(call: &CallExpr) -> bool {
    let Some(target) = &call.target else { return false };
    bound(&call.func_name, call.args.len()) > 0 && (call.func_name != "bind" || name_of(target) == Some("cel"))
}

fn scope_of<'s, 'a>(variable: &'a IdedExpr, value: Val<'a>, parent: Enclosing<'s, 'a>) -> Scope<'s, 'a> {
    Scope { name: name_of(variable).unwrap_or(""), value: Ok(value), parent }
}

/// The state of a two-variable comprehension.
#[derive(Default)]
struct Accumulator<'a> {
    items: Vec<Val<'a>>,
    map: MapBuilder<'a>,
    matches: usize,
    /// The first error of `all` or `exists`, which a later item can still override.
    failure: Option<Failure>,
    decision: Option<bool>,
}

impl<'a> Interpreter<'_, 'a> {
    pub(super) fn macro_call(&self, call: &'a CallExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        match (call.func_name.as_str(), call.target.as_deref(), call.args.as_slice()) {
            ("bind", _, [variable, value, body]) => self.bind(variable, value, body, scope),
            (name @ ("optMap" | "optFlatMap"), Some(target), [variable, body]) => {
                self.optional_map(name == "optMap", target, variable, body, scope)
            }
            ("sortBy", Some(target), [variable, key]) => self.sort_by(target, variable, key, scope),
            (name, Some(target), args) => self.pairs(name, target, args, scope),
            (_, None, _) => Err(Failure::no_overload()),
        }
    }

    fn bind(
        &self,
        variable: &'a IdedExpr,
        value: &'a IdedExpr,
        body: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<'a> {
        self.value(body, Some(&scope_of(variable, self.value(value, scope)?, scope)))
    }

    fn optional_map(
        &self,
        wraps: bool,
        target: &'a IdedExpr,
        variable: &'a IdedExpr,
        body: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<'a> {
        let Val::Optional(value) = self.value(target, scope)? else { return Err(Failure::no_overload()) };
        let Some(value) = value else { return Ok(Val::Optional(None)) };
        let result = self.value(body, Some(&scope_of(variable, value.copy(self.budget)?, scope)));
        if wraps { result.and_then(|value| Val::some(value).checked(self.budget)) } else { result }
    }

    fn sort_by(
        &self,
        target: &'a IdedExpr,
        variable: &'a IdedExpr,
        key: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<'a> {
        let list = self.value(target, scope)?;
        if !list.is_list() {
            return Err(Failure::no_overload());
        }
        let mut keyed = Vec::new();
        for item in list.copy_items(self.budget)? {
            self.budget.spend(APPEND_COST)?;
            keyed.push((self.value(key, Some(&scope_of(variable, item.clone(), scope)))?, item));
        }
        functions::sort_by_key(keyed, self.budget)
    }

    /// Evaluates a two-variable comprehension over indexes and elements, or keys and values.
    fn pairs(&self, name: &str, target: &'a IdedExpr, args: &'a [IdedExpr], scope: Enclosing<'_, 'a>) -> Result<'a> {
        let [first, second, filter @ .., body] = args else { return Err(Failure::no_overload()) };
        let range = self.value(target, scope)?;
        let mut all = Box::<Accumulator<'a>>::default();
        for pair in range.pairs(self.budget)? {
            let (key, value) = pair?;
            let outer = scope_of(first, key, scope);
            let inner = scope_of(second, value, Some(&outer));
            if filter.is_empty() || self.condition(&filter[0], Some(&inner))? {
                self.accumulate(name, &mut all, &outer.value, self.value(body, Some(&inner)))?;
            }
            if all.decision.is_some() {
                break;
            }
        }
        self.finish(name, &mut all)
    }

    fn accumulate(
        &self,
        name: &str,
        all: &mut Accumulator<'a>,
        key: &Result<'a>,
        result: Result<'a>,
    ) -> std::result::Result<(), Failure> {
        self.budget.spend(match name {
            "all" => 3,
            "exists" => 4,
            "transformList" => APPEND_COST,
            "transformMap" | "transformMapEntry" => 2,
            _ => 0,
        })?;
        match (name, result) {
            (_, Err(Failure::TooCostly)) => return Err(Failure::TooCostly),
            ("all", Ok(Val::Bool(false))) => all.decision = Some(false),
            ("exists", Ok(Val::Bool(true))) => all.decision = Some(true),
            ("all" | "exists", Err(reason)) => all.failure = all.failure.take().or(Some(reason)),
            ("all" | "exists", Ok(Val::Bool(_))) => {}
            ("all" | "exists", Ok(_)) => all.failure = Some(Failure::no_overload()),
            ("existsOne" | "exists_one", result) => match result? {
                Val::Bool(is_match) => all.matches += usize::from(is_match),
                _ => return Err(Failure::no_overload()),
            },
            ("transformList", result) => all.items.push(result?),
            ("transformMap", result) => all.map.insert(key.clone()?, result?, self.budget)?,
            (_, Ok(list)) if list.is_list() => return Err(Failure::no_overload()),
            (_, result) => {
                for entry in result?.pairs(self.budget)? {
                    let (key, value) = entry?;
                    all.map.insert(key, value, self.budget)?;
                }
            }
        }
        Ok(())
    }

    fn finish(&self, name: &str, all: &mut Accumulator<'a>) -> Result<'a> {
        let all = std::mem::take(all);
        match (name, all.decision) {
            (_, Some(decision)) => Ok(Val::Bool(decision)),
            ("all" | "exists", _) => all.failure.map_or(Ok(Val::Bool(name == "all")), Err),
            ("existsOne" | "exists_one", _) => Ok(Val::Bool(all.matches == 1)),
            ("transformList", _) => Val::list(all.items).checked(self.budget),
            _ => all.map.finish(self.budget),
        }
    }

    /// Evaluates a comprehension over the items of a list or the keys of a map.
    pub(super) fn fold(&self, fold: &'a ComprehensionExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        let range = self.value(&fold.iter_range, scope)?;
        match list_append_step(&fold.loop_step, &fold.accu_var) {
            Some((condition, element)) => self.collect(&range, &fold.iter_var, condition, element, scope),
            None => self.reduce(&range, fold, scope),
        }
    }

    fn members<'v>(
        &'v self,
        range: &'v Val<'a>,
    ) -> std::result::Result<impl Iterator<Item = Result<'a>> + 'v, Failure> {
        let pairs = range.pairs(self.budget)?;
        Ok(pairs.map(|pair| pair.map(|(key, value)| if range.is_list() { value } else { key })))
    }

    fn collect(
        &self,
        range: &Val<'a>,
        name: &'a str,
        condition: Option<&'a IdedExpr>,
        element: &'a IdedExpr,
        scope: Enclosing<'_, 'a>,
    ) -> Result<'a> {
        let mut items = Vec::new();
        for value in self.members(range)? {
            let inner = Scope { name, value: Ok(value?), parent: scope };
            if condition.map_or(Ok(true), |condition| self.condition(condition, Some(&inner)))? {
                self.budget.spend(APPEND_COST)?;
                items.push(self.value(element, Some(&inner))?);
            }
        }
        Val::list(items).checked(self.budget)
    }

    fn reduce(&self, range: &Val<'a>, fold: &'a ComprehensionExpr, scope: Enclosing<'_, 'a>) -> Result<'a> {
        let mut state = Scope { name: &fold.accu_var, value: self.value(&fold.accu_init, scope), parent: scope };
        for value in self.members(range)? {
            let inner = Scope { name: &fold.iter_var, value: Ok(value?), parent: Some(&state) };
            if !self.condition(&fold.loop_cond, Some(&state))? {
                break;
            }
            state.value = self.value(&fold.loop_step, Some(&inner));
            if let Err(Failure::TooCostly) = state.value {
                return state.value;
            }
        }
        self.value(&fold.result, Some(&state))
    }
}

/// Recognizes the step of a `map` or `filter` comprehension, and returns its condition and the appended element.
fn list_append_step<'a>(step: &'a IdedExpr, name: &str) -> Option<(Option<&'a IdedExpr>, &'a IdedExpr)> {
    let Expr::Call(call) = &step.expr else { return None };
    match (call.func_name.as_str(), call.args.as_slice()) {
        (operators::ADD, [state, added]) if name_of(state) == Some(name) => match &added.expr {
            Expr::List(list) if list.elements.len() == 1 => Some((None, &list.elements[0])),
            _ => None,
        },
        (operators::CONDITIONAL, [condition, step, state]) if name_of(state) == Some(name) => {
            list_append_step(step, name).map(|(_, element)| (Some(condition), element))
        }
        _ => None,
    }
}
