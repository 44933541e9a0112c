//! ingress-nginx's annotations, from an Ingress to the response.

use std::time::Duration;

use super::*;
use crate::{
    config::{AuthServer, Trust},
    plan::backends::Destination,
};

const LOGIN: &str = "Authorization: Basic YW5uOnBhc3N3b3Jk";

#[tokio::test]
async fn redirects_and_aliases() {
    let proxy = Running::new(&[
        with_tls(chart(&["a.any.test / Prefix"], &[]), "a.any.test", "tls"),
        chart(&["a.any.test /.well-known/acme-challenge/t Exact solver"], &["whitelist-source-range=0.0.0.0/0,::/0"]),
        chart(&["a.any.test /plain Prefix"], &["ssl-redirect=false"]),
        chart(&["forced / Prefix"], &["force-ssl-redirect=true"]),
        annotated(
            ingress("site", &["traefik / Prefix"]),
            "traefik.ingress.kubernetes.io/router.entrypoints",
            "websecure",
        ),
        chart(&["moved / Prefix"], &["permanent-redirect=https://new.test$request_uri", "permanent-redirect-code=308"]),
        chart(&["b.test / Prefix"], &["app-root=/app", "from-to-www-redirect=true", "server-alias=c.test, taken"]),
        chart(&["b.test /more Prefix more", "taken / Prefix own"], &[]),
    ])
    .await;
    for (request, expected) in [
        ("a.any.test/x?y", "308 https://a.any.test/x?y"),
        ("a.any.test/.well-known/acme-challenge/t", "solver /.well-known/acme-challenge/t"),
        ("a.any.test/plain", "web /plain"),
        ("forced/x", "308 https://forced/x"),
        ("traefik/x", "308 https://traefik/x"),
        ("moved/x?y", "308 https://new.test/x?y"),
        ("b.test/", "302 http://b.test/app"),
        ("www.b.test/x?y", "308 http://b.test/x?y"),
        ("c.test/more", "more /more"),
        ("taken/more", "own /more"),
    ] {
        assert_eq!(proxy.ask(request, &[]).await.outcome(), expected, "{request}");
    }
}

#[tokio::test]
async fn addresses_passwords_and_limits() {
    let basic = |path: &str, more: &[&str]| {
        chart(&[&format!("a {path} Prefix")], &[&["auth-type=basic", "auth-secret=site/users"], more].concat())
    };
    let proxy = Running::new(&[
        chart(&["a / Prefix open"], &[]),
        chart(&["a /office Prefix"], &["whitelist-source-range=192.0.2.0/24, 2001:db8::1"]),
        chart(&["a /denied Prefix"], &["denylist-source-range=127.0.0.0/8"]),
        basic("/basic", &["auth-realm=Staff"]),
        basic("/slash/", &[]),
        chart(&["a /twice Prefix open"], &[]),
        basic("/twice", &[]),
        basic("/any", &["satisfy=any", "allowlist-source-range=127.0.0.1"]),
        basic("/undenied", &["satisfy=any", "denylist-source-range=192.0.2.1"]),
        chart(&["a /small Prefix"], &["proxy-body-size=1k"]),
        chart(&["a /slow Prefix"], &["limit-rpm=1", "limit-burst-multiplier=1"]),
    ])
    .await;
    for (request, header, expected) in [
        ("a/office", LOGIN, "403"),
        ("a/denied", LOGIN, "403"),
        ("a/basic", "A: b", "401"),
        ("a/basic;x", "A: b", "401"),
        ("a/twice", "A: b", "401"),
        ("a/slash;x/", "A: b", "401"),
        ("a/basic", LOGIN, "web /basic"),
        ("a/any", "A: b", "web /any"),
        ("a/undenied", "A: b", "401"),
        ("POST a/small", "Content-Length: 1025", "413"),
        ("a/slow", "A: b", "web /slow"),
        ("a/slow", "A: b", "web /slow"),
        ("a/slow", "A: b", "503"),
    ] {
        assert_eq!(proxy.ask(request, &[header]).await.outcome(), expected, "{request} {header}");
    }
    assert_eq!(proxy.ask("a/basic", &[LOGIN]).await.header("got-authorization"), "");
    assert!(proxy.ask("a/basic", &[]).await.header("www-authenticate").contains("Staff"));
}

