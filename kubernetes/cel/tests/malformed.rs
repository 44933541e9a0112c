//! Malformed and oversized expressions are rejected without a panic or a stack overflow.

use cel_rules::{Budget, Program};
use proptest::prelude::*;
use serde_json::json;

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
