//! Admission policies, and the match conditions of policies and webhooks.

mod expression;
mod scope;
mod validation;
mod warnings;

use std::rc::Rc;

use serde_json::Value;

use crate::budget::Budget;
use crate::error::ExpressionError;
use crate::value::{Host, Val};
pub use expression::EvalError;
use expression::{Environment, Expression, list, text};
use scope::Scope;
pub use validation::unreadable;
pub use warnings::type_warnings;

const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
/// The cost budget for all match conditions of one webhook or policy.
const CONDITIONS_BUDGET: u64 = 2_500_000;

/// The variables of an admission request. Absent values are `null`.
#[derive(Clone, Debug)]
pub struct Input<'a> {
    pub object: &'a Value,
    pub old_object: &'a Value,
    /// The `AdmissionRequest`, without the objects.
    pub request: &'a Value,
    pub params: &'a Value,
    pub namespace: &'a Value,
    /// Implements calls such as `authorizer.group('').resource('pods').check('get').allowed()`.
    pub authorizer: Option<Rc<dyn Host<'a> + 'a>>,
}

/// The errors of all match conditions that could not be evaluated. It displays like upstream's `Aggregate`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", aggregate(.0))]
pub struct MatchError(Vec<EvalError>);

impl MatchError {
    pub fn errors(&self) -> &[EvalError] {
        &self.0
    }
}

fn aggregate(errors: &[EvalError]) -> String {
    let messages = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if errors.len() == 1 { messages } else { format!("[{messages}]") }
}

/// Why a mutation expression gave no [`Mutation`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MutationError {
    #[error(transparent)]
    Compile(ExpressionError),
    #[error(transparent)]
    Eval(EvalError),
    /// The type name of a constructed object is not its field path.
    #[error("{0}")]
    TypeName(String),
    #[error("type mismatch: JSONPatchType.expression should evaluate to array")]
    PatchNotList,
    #[error("unsupported return type from ApplyConfiguration expression: {found}")]
    ApplyNotObject { found: String },
}

/// Compiled `matchConditions`. A request matches if all of them are true.
#[derive(Debug, Default)]
pub struct Conditions(Vec<Expression>);

impl Conditions {
    /// `owner` is a webhook or a policy's spec.
    pub fn new(owner: &Value) -> Conditions {
        let environment = Environment::for_conditions(owner);
        let conditions = list(owner, "matchConditions").iter();
        Conditions(conditions.map(|condition| Expression::compile(condition, "expression", &environment)).collect())
    }

    /// Whether the request matches. A false condition takes precedence over evaluation errors. The caller applies
    /// `failurePolicy` to an error.
    pub fn matches<'a>(&'a self, input: &Input<'a>) -> Result<bool, MatchError> {
        let budget = Rc::new(Budget::new(CONDITIONS_BUDGET));
        // Match conditions are evaluated before the namespace is fetched.
        let scope = Scope::new(Input { namespace: &Value::Null, ..input.clone() }, &[], &budget);
        let mut failures = Vec::new();
        for condition in &self.0 {
            match condition.eval(&scope, &budget) {
                Ok(Val::Bool(false)) => return Ok(false),
                Ok(_) => {}
                Err(EvalError::OutOfBudget) => return Err(MatchError(vec![EvalError::OutOfBudget])),
                Err(error) => failures.push(error),
            }
        }
        if failures.is_empty() { Ok(true) } else { Err(MatchError(failures)) }
    }
}

/// A compiled `ValidatingAdmissionPolicy` or `MutatingAdmissionPolicy`.
#[derive(Debug)]
pub struct Policy {
    /// Whether `failurePolicy` is `Ignore`, so that evaluation errors admit the request.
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

/// A failed validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// The index in `spec.validations`.
    pub index: usize,
    pub message: String,
    /// The status reason, such as `Invalid` or `Forbidden`. It is empty for an evaluation error.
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
    /// The audit annotations, as keys and values.
    pub notes: Vec<(String, String)>,
    /// Errors from audit annotations. They deny the request regardless of the binding's `validationActions`.
    pub note_failures: Vec<String>,
}

/// The result of a mutation expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Mutation {
    /// A JSON patch.
    Patch(Value),
    /// An apply configuration.
    Apply(Value),
}

impl Policy {
    pub fn new(policy: &Value) -> Policy {
        let spec = policy.get("spec").unwrap_or(&Value::Null);
        let mut environment = Environment::for_policy(spec);
        let mut variables = Vec::new();
        for entry in list(spec, "variables") {
            let expression = Expression::compile(entry, "expression", &environment);
            environment.add(text(entry, "name"), expression.program().ok());
            variables.push((text(entry, "name"), expression));
        }
        let message_environment = Environment { lacks_authorizer: true, ..environment.clone() };
        let validation = |entry: &Value| Validation {
            expression: Expression::compile(entry, "expression", &environment),
            message: text(entry, "message").trim().to_owned(),
            message_expression: entry
                .get("messageExpression")
                .map(|_| Expression::compile(entry, "messageExpression", &message_environment)),
            reason: Some(text(entry, "reason"))
                .filter(|reason| !reason.is_empty())
                .unwrap_or_else(|| "Invalid".to_owned()),
        };
        let mutation = |entry: &Value| {
            let (is_patch, part, _) = expression::mutation(entry);
            (is_patch, Expression::compile(part, "expression", &environment))
        };
        let audit_annotation =
            |entry: &Value| (text(entry, "key"), Expression::compile(entry, "valueExpression", &environment));
        Policy {
            ignores_failures: spec.get("failurePolicy").and_then(Value::as_str) == Some("Ignore"),
            conditions: Conditions::new(spec),
            validations: list(spec, "validations").iter().map(validation).collect(),
            notes: list(spec, "auditAnnotations").iter().map(audit_annotation).collect(),
            mutations: list(spec, "mutations").iter().map(mutation).collect(),
            variables,
        }
    }

