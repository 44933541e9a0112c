//! Expressions evaluate to the same values as upstream.

use cel_rules::{Budget, Failure, Program, Val};
use serde_json::json;

/// The result as JSON, or the error.
fn eval(source: &str) -> String {
    let object = json!({"name": "web-1", "ports": [80, 443], "labels": {"a": "b"}, "size": "1Gi", "half": 0.5});
    let program = match Program::compile_untyped(source, &["self"]) {
        Ok(program) => program,
        Err(why) => return format!("compile error: {why}"),
    };
    match program.eval(&[("self", Val::of(&object, None))], &Budget::default()) {
        Ok(value) => value.to_json().to_string(),
        Err(why) => format!("failed: {why}"),
    }
}

fn check(rows: &[(&str, &str)]) {
    for (source, value) in rows {
        assert_eq!(eval(source), *value, "{source}");
    }
}

#[test]
fn operators() {
    check(&[
        ("1 + 2 * 3", "7"),
        ("7 % 4 - 1", "2"),
        ("1.5 * 2.0", "3.0"),
        ("'a' + 'b' == 'ab'", "true"),
        ("[1] + [2]", "[1,2]"),
        ("2 in [1, 2] && !('x' in self.labels)", "true"),
        ("1 == 1.0 && 1u < 2", "true"),
        ("self.ports[1]", "443"),
        ("self.labels['a']", "\"b\""),
        ("true ? 'y' : 'n'", "\"y\""),
        ("1 / 0", "failed: division by zero"),
        ("lists.range(-1)", "failed: lists.range: size must be non-negative, got -1"),
        ("9223372036854775807 + 1", "failed: integer overflow"),
        ("self.ports[7]", "failed: index out of bounds: 7"),
        ("self.none", "failed: no such key: none"),
        ("'a' + 1", "failed: no such overload"),
        ("1 / 0 == 1 || true", "true"),
        ("has(self.name) && !has(self.none)", "true"),
    ]);
}

#[test]
fn comprehensions() {
    check(&[
        ("self.ports.all(p, p > 79)", "true"),
        ("self.ports.exists(p, p == 443)", "true"),
        ("self.ports.exists_one(p, p > 79)", "false"),
        ("self.ports.map(p, p + 1)", "[81,444]"),
        ("self.ports.map(p, p > 80, p + 1)", "[444]"),
        ("self.ports.filter(p, p > 80)", "[443]"),
        ("self.labels.all(k, k == 'a')", "true"),
        ("[0, 1].exists(x, 1 / x == 1)", "true"),
        ("[0, 2].exists(x, 1 / x == 1)", "failed: division by zero"),
        ("self.ports.all(i, p, i < 2 && p > 1)", "true"),
        ("self.ports.transformList(i, p, i + p)", "[80,444]"),
        ("self.labels.transformMap(k, v, k + v)", "{\"a\":\"ab\"}"),
        ("cel.bind(x, 2, x * x)", "4"),
        ("['bb', 'a'].sortBy(x, size(x))", "[\"a\",\"bb\"]"),
    ]);
}

#[test]
fn strings_and_lists() {
    check(&[
        ("'tacocat'.indexOf('c', 3)", "4"),
        ("'a,b,c'.split(',', 2)", "[\"a\",\"b,c\"]"),
        ("['a', 'b'].join('-')", "\"a-b\""),
        ("'hello'.substring(1, 3)", "\"el\""),
        ("'hello'.charAt(1) + 'x'.upperAscii()", "\"eX\""),
        ("'aaa'.replace('a', 'b', 2)", "\"bba\""),
        ("'%s has %d of %.2f'.format(['x', 3, 1.5])", "\"x has 3 of 1.50\""),
        ("'%.70000f'.format([1.5])", "failed: precision 70000 exceeds maximum allowed precision 1000"),
        ("'abc 123'.find('[0-9]+')", "\"123\""),
        ("'1 2 3'.findAll('[0-9]', 2)", "[\"1\",\"2\"]"),
        ("self.name.matches('^web-[0-9]$')", "true"),
        ("[3, 1, 2].max() + [1, 2].sum()", "6"),
        ("[1, 2, 2].isSorted() && [2, 1].sort() == [1, 2]", "true"),
        ("[[1], [2, [3]]].flatten()", "[1,2,[3]]"),
        ("sets.contains([1, 2], [2]) && sets.equivalent([1, 1], [1])", "true"),
    ]);
}

