//! Malformed and oversized expressions are rejected without a panic or a stack overflow.

use cel_rules::{Budget, Input, Policy, Program, validate_device_selector, validate_rules};
use proptest::prelude::*;
use schema::structural::Rules;
use serde_json::{Value, json};

fn read(text: &str) -> Result<(), String> {
    let program = Program::compile_untyped(text, &["a", "b"]).map_err(|error| error.to_string())?;
    let value = json!({"c": [1, "x", {"d": true}]});
    let variables = [("a", cel_rules::Val::of(&value, None)), ("b", cel_rules::Val::of(&value, None))];
    program.eval(&variables, &Budget::default()).map(drop).map_err(|failure| failure.to_string())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn arbitrary_text_does_not_panic(
        letters in r#"[ab.c()\[\]{}'"?:!&|=<>+*/%0-9r\\ -]{0,80}"#, text in any::<String>(),
    ) {
        let _ = (read(&letters), read(&text));
    }

    #[test]
    fn arbitrary_token_sequences_do_not_panic(
        words in proptest::collection::vec("a|b|[.]c|[.]all|[(]|[)]|x|,|[?]|:|==|in|[+]|'x'|1|[\\[]|[\\]]| ", 0..30),
    ) {
        let _ = read(&words.concat());
    }
}

#[test]
fn depth_and_length_are_limited() {
    for (begin, again, end) in [
        ("", "(", "a"),
        ("a", ".b", ""),
        ("1", "+1", ""),
        ("a", "?a:a", ""),
        ("a", "[0]", ""),
        ("", "!-", "a"),
        ("a", "==a", ""),
        ("a", " in a", ""),
        ("", "[", "1"),
        ("", "{'a':", "1"),
        ("a", ".all(x, a", ""),
    ] {
        for times in [200, 240, 2_000, 20_000] {
            let text = format!("{begin}{}{end}", again.repeat(times));
            let result = read(&text);
            assert!(times <= 240 || result.is_err(), "{again} {times} times");
        }
    }
    // Chains of logical operators do not count towards the depth limit.
    assert_eq!(read(&format!("true{}", " && true".repeat(10_000))), Ok(()));
    let error = read(&"a".repeat(100_001)).unwrap_err();
    assert_eq!(error, "ERROR: <input>:-1:0: expression code point size exceeds limit: size: 100001, limit 100000");
}

/// Runs `work` on the stack of a server's thread, less a quarter for the frames of its request handler.
fn on_server_stack<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let builder = std::thread::Builder::new().stack_size(3 << 19);
    std::thread::scope(|scope| builder.spawn_scoped(scope, work).unwrap().join().unwrap())
}

/// Sends an expression through the parser, the checker with and without types, the estimator and the interpreter.
fn through_all_passes(text: &str) -> Result<(), String> {
    on_server_stack(|| {
        let rule =
            json!({"type": "object", "x-kubernetes-validations": [{"rule": format!("self.all(a, dyn({text}))")}]});
        validate_rules(&Rules::new(&rule), "");
        read(text)
    })
}

/// The text before and after a subexpression, for each way to nest or chain. All of them evaluate the subexpression.
const WRAPPERS: [(&str, &str); 28] = [
    ("(", ")"),
    ("", "+1"),
    ("1+(", ")"),
    ("(", "+1)"),
    ("", "==a"),
    ("", " in a"),
    ("", ".c"),
    ("", ".?c"),
    ("", "[0]"),
    ("a[?", "]"),
    ("", ".size()"),
    ("'x'.contains(", ")"),
    ("dyn(", ")"),
    ("optional.of(", ")"),
    ("false?a:", ""),
    ("(", ")?a:a"),
    ("!(", ")"),
    ("[", "]"),
    ("{1:", "}"),
    ("O{f:", "}"),
    ("", ".map(x,[x,x])"),
    ("[1].all(x,", ")"),
    ("[1].map(x,true,", ")"),
    ("[1].exists_one(x,", ")"),
    ("[1].transformMap(k,v,", ")"),
    ("[1].sortBy(x,", ")"),
    ("optional.of(1).optMap(x,", ")"),
    ("(false||true&&", ")"),
];

fn wrap(text: &str, (before, after): (&str, &str), times: usize) -> String {
    format!("{}{text}{}", before.repeat(times), after.repeat(times))
}

