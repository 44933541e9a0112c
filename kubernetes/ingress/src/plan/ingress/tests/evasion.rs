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
        chart(&["a.test /own Prefix"], &["auth-tls-secret=tls"]),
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