#[test]
fn kubernetes_types() {
    check(&[
        ("quantity(self.size).isGreaterThan(quantity('1G'))", "true"),
        ("quantity('1500m').asApproximateFloat()", "1.5"),
        ("isQuantity('1x')", "false"),
        ("url('https://example.com:80/a?b=c').getHost()", "\"example.com:80\""),
        ("url('/a/b').getEscapedPath()", "\"/a/b\""),
        ("url('https://Example.com:443').getHost()", "\"Example.com:443\""),
        ("url('https://example.com').getEscapedPath()", "\"\""),
        ("url('/a/../b c').getEscapedPath()", "\"/a/../b%20c\""),
        (r"isURL(r'https://a.example\@b.example')", "false"),
        ("isURL('x y')", "false"),
        ("ip('10.0.0.1').family() == 4 && isIP('::1')", "true"),
        ("cidr('10.0.0.0/8').containsIP('10.1.2.3')", "true"),
        ("cidr('10.0.0.0/8').containsCIDR('11.0.0.0/16')", "false"),
        ("semver('1.2.3').isLessThan(semver('1.10.0'))", "true"),
        ("semver('v1.2', true).patch()", "0"),
        ("format.dns1123Label().validate('a.b').hasValue()", "true"),
        ("!format.named('dns1123Label').value().validate('ab').hasValue()", "true"),
    ]);
}

#[test]
fn times_and_optionals() {
    check(&[
        ("duration('1h30m').getMinutes()", "90"),
        ("timestamp('2024-03-01T00:00:00Z') - duration('24h') == timestamp('2024-02-29T00:00:00Z')", "true"),
        ("timestamp('2024-03-01T00:30:00Z').getHours('+02:00')", "2"),
        ("timestamp('2024-03-01T00:30:00Z').getMonth()", "2"),
        ("self.?none.orValue(5)", "5"),
        ("self.labels[?'a'].hasValue()", "true"),
        ("optional.of(2).optMap(x, x + 1).value()", "3"),
        ("optional.none().hasValue()", "false"),
        ("type(1) == int && type('a') == string", "true"),
        ("int('12') + int(2.9)", "14"),
    ]);
}

#[test]
fn an_alternative_is_evaluated_only_if_it_is_needed() {
    check(&[
        ("self.?name.orValue(self.none)", "\"web-1\""),
        ("self.?name.or(optional.of(self.none)).value()", "\"web-1\""),
        ("self.?other.orValue(self.none)", "failed: no such key: none"),
    ]);
}

#[test]
fn only_an_optional_has_an_alternative() {
    check(&[
        ("self.name.orValue('x')", "failed: no such overload"),
        ("self.name.or(optional.of('x'))", "failed: no such overload"),
        ("self.?name.orValue('x').orValue('y')", "failed: no such overload"),
    ]);
}

