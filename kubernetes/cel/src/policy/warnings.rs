//! Type checking of a validating policy against the kinds that it matches.

use serde_json::Value;

use super::expression::{Names, list, text};
use crate::types::Type;

/// The field and the warning for each validation expression that does not compile for one of the `objects`.
///
/// `objects`: the matched kinds, each with its name for messages. `params`: the type of the parameter kind, if known.
pub fn type_warnings(spec: &Value, objects: &[(String, Type)], params: Option<&Type>) -> Vec<(String, String)> {
    let scope = |object: &Type| {
        let mut names = Names { object: Some(object.clone()), params: params.cloned(), ..Names::of_policy(spec) };
        for variable in list(spec, "variables") {
            let value = names.read(&text(variable, "expression"), &[]);
            names.add(text(variable, "name"), value.as_ref().ok());
        }
        names
    };
    let scopes: Vec<_> = objects.iter().map(|(kind, object)| (kind, scope(object))).collect();
    let mut warnings = Vec::new();
    for (at, validation) in list(spec, "validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(validation, field);
            if source.is_empty() {
                continue;
            }
            let faults = scopes.iter().filter_map(|(kind, names)| {
                let why = names.read(&source, &[]).err()?;
                Some(format!("{kind}: {}\n", why.trim_start_matches("compilation failed: ")))
            });
            let faults: Vec<String> = faults.collect();
            if !faults.is_empty() {
                warnings.push((format!("spec.validations[{at}].{field}"), faults.join("\n")));
            }
        }
    }
    warnings
}
