//! The Common Expression Language (CEL) as Kubernetes uses it in CustomResourceDefinitions and admission policies, with
//! upstream's function libraries, cost limits and error messages.
//!
//! ```text
//! Program::new("self.replicas <= self.max", &["self"])      compiles an expression
//! program.eval(&variables, &budget)                          evaluates it
//! CustomRules::new(rules)?.judge(rules, new, old)            validates a custom resource
//! Policy::new(&policy).judge(&input)                         evaluates a validating admission policy
//! ```
//!
//! Invariant: evaluation has no side effects, and its cost budget guarantees that it terminates.

mod check;
mod custom;
mod definition;
mod device;
mod error;
mod estimate;
mod eval;
mod functions;
mod openapi;
mod policy;
mod program;
mod result;
mod signatures;
mod types;
mod value;

pub use custom::{CustomRules, Judgement};
pub use definition::rule_faults;
pub use device::selector_fault;
pub use eval::{Budget, Failure, Host, Variables};
pub use policy::{Conditions, Denial, Input, Mutation, Policy, Verdict, type_warnings, unreadable};
pub use program::Program;
pub use types::Type;
pub use value::Val;
