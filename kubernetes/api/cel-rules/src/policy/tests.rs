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

/// The result of a mutation on an empty object.
fn mutate(patch_type: &str, expression: &str) -> Result<Mutation, String> {
    let expression = json!({"expression": expression});
    let mutation = json!({"patchType": patch_type, "jsonPatch": expression, "applyConfiguration": expression});
    let policy = json!({"spec": {"mutations": [mutation]}});
    if let Some(cause) = unreadable(&policy, None).pop() {
        return Err(cause.message);
    }
    let object = &json!({});
    let policy = Policy::new(&policy);
    let input =
        Input { object, old_object: object, request: object, params: object, namespace: object, authorizer: None };
    policy.evaluate_mutation(0, &input).unwrap().map_err(|error| error.to_string())
}

#[test]
fn a_json_patch_may_be_computed_in_any_way() {
    for form in [
        "[PATCH]",
        "has(object.a) ? [] : [PATCH]",
        "[] + [PATCH]",
        "[1].map(x, PATCH)",
        "[1].transformList(i, x, PATCH)",
        "[[PATCH], []].flatten()",
        "[?optional.of(PATCH)]",
        "optional.of([PATCH]).orValue([])",
    ] {
        let expression = form.replace("PATCH", "JSONPatch{op: 'add', path: '/a', value: Object.a{b: b'ab', c: 3.0}}");
        let expected = json!([{"op": "add", "path": "/a", "value": {"b": "YWI=", "c": 3}}]);
        assert_eq!(mutate("JSONPatch", &expression), Ok(Mutation::Patch(expected)), "{form}");
    }
}

#[test]
fn the_type_names_in_a_mutations_value_must_match_their_field_path() {
    let apply = |expression: &str| mutate("ApplyConfiguration", expression);
    let mismatch = "type mismatch: unexpected type name \"Object.status\", expected \"Object.spec\", which matches \
                    field name path from root Object type";
    assert!(apply("Object{spec: Object.spec{parts: [Object.spec.parts{name: 'a'}]}}").is_ok());
    assert!(apply("Object{spec: has(object.a) ? dyn(Object.status{}) : Object.spec{}}").is_ok());
    assert_eq!(apply("Object{spec: Object.status{}}").unwrap_err(), mismatch);
    assert_eq!(apply("Object{spec: [1].map(x, Object.status{})}").unwrap_err(), mismatch);
    let patch = "[JSONPatch{op: 'add', path: '', value: Object{spec: Object.status{}}}]";
    assert_eq!(mutate("JSONPatch", patch).unwrap_err(), mismatch);
    assert!(apply("{'a': 1}").unwrap_err().ends_with("must evaluate to Object but got map(string, int)"));
}

#[test]
fn a_stored_policy_works_although_a_new_one_would_be_refused() {
    let policy = json!({"spec": {"validations": [{"expression": "jsonpatch.escapeKey('/') == '~1'"}]}});
    assert_eq!(unreadable(&policy, None).len(), 1);
    assert!(unreadable(&policy, Some(&policy)).is_empty());
    assert_eq!(validate(&Policy::new(&policy), &json!({}), "ann"), Verdict::default());
}

#[test]
fn a_stored_policy_can_use_a_variable_whose_name_is_reserved() {
    let policy = Policy::new(&json!({"spec": {
        "variables": [{"name": "namespace", "expression": "object.?namespace"}],
        "validations": [{"expression": "variables.namespace.orValue('') == 'a'"}],
    }}));
    assert_eq!(validate(&policy, &json!({"namespace": "a"}), "ann"), Verdict::default());
    assert_eq!(validate(&policy, &json!({}), "ann").denials.len(), 1);
}