#[tokio::test]
async fn a_chunked_upload_gets_a_length_unless_buffering_is_off() {
    let proxy = Running::new(&[
        ingress("site", &["plain / Prefix"]),
        chart(&["default / Prefix"], &[]),
        chart(&["on / Prefix"], &["proxy-request-buffering=on"]),
        chart(&["off / Prefix"], &["proxy-request-buffering=off"]),
        chart(&["snippet / Prefix"], &["server-snippet=client_max_body_size 0;\nproxy_request_buffering off;"]),
    ])
    .await;
    let buffered = ["4", ""];
    let streamed = ["", "chunked"];
    for (host, expected) in
        [("plain", buffered), ("default", buffered), ("on", buffered), ("off", streamed), ("snippet", streamed)]
    {
        let answer = proxy.ask(&format!("PUT {host}/"), &["Transfer-Encoding: chunked\r\n\r\n4\r\ndata\r\n0"]).await;
        assert_eq!(["got-content-length", "got-transfer-encoding"].map(|name| answer.header(name)), expected, "{host}");
    }
}

#[tokio::test]
async fn external_authentication_asks_a_service_or_the_own_host() {
    let guarded = |host: &str, url: &str| {
        let url = format!("auth-url={url}/verify");
        let annotations = [&url, "auth-signin=https://$host/start", "auth-response-headers=Service, X-User"];
        chart(&[&format!("{host} / Prefix")], &annotations)
    };
    let verify = chart(&["b /verify Exact auth"], &[]);
    let proxy =
        Running::new(&[guarded("a", "http://auth.tools.svc.cluster.local"), guarded("b", "http://$host"), verify])
            .await;
    for host in ["a", "b"] {
        let refused = proxy.ask(&format!("{host}/x?y=1&z"), &[]).await.outcome();
        let (start, rest) = refused.split_once("?rd=").expect(&refused);
        assert_eq!(start, format!("302 https://{host}/start"));
        assert!(!rest.contains('&'), "{rest}");
        assert_eq!(percent_encoding::percent_decode_str(rest).decode_utf8_lossy(), format!("http://{host}/x?y=1&z"));
        let passed = proxy.ask(&format!("{host}/x"), &["Cookie: session=1", "X-User: root"]).await;
        assert_eq!(
            [&passed.outcome(), passed.header("got-service"), passed.header("got-x-user")],
            ["web /x", "auth", ""]
        );
    }
}

#[test]
fn another_namespace_cannot_become_the_authentication_server_by_naming_its_host() {
    let guarded = chart(&["a / Prefix"], &["auth-url=https://login.test/verify"]);
    let plan = planned(&[ingress("thief", &["login.test / Prefix"]), guarded], "");
    let Filter::ExternalAuth(auth) = &site(&plan, 80, "a").routes[0].filters[1] else { panic!() };
    let AuthServer::Backend(name) = &auth.server else { panic!("{auth:?}") };
    assert_eq!(plan.backends[name].destination, Destination::External("login.test".into(), 443));
    assert_eq!(plan.backends[name].tls.as_ref().unwrap().trust, Trust::System);
}

#[tokio::test]
async fn headers_cors_and_cookies() {
    let annotations = [
        "upstream-vhost=inner.test",
        "x-forwarded-prefix=/app",
        "custom-headers=site/headers",
        "enable-cors=true",
        "cors-allow-origin=https://*.shop.test, https://one.test",
        "affinity=cookie",
        "session-cookie-name=route",
    ];
    let proxy = Running::new(&[chart(&["a /app Prefix"], &annotations)]).await;
    let answer = proxy.ask("a/app", &[]).await;
    let found = ["got-host", "got-x-forwarded-prefix", "x-frame-options"].map(|name| answer.header(name));
    assert_eq!(found, ["inner.test", "/app", "DENY"]);
    let cookie = answer.header("set-cookie");
    assert!(cookie.starts_with("route=") && cookie.contains("; Path=/app; HttpOnly"), "{cookie}");
    for (origin, is_allowed) in
        [("https://a.shop.test", true), ("https://one.test", true), ("https://a.shop.test.evil", false)]
    {
        let answer = proxy.ask("OPTIONS a/app", &[&format!("Origin: {origin}")]).await;
        assert_eq!(answer.header("access-control-allow-origin"), if is_allowed { origin } else { "" });
    }
}