    /// Whether the request satisfies the policy's match conditions.
    pub fn matches<'a>(&'a self, input: &Input<'a>) -> Result<bool, MatchError> {
        self.conditions.matches(input)
    }

    /// Evaluates the match conditions, the validations and the audit annotations.
    pub fn validate<'a>(&'a self, input: &Input<'a>) -> Verdict {
        let mut verdict = Verdict::default();
        let on_error = |reason: String| Verdict {
            denials: (!self.ignores_failures).then(|| Denial::failed(0, reason)).into_iter().collect(),
            ..Verdict::default()
        };
        match self.matches(input) {
            Ok(true) => {}
            Ok(false) => return verdict,
            Err(error) => return on_error(error.to_string()),
        }
        let budget = Rc::new(Budget::default());
        let scope = Scope::new(input.clone(), &self.variables, &budget);
        let mut results = Vec::with_capacity(self.validations.len());
        for validation in &self.validations {
            match validation.expression.eval(&scope, &budget) {
                Err(EvalError::OutOfBudget) => return on_error(EvalError::OutOfBudget.to_string()),
                result => results.push(result),
            }
        }
        for (index, (validation, result)) in self.validations.iter().zip(results).enumerate() {
            match result {
                Ok(Val::Bool(true)) => {}
                Ok(_) => match validation.denial_message(&scope, &budget) {
                    Ok(message) => {
                        verdict.denials.push(Denial { index, message, reason: validation.reason.clone() });
                    }
                    Err(error) if self.ignores_failures => drop(error),
                    Err(error) => {
                        verdict.denials.push(Denial::failed(index, format!("failed messageExpression: {error}")));
                    }
                },
                Err(error) => verdict.denials.extend((!self.ignores_failures).then(|| Denial::failed(index, error))),
            }
        }
        self.audit_annotation(input, &mut verdict);
        verdict
    }

    fn audit_annotation<'a>(&'a self, input: &Input<'a>, verdict: &mut Verdict) {
        let budget = Rc::new(Budget::default());
        let scope = Scope::new(input.clone(), &self.variables, &budget);
        for (key, expression) in &self.notes {
            match expression.eval(&scope, &budget) {
                Ok(Val::Null) => {}
                Ok(Val::Text(text)) => {
                    let text = text.trim();
                    let end = (0..=ANNOTATION_BYTES_MAX.min(text.len())).rev().find(|at| text.is_char_boundary(*at));
                    let text = &text[..end.unwrap_or(0)];
                    verdict.notes.extend((!text.is_empty()).then(|| (key.clone(), text.to_owned())));
                }
                Ok(other) => verdict.note_failures.push(format!(
                    "valueExpression '{}' resulted in unsupported return type: {}. Return type must be either string or null.",
                    expression.text(),
                    other.type_name()
                )),
                Err(_) if self.ignores_failures => {}
                Err(error) => verdict.note_failures.push(error.to_string()),
            }
        }
    }

    /// Evaluates the mutation at index `number`. The caller must apply each mutation before it evaluates the next.
    pub fn evaluate_mutation<'a>(
        &'a self,
        number: usize,
        input: &Input<'a>,
    ) -> Option<Result<Mutation, MutationError>> {
        let (is_patch, expression) = self.mutations.get(number)?;
        let budget = Rc::new(Budget::default());
        let scope = Scope::new(input.clone(), &self.variables, &budget);
        let value = match expression.eval(&scope, &budget) {
            Err(EvalError::Compile(error)) => return Some(Err(MutationError::Compile(error))),
            Err(error) => return Some(Err(MutationError::Eval(error))),
            Ok(value) => value,
        };
        if let Err(cause) = value.charge_conversion(&budget) {
            return Some(Err(MutationError::Eval(EvalError::Failed {
                expression: expression.text().to_owned(),
                cause,
            })));
        }
        if let Some(reason) = value.type_name_mismatch() {
            return Some(Err(MutationError::TypeName(reason)));
        }
        Some(match (*is_patch, value.items().is_some(), value.entries().is_some()) {
            (true, true, _) => Ok(Mutation::Patch(value.to_field_value())),
            (true, ..) => Err(MutationError::PatchNotList),
            (false, _, true) => Ok(Mutation::Apply(value.to_field_value())),
            (false, ..) => Err(MutationError::ApplyNotObject { found: value.type_name().to_string() }),
        })
    }
}

impl Validation {
    /// The denial message: the result of `messageExpression` if it is valid, else `message`, else a default.
    fn denial_message<'a>(&'a self, scope: &Scope<'a>, budget: &Budget) -> Result<String, EvalError> {
        let evaluated = match self.message_expression.as_ref().map(|expression| expression.eval(scope, budget)) {
            Some(Err(EvalError::OutOfBudget)) => return Err(EvalError::OutOfBudget),
            evaluated => evaluated.and_then(Result::ok),
        };
        let evaluated = evaluated.as_ref().and_then(Val::as_text).map(str::trim);
        let evaluated =
            evaluated.filter(|text| !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n'));
        Ok(match evaluated {
            Some(text) => text.to_owned(),
            None if self.message.is_empty() => format!("failed expression: {}", self.expression.text().trim()),
            None => self.message.clone(),
        })
    }
}

#[cfg(test)]
mod tests;
