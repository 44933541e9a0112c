//! The Common Expression Language (CEL) as Kubernetes uses it in CustomResourceDefinitions and admission policies, with
//! upstream's function libraries, cost limits and error messages.
//!
//! ```text
//! Program::compile_untyped("self.a <= self.b", &["self"])    compiles an expression
//! program.eval(&variables, &budget)                          evaluates it
//! CustomRules::new(rules)?.validate(rules, new, old)         validates a custom resource
//! Policy::new(&policy).validate(&input)                      evaluates a validating admission policy
//! ```
//!
//! Invariants: evaluation has no side effects, and its [`Budget`] bounds its time and memory. No expression overflows a
//! 2 MiB stack.

mod budget;
mod check;
mod custom;
mod definition;
mod device;
mod error;
mod estimate;
mod eval;
mod failure;
mod functions;
mod openapi;
mod policy;
mod program;
mod result;
mod signatures;
mod structural;
mod types;
mod value;

pub use budget::Budget;
pub use custom::{CustomRules, ValidationResult};
pub use definition::validate_rules;
pub use device::validate_device_selector;
pub use error::{CompileError, ExpressionError};
pub use eval::Variables;
pub use failure::Failure;
pub use policy::{
    Conditions, Denial, EvalError, Input, MatchError, Mutation, MutationError, Policy, Verdict, type_warnings,
    unreadable,
};
pub use program::Program;
pub use types::Type;
pub use value::{Host, Val};
