//! Generated Ingresses beside one with `ssl-passthrough`.

use super::*;

const CASES: usize = 1500;
/// The first word is empty, for a rule without a host.
const HOSTS: &str = " a.test a.test b.test *.test *.test c.other";
const ALIASES: &str = "server-alias=a.test server-alias=b.test server-alias=*.test server-alias=c.other";
/// Each word is a list of annotations.
const RESTRICTIONS: &str = "whitelist-source-range=10.0.0.0/8 denylist-source-range=::1 denylist-source-range=invalid \
    auth-type=basic,auth-secret=users auth-url=http://auth.tools.svc/ auth-tls-secret=site/tls \
    satisfy=any,whitelist-source-range=10.0.0.0/8,auth-url=http://auth.tools.svc/ \
    configuration-snippet=deny server-snippet=deny configuration-snippet=return\t403 server-snippet=deny\tall";
const REQUESTS: [&str; 6] = ["/", "/admin", "/admin/x", "/ADMIN", "/v1", "/other"];

/// Without a path, the rule only names the host.
fn with_rule(host: &str, path: &str, has_default: bool, annotations: &[&str]) -> Value {
    let mut ingress = chart(&[&format!("{host} {path} Prefix")], annotations);
    if path.is_empty() {
        ingress["spec"]["rules"] = json!([{"host": host}]);
    }
    if has_default {
        ingress["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    }
    ingress
}

fn passing(random: &mut Random, host: &str) -> Value {
    let mut annotations = vec!["ssl-passthrough=true"];
    annotations.extend((random.below(3) == 0).then_some("whitelist-source-range=10.0.0.0/8"));
    annotations.extend((random.below(3) == 0).then(|| random.word("server-alias=b.test server-alias=c.other")));
    let path = random.word(" /");
    let ingress = with_rule(host, path, path.is_empty(), &annotations);
    if random.below(4) == 0 { ingress } else { built_in(ingress) }
}

fn neighbour(random: &mut Random, index: usize) -> Value {
    let mut annotations = Vec::new();
    if random.below(3) > 0 {
        annotations.extend(random.word(RESTRICTIONS).split(','));
    }
    annotations.extend((random.below(4) == 0).then(|| random.word(ALIASES)));
    annotations.extend((random.below(5) == 0).then(|| random.word("canary=true ssl-passthrough=true")));
    let host = random.word(HOSTS);
    let path = random.word(" / /admin /admin /v[0-9]");
    let mut ingress = with_rule(host, path, random.below(4) == 0, &annotations);
    if random.below(3) == 0 {
        let over_a_limit = chart(&[&format!("{host} /{} Prefix", "x".repeat(600))], &[]);
        ingress["spec"]["rules"].as_array_mut().unwrap().push(over_a_limit["spec"]["rules"][0].clone());
    }
    ingress["metadata"]["namespace"] = random.word("site site other").into();
    ingress["metadata"]["name"] = format!("neighbour-{index}").into();
    ingress
}

/// It lists what is harmless, so that a new kind of filter counts as a restriction.
fn is_harmless(filter: &Filter) -> bool {
    matches!(filter, Filter::RequestHeaders(_) | Filter::BodyLimit(_))
}

#[test]
fn a_connection_is_passed_through_only_if_it_meets_all_restrictions_of_plain_requests() {
    let mut random = Random(53);
    let mut passed = 0;
    let mut yielded = 0;
    for _ in 0..CASES {
        let host = random.word("a.test a.test *.test");
        let mut all = vec![passing(&mut random, host)];
        assert!(site(&planned(&all, ""), 443, host).stream.is_some(), "{}", json!(all));

        for index in 0..=random.below(3) {
            all.insert(random.below(index + 2), neighbour(&mut random, index));
        }
        for ingress in all.iter_mut().filter(|_| random.below(4) == 0) {
            ingress["metadata"]["annotations"][owners::SHARED_WITH] = "*".into();
        }
        let plan = planned(&all, "");
        for (key, secure) in plan.config.sites.iter().filter(|(key, _)| key.port == 443) {
            assert_ne!(secure.stream.is_some(), secure.tls.is_some(), "{key:?} {}", json!(all));
            let Some(stream) = &secure.stream else { continue };
            for path in REQUESTS {
                let mut filters = plain_route(&plan, &key.host, path).into_iter().flat_map(|route| &route.filters);
                let skipped = filters.find(|filter| !is_harmless(filter) && !stream.filters.contains(filter));
                assert_eq!(skipped, None, "{}{path} {}", key.host, json!(all));
            }
        }
        passed += usize::from(plan.config.sites.values().any(|site| site.stream.is_some()));
        yielded += usize::from(plan.problems.iter().any(|problem| problem.message.contains("would bypass")));
    }
    assert!(passed > CASES / 4 && yielded > CASES / 15, "{passed} passed, {yielded} yielded");
}

#[test]
fn only_passthrough_without_a_host_is_told_that_it_needs_one() {
    for (host, path) in [("a.test", "/"), ("a.test", ""), ("", "/"), ("", "")] {
        let plan = planned(&[with_rule(host, path, true, &["ssl-passthrough=true"])], "");
        let is_told = plan.problems.iter().any(|problem| problem.message.contains("needs a host"));
        let is_passed = plan.config.sites.values().any(|site| site.stream.is_some());
        assert_eq!((is_told, is_passed), (host.is_empty(), !host.is_empty()), "{host}{path}");
    }
}