#[tokio::test]
async fn a_canary_takes_its_share_behind_the_main_ingresss_restrictions() {
    let canary = ["canary=true", "canary-by-header=X-New", "canary-by-cookie=new", "canary-weight=100"];
    let main = chart(&["a / Prefix"], &["auth-type=basic", "auth-secret=users"]);
    let proxy = Running::new(&[chart(&["a / Prefix new", "a /alone Prefix alone"], &canary), main]).await;
    for (headers, expected) in [
        (&["X-New: always"][..], "401"),
        (&[LOGIN], "new /alone"),
        (&[LOGIN, "Cookie: new=never"], "web /alone"),
        (&[LOGIN, "Cookie: new=never", "X-New: always"], "new /alone"),
        (&[LOGIN, "Cookie: new=always", "X-New: never"], "web /alone"),
    ] {
        assert_eq!(proxy.ask("a/alone", headers).await.outcome(), expected, "{headers:?}");
    }
}

#[test]
fn client_certificates_hold_for_the_whole_host_and_its_aliases() {
    let asking = chart(&["a /x Prefix"], &["auth-tls-secret=site/tls", "server-alias=b"]);
    let plan = planned(&[ingress("site", &["a /y Prefix"]), asking], "");
    for (port, host) in [(80, "a"), (443, "a"), (443, "b")] {
        let authority = &site(&plan, 443, host).tls.as_ref().unwrap().client_auth.as_ref().unwrap().authority;
        assert!(plan.config.authorities.contains_key(authority));
        for route in &site(&plan, port, host).routes {
            assert!(
                route
                    .filters
                    .iter()
                    .any(|it| matches!(it, Filter::ClientCertificate(it) if it.authority == *authority)),
                "{route:?}"
            );
        }
    }
}

#[test]
fn protocol_tls_timeouts_and_retries_reach_the_route() {
    let annotations = [
        "backend-protocol=grpcs",
        "proxy-ssl-secret=site/tls",
        "proxy-ssl-verify=on",
        "proxy-ssl-name=x.any.test",
        "proxy-read-timeout=120",
        "proxy-next-upstream=error http_503",
        "proxy-next-upstream-tries=2",
    ];
    let plan = planned(&[chart(&["a / Prefix"], &annotations)], "");
    let route = &site(&plan, 443, "a").routes[0];
    let wanted = &plan.backends[route.targets[0].backend.as_ref().unwrap()];
    let retry = route.retry.as_ref().unwrap();
    assert_eq!(
        (route.timeouts.read, retry.attempts, &retry.codes[..]),
        (Some(Duration::from_secs(120)), 1, &[503][..])
    );
    let tls = wanted.tls.as_ref().unwrap();
    assert!(matches!(&tls.trust, Trust::Authority(name) if plan.config.authorities.contains_key(name)));
    assert_eq!(
        (wanted.is_http2, &*tls.names[0], tls.client_certificate.as_deref()),
        (Some(true), "x.any.test", Some("site/tls"))
    );
    assert_eq!(problems(&plan), [""; 0]);
}

#[tokio::test]
async fn an_authentication_server_gets_the_password_and_the_backends_request_id() {
    let annotations = [
        "auth-type=basic",
        "auth-secret=users",
        "auth-url=http://auth.tools.svc/",
        "auth-response-headers=Got-Authorization, Got-X-Request-ID",
    ];
    let proxy = Running::new(&[chart(&["a / Prefix"], &annotations)]).await;
    let answer = proxy.ask("a/", &[LOGIN]).await;
    assert!(LOGIN.ends_with(&format!(": {}", answer.header("got-got-authorization"))));
    assert_eq!(answer.header("got-authorization"), "");
    let id = answer.header("got-x-request-id");
    assert_eq!((id.len(), id), (32, answer.header("got-got-x-request-id")));
    assert_eq!(proxy.ask("a/", &[LOGIN, "X-Request-ID: own"]).await.header("got-x-request-id"), "own");
}

#[test]
fn another_class_redirects_only_on_request_or_for_a_password() {
    for (name, value, expected) in
        [("use-regex", "true", false), ("ssl-redirect", "true", true), ("auth-url", "https://$host/auth", true)]
    {
        let other = annotated(ingress("site", &["a / Prefix"]), &format!("{}{name}", annotations::NGINX), value);
        let plan = planned(&[with_tls(other, "a", "tls")], "");
        assert_eq!(format!("{:?}", site(&plan, 80, "a").routes).contains("RequireHttps"), expected, "{name}");
    }
}

#[test]
fn only_the_class_nginx_sends_hsts_and_only_with_tls() {
    let other = annotated(ingress("site", &["b / Prefix"]), &format!("{}use-regex", annotations::NGINX), "true");
    let ingresses = [with_tls(chart(&["a / Prefix", "c / Prefix"], &[]), "a", "tls"), with_tls(other, "b", "tls")];
    let plan = planned(&ingresses, "");
    let has_hsts = |(port, host)| format!("{:?}", site(&plan, port, host).routes).contains("strict-transport-security");
    assert_eq!([(443, "a"), (80, "a"), (443, "b"), (443, "c")].map(has_hsts), [true, false, false, false]);
}

