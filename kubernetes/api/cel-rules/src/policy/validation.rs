//! API validation of the expressions in admission policies and webhook configurations.

use schema::Cause;
use schema::go_format::quote;
use serde_json::Value;

use super::expression::{Environment, list, mutation, text};
use crate::error::{CompileError, ERRORS_MAX, ExpressionError};

struct Validator {
    errors: Vec<Cause>,
}

impl Validator {
    /// Records a compile error. Missing expressions are reported by the API server's field validation.
    fn compile(
        &mut self,
        owner: &Value,
        field: &str,
        path: &str,
        environment: &Environment,
        types: &[&str],
        is_trimmed: bool,
    ) {
        let text = text(owner, field);
        let text = if is_trimmed { text.trim() } else { text.as_str() };
        if text.trim().is_empty() || self.errors.len() >= ERRORS_MAX {
            return;
        }
        let Err(error) = environment.compile(text, types) else { return };
        let field = format!("{path}.{field}");
        self.errors.push(match error {
            ExpressionError::Compile(error @ CompileError::Constant(_)) => {
                Cause { reason: "InternalError", field, message: format!("Internal error: {error}") }
            }
            _ => Cause {
                reason: "FieldValueInvalid",
                field,
                message: format!("Invalid value: {}: {error}", quote(text)),
            },
        });
    }

    fn conditions(&mut self, owner: &Value, path: &str) {
        let environment = Environment::for_conditions(owner);
        for (at, condition) in list(owner, "matchConditions").iter().enumerate() {
            let path = format!("{path}.matchConditions[{at}]");
            self.compile(condition, "expression", &path, &environment, &["bool"], true);
        }
    }
}

/// The compile errors in an admission policy or webhook configuration. An unchanged spec and unchanged match
/// conditions are not checked again.
pub fn unreadable(object: &Value, old: Option<&Value>) -> Vec<Cause> {
    let mut validator = Validator { errors: Vec::new() };
    let hooks = list(object, "webhooks");
    let conditions =
        |hooks: &[Value]| -> Vec<Value> { hooks.iter().map(|hook| hook["matchConditions"].clone()).collect() };
    if old.is_none_or(|old| conditions(list(old, "webhooks")) != conditions(hooks)) {
        for (at, hook) in hooks.iter().enumerate() {
            validator.conditions(hook, &format!("webhooks[{at}]"));
        }
    }
    let spec = object.get("spec").filter(|spec| old.is_none_or(|old| old["spec"] != **spec));
    let Some(spec) = spec else { return validator.errors };
    let is_unchanged = |field: &str| old.is_some_and(|old| old["spec"].get(field) == spec.get(field));
    if !is_unchanged("paramKind") || !is_unchanged("matchConditions") {
        validator.conditions(spec, "spec");
    }
    let mut environment = Environment::for_policy(spec);
    for (at, variable) in list(spec, "variables").iter().enumerate() {
        validator.compile(variable, "expression", &format!("spec.variables[{at}]"), &environment, &[], false);
        if !text(variable, "expression").trim().is_empty() {
            let value = environment.compile(&text(variable, "expression"), &[]);
            environment.add(text(variable, "name"), value.as_ref().ok());
        }
    }
    let message_environment = Environment { lacks_authorizer: true, ..environment.clone() };
    for (at, validation) in list(spec, "validations").iter().enumerate() {
        let path = format!("spec.validations[{at}]");
        validator.compile(validation, "expression", &path, &environment, &["bool"], false);
        validator.compile(validation, "messageExpression", &path, &message_environment, &["string"], false);
    }
    for (at, audit_annotation) in list(spec, "auditAnnotations").iter().enumerate() {
        let path = format!("spec.auditAnnotations[{at}]");
        validator.compile(audit_annotation, "valueExpression", &path, &environment, &["string", "null_type"], true);
    }
    environment.has_patch_types = true;
    for (at, entry) in list(spec, "mutations").iter().enumerate() {
        let (is_patch, part, types) = mutation(entry);
        let field = if is_patch { "jsonPatch" } else { "applyConfiguration" };
        validator.compile(part, "expression", &format!("spec.mutations[{at}].{field}"), &environment, types, true);
    }
    validator.errors
}
