//! Restrictions that cannot be honoured, and annotations without effect.

use super::*;

const CHALLENGE: &str = "/.well-known/acme-challenge/token";

/// What `/admin/x`, `/` and a challenge get beside an Ingress for `/admin`, and the number of events.
fn beside(admin: Value) -> ([String; 3], usize) {
    let solver = chart(&[&format!("a {CHALLENGE} Exact")], &["whitelist-source-range=0.0.0.0/0,::/0"]);
    let plan = planned(&[ingress("site", &["a / Prefix"]), solver, admin], "");
    (["/admin/x", "/", CHALLENGE].map(|path| target(&plan, "a", path).to_owned()), plan.problems.len())
}

#[test]
fn a_restriction_that_cannot_be_honoured_closes_its_paths_or_its_host() {
    let of_paths = [
        "whitelist-source-range=10.0.0.0/33",
        "allowlist-source-range=",
        "denylist-source-range=office",
        "auth-type=digest;auth-secret=users",
        "auth-type=basic",
        "auth-type=basic;auth-secret=",
        "auth-type=basic;auth-secret=missing",
        "auth-type=basic;auth-secret=empty",
        "auth-type=basic;auth-secret=other/users",
        "auth-url=auth.test/verify",
        "auth-url=http://$http_x_server/verify",
        "auth-url=http://auth.test/$unknown",
        "auth-url=http://auth.test/;auth-response-headers=a b",
        "auth-url=http://auth.test/;auth-proxy-set-headers=missing",
        "auth-url=http://auth.test/;auth-snippet=deny all",
        "modsecurity-snippet=SecRuleEngine On",
        "limit-rps=many",
        "backend-protocol=FCGI",
        "backend-protocol=HTTPS;proxy-ssl-verify=on;proxy-ssl-secret=empty",
        "configuration-snippet=auth_request /login",
        "enable-modsecurity=true",
        "canary=yes",
    ];
    let of_hosts = [
        "server-snippet=auth_request /login",
        "auth-tls-secret=site/missing",
        "auth-tls-secret=other/tls",
        "auth-tls-secret=site/tls;auth-tls-match-cn=(",
        "auth-tls-secret=site/tls;auth-tls-verify-client=maybe",
    ];
    for (cases, root) in [(&of_paths[..], "site"), (&of_hosts[..], "503")] {
        for case in cases {
            let (found, events) = beside(chart(&["a /admin Prefix"], &Vec::from_iter(case.split(';'))));
            assert!(found == ["503", root, "site"] && events > 0, "{case}: {found:?} with {events} events");
        }
    }
}

#[test]
fn other_controllers_restrictions_close_and_their_other_annotations_do_not() {
    let with = |annotation: &str| {
        let (key, value) = annotation.split_once('=').unwrap();
        let (found, events) = beside(annotated(ingress("site", &["a /admin Prefix"]), key, value));
        format!("{} {} {events}", found[0], found[1])
    };
    for (annotation, expected) in [
        ("nginx.org/basic-auth-secret=users", "503 site 1"),
        ("nginx.com/jwt-key=key", "503 site 1"),
        ("haproxy.org/allow-list=192.0.2.0/24", "503 site 1"),
        ("haproxy-ingress.github.io/allowlist-source-range=192.0.2.0/24", "503 site 1"),
        ("ingress.kubernetes.io/auth-type=basic", "503 site 1"),
        ("konghq.com/plugins=key-auth", "503 site 1"),
        ("alb.ingress.kubernetes.io/inbound-cidrs=192.0.2.0/24", "503 site 1"),
        ("alb.ingress.kubernetes.io/scheme=internal", "503 site 1"),
        ("traefik.ingress.kubernetes.io/router.middlewares=a", "503 site 1"),
        ("traefik.ingress.kubernetes.io/router.entrypoints=web,vpn", "503 site 1"),
        ("traefik.ingress.kubernetes.io/router.tls.options=a", "503 503 1"),
        ("nginx.org/server-snippets=deny all;", "503 503 1"),
        ("traefik.ingress.kubernetes.io/router.entrypoints=web, websecure", "site site 0"),
        ("haproxy.org/cors-allow-origin=*", "site site 1"),
        ("konghq.com/strip-path=true", "site site 1"),
        ("example.com/author=ann", "site site 0"),
        ("k8s.io/author=ann", "site site 0"),
        ("ingress.kubernetes.io/frame-deny=true", "site site 1"),
        ("nginx.ingress.kubernetes.io/source-ip=192.0.2.1", "503 site 1"),
    ] {
        assert_eq!(with(annotation), expected, "{annotation}");
    }
}

