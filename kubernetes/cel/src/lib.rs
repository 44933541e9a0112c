//! Rules in the Common Expression Language, as Kubernetes has them in definitions of custom resources and in admission
//! policies: its functions, its limits of cost, its messages.
//!
//! ```text
//! Program::new("self.replicas <= self.max", &["self"])      a rule, read once
//! program.eval(&variables, &budget)                          a value, or why there is none
//! CustomRules::new(rules)?.judge(rules, new, old)            all rules of a custom resource
//! Policy::new(&policy).judge(&input)                         why an admission policy denies a request
//! ```
//!
//! Invariant: an expression reads values and changes nothing, and ends by its budget.

mod check;
mod custom;
mod definition;
mod device;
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
