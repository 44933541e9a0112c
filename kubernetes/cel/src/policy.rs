//! Admission policies, and the conditions under which webhooks are asked.

mod expression;
mod faults;
mod scope;
mod warnings;

use std::rc::Rc;

use serde_json::Value;

use crate::eval::{Budget, Host};
use crate::value::Val;
use expression::{Expression, Fault, Names, list, text};
pub use faults::unreadable;
use scope::Scope;
pub use warnings::type_warnings;

const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const NOTE_BYTES_MAX: usize = 10 * 1024;
/// What all conditions of one webhook or policy may cost.
const CONDITIONS_BUDGET: u64 = 2_500_000;

/// What a request is about. What there is not is `null`.
#[derive(Clone, Debug)]
pub struct Input<'a> {
    pub object: &'a Value,
    pub old_object: &'a Value,
    /// The `AdmissionRequest`, without the objects.
    pub request: &'a Value,
    pub params: &'a Value,
    pub namespace: &'a Value,
    /// Answers `authorizer.group('').resource('pods').check('get').allowed()`.
    pub authorizer: Option<Rc<dyn Host<'a> + 'a>>,
}

/// `matchConditions`: all of them must hold.
#[derive(Debug, Default)]
pub struct Conditions(Vec<Expression>);

impl Conditions {
    /// `owner` is a webhook or a policy's spec.
    pub fn new(owner: &Value) -> Conditions {
        let names = Names::of_conditions(owner);
        let conditions = list(owner, "matchConditions").iter();
        Conditions(conditions.map(|condition| Expression::read(condition, "expression", &names, &["bool"])).collect())
    }

    /// One that does not hold is enough for a no; else one that fails is told, and `failurePolicy` says what it means.
    pub fn hold<'a>(&'a self, input: &Input<'a>) -> Result<bool, String> {
        let budget = Rc::new(Budget::new(CONDITIONS_BUDGET));
        // Conditions are judged before the namespace is looked up.
        let scope = Scope::new(Input { namespace: &Value::Null, ..input.clone() }, &[], &budget);
        let mut failures = Vec::new();
        for condition in &self.0 {
            match condition.eval(&scope, &budget) {
                Ok(Val::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(Fault::OutOfBudget) => return Err(Fault::OutOfBudget.to_string()),
                Err(fault) => failures.push(fault.to_string()),
            }
        }
        match failures.as_slice() {
            [] => Ok(true),
            [failure] => Err(failure.clone()),
            _ => Err(format!("[{}]", failures.join(", "))),
        }
    }
}

/// A `ValidatingAdmissionPolicy` or `MutatingAdmissionPolicy`, read once.
#[derive(Debug)]
pub struct Policy {
    /// `failurePolicy: Ignore`: what cannot be evaluated is let through.
    pub ignores_failures: bool,
    conditions: Conditions,
    variables: Vec<(String, Expression)>,
    validations: Vec<Validation>,
    notes: Vec<(String, Expression)>,
    mutations: Vec<(bool, Expression)>,
}

#[derive(Debug)]
struct Validation {
    expression: Expression,
    message: String,
    message_expression: Option<Expression>,
    reason: String,
}

/// Why a request is not to be let through.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// Which of the policy's validations it is.
    pub index: usize,
    pub message: String,
    /// `Invalid`, `Forbidden`, …; `""` if the expression itself failed.
    pub reason: String,
}

impl Denial {
    fn failed(index: usize, message: impl ToString) -> Denial {
        Denial { index, message: message.to_string(), reason: String::new() }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub denials: Vec<Denial>,
    /// For the audit log, by key.
    pub notes: Vec<(String, String)>,
    /// Notes that cannot be made: they refuse the request, whatever the binding's actions are.
    pub note_failures: Vec<String>,
}

/// What a policy wants to be changed.
#[derive(Clone, Debug, PartialEq)]
pub enum Mutation {
    /// A JSON patch.
    Patch(Value),
    /// An object to be applied by the server.
    Apply(Value),
}

impl Policy {
    pub fn new(policy: &Value) -> Policy {
        let spec = policy.get("spec").unwrap_or(&Value::Null);
        let mut names = Names::of_policy(spec);
        let mut variables = Vec::new();
        for row in list(spec, "variables") {
            let expression = Expression::read(row, "expression", &names, &[]);
            names.add(text(row, "name"), expression.program().ok());
            variables.push((text(row, "name"), expression));
        }
        let asked = Names { lacks_authorizer: true, ..names.clone() };
        let validation = |row: &Value| Validation {
            expression: Expression::read(row, "expression", &names, &["bool"]),
            message: text(row, "message").trim().to_owned(),
            message_expression: row
                .get("messageExpression")
                .map(|_| Expression::read(row, "messageExpression", &asked, &["string"])),
            reason: Some(text(row, "reason"))
                .filter(|reason| !reason.is_empty())
                .unwrap_or_else(|| "Invalid".to_owned()),
        };
        let mutation = |row: &Value| {
            let (is_patch, part, types) = expression::mutation(row);
            (is_patch, Expression::read(part, "expression", &names, types))
        };
        let note = |row: &Value| {
            (text(row, "key"), Expression::read(row, "valueExpression", &names, &["string", "null_type"]))
        };
        Policy {
            ignores_failures: spec.get("failurePolicy").and_then(Value::as_str) == Some("Ignore"),
            conditions: Conditions::new(spec),
            validations: list(spec, "validations").iter().map(validation).collect(),
            notes: list(spec, "auditAnnotations").iter().map(note).collect(),
            mutations: list(spec, "mutations").iter().map(mutation).collect(),
            variables,
        }
    }