#[test]
fn a_path_stays_optional_after_an_optional_step_or_root() {
    check(&[
        ("self.?labels.a.orValue('x')", r#""b""#),
        ("self.?labels.none[0].d.orValue('x')", r#""x""#),
        ("self[?'labels'].a.orValue('x')", r#""b""#),
        ("self.?ports[1].orValue(0)", "443"),
        ("self.?ports[2].or(self.ports[?0]).orValue(0)", "80"),
        ("{'a': [{'b': 1}]}.?a[0].b.orValue(0)", "1"),
        ("[has(self.?labels.a), has(self.?labels.b), has(self[?'none'].a.b)]", "[true,false,false]"),
        ("[self.labels].first().a.orValue('x')", r#""b""#),
        ("self.?none.or(self.?labels)['a'].orValue('x')", r#""b""#),
        ("self.?labels.optMap(l, l).a.orValue('x')", r#""b""#),
        ("cel.bind(l, self.?labels, l.a.orValue('x'))", r#""b""#),
        ("[self.?labels, self.?none].map(l, l['a'].orValue('x'))", r#"["b","x"]"#),
        ("[true, false].map(c, (c ? self.?labels : optional.none()).a.orValue('x'))", r#"["b","x"]"#),
    ]);
}

#[test]
fn an_index_is_not_evaluated_after_an_absent_step() {
    check(&[
        ("self.?other[self.none].orValue(1)", "1"),
        ("self.?labels[self.none].orValue(1)", "failed: no such key: none"),
    ]);
}

#[test]
fn a_path_does_not_look_into_an_optional_that_it_finds_on_its_way() {
    check(&[
        ("{'l': self.?labels}.l.a", "failed: no such key: a"),
        ("{'l': self.?none}.l.a", "failed: no such key: a"),
        ("[self.?labels][0]['a']", "failed: no such key: a"),
        ("(true ? [self.?labels][0] : self.?labels).a", "failed: no such key: a"),
        ("has({'l': self.?labels}.l.a)", "false"),
        ("{'l': self.?labels}.l.?a.hasValue()", "false"),
        ("{'l': self.?labels}.?l.a.hasValue()", "false"),
        ("{'l': self.?labels}.l[?'a'].hasValue()", "false"),
        ("{'l': self.?labels}.l.value().a", r#""b""#),
        ("{'l': self.?name}.l.orValue('x')", r#""web-1""#),
    ]);
}

#[test]
fn lists_have_optional_items() {
    check(&[
        ("[self.ports.first().value(), self.ports.last().value()]", "[80,443]"),
        ("[].last().hasValue()", "false"),
        ("[self.?half, self.?none].unwrapOpt()", "[0.5]"),
        ("optional.unwrap([self.?none])", "[]"),
    ]);
}

#[test]
fn scalars_have_no_fields_and_lists_refuse_them() {
    check(&[
        ("has(self.name.a)", "false"),
        ("self.name.a", "failed: no such key: a"),
        ("self.ports.?a", "failed: unsupported index type 'string' in list"),
        ("self.ports[?'a']", "failed: unsupported index type 'string' in list"),
        ("has({'a-b': 1}.a__dash__b)", "false"),
    ]);
}

#[test]
fn edge_cases_of_the_libraries() {
    check(&[
        ("{1: 2, 1: 3}", r#"{"1":3}"#),
        ("self.ports.transformMapEntry(i, p, {1: p})", "failed: insert failed: key 1 already exists"),
        ("self.ports.all(i, p, p)", "failed: no such overload"),
        ("['::1'].all(ip, ip.isCanonical(ip))", "true"),
        ("[0.5].filter(x, false).sum() + 1.0", "1.0"),
        ("sign(quantity('-1'))", "-1"),
        ("bool('T')", "true"),
        ("'a©o©b'.lastIndexOf('©', 2)", "1"),
        ("optional.ofNonZeroValue(timestamp('0001-01-01T00:00:00Z')).hasValue()", "false"),
        ("string(self.ports)", "failed: no such overload: string(list)"),
        ("self.half.split('a')", "failed: no such overload: split(double, string)"),
        ("0u - 1u", "failed: unsigned integer overflow"),
        ("('%s' + '').format([1, 2])", "\"1\""),
        ("'%x %o %b %X'.format([-255, 9u, true, 'é'])", "\"-ff 11 1 C3A9\""),
        ("int(timestamp('1969-12-31T23:59:59.5Z'))", "-1"),
        ("timestamp('2024-03-01T00:30:00Z').getHours('')", "0"),
        ("timestamp('9999-12-31T23:59:59Z') > timestamp('2024-03-01T00:00:00Z')", "true"),
        ("timestamp('0001-01-01T00:00:00Z') - duration('1s')", "failed: timestamp overflow"),
    ]);
}

#[test]
fn compile_errors_show_line_and_column() {
    assert_eq!(
        eval("self.a &&\n foo(1)"),
        "compile error: ERROR: <input>:2:5: undeclared reference to 'foo' (in container '')\n |  foo(1)\n | ....^"
    );
    assert!(eval("1 +").starts_with("compile error: ERROR: <input>:1:"));
}

#[test]
fn evaluation_stops_at_the_cost_limit() {
    let many = "lists.range(1000).all(a, lists.range(1000).all(b, lists.range(1000).all(c, true)))";
    let program = Program::compile_untyped(many, &[]).unwrap();
    assert_eq!(program.eval(&[("", Val::Null)], &Budget::default()).err(), Some(Failure::TooCostly));
}

/// The least budget with which the expression succeeds.
fn cost(source: &str) -> u64 {
    let object = json!({"numbers": (0..100).collect::<Vec<_>>(), "text": "x".repeat(1000)});
    let program = Program::compile_untyped(source, &["self"]).unwrap();
    let fails = |steps: &u64| program.eval(&[("self", Val::of(&object, None))], &Budget::new(steps + 1)).is_err();
    (0..100_000).collect::<Vec<u64>>().partition_point(fails) as u64
}

#[test]
fn runtime_costs_follow_upstreams_rules() {
    // `self.numbers` and `self.text` cost 2.
    for (source, expected) in [
        ("1 in self.numbers.reverse()", 2 + 111 + 100),
        // The size of an operand counts only if its type is known.
        ("1 in self.numbers", 2 + 1),
        ("self.text + self.text", 4 + 1),
        ("[[int('1')], []]", 0),
        ("1 in [1, 2, 3]", 0),
        ("size(self.text)", 2 + 1),
        ("self.text == 'x'", 2 + 1),
        ("'' + self.text", 2 + 100),
        ("self.text.contains(self.text)", 4 + 100 * 100),
        ("self.text.matches('^x+$')", 2 + 101),
        ("self.text.replace('x', 'y')", 2 + 200),
        ("[self.text].join()", 2 + 10 + 200),
        ("self.numbers.sum()", 2 + 100),
        ("self.numbers + self.numbers", 4 + 1),
        ("sets.contains(self.numbers, self.numbers)", 4 + 1 + 100 * 100),
        ("sets.equivalent(self.numbers, self.numbers)", 4 + 1 + 2 * 100 * 100),
        ("self.numbers.distinct()", 2 + 11 + 2 * 100 * 100),
        ("lists.range(500)", 11 + 500),
        ("self.numbers.all(n, n >= 0)", 2 + 100 * 5 + 1),
    ] {
        assert_eq!(cost(source), expected, "{source}");
    }
}

#[test]
fn values_that_grow_stop_at_the_limit() {
    let doubled = |start: &str, step: &str| format!("[{start}]{}", format!(".map(x, {step})").repeat(60));
    let long = format!("['{}'].map(x, x + x + x + x)[0]", "x".repeat(25_000));
    for source in [
        doubled("'x'", "x + x"),
        doubled("b'x'", "x + x"),
        doubled("[1]", "x + x"),
        doubled("1", "{1: x, 2: x}"),
        doubled("'xx'", "x.replace('x', x)"),
        doubled("'x'", "'%s%s'.format([x, x])"),
        doubled("'x'", "[x, x].join()"),
        format!("cel.bind(x, {long}, x.replace('', x))"),
        format!("cel.bind(x, {long}, lists.range(50000).map(n, x))"),
        format!(
            "cel.bind(x, {long}, x.matches('(x|y)*x(x|y){{1000}}(.?){{1000}}(.?){{1000}}(.?){{1000}}(.?){{1000}}(.?){{1000}}z'))"
        ),
        format!("cel.bind(x, {long}, x.findAll('.*y|x'))"),
        "lists.range(9223372036854775807)".to_owned(),
    ] {
        assert_eq!(eval(&source), "failed: operation cancelled: actual cost limit exceeded", "{source:.80}");
    }
    let deep = format!("[1]{}", ".map(x, [[[[[[x]]]]]])".repeat(60));
    assert_eq!(eval(&deep), "failed: value is nested more than 256 levels deep");
}

#[test]
fn a_pattern_is_charged_once_and_may_repeat_unicode_classes() {
    check(&[
        (r"lists.range(2000).all(n, 'é1'.matches(r'^[\p{L}\p{N}_.-]{1,1000}$'))", "true"),
        (r"'1 né 漢字 €'.findAll(r'\pL{1,500}')", r#"["né","漢字"]"#),
    ]);
}

#[test]
fn only_totally_ordered_lists_are_sorted() {
    check(&[
        ("[1, 'a'].sort()", "failed: list elements must have the same type"),
        ("lists.range(99).map(n, n % 3 == 0 ? 0.0 / 0.0 : double(n * 7 % 11)).sort().size()", "99"),
    ]);
}
