use serde_json::json;

use super::*;

fn policy() -> Policy {
    Policy::new(&json!({"spec": {
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConditions": [{"name": "not-system", "expression": "request.userInfo.username != 'system'"}],
        "variables": [
            {"name": "most", "expression": "params == null ? 5 : params.most"},
            {"name": "count", "expression": "object.spec.replicas"},
        ],
        "validations": [
            {"expression": "variables.count <= variables.most", "messageExpression": "'at most ' + string(variables.most)", "reason": "Forbidden"},
            {"expression": "object.metadata.name.startsWith('a')"},
        ],
        "auditAnnotations": [{"key": "count", "valueExpression": "string(variables.count)"}],
    }}))
}

fn validate(policy: &Policy, object: &Value, user: &str) -> Verdict {
    let request = json!({"userInfo": {"username": user}});
    let none = Value::Null;
    policy.validate(&Input {
        object,
        old_object: &none,
        request: &request,
        params: &none,
        namespace: &none,
        authorizer: None,
    })
}

#[test]
fn denials_carry_the_policys_message_and_reason() {
    let object = json!({"metadata": {"name": "b"}, "spec": {"replicas": 7}});
    let verdict = validate(&policy(), &object, "ann");
    let denial =
        |index, message: &str, reason: &str| Denial { index, message: message.to_owned(), reason: reason.to_owned() };
    assert_eq!(
        verdict.denials,
        [
            denial(0, "at most 5", "Forbidden"),
            denial(1, "failed expression: object.metadata.name.startsWith('a')", "Invalid"),
        ]
    );
    assert_eq!(verdict.notes, [("count".to_owned(), "7".to_owned())]);
    assert_eq!(validate(&policy(), &object, "system"), Verdict::default());
}

#[test]
fn evaluation_errors_deny_unless_the_failure_policy_is_ignore() {
    let object = json!({"metadata": {"name": "a"}, "spec": {}});
    let verdict = validate(&policy(), &object, "ann");
    assert_eq!(
        verdict.denials[0].message,
        "expression 'variables.count <= variables.most' resulted in error: composited variable \"count\" fails to evaluate: no such key: replicas"
    );
    let mut open = policy();
    open.ignores_failures = true;
    assert!(validate(&open, &object, "ann").denials.is_empty());
}

#[test]
fn mutations_yield_patches_and_apply_configurations() {
    let policy = Policy::new(&json!({"spec": {"mutations": [
        {"patchType": "JSONPatch", "jsonPatch": {"expression": "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b'), value: 'x'}]"}},
        {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{spec: Object.spec{replicas: object.spec.replicas + 1}}"}},
    ]}}));
    let object = json!({"spec": {"replicas": 1}});
    let none = Value::Null;
    let input =
        Input { object: &object, old_object: &none, request: &none, params: &none, namespace: &none, authorizer: None };
    assert_eq!(
        policy.evaluate_mutation(0, &input),
        Some(Ok(Mutation::Patch(json!([{"op": "add", "path": "/metadata/labels/a~1b", "value": "x"}]))))
    );
    assert_eq!(policy.evaluate_mutation(1, &input), Some(Ok(Mutation::Apply(json!({"spec": {"replicas": 2}})))));
    assert_eq!(policy.evaluate_mutation(2, &input), None);
}

#[test]
fn compile_errors_are_reported_with_their_field_path() {
    let policy = json!({"spec": {
        "matchConditions": [{"name": "a", "expression": "params.x == 1"}, {"name": "b", "expression": "'yes'"}],
        "variables": [{"name": "one", "expression": "1"}, {"name": "two", "expression": "variables.three"}],
        "validations": [
            {"expression": "variables.two == 2", "messageExpression": "authorizer.path('/').check('get').reason()"},
            {"expression": "request.user == 'ann'"},
        ],
    }});
    let errors: Vec<String> = unreadable(&policy, None).iter().map(ToString::to_string).collect();
    assert_eq!(
        errors,
        [
            "spec.matchConditions[0].expression: Invalid value: \"params.x == 1\": compilation failed: ERROR: <input>:1:1: \
             undeclared reference to 'params' (in container '')\n | params.x == 1\n | ^",
            "spec.matchConditions[1].expression: Invalid value: \"'yes'\": must evaluate to bool but got string",
            "spec.variables[1].expression: Invalid value: \"variables.three\": compilation failed: ERROR: <input>:1:10: \
             undefined field 'three'\n | variables.three\n | .........^",
            "spec.validations[0].messageExpression: Invalid value: \"authorizer.path('/').check('get').reason()\": \
             compilation failed: ERROR: <input>:1:1: undeclared reference to 'authorizer' (in container '')\n | \
             authorizer.path('/').check('get').reason()\n | ^",
            "spec.validations[1].expression: Invalid value: \"request.user == 'ann'\": compilation failed: ERROR: \
             <input>:1:8: undefined field 'user'\n | request.user == 'ann'\n | .......^",
        ]
    );
    assert!(unreadable(&policy, Some(&policy)).iter().all(|error| !error.field.contains("matchConditions")));
}

#[test]
fn constructor_type_names_must_match_their_field_path() {
    let type_name_mismatch = |expression: &str| {
        let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
        let policy = Policy::new(&json!({"spec": {"mutations": [mutation]}}));
        let none = Value::Null;
        let input = Input {
            object: &none,
            old_object: &none,
            request: &none,
            params: &none,
            namespace: &none,
            authorizer: None,
        };
        policy.evaluate_mutation(0, &input).unwrap().err().map(|error| error.to_string())
    };
    assert_eq!(type_name_mismatch("Object{spec: Object.spec{parts: [Object.spec.parts{name: 'a'}]}}"), None);
    assert_eq!(
        type_name_mismatch("Object{spec: Object.status{}}").unwrap(),
        "type mismatch: unexpected type name \"Object.status\", expected \"Object.spec\", which matches field name path \
         from root Object type"
    );
    assert_eq!(type_name_mismatch("{'a': 1}"), Some("must evaluate to Object but got map(string, int)".to_owned()));
}
