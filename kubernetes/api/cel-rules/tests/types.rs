//! The type checker reports the same errors as upstream.

use cel_rules::unreadable;
use serde_json::json;

/// Each expression with its errors, without the source excerpts. A valid expression has an empty string.
const ROWS: &[(&str, &str)] = &[
    (
        "quantity(\"1\") == 1",
        "compilation failed: ERROR: <input>:1:15: found no matching overload for '_==_' applied to '(kubernetes.Quantity, int)'",
    ),
    ("isURL(1)", "compilation failed: ERROR: <input>:1:6: found no matching overload for 'isURL' applied to '(int)'"),
    ("object.x.matches(\"[\")", "compilation failed: ERROR: <input>:1:18: invalid matches argument"),
    ("\"x\".matches(\"[\")", "compilation failed: ERROR: <input>:1:13: invalid matches argument"),
    (
        "[1].map(x)",
        "compilation failed: ERROR: <input>:1:8: undeclared reference to 'map' (in container '') // ERROR: <input>:1:9: undeclared reference to 'x' (in container '')",
    ),
    ("duration(\"x\") == duration(\"1s\")", "compilation failed: ERROR: <input>:1:10: invalid duration argument"),
    ("ip(\"x\").family()==4", ""),
    (
        "object.metadata.name.foo()",
        "compilation failed: ERROR: <input>:1:25: undeclared reference to 'foo' (in container '')",
    ),
    ("!object.x && 1", "compilation failed: ERROR: <input>:1:14: expected type 'bool' but found 'int'"),
    (
        "{\"a\":1}[\"a\"] == \"x\"",
        "compilation failed: ERROR: <input>:1:14: found no matching overload for '_==_' applied to '(int, string)'",
    ),
    ("request.kind.foo == \"a\"", "compilation failed: ERROR: <input>:1:13: undefined field 'foo'"),
    ("namespaceObject.spec.x == 1", "compilation failed: ERROR: <input>:1:21: undefined field 'x'"),
    (
        "namespaceObject.metadata.labels.x == 1",
        "compilation failed: ERROR: <input>:1:35: found no matching overload for '_==_' applied to '(string, int)'",
    ),
    (
        "request.userInfo.username == 1",
        "compilation failed: ERROR: <input>:1:27: found no matching overload for '_==_' applied to '(string, int)'",
    ),
    ("[1,\"a\"] == []", "compilation failed: ERROR: <input>:1:4: expected type 'int' but found 'string'"),
    (
        "true ? 1 : \"a\"",
        "compilation failed: ERROR: <input>:1:6: found no matching overload for '_?_:_' applied to '(bool, int, string)'",
    ),
    (
        "true ? null : \"x\"",
        "compilation failed: ERROR: <input>:1:6: found no matching overload for '_?_:_' applied to '(bool, null, string)'",
    ),
    ("dyn(1)", "must evaluate to bool but got dyn"),
    ("object", "must evaluate to bool but got dyn"),
    (
        "size(1) == 1",
        "compilation failed: ERROR: <input>:1:5: found no matching overload for 'size' applied to '(int)'",
    ),
    (
        "1 < \"a\"",
        "compilation failed: ERROR: <input>:1:3: found no matching overload for '_<_' applied to '(int, string)'",
    ),
    ("1 in 2", "compilation failed: ERROR: <input>:1:3: found no matching overload for '@in' applied to '(int, int)'"),
    ("{'n': object.?n}.?n", "must evaluate to bool but got optional_type(optional_type(dyn))"),
    ("optional.of({'n': 1}).?n", "must evaluate to bool but got optional_type(int)"),
    (
        "optional.of(object.?a).b",
        "compilation failed: ERROR: <input>:1:23: type 'optional_type(dyn)' does not support field selection",
    ),
    ("object.?a.orValue(1)", "must evaluate to bool but got dyn"),
    ("object.?a.orValue(true)", "must evaluate to bool but got dyn"),
    (
        "optional.of(1) == 1",
        "compilation failed: ERROR: <input>:1:16: found no matching overload for '_==_' applied to '(optional_type(int), int)'",
    ),
    (
        "1 == 1.0",
        "compilation failed: ERROR: <input>:1:3: found no matching overload for '_==_' applied to '(int, double)'",
    ),
    (
        "1 == 1u",
        "compilation failed: ERROR: <input>:1:3: found no matching overload for '_==_' applied to '(int, uint)'",
    ),
    (
        "timestamp(\"x\") == 1",
        "compilation failed: ERROR: <input>:1:16: found no matching overload for '_==_' applied to '(timestamp, int)'",
    ),
    ("\"a\" == \"b\" ? object : 1", "must evaluate to bool but got dyn"),
    (
        "\"a\" + 1 == \"b\"",
        "compilation failed: ERROR: <input>:1:5: found no matching overload for '_+_' applied to '(string, int)'",
    ),
    (
        "variables.n == \"x\"",
        "compilation failed: ERROR: <input>:1:13: found no matching overload for '_==_' applied to '(int, string)'",
    ),
    (
        "variables.m[0] == 1",
        "compilation failed: ERROR: <input>:1:16: found no matching overload for '_==_' applied to '(string, int)'",
    ),
    (
        "[1, 2].map(i, string(i)) == [1]",
        "compilation failed: ERROR: <input>:1:26: found no matching overload for '_==_' applied to '(list(string), list(int))'",
    ),
    ("[1].exists(i, i)", "compilation failed: ERROR: <input>:1:15: expected type 'bool' but found 'int'"),
    ("object.a.all(k, k == 1)", ""),
    (
        "{\"a\": 1}.all(k, k == 1)",
        "compilation failed: ERROR: <input>:1:19: found no matching overload for '_==_' applied to '(string, int)'",
    ),
    (
        "1.all(x, true)",
        "compilation failed: ERROR: <input>:1:1: expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)",
    ),
    (
        "\"a\".size() == \"b\"",
        "compilation failed: ERROR: <input>:1:12: found no matching overload for '_==_' applied to '(int, string)'",
    ),
    (
        "\"a\".contains(1)",
        "compilation failed: ERROR: <input>:1:13: found no matching overload for 'contains' applied to 'string.(int)'",
    ),
    ("[object.a, 1] == [2]", "compilation failed: ERROR: <input>:1:12: expected type 'dyn' but found 'int'"),
    ("\"%s %d\".format([\"a\", 1]) == \"a 1\"", ""),
    (
        "request.userInfo.groups.exists(g, g == 1)",
        "compilation failed: ERROR: <input>:1:37: found no matching overload for '_==_' applied to '(string, int)'",
    ),
    ("request.name.x == 1", "compilation failed: ERROR: <input>:1:13: type 'string' does not support field selection"),
    (
        "authorizer.group(\"\").resource(\"pods\").check(\"get\").allowed() == 1",
        "compilation failed: ERROR: <input>:1:62: found no matching overload for '_==_' applied to '(bool, int)'",
    ),
    (
        "authorizer.group(1) == null",
        "compilation failed: ERROR: <input>:1:17: found no matching overload for 'group' applied to 'kubernetes.authorization.Authorizer.(int)'",
    ),
    ("timestamp(\"2020-01-01T00:00:00Z\") - timestamp(\"2020-01-01T00:00:00Z\") == duration(\"1s\")", ""),
    (
        "int(\"1\") + 1.0 == 2.0",
        "compilation failed: ERROR: <input>:1:10: found no matching overload for '_+_' applied to '(int, double)'",
    ),
    (
        "[[1]].exists(x, x == [\"a\"])",
        "compilation failed: ERROR: <input>:1:19: found no matching overload for '_==_' applied to '(list(int), list(string))'",
    ),
    ("has(request.foo)", "compilation failed: ERROR: <input>:1:4: undefined field 'foo'"),
    ("object.spec.replicas + 1 > 2.5", ""),
    ("cidr(\"10.0.0.0/8\").containsIP(ip(\"10.0.0.1\")) && url(\"http://a\").getQuery()[\"a\"] == [\"b\"]", ""),
    ("[1, 2].sum() == 3 && [3, 1].isSorted() && [1].indexOf(1) == 0", ""),
    ("size(object.a) > 1 && object.a[0] == \"x\" && object[\"a\"] == 1", ""),
    ("string(object.a) + \"x\" == \"ax\"", ""),
    ("object.a + 1", "must evaluate to bool but got int"),
    ("[] == [1] && {} == {\"a\": 1}", ""),
    ("type(object.a) == string && type(1) == int", ""),
    ("null == object.a || object.a == null", ""),
    (
        "request.dryRun == null",
        "compilation failed: ERROR: <input>:1:16: found no matching overload for '_==_' applied to '(bool, null)'",
    ),
    ("1 > 0 ? [] == [1] : false", ""),
    ("object.metadata.labels.exists(k, v, k == v)", ""),
    (
        "[1, 2].exists(i, v, i == \"a\")",
        "compilation failed: ERROR: <input>:1:23: found no matching overload for '_==_' applied to '(int, string)'",
    ),
    ("optional.none().hasValue()", ""),
    ("{1: \"a\"}.all(k, k == 1)", ""),
    ("(true ? [1] : [dyn(1)])[0] + \"a\" == \"\"", ""),
    ("[[1], []].flatten().first().orValue(0) == 1", ""),
    ("{'a.b': 1}.`a.b` == 1 && has(object.metadata.labels.`app.kubernetes.io/name`)", ""),
    ("variables.user.other == 1", ""),
    (
        "[[1], [dyn(1)]] == []",
        "compilation failed: ERROR: <input>:1:7: expected type 'list(int)' but found 'list(dyn)'",
    ),
    (
        "\"%d\".format([\"a\"]) == \"\"",
        "compilation failed: ERROR: <input>:1:14: error during formatting: decimal clause can only be used on integers, was given string",
    ),
    (
        "\"%s\".format([1, 2]) == \"\"",
        "compilation failed: ERROR: <input>:1:12: too many arguments supplied to string.format (expected 1, got 2)",
    ),
    (
        "Object.spec{} == null",
        "compilation failed: ERROR: <input>:1:12: undeclared reference to 'Object.spec' (in container '')",
    ),
    ("int(\"x\") == 1", "Internal error: program instantiation failed: type conversion error from 'string' to 'int'"),
    ("object.?a.?b.hasValue() && object[?\"a\"].orValue(\"b\") == \"b\"", ""),
    (
        "[{\"a\": 1}, {\"a\": \"b\"}] == []",
        "compilation failed: ERROR: <input>:1:12: expected type 'map(string, int)' but found 'map(string, string)'",
    ),
    (
        "-\"a\" == 1",
        "compilation failed: ERROR: <input>:1:1: found no matching overload for '-_' applied to '(string)'",
    ),
    ("!1", "compilation failed: ERROR: <input>:1:1: found no matching overload for '!_' applied to '(int)'"),
    (
        "[\"a\"].join() == \"a\" && \"a\".split(\",\")[0] == 1",
        "compilation failed: ERROR: <input>:1:42: found no matching overload for '_==_' applied to '(string, int)'",
    ),
];

#[test]
fn type_errors_match_upstream() {
    let mut wrong = Vec::new();
    for (expression, expected) in ROWS {
        let policy = json!({"spec": {
            "variables": [{"name": "n", "expression": "1"}, {"name": "m", "expression": "['a']"},
                {"name": "user", "expression": "request.userInfo"}],
            "validations": [{"expression": expression}],
        }});
        let errors = unreadable(&policy, None).pop().map(|cause| cause.message).unwrap_or_default();
        let errors = errors.strip_prefix(&format!("Invalid value: {expression:?}: ")).unwrap_or(&errors);
        let errors: Vec<&str> = errors.lines().filter(|line| !line.starts_with(" | ")).collect();
        if errors.join(" // ") != *expected {
            wrong.push(format!("{expression}\n  expected {expected}\n  actual   {}", errors.join(" // ")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
