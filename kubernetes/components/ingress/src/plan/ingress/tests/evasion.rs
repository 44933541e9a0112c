//! Requests and other namespaces' Ingresses that try to get past a restriction.

use super::*;

#[tokio::test]
async fn no_servers_reading_of_a_path_gets_past_its_restriction() {
    let basic = |rules: &[&str]| chart(rules, &["auth-type=basic", "auth-secret=users"]);
    let proxy = Running::new(&[
        chart(&["a / Prefix", "b / Prefix"], &[]),
        basic(&["a /admin Prefix", "a /api/keys Prefix", "a /metrics Exact", "b /v[0-9]/keys Prefix"]),
        chart(&["b /other Prefix"], &["use-regex=true"]),
        chart(&["a /closed Prefix"], &["configuration-snippet=deny all;"]),
    ])
    .await;
    let refused = "a/;x/admin a/;/admin a/%3Bx/admin a/;x%2Fy/admin a/\\admin a/%5cadmin a/api;v=1/keys a/api\\keys \
        a/;x/api\\keys a/;x\\y/admin a/metrics;x a/;x/closed b/v1;x/keys";
    let open = "a/;x/open a/cars;color=red/admin a/a%5Cb a/open;jsessionid=1";
    let mut wrong = Vec::new();
    for (requests, expected) in [(refused, "400"), (open, "web /"), ("a/admin;x a/admin/a;x/b\\c", "401")] {
        for request in requests.split(' ') {
            let found = proxy.ask(request, &[]).await.outcome();
            wrong.extend((!found.starts_with(expected)).then(|| format!("{request}: {found}")));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[tokio::test]
async fn only_a_named_namespaces_route_becomes_the_authentication_server() {
    let guarded =
        |rule, guests| annotated(chart(&[rule], &["auth-url=http://$host/login/verify"]), owners::SHARED_WITH, guests);
    let proxy = Running::new(&[
        guarded(" /app Prefix", ""),
        guarded("all /app Prefix", "*"),
        guarded("named /app Prefix", "other, tools"),
        chart(&[" /login Prefix none", "all /login Prefix none"], &[]),
        ingress("tools", &["named /login Prefix"]),
        annotated(
            ingress("thief", &["evil /login Prefix", " /login/verify Exact", "all /login/verify Exact"]),
            owners::SHARED_WITH,
            "*",
        ),
    ])
    .await;
    let mut found = Vec::new();
    for host in ["evil", "unknown", "all", "named"] {
        found.push(proxy.ask(&format!("{host}/app"), &[]).await.outcome());
    }
    assert_eq!(found, ["500", "500", "500", "web /app"]);
}

#[tokio::test]
async fn a_client_cannot_send_an_identity_in_another_spelling_or_as_a_trailer() {
    let proxy = Running::new(&[
        chart(&["a / Prefix"], &["auth-url=http://auth.tools.svc/", "auth-response-headers=X-User, Remote_User"]),
        chart(&["b /.well-known/acme-challenge Prefix"], &["auth-tls-secret=tls"]),
    ])
    .await;
    let mut passed = Vec::new();
    for (request, names) in [
        ("a/", "x_user x.user x~user remote-user x.forwarded.for x.real_ip trailer"),
        ("b/.well-known/acme-challenge/t", "ssl-client-verify ssl_client_subject_dn"),
    ] {
        for name in names.split(' ') {
            let answer = proxy.ask(request, &[&format!("{name}: x-user"), "x.other: 1"]).await;
            assert_eq!(answer.header("got-x.other"), "1");
            passed.extend((!answer.header(&format!("got-{name}")).is_empty()).then_some(name));
        }
    }
    assert_eq!(passed, [""; 0]);
}

#[tokio::test]
async fn a_hosts_client_certificates_also_hold_for_the_paths_of_its_wildcard() {
    let proxy = Running::new(&[
        chart(&["*.test /shared Prefix"], &["auth-tls-secret=tls", "auth-tls-verify-client=optional"]),
        built_in(chart(&["a.test /own Prefix"], &["auth-tls-secret=tls"])),
    ])
    .await;
    assert_eq!(proxy.ask("b.test/shared", &[]).await.outcome(), "web /shared");
    assert_eq!(proxy.ask("a.test/shared", &[]).await.outcome(), "400");
}

#[tokio::test]
async fn a_backend_is_offered_any_upgrade_but_one_to_more_http() {
    let proxy = Running::new(&[chart(&["a / Prefix"], &[])]).await;
    for (offer, expected) in
        [("SPDY/3.1", "SPDY/3.1"), ("h2c, tcp", "tcp"), ("H2C", ""), ("h2c-14", ""), ("HTTP/2.0", ""), ("TLS/1.2", "")]
    {
        let mut stream = TcpStream::connect(proxy.address).await.unwrap();
        let head = format!("POST / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade, close\r\nUpgrade: {offer}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut answer = Answer(String::new());
        stream.read_to_string(&mut answer.0).await.unwrap();
        assert_eq!([&answer.outcome(), answer.header("got-upgrade")], ["web /", expected], "{offer}");
    }
}

#[tokio::test]
async fn no_other_host_reaches_the_default_backend_of_a_restricted_one() {
    let mut site = built_in(chart(&["a.test /app Prefix"], &[]));
    site["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    let mut found = Vec::new();
    for sibling in [
        chart(&["a.test /other Prefix"], &[]),
        chart(&["a.test /other Prefix"], &["auth-tls-secret=tls"]),
        chart(&["a.test /other Prefix"], &["server-snippet=deny all;"]),
        chart(&["a.test /admin Prefix"], &["auth-type=basic", "auth-secret=users"]),
        chart(&["*.test /admin Prefix"], &["auth-type=basic", "auth-secret=users"]),
    ] {
        let proxy = Running::new(&[site.clone(), sibling, built_in(chart(&["b /b Prefix"], &[]))]).await;
        let mut outcomes = Vec::new();
        for request in ["a.test/admin", "unknown/admin", "b/admin"] {
            outcomes.push(proxy.ask(request, &[]).await.outcome());
        }
        found.push(outcomes.join(" "));
    }
    let open = "web /admin web /admin web /admin";
    assert_eq!(found, [open, "400 404 404", "403 404 404", "401 404 404", "401 404 404"]);
}

#[tokio::test]
async fn a_line_feed_gets_no_path_past_a_restricted_pattern() {
    let basic =
        |rule| chart(&[rule], &["auth-type=basic", "auth-secret=users", "use-regex=true", "rewrite-target=/admin/$2"]);
    let proxy = Running::new(&[
        chart(&["a /app(/|$)(.*) Prefix"], &["rewrite-target=/$2"]),
        basic("a /app/admin(/|$)(.*) Prefix"),
        chart(&["b / Prefix"], &[]),
        basic("b /users/(.*)/(keys) Prefix"),
    ])
    .await;
    let mut found = Vec::new();
    for request in ["a/app/admin%0Ax", "a/app/;x/admin%0Ax", "b/users/x%0A/keys", "b/users/x%0Ay", "a/app/admin"] {
        found.push(proxy.ask(request, &[]).await.outcome());
    }
    assert_eq!(found, ["400", "400", "400", "web /users/x%0Ay", "401"]);
}

#[tokio::test]
async fn the_odd_paths_of_ordinary_applications_pass_beside_restricted_ones() {
    let restricted = ["a /admin Prefix", "a /dav/private Prefix", "a /realms/master Prefix", "a /metrics Exact"];
    let proxy =
        Running::new(&[chart(&["a / Prefix"], &[]), chart(&restricted, &["auth-type=basic", "auth-secret=users"])])
            .await;
    for target in [
        "/api/v4/projects/group%2Fadmin/repository/files/src%2F.gitignore/raw?ref=a%2F..%2Fb",
        "/group/app/-/compare/v1...v2",
        "/@scope%2fpackage",
        "/api/queues/%2F/jobs",
        "/realms/shop/login-actions/authenticate;jsessionid=1.node?code=a;b",
        "/v2/library/app/blobs/sha256:0a?_state=a%3D%3D",
        "/dav/a;b/50%25%20c%5Cd%3B.txt",
        "/dav/Icon%0D",
        "/dav/two%0Alines",
    ] {
        assert_eq!(proxy.ask(&format!("a{target}"), &[]).await.outcome(), format!("web {target}"));
    }
}

#[tokio::test]
async fn an_older_open_default_backend_does_not_cancel_a_restricted_one() {
    let with_default = |mut ingress: Value| {
        ingress["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
        ingress
    };
    let open = chart(&["a /open Prefix"], &[]);
    let restricted = chart(&["a /admin Prefix"], &["auth-type=basic", "auth-secret=users"]);
    let proxy = Running::new(&[open, restricted].map(with_default)).await;
    assert_eq!(proxy.ask("a/other", &[]).await.outcome(), "401");
    assert_eq!(proxy.ask("a/open", &[]).await.outcome(), "web /open");
}
