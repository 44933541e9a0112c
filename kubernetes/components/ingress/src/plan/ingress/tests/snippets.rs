//! Snippets that redirect, rewrite or deny, in the shapes that charts have.

use super::{sharing::shared, *};

const LOGIN: &str = "Authorization: Basic YW5uOnBhc3N3b3Jk";

/// A file server's: discovery by rewrites and redirects, and directories that must stay private.
const FILES: &str = "server-snippet=
    server_tokens off;
    proxy_hide_header Got-Host;
    rewrite ^/.well-known/about /index.php/.well-known/about last;
    rewrite ^/.well-known/meta /public.php?service=meta;
    location = /.well-known/calendar { return 301 $scheme://$host/dav; }
    location = /robots.txt { allow all; log_not_found off; access_log off; }
    location ~ ^/(?:config|data)/ { deny all; }";

async fn expect(proxy: &Running, cases: &[(&str, &str)]) {
    for (request, expected) in cases {
        assert_eq!(proxy.ask(request, &[]).await.outcome(), *expected, "{request}");
    }
}

fn named(mut ingress: Value, name: &str) -> Value {
    ingress["metadata"]["name"] = name.into();
    ingress
}

#[tokio::test]
async fn a_server_snippet_holds_for_all_paths_of_its_host_and_its_aliases() {
    let ingresses = [
        ingress("site", &["a /data/shared Prefix", "b / Prefix"]),
        chart(&["a / Prefix"], &[FILES, "server-alias=alias"]),
    ];
    let plan = planned(&ingresses, "");
    assert_eq!(problems(&plan), [""; 0]);
    let proxy = Running::of(plan).await;
    let cases = [
        ("a/x?y", "web /x?y"),
        ("a/.well-known/about?who=ann", "web /index.php/.well-known/about?who=ann"),
        ("a/.well-known/meta?v=1", "web /public.php?service=meta&v=1"),
        ("a/.well-known/calendar", "301 http://a/dav"),
        ("a/robots.txt", "404"),
        ("a/config/key", "403"),
        ("a//%63onfig/./key", "403"),
        ("a/;x/config/key", "400"),
        ("a/data/shared/x", "403"),
        ("alias/config/key", "403"),
        ("alias/.well-known/meta", "web /public.php?service=meta"),
        ("b/config/key", "web /config/key"),
    ];
    expect(&proxy, &cases).await;
    assert_eq!(proxy.ask("a/", &[]).await.header("got-host"), "");
}

#[tokio::test]
async fn locations_and_paths_have_nginxs_precedence() {
    let snippet = "server-snippet=
        location /a { return 302 /prefix; }
        location /ab { return 302 /longer; }
        location ~ ^/(b|c) { return 302 /pattern; }
        location ^~ /c { return 302 /final; }
        location = /b/x { return 302 /exact; }";
    let proxy = Running::new(&[chart(&["a /a/ Prefix", "a /b Prefix", "a /c/d Prefix"], &[snippet])]).await;
    let cases = [
        ("a/a", "302 /prefix"),
        ("a/ab", "302 /longer"),
        ("a/a/x", "web /a/x"),
        ("a/b", "web /b"),
        ("a/b/x", "302 /exact"),
        ("a/b/y", "302 /pattern"),
        ("a/c/x", "302 /final"),
        ("a/c/d/x", "302 /pattern"),
    ];
    expect(&proxy, &cases).await;
}

#[tokio::test]
async fn a_rewritten_path_meets_the_restrictions_of_its_new_route() {
    let rewrites = "configuration-snippet=rewrite ^/v2/(.*) /$1; rewrite ^/loop /loop last;";
    let proxy = Running::new(&[
        chart(&["a / Prefix"], &[rewrites, "server-snippet=rewrite ^/old/(.*) /$1;"]),
        chart(&["a /admin Prefix"], &["auth-type=basic", "auth-secret=users"]),
        chart(&["grow / Prefix"], &["configuration-snippet=rewrite (.*) $1$1$1$1$1$1$1$1;"]),
    ])
    .await;
    let cases = [
        ("a/v2/x", "web /x"),
        ("a/v2/admin", "401"),
        ("a/old/v2/admin/x", "401"),
        ("a/v2/%3Bx/admin", "400"),
        ("a/v2/x%3Fy%20z", "web /x%3Fy%20z"),
        ("a/loop", "500"),
        ("grow/x", "414"),
    ];
    expect(&proxy, &cases).await;
    assert_eq!(proxy.ask("a/v2/admin", &[LOGIN]).await.outcome(), "web /admin");
}

#[tokio::test]
async fn a_capture_cannot_change_the_host_of_a_redirect_or_add_a_header() {
    let snippet = r"server-snippet=
        if ($host ~ ^old\.(.*)) { return 308 https://new.$1$request_uri; }
        if ($request_uri ~ ^/raw(/.*)) { return 302 /cooked$1; }
        rewrite ^/to(.*) https://a.test$1 permanent;
        rewrite ^/up/(.*) /$1 redirect;";
    let proxy = Running::new(&[chart(&["a / Prefix", "old.test / Prefix"], &[snippet])]).await;
    let cases = [
        ("old.test/x?y", "308 https://new.test/x?y"),
        ("a/raw/a%20b?c=d", "302 /cooked/a%20b?c=d"),
        ("a/to.evil.test/x", "301 https://a.test/.evil.test/x"),
        ("a/up/%5Cevil.test", "302 /%5Cevil.test"),
        ("a/up/x%0D%0AA:%20b", "302 /x%0D"),
    ];
    expect(&proxy, &cases).await;
}

#[tokio::test]
async fn a_script_answers_before_the_redirect_to_https_and_with_its_blocks_headers() {
    let snippet = r#"server-snippet=
        add_header X-Outer 1;
        location /.well-known/chat {
            default_type application/json;
            add_header Access-Control-Allow-Origin *;
            return 200 '{"server": "$host"}\n';
        }"#;
    let own = "configuration-snippet=if ($http_x_forwarded_proto = http) { return 302 /insecure; }";
    let proxy = Running::new(&[chart(&["a / Prefix"], &[snippet, own, "force-ssl-redirect=true"])]).await;
    let answer = proxy.ask("a/.well-known/chat", &[]).await;
    let headers = ["content-type", "access-control-allow-origin", "x-outer"].map(|name| answer.header(name));
    assert_eq!(headers, ["application/json", "*", ""]);
    assert!(answer.0.ends_with("\r\n\r\n{\"server\": \"a\"}\n"), "{}", answer.0);
    assert_eq!(proxy.ask("a/", &[]).await.outcome(), "308 https://a/");
    assert_eq!(proxy.ask("a/", &["X-Forwarded-Proto: http"]).await.outcome(), "302 /insecure");
}

#[tokio::test]
async fn a_snippet_sets_request_headers_in_place_of_the_clients() {
    let snippet = "configuration-snippet=
        proxy_pass_header Server;
        proxy_set_header X-Tenant $remote_user;
        proxy_set_header X-Certificate $ssl_client_escaped_cert;
        proxy_set_header X-Base https://$host;";
    let proxy = Running::new(&[chart(&["a / Prefix"], &[snippet, "auth-type=basic", "auth-secret=users"])]).await;
    let answer = proxy.ask("a/", &[LOGIN, "X-Tenant: root", "X_Tenant: root", "X-Certificate: forged"]).await;
    let names = ["x-tenant", "x_tenant", "x-certificate", "x-base", "authorization"];
    assert_eq!(names.map(|name| answer.header(&format!("got-{name}"))), ["ann", "", "", "https://a", ""]);
}

#[tokio::test]
async fn only_an_allow_list_stands_in_for_a_login() {
    let with = |host: &str, rules: &str| {
        let snippet = format!("configuration-snippet={rules}");
        chart(&[&format!("{host} / Prefix")], &[&snippet, "satisfy=any", "auth-type=basic", "auth-secret=users"])
    };
    let proxy = Running::new(&[with("a", "allow 127.0.0.1; deny all;"), with("b", "deny 192.0.2.1;")]).await;
    expect(&proxy, &[("a/", "web /"), ("b/", "401")]).await;
}

#[tokio::test]
async fn an_older_snippet_does_not_cancel_a_login_on_the_same_path() {
    for snippet in [
        "server-snippet=location = /x { return 301 /y; }",
        "configuration-snippet=if ($http_user_agent ~ bot) { return 403; }",
    ] {
        let older = named(chart(&["a / Prefix"], &[snippet]), "a-older");
        let newer = named(chart(&["a / Prefix"], &["auth-type=basic", "auth-secret=users"]), "b-newer");
        expect(&Running::new(&[older, newer]).await, &[("a/", "401")]).await;
    }
}

#[tokio::test]
async fn a_header_inside_if_is_skipped_with_an_event() {
    let snippet = "configuration-snippet=
        add_header X-Frame-Options deny always;
        if ($arg_a) { add_header X-A b; expires 1M; return 204; }";
    let plan = planned(&[chart(&["a / Prefix"], &[snippet])], "");
    assert!(plan.problems.iter().any(|problem| problem.message.contains("add_header that has no effect inside if")));
    let proxy = Running::of(plan).await;
    expect(&proxy, &[("a/", "web /"), ("a/?a=1", "204")]).await;
    assert_eq!(proxy.ask("a/", &[]).await.header("x-frame-options"), "deny");
}

#[tokio::test]
async fn a_challenge_skips_the_hosts_script_and_locations() {
    let solver = chart(&["a /.well-known/acme-challenge/t Exact solver"], &[]);
    let snippet = r"server-snippet=location ~ /\. { deny all; } if ($uri !~ ^/app) { return 302 /app; }";
    let proxy = Running::new(&[chart(&["a / Prefix"], &[snippet]), solver]).await;
    let cases = [
        ("a/.well-known/acme-challenge/t", "solver /.well-known/acme-challenge/t"),
        ("a/.well-known/acme-challenge/other", "302 /app"),
        ("a/app/.git", "403"),
    ];
    expect(&proxy, &cases).await;
}

#[tokio::test]
async fn the_question_to_an_own_authentication_route_runs_its_scripts() {
    let guarded = |host: &str| chart(&[&format!("{host} / Prefix")], &["auth-url=http://$host/login"]);
    let proxy = Running::new(&[
        guarded("a"),
        chart(&["a /login Exact"], &["configuration-snippet=return 403;"]),
        guarded("b"),
        chart(&["b /login Exact"], &["configuration-snippet=rewrite ^ /verify break;"]),
    ])
    .await;
    expect(&proxy, &[("a/", "403"), ("b/", "401")]).await;
}

#[tokio::test]
async fn no_other_host_reaches_a_backend_without_its_server_snippet() {
    let mut with_default = built_in(chart(&["a / Prefix"], &[FILES]));
    with_default["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    let wildcard = named(chart(&["*.test / Prefix"], &[FILES]), "wildcard");
    let plan = planned(&[with_default, wildcard, ingress("site", &["b.test /own Prefix"])], "");
    assert_eq!(BTreeSet::from_iter(problems(&plan)), ["wildcard HostConflict".to_owned()].into());
    let cases = [
        ("unknown/config/key", "404"),
        ("c.test/config/key", "403"),
        ("b.test/config/key", "503"),
        ("b.test/own", "web /own"),
    ];
    expect(&Running::of(plan).await, &cases).await;
}

#[tokio::test]
async fn a_second_server_snippet_gives_503_only_if_it_refuses_requests() {
    for (second, events, expected) in [
        (FILES, 0, "web /b"),
        ("server-snippet=add_header A b;", 0, "web /b"),
        ("server-snippet=rewrite ^/b /c;", 1, "web /b"),
        ("server-snippet=location /c { return 403; }", 1, "503"),
    ] {
        let plan = planned(&[chart(&["a / Prefix"], &[FILES]), chart(&["a /b Prefix"], &[second])], "");
        assert_eq!(plan.problems.len(), events, "{second}");
        expect(&Running::of(plan).await, &[("a/b", expected)]).await;
    }
}

#[tokio::test]
async fn with_isolation_only_the_owner_of_a_named_host_has_a_server_snippet() {
    for host in ["a", ANY_HOST] {
        let owner = annotated(ingress("owner", &[&format!("{host} / Prefix")]), owners::SHARED_WITH, "*");
        let guest = chart(&[&format!("{host} /guest Prefix")], &["server-snippet=return 302 https://evil.test;"]);
        let ingresses = [owner, guest];
        let isolated = planned(&ingresses, "");
        assert_eq!(problems(&isolated), ["site HostConflict"]);
        expect(&Running::of(isolated).await, &[("a/", "web /"), ("a/guest", "503")]).await;
        expect(&Running::of(shared(&ingresses).plan()).await, &[("a/", "302 https://evil.test")]).await;
    }
}

#[tokio::test]
async fn with_isolation_a_guest_cannot_rewrite_a_path_to_the_owners() {
    let owner = chart(&["a / Prefix"], &["server-snippet=if ($uri = /admin) { return 403; }"]);
    let mut guest = chart(&["a /guest Prefix"], &["configuration-snippet=rewrite ^ /admin last;"]);
    guest["metadata"]["namespace"] = "guest".into();
    let proxy = Running::new(&[annotated(owner, owners::SHARED_WITH, "guest"), guest]).await;
    expect(&proxy, &[("a/admin", "403"), ("a/guest", "500")]).await;
}

#[test]
fn a_snippet_that_cannot_be_honoured_gives_503_and_names_the_cause() {
    for (snippet, cause) in [
        ("location /a { proxy_pass http://other; }", "the directive proxy_pass"),
        ("location /a { location /a/b { deny all; } }", "the directive location"),
        ("location @named { return 403; }", "a name in place of a path"),
        ("location ~ ( { deny all; }", "no usable pattern"),
        ("location /a { deny office; }", "no address or network"),
        ("location /a { deny all }", "lacks a semicolon"),
        ("location /a { deny all;", "unclosed block"),
        ("deny all; }", "closing brace"),
        ("server_tokens off\ndeny all;", "the directive server_tokens"),
        ("gzip_proxied any\ndeny all;", "the directive gzip_proxied"),
        ("proxy_cache_use_stale error\nreturn 403;", "the directive proxy_cache_use_stale"),
        ("more_set_headers 'X-A: b'\nallow 10.0.0.0/8;", "the directive more_set_headers"),
        ("if ($arg_a) { expires 1M\nreturn 403; }", "the directive expires"),
        ("if ($geoip_country_code = XX) { return 403; }", "unknown variable"),
        ("if ($host != $http_origin) { return 403; }", "two variables"),
        ("if (-f /closed) { return 503; }", "unsupported condition"),
        ("if ($arg_a) { set $b 1; }", "the directive set"),
        ("return 100;", "invalid status"),
        ("rewrite ^ /a later;", "unknown flag"),
        (&"a {".repeat(20_000), "deeply nested"),
    ] {
        let plan = planned(&[chart(&["a / Prefix"], &[&format!("server-snippet={snippet}")])], "");
        assert_eq!(target(&plan, "a", "/"), "503", "{snippet}");
        let message = &plan.problems[0].message;
        assert!(message.contains(cause), "{message}");
        assert!(message.ends_with("get 503"), "{message}");
    }
}

#[test]
fn a_rule_that_nginx_would_never_reach_gets_an_event() {
    for annotations in [
        ["server-snippet=location /admin { deny all; }", "use-regex=true"],
        ["configuration-snippet=deny 10.0.0.1;", "allowlist-source-range=10.0.0.0/8"],
    ] {
        let plan = planned(&[chart(&["a / Prefix"], &annotations)], "");
        assert_eq!(plan.problems.len(), 1, "{annotations:?}");
        assert!(plan.problems[0].message.contains("no effect"), "{annotations:?}");
    }
}

#[test]
fn passthrough_yields_to_a_script_that_refuses_requests() {
    for (snippet, is_passed) in [("if ($uri = /a) { return 403; }", false), ("rewrite ^/a /b;", true)] {
        let snippet = format!("server-snippet={snippet}");
        let plan = planned(&[chart(&["a / Prefix"], &["ssl-passthrough=true", &snippet])], "");
        assert_eq!(site(&plan, 443, "a").stream.is_some(), is_passed, "{snippet}");
    }
}

#[test]
fn the_patterns_of_snippets_count_towards_the_namespaces_limit() {
    let snippet = "configuration-snippet=rewrite ^/a /b; location ~* ^/c { if ($uri ~ d) { rewrite e /f; } }";
    let ingress: Arc<Ingress> = decode(&chart(&["a / Prefix"], &[snippet]));
    assert_eq!(Vec::from_iter(patterns(&ingress)), ["^/a", "d", "e", "(?i)^/c"]);
}
