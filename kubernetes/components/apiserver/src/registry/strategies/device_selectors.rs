//! Validates the CEL expressions of DRA device selectors.

use std::collections::HashSet;

use schema::{Cause, Object, ObjectExt, ResourceInfo};
use serde_json::Value;

/// The limit on the total size of an object's new expressions, which bounds the time to compile them and their errors.
const BYTES_MAX: usize = 256 << 10;
const ERRORS_MAX: usize = 32;

/// The paths of a resource's expressions. `*` stands for all items of a list.
fn expression_paths(plural: &str) -> &'static [&'static str] {
    match plural {
        "deviceclasses" => &["spec.selectors.*.cel.expression"],
        "resourceclaims" => &[
            "spec.devices.requests.*.exactly.selectors.*.cel.expression",
            "spec.devices.requests.*.firstAvailable.*.selectors.*.cel.expression",
        ],
        "resourceclaimtemplates" => &[
            "spec.spec.devices.requests.*.exactly.selectors.*.cel.expression",
            "spec.spec.devices.requests.*.firstAvailable.*.selectors.*.cel.expression",
        ],
        _ => &[],
    }
}

/// Returns the errors of expressions that do not compile. Expressions in the old object are exempt.
pub fn compile_errors(resource: &ResourceInfo, new: &Object, old: Option<&Object>) -> Vec<Cause> {
    let mut errors = Vec::new();
    let mut bytes = 0;
    for steps in expression_paths(resource.plural) {
        let mut before = HashSet::new();
        if let Some(old) = old {
            find(old, steps, String::new(), &mut |_, text| {
                before.insert(text.to_owned());
            });
        }
        find(new, steps, String::new(), &mut |path, text| {
            if before.contains(text) || bytes > BYTES_MAX || errors.len() >= ERRORS_MAX {
                return;
            }
            bytes += text.len();
            errors.extend(cel_rules::validate_device_selector(text, path.clone()).or_else(|| {
                let message = format!("Too long: all selectors together may not be more than {BYTES_MAX} bytes");
                (bytes > BYTES_MAX).then_some(Cause { reason: "FieldValueTooLong", field: path, message })
            }));
        });
    }
    errors
}

/// Calls `found` with the field path and value of each string that `steps` matches.
fn find(value: &Value, steps: &str, path: String, found: &mut dyn FnMut(String, &str)) {
    let (step, rest) = steps.split_once('.').unwrap_or((steps, ""));
    match step {
        "" => found(path, value.as_str().unwrap_or_default()),
        "*" => {
            for (at, item) in value.items("").iter().enumerate() {
                find(item, rest, format!("{path}[{at}]"), found);
            }
        }
        _ if value[step].is_null() && !rest.is_empty() => {}
        _ => {
            let dot = if path.is_empty() { "" } else { "." };
            find(&value[step], rest, format!("{path}{dot}{step}"), found);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_expressions_must_compile() {
        let resource = schema::resource("resource.k8s.io", "v1", "deviceclasses").unwrap();
        let class = |expression: &str| json!({"spec": {"selectors": [{"cel": {"expression": "device.driver == 'a'"}}, {"cel": {"expression": expression}}]}});
        assert_eq!(compile_errors(resource, &class("has(device.attributes)"), None), []);
        let bad = class("a/b");
        let texts: Vec<String> = compile_errors(resource, &bad, None).iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            ["spec.selectors[1].cel.expression: Invalid value: \"a/b\": compilation failed: \
              ERROR: <input>:1:1: undeclared reference to 'a' (in container '')\n | a/b\n | ^\n\
              ERROR: <input>:1:3: undeclared reference to 'b' (in container '')\n | a/b\n | ..^"]
        );
        assert_eq!(compile_errors(resource, &bad, Some(&bad)), []);
    }

    #[test]
    fn the_size_of_all_expressions_and_the_number_of_errors_are_limited() {
        let resource = schema::resource("resource.k8s.io", "v1", "deviceclasses").unwrap();
        let errors = |text: &str| {
            let selectors = vec![json!({"cel": {"expression": text}}); 100];
            compile_errors(resource, &json!({"spec": {"selectors": selectors}}), None)
        };
        assert_eq!(errors("a").len(), ERRORS_MAX);
        let errors = errors(&format!("device.driver == '{}'", "a".repeat(10_000)));
        assert!(matches!(&errors[..], [error] if error.message.contains("all selectors together")), "{errors:?}");
    }
}