    /// Whether the policy is about this request at all.
    pub fn wants<'a>(&'a self, input: &Input<'a>) -> Result<bool, String> {
        self.conditions.hold(input)
    }

    pub fn judge<'a>(&'a self, input: &Input<'a>) -> Verdict {
        let mut verdict = Verdict::default();
        let alone = |why: String| Verdict {
            denials: (!self.ignores_failures).then(|| Denial::failed(0, why)).into_iter().collect(),
            ..Verdict::default()
        };
        match self.wants(input) {
            Ok(true) => {}
            Ok(false) => return verdict,
            Err(why) => return alone(why),
        }
        let budget = Rc::new(Budget::default());
        let scope = Scope::new(input.clone(), &self.variables, &budget);
        let mut results = Vec::with_capacity(self.validations.len());
        for validation in &self.validations {
            match validation.expression.eval(&scope, &budget) {
                Err(Fault::OutOfBudget) => return alone(Fault::OutOfBudget.to_string()),
                result => results.push(result),
            }
        }
        for (index, (validation, result)) in self.validations.iter().zip(results).enumerate() {
            match result {
                Ok(Val::Bool(true)) => {}
                Ok(_) => match validation.words(&scope, &budget) {
                    Ok(message) => {
                        verdict.denials.push(Denial { index, message, reason: validation.reason.clone() });
                    }
                    Err(fault) if self.ignores_failures => drop(fault),
                    Err(fault) => {
                        verdict.denials.push(Denial::failed(index, format!("failed messageExpression: {fault}")));
                    }
                },
                Err(fault) => verdict.denials.extend((!self.ignores_failures).then(|| Denial::failed(index, fault))),
            }
        }
        self.note(input, &mut verdict);
        verdict
    }

    fn note<'a>(&'a self, input: &Input<'a>, verdict: &mut Verdict) {
        let budget = Rc::new(Budget::default());
        let scope = Scope::new(input.clone(), &self.variables, &budget);
        for (key, expression) in &self.notes {
            match expression.eval(&scope, &budget) {
                Ok(Val::Null) => {}
                Ok(Val::Text(text)) => {
                    let text = text.trim();
                    let end = (0..=NOTE_BYTES_MAX.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
                    let text = &text[..end.unwrap_or(0)];
                    verdict.notes.extend((!text.is_empty()).then(|| (key.clone(), text.to_owned())));
                }
                Ok(other) => verdict.note_failures.push(format!(
                    "valueExpression '{}' resulted in unsupported return type: {}. Return type must be either string or null.",
                    expression.text(),
                    other.type_name()
                )),
                Err(_) if self.ignores_failures => {}
                Err(fault) => verdict.note_failures.push(fault.to_string()),
            }
        }
    }

    /// The changes in their order; each is to be made before the next one is asked for, by its number.
    pub fn mutation<'a>(&'a self, number: usize, input: &Input<'a>) -> Option<Result<Mutation, String>> {
        let (is_patch, expression) = self.mutations.get(number)?;
        let budget = Rc::new(Budget::default());
        let scope = Scope::new(input.clone(), &self.variables, &budget);
        let value = match expression.eval(&scope, &budget) {
            Err(Fault::Unreadable(why)) => return Some(Err(why)),
            Err(fault) => return Some(Err(fault.to_string())),
            Ok(value) => value,
        };
        if let Some(why) = expression.misnamed() {
            return Some(Err(why));
        }
        Some(match (*is_patch, value.items().is_some(), value.entries().is_some()) {
            (true, true, _) => Ok(Mutation::Patch(value.to_json())),
            (true, ..) => Err("type mismatch: JSONPatchType.expression should evaluate to array".to_owned()),
            (false, _, true) => Ok(Mutation::Apply(value.to_json())),
            (false, ..) => {
                Err(format!("unsupported return type from ApplyConfiguration expression: {}", value.type_name()))
            }
        })
    }
}

impl Validation {
    /// What a user is told: an expression's own words, if they are fit to be shown.
    fn words<'a>(&'a self, scope: &Scope<'a>, budget: &Budget) -> Result<String, Fault> {
        let made = match self.message_expression.as_ref().map(|expression| expression.eval(scope, budget)) {
            Some(Err(Fault::OutOfBudget)) => return Err(Fault::OutOfBudget),
            made => made.and_then(Result::ok),
        };
        let made = made.as_ref().and_then(Val::as_text).map(str::trim);
        let made = made.filter(|text| !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n'));
        Ok(match made {
            Some(text) => text.to_owned(),
            None if self.message.is_empty() => format!("failed expression: {}", self.expression.text().trim()),
            None => self.message.clone(),
        })
    }
}

#[cfg(test)]
mod tests;