#[tokio::test]
async fn a_backend_without_pods_yields_to_the_main_one_and_then_to_the_default_backend() {
    let proxy = Running::new(&[
        chart(&["a / Prefix main", "b / Prefix none", "c / Prefix none"], &["default-backend=web"]),
        chart(&["a / Prefix none", "b / Prefix none"], &["canary=true", "canary-weight=100", "canary-by-header=new"]),
    ])
    .await;
    for (request, header, expected) in
        [("a/", "A: b", "main"), ("a/", "New: always", "main"), ("b/", "A: b", "web"), ("c/", "A: b", "web")]
    {
        let answer = proxy.ask(request, &[header]).await;
        let code = if expected == "web" { "503" } else { "" };
        assert_eq!([answer.header("service"), answer.header("got-x-code")], [expected, code], "{request} {header}");
    }
}

#[tokio::test]
async fn a_snippet_that_asks_only_for_what_the_proxy_does_closes_nothing() {
    let authentik = [
        "auth-url=http://auth.tools.svc/",
        "auth-snippet=proxy_set_header  X-Forwarded-Host $http_host;\n",
        "auth-response-headers=Got-X-Forwarded-Host, Got-X-Forwarded-Method",
    ];
    let proxy = Running::new(&[
        chart(&["a / Prefix"], &authentik),
        chart(&["minio / Prefix"], &["server-snippet=client_max_body_size 0;\n"]),
        chart(&["denied / Prefix"], &["server-snippet=client_max_body_size 0;\ndeny all;"]),
        chart(&["limited / Prefix"], &["configuration-snippet=client_max_body_size 1m;"]),
    ])
    .await;
    for (request, expected) in [("a/", "web /"), ("minio/", "web /"), ("denied/", "403"), ("limited/", "503")] {
        assert_eq!(proxy.ask(request, &[]).await.outcome(), expected, "{request}");
    }
    let answer = proxy.ask("DELETE a/", &[]).await;
    let asked = ["got-got-x-forwarded-host", "got-got-x-forwarded-method"].map(|name| answer.header(name));
    assert_eq!(asked, ["a", "DELETE"]);
}

#[tokio::test]
async fn a_client_behind_a_trusted_proxy_cannot_choose_the_authentication_servers_rule() {
    let copied = "auth-response-headers=Got-X-Forwarded-Host, Got-X-Forwarded-Method, Got-X-Forwarded-Uri";
    let mut plan = planned(&[chart(&["a / Prefix"], &["auth-url=http://auth.tools.svc/", copied])], "");
    plan.config.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let forged = ["X-Forwarded-Host: open", "X-Forwarded-Method: OPTIONS", "X-Forwarded-Uri: /public"];
    let answer = Running::of(plan).await.ask("a/admin", &forged).await;
    let asked = ["host", "method", "uri"].map(|name| answer.header(&format!("got-got-x-forwarded-{name}")));
    assert_eq!((asked, answer.header("got-x-forwarded-uri")), (["a", "GET", ""], "/public"));
}

#[tokio::test]
async fn a_client_behind_a_trusted_proxy_cannot_choose_its_address() {
    let annotations = ["auth-url=http://auth.tools.svc/", "auth-response-headers=Got-X-Forwarded-For"];
    let mut plan = planned(&[chart(&["a / Prefix"], &annotations)], "");
    plan.config.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let proxy = Running::of(plan).await;
    for (headers, client, original) in [
        (&["X-Forwarded-For: 192.168.1.5, 203.0.113.9"][..], "203.0.113.9", "192.168.1.5, 203.0.113.9"),
        (&["X-Forwarded-For: 192.168.1.5", "X-Forwarded-For: 2001:db8::9"], "2001:db8::9", "192.168.1.5, 2001:db8::9"),
        (&["X-Forwarded-For: 192.168.1.5, unknown"], "127.0.0.1", "192.168.1.5, unknown"),
        (&["X-Real-IP: 192.168.1.5"], "127.0.0.1", ""),
    ] {
        let answer = proxy.ask("a/", headers).await;
        let seen = ["got-got-x-forwarded-for", "got-x-forwarded-for", "got-x-real-ip"].map(|name| answer.header(name));
        assert_eq!((seen, answer.header("got-x-original-forwarded-for")), ([client; 3], original), "{headers:?}");
    }
}