#[test]
fn each_form_compiles_to_upstreams_depth() {
    for wrapper in WRAPPERS {
        let error = through_all_passes(&wrap("a", wrapper, 248)).err().unwrap_or_default();
        assert!(!error.contains("ERROR") && !error.contains("too deeply"), "{wrapper:?}: {error}");
        let result = on_server_stack(|| read(&wrap("a", wrapper, 3000)));
        assert!(wrapper == ("(", ")") || result.is_err_and(|error| error.contains("recursion limit")), "{wrapper:?}");
    }
}

#[test]
fn the_deepest_trees_fit_into_the_stack() {
    // Upstream does not count the levels of `!`, `-`, `&&` and `||`.
    for wrapper in
        [("dyn(!-!", ")"), ("[1].all(k,v,false||true&&!", ")"), ("{1:false||true&&!", "}"), ("[1].all(x,!-", ")")]
    {
        let error = through_all_passes(&wrap("a", wrapper, 245)).err().unwrap_or_default();
        assert!(!error.contains("ERROR"), "{wrapper:?}: {error}");
    }
    let compared =
        "[[0]].map(x,{y}).map(x,{y}).all(x,x==x&&'%s'.format([x])!='')".replace("{y}", &wrap("x", ("[", "]"), 120));
    assert_eq!(through_all_passes(&compared), Ok(()));
    let _ = through_all_passes(&wrap(&compared, ("[1].all(k,v,false||true&&", ")"), 120));
    assert!(through_all_passes(&wrap("a", ("!-", ""), 49_000)).unwrap_err().contains("recursion limit"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn nested_and_chained_expressions_fit_into_the_stack(
        layers in proptest::collection::vec((0..WRAPPERS.len(), prop_oneof![1..4usize, 1..30usize, 1..250usize]), 1..25),
    ) {
        let text = layers.iter().fold("a".to_owned(), |text, &(at, times)| wrap(&text, WRAPPERS[at], times));
        prop_assert!(through_all_passes(&text).err().unwrap_or_default().len() < 64 << 10);
    }
}

#[test]
fn a_chain_of_policy_variables_fits_into_the_stack() {
    let denial = |count: usize| {
        let expression = |at: usize| {
            if at == 0 { "true".to_owned() } else { wrap(&format!("variables.v{}", at - 1), ("bool(", ")"), 10) }
        };
        let variable = |at: usize| json!({"name": format!("v{at}"), "expression": expression(at)});
        let variables: Vec<Value> = (0..count).map(variable).collect();
        let policy =
            Policy::new(&json!({"spec": {"variables": variables, "validations": [{"expression": expression(count)}]}}));
        let null = &Value::Null;
        on_server_stack(|| {
            let input = Input {
                object: null,
                old_object: null,
                request: null,
                params: null,
                namespace: null,
                authorizer: None,
            };
            policy.validate(&input).denials.pop()
        })
    };
    assert_eq!(denial(30), None);
    assert!(denial(500).unwrap().message.contains("fails to evaluate"));
}

#[test]
fn inferred_types_stay_small() {
    let bindings: String = (0..60).map(|at| format!("cel.bind(v{at},[],")).collect();
    let doublings: String = (1..60).map(|at| format!("v{}==[{{v{at}:v{at}}}]&&", at - 1)).collect();
    let doubled = format!("{bindings}{doublings}v0==v0{}", ")".repeat(60));
    for text in [doubled, format!("[{}[]].size()>0", "[],".repeat(3000))] {
        assert_eq!(on_server_stack(|| validate_device_selector(&text, String::new())), None);
    }
    assert!(validate_device_selector("list{}.all(x, true)", String::new()).is_some());
}

#[test]
fn errors_are_limited_in_number_and_size() {
    let lines = read(&format!("[{}c]", "c,\n".repeat(4999))).unwrap_err();
    assert!(lines.ends_with("\n4900 more errors were truncated"), "{lines}");
    for text in [format!("[{}c]", "c,".repeat(5000)), "c".repeat(90_000), "a.all(1,1)+".repeat(200), "@".repeat(9000)] {
        assert!(read(&text).unwrap_err().len() < 48 << 10);
    }
}
