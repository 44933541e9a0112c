//! Type checking of a validating policy against the kinds that it matches.

use serde_json::Value;

use super::expression::{Environment, list, text};
use crate::error::ExpressionError;
use crate::types::Type;

/// The field and the warning for each validation expression that does not compile for one of the `objects`.
///
/// `objects`: the matched kinds, each with its name for messages. `params`: the type of the parameter kind, if known.
pub fn type_warnings(spec: &Value, objects: &[(String, Type)], params: Option<&Type>) -> Vec<(String, String)> {
    let scope = |object: &Type| {
        let mut environment =
            Environment { object: Some(object.clone()), params: params.cloned(), ..Environment::for_policy(spec) };
        for variable in list(spec, "variables") {
            let value = environment.compile(&text(variable, "expression"), &[]);
            environment.add(text(variable, "name"), value.as_ref().ok());
        }
        environment
    };
    let scopes: Vec<_> = objects.iter().map(|(kind, object)| (kind, scope(object))).collect();
    let mut warnings = Vec::new();
    for (at, validation) in list(spec, "validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(validation, field);
            if source.is_empty() {
                continue;
            }
            let errors = scopes.iter().filter_map(|(kind, environment)| {
                // Any result type is allowed here, so only compilation can fail.
                let Err(ExpressionError::Compile(error)) = environment.compile(&source, &[]) else { return None };
                Some(format!("{kind}: {error}\n"))
            });
            let errors: Vec<String> = errors.collect();
            if !errors.is_empty() {
                warnings.push((format!("spec.validations[{at}].{field}"), errors.join("\n")));
            }
        }
    }
    warnings
}