#[test]
fn a_restricted_pattern_does_not_fall_to_an_open_rule() {
    let rules = ["a /admin(/|$)(.*) Prefix", "a /api/v[0-9]+/internal ImplementationSpecific", "a /private Prefix"];
    let restricted = [
        chart(&rules, &["auth-type=basic", "auth-secret=missing", "use-regex=true"]),
        chart(&rules, &["auth-type=basic", "auth-secret=missing"]),
        annotated(ingress("site", &rules), "konghq.com/plugins", "key-auth"),
    ];
    for restricted in restricted {
        let plan = planned(&[ingress("site", &["a / Prefix", "a /api/v1 Prefix"]), restricted.clone()], "");
        let found = ["/Admin/x", "/api/v1/internal", "/private;x/", "/open"].map(|path| target(&plan, "a", path));
        assert_eq!(found, ["503", "503", "503", "site"], "{restricted}");
    }
    let invalid = chart(&["a /admin/( Prefix"], &["use-regex=true", "denylist-source-range=10.0.0.1"]);
    assert_eq!(beside(invalid).0, ["503", "site", "site"]);
}

#[test]
fn a_guest_closes_only_its_own_paths() {
    let snippet = format!("{}server-snippet", annotations::NGINX);
    for host in ["a", ANY_HOST] {
        let owner = annotated(ingress("owner", &[&format!("{host} /shop Prefix")]), owners::SHARED_WITH, "*");
        let open = ingress("guest", &[&format!("{host} /open Prefix")]);
        let closed = annotated(ingress("guest", &[&format!("{host} /(.*) ImplementationSpecific")]), &snippet, "x");
        let plan = planned(&[owner, open, closed], "");
        assert_eq!(["/shop", "/open"].map(|path| target(&plan, host, path)), ["owner", "503"]);
    }
}

#[test]
fn a_large_secret_on_many_paths_closes_them_and_spares_other_namespaces() {
    let rules = Vec::from_iter((0..100).map(|index| format!("a /{index} Exact")));
    let large = chart(&Vec::from_iter(rules.iter().map(String::as_str)), &["auth-type=basic", "auth-secret=huge"]);
    let other = annotated(ingress("other", &["b / Prefix"]), &format!("{}limit-rps", annotations::NGINX), "5");
    let plan = planned(&[large, other], "");
    assert_eq!(
        [target(&plan, "a", "/99"), target(&plan, "a", "/0"), target(&plan, "b", "/")],
        ["site", "503", "other"]
    );
    assert_eq!(BTreeSet::from_iter(problems(&plan)), ["site LimitExceeded".to_owned()].into());
}

#[test]
fn each_annotation_without_effect_is_named() {
    let named = ["custom-http-errors=404", "cors-max-age=5", "proxy-read-timeout=soon", "no-such=1", "mirror-target=x"];
    let silent = ["proxy-buffer-size=8k", "load-balance=round_robin", "enable-modsecurity=false", "use-regex=true"];
    let ingress = chart(&["a /admin Prefix"], &[&named[..], &silent].concat());
    let sentences = unhonoured_annotations(&decode(&ingress));
    for (name, _) in named.map(|annotation| annotation.split_once('=').unwrap()) {
        assert!(sentences.iter().any(|it| it.contains(name) && it.ends_with("no effect")), "{name}: {sentences:?}");
    }
    assert_eq!(beside(ingress), (["site"; 3].map(String::from), named.len()));
}

#[test]
fn a_guard_without_a_host_holds_with_tls_when_another_namespace_has_the_default_certificate() {
    let mut first = ingress("other", &[]);
    first["spec"]["tls"] = json!([{"secretName": "tls"}]);
    let long = format!("b /{} Prefix", "x".repeat(600));
    let refused = chart(&[" /admin Prefix", &long], &["denylist-source-range=::1"]);
    let plan = planned(&[first, built_in(chart(&[" / Prefix", "a /own Prefix"], &[])), refused], "");
    assert_eq!(site(&plan, 443, "").routes, []);
    for port in [80, 443] {
        let rules = Vec::from_iter(site(&plan, port, "a").routes.iter().map(|route| route.source.rule.as_str()));
        assert_eq!(rules, ["a/own", "", "/"], "{port}");
    }
}

