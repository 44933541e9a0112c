//! Binds the variables of policy expressions to their values.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use super::Input;
use super::expression::Expression;
use crate::budget::Budget;
use crate::eval::Variables;
use crate::failure::Failure;
use crate::value::{Host, Result, Val};

#[derive(Clone)]
pub struct Scope<'a> {
    input: Input<'a>,
    variables: LazyVariables<'a>,
}

impl<'a> Scope<'a> {
    pub fn new(input: Input<'a>, variables: &'a [(String, Expression)], budget: &Rc<Budget>) -> Scope<'a> {
        let composed = LazyVariables {
            variables,
            input: input.clone(),
            budget: Rc::clone(budget),
            cache: Rc::new(RefCell::default()),
        };
        Scope { input, variables: composed }
    }
}

impl<'a> Variables<'a> for Scope<'a> {
    fn get(&self, name: &str) -> Option<Val<'a>> {
        let input = &self.input;
        Some(match name {
            "object" => Val::of(input.object, None),
            "oldObject" => Val::of(input.old_object, None),
            "request" => Val::of(input.request, None),
            "params" => Val::of(input.params, None),
            "namespaceObject" => Val::of(input.namespace, None),
            "authorizer" => Val::Host(Rc::clone(input.authorizer.as_ref()?)),
            "variables" => Val::Host(Rc::new(self.variables.clone())),
            _ => return None,
        })
    }
}

/// The `variables` object. Each variable is evaluated lazily and at most once.
#[derive(Clone)]
struct LazyVariables<'a> {
    variables: &'a [(String, Expression)],
    input: Input<'a>,
    budget: Rc<Budget>,
    /// Cached results, by variable index.
    cache: Rc<RefCell<HashMap<usize, Result<'a>>>>,
}

impl fmt::Debug for LazyVariables<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(self.variables.iter().map(|(name, _)| name)).finish()
    }
}

impl<'a> Host<'a> for LazyVariables<'a> {
    fn type_name(&self) -> &'static str {
        "kubernetes.variables"
    }

    fn field(&self, name: &str) -> Option<Result<'a>> {
        let variables: &'a [(String, Expression)] = self.variables;
        let index = variables.iter().position(|(known, _)| known == name)?;
        if let Some(value) = self.cache.borrow().get(&index) {
            return Some(value.clone());
        }
        // The recursion terminates because a variable can only reference earlier ones.
        let scope = Scope { input: self.input.clone(), variables: self.clone() };
        let value = match variables[index].1.program() {
            Ok(program) => program.eval(&scope, &self.budget).map_err(|failure| match failure {
                Failure::Error(reason) => {
                    Failure::new(format!("composited variable \"{name}\" fails to evaluate: {reason}"))
                }
                failure => failure,
            }),
            Err(reason) => Err(Failure::new(format!("composited variable \"{name}\" fails to compile: {reason}"))),
        };
        self.cache.borrow_mut().insert(index, value.clone());
        Some(value)
    }

    fn call(&self, _: &str, _: &[Val<'a>]) -> Option<Result<'a>> {
        None
    }
}