#[test]
fn passthrough_never_bypasses_a_restriction() {
    let through = chart(&["a / Prefix"], &["ssl-passthrough=true", "whitelist-source-range=10.0.0.0/8"]);
    let plan = planned(std::slice::from_ref(&through), "");
    let stream = site(&plan, 443, "a").stream.as_ref().unwrap();
    assert!(matches!(stream.filters[..], [Filter::Addresses { .. }]));
    assert_eq!(plan.backends[stream.targets[0].backend.as_ref().unwrap()].tls, None);

    let plan = planned(&[through, chart(&["a /admin Prefix"], &["auth-type=basic", "auth-secret=users"])], "");
    assert_eq!((&site(&plan, 443, "a").stream, problems(&plan)), (&None, vec!["site InvalidAnnotation".to_owned()]));
}

#[test]
fn passthrough_yields_to_restrictions_of_a_wildcard_and_over_a_limit() {
    let restricted = |rules: &[&str]| chart(rules, &["auth-type=basic", "auth-secret=users"]);
    let by_path = chart(&["a.test / Prefix"], &["ssl-passthrough=true"]);
    let mut by_default = built_in(chart(&["a.test /x Prefix"], &["ssl-passthrough=true"]));
    by_default["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    let long = format!("a.test /{} Prefix", "x".repeat(600));
    for (through, other, is_passed) in [
        (&by_path, restricted(&["a.test /admin Prefix", &long]), false),
        (&by_default, restricted(&["*.test /admin Prefix"]), false),
        (&by_default, restricted(&["*.test / Prefix"]), false),
        (&by_default, restricted(&["b.test /admin Prefix"]), true),
        // The host's own path comes before the wildcard's.
        (&by_path, restricted(&["*.test /admin Prefix"]), true),
    ] {
        let plan = planned(&[through.clone(), other.clone()], "");
        assert_eq!(site(&plan, 443, "a.test").stream.is_some(), is_passed, "{through} {other}");
    }
}

#[test]
fn passthrough_yields_wherever_plain_requests_meet_a_restriction() {
    let long = format!("b.other /{} Prefix", "x".repeat(600));
    let refused = |host: &str| chart(&[&format!("{host} /admin Prefix"), &long], &["denylist-source-range=::1"]);
    let foreign = |host: &str| {
        let mut ingress = refused(host);
        ingress["metadata"]["namespace"] = "other".into();
        ingress
    };
    let bare = |host: &str, annotations: &[&str]| {
        let mut ingress = chart(&[], annotations);
        ingress["spec"]["rules"] = json!([{"host": host}]);
        ingress
    };
    let by_path = chart(&["a.test / Prefix"], &["ssl-passthrough=true"]);
    let by_wildcard = chart(&["*.test / Prefix"], &["ssl-passthrough=true"]);
    let mut by_default = built_in(bare("a.test", &["ssl-passthrough=true", "server-alias=alias"]));
    by_default["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    let open = || chart(&["*.test /admin Prefix"], &[]);
    for (through, others, host, is_passed) in [
        (&by_default, vec![open()], "a.test", true),
        (&by_default, vec![open()], "alias", true),
        (&by_default, vec![refused("*.test")], "a.test", false),
        (&by_default, vec![refused("*.test")], "alias", false),
        (&by_default, vec![refused("")], "a.test", false),
        (&by_default, vec![refused("b.test")], "a.test", true),
        (&by_default, vec![open(), refused("b.test")], "a.test", false),
        (&by_path, vec![chart(&["b.test / Prefix"], &["server-alias=a.test"]), refused("b.test")], "a.test", false),
        (&by_path, vec![chart(&["a.test /x Exact"], &["whitelist-source-range=0.0.0.0/0,::/0"])], "a.test", true),
        (&by_default, vec![foreign("*.test"), foreign(""), foreign("a.test")], "a.test", true),
        (&by_default, vec![open(), bare("*.test", &["server-snippet=deny all"])], "a.test", false),
        (&by_default, vec![open(), bare("*.test", &["auth-tls-secret=site/tls"])], "a.test", false),
        (&by_path, vec![refused("*.test"), refused("")], "a.test", true),
        (&by_wildcard, vec![refused("a.test")], "*.test", false),
        (&by_wildcard, vec![foreign("a.test")], "*.test", true),
    ] {
        let all = [vec![through.clone()], others].concat();
        assert_eq!(site(&planned(&all, ""), 443, host).stream.is_some(), is_passed, "{host} {all:?}");
    }
}

#[test]
fn an_annotation_that_is_repeated_with_the_former_prefix_counts_once() {
    let with = |value: &str| {
        let admin = chart(&["a /admin Prefix"], &["whitelist-source-range=10.0.0.0/8"]);
        let (found, events) = beside(annotated(admin, "ingress.kubernetes.io/whitelist-source-range", value));
        format!("{} {events}", found[0])
    };
    assert_eq!(["10.0.0.0/8", "10.0.0.1"].map(with), ["site 0", "503 1"]);
}
