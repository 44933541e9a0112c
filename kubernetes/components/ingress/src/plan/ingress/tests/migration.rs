//! Manifests and requests that ingress-nginx serves, although they are untidy.

use super::*;
use crate::plan::settings::Settings;

#[test]
fn a_backend_may_name_the_target_port_unless_the_service_has_that_port() {
    let backends = |ingress: Value, ports: &[(u16, u16)]| {
        let ports = ports.iter().map(|(port, target)| json!({"port": port, "targetPort": target, "protocol": "TCP"}));
        let mut cluster = cluster(&[ingress]);
        cluster.services.insert(Key::new("site", "web"), decode(&json!({"spec": {"ports": Vec::from_iter(ports)}})));
        Vec::from_iter(cluster.plan().backends.into_keys())
    };
    assert_eq!(backends(chart(&["a / Prefix"], &[]), &[(81, 80)]), ["site/web:81"]);
    assert_eq!(backends(chart(&["a / Prefix"], &[]), &[(81, 80), (80, 82)]), ["site/web:80"]);
    assert_eq!(backends(ingress("site", &["a / Prefix"]), &[(81, 80)]), ["site/web:80"]);
}

#[test]
fn an_ignored_annotation_that_restricts_nothing_closes_nothing() {
    for (annotations, events) in [
        ("rate-limit=100;rate-limit-window=1m", 2),
        ("location-snippet=x", 1),
        ("backend-protocol=;limit-rps=;canary=", 0),
    ] {
        let plan = planned(&[chart(&["a / Prefix"], &Vec::from_iter(annotations.split(';')))], "");
        assert_eq!((target(&plan, "a", "/"), plan.problems.len()), ("site", events), "{annotations}");
    }
}

#[tokio::test]
async fn a_snippet_sets_response_headers() {
    let snippet = r#"configuration-snippet=
        # deny all;
        more_set_headers "Content-Security-Policy: default-src 'self'; img-src *" 'Request-Id: $req_id';
        more_set_headers "X-Frame-Options: DENY"; more_clear_headers Target; proxy_hide_header Service;
        add_header Cache-Control "max-age=60"; add_header X-Host "\"${host}\"" always;"#;
    let server = "server-snippet=more_set_headers 'X-Frame-Options: SAMEORIGIN' 'X-Server: 1'; add_header X-Unused 1;";
    let plan = planned(&[chart(&["a / Prefix"], &[snippet, server])], "");
    assert_eq!(problems(&plan), [""; 0]);
    let proxy = Running::of(plan).await;
    for (request, cache) in [("a/", "max-age=60"), ("a/verify", "")] {
        let answer = proxy.ask(request, &[]).await;
        for (name, expected) in [
            ("content-security-policy", "default-src 'self'; img-src *"),
            ("request-id", answer.header("got-x-request-id")),
            ("x-frame-options", "DENY"),
            ("x-server", "1"),
            ("x-host", "\"a\""),
            ("cache-control", cache),
            ("target", ""),
            ("service", ""),
            ("x-unused", ""),
        ] {
            assert_eq!(answer.header(name), expected, "{request} {name}");
        }
    }
}

#[test]
fn a_snippet_closes_only_if_it_has_an_unknown_directive() {
    for (snippet, expected) in [
        ("more_set_headers -s 404 'A: b';", "site"),
        ("add_header A $upstream_addr;", "site"),
        ("expires 1h;", "site"),
        ("add_header A b; internal;", "503"),
        ("add_header A b#c; internal;", "503"),
        ("add_header A b'; internal; add_header B c';", "503"),
        ("add_header A 'b\\\\'; internal; # '", "503"),
        ("add_header A 'b; deny all;", "503"),
        ("if ($a) { add_header A b; }", "503"),
    ] {
        let plan = planned(&[chart(&["a / Prefix"], &[&format!("configuration-snippet={snippet}")])], "");
        assert_eq!((target(&plan, "a", "/"), plan.problems.len()), (expected, 1), "{snippet}");
    }
}

#[test]
fn a_certificate_may_be_in_an_opaque_secret() {
    let mut cluster =
        cluster(&[with_tls(chart(&["a.any.test / Prefix", "b.any.test / Prefix"], &[]), "a.any.test", "tls")]);
    cluster.secrets.values_mut().for_each(|it| Arc::make_mut(it).type_ = api_types::core::SecretType::Opaque);
    let plan = cluster.plan();
    assert_eq!(["a.any.test", "b.any.test"].map(|host| certificate(&plan, host)), [Some("site/tls"); 2]);
}

#[tokio::test]
async fn a_single_dot_segment_is_forwarded_and_evades_nothing() {
    let restricted = chart(&["a /admin/keys Prefix"], &["auth-type=basic", "auth-secret=users"]);
    let proxy = Running::new(&[chart(&["a / Prefix"], &[]), restricted]).await;
    for (request, expected) in [
        ("a/./Packages", "web /./Packages"),
        ("a/./admin/././keys/.", "401"),
        ("a/./;x%2Fy/admin/./keys", "400"),
        ("a/x/./../admin/keys", "400"),
    ] {
        assert_eq!(proxy.ask(request, &[]).await.outcome(), expected, "{request}");
    }
}

#[tokio::test]
async fn a_trusted_proxys_wss_counts_as_tls() {
    let mut plan = planned(&[chart(&["a / Prefix"], &["force-ssl-redirect=true"])], "");
    plan.config.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let proxy = Running::of(plan).await;
    assert_eq!(proxy.ask("a/", &["X-Forwarded-Proto: wss"]).await.outcome(), "web /");
    assert_eq!(proxy.ask("a/", &["X-Forwarded-Proto: ws"]).await.outcome(), "308 https://a/");
}

#[tokio::test]
async fn a_health_check_is_answered_unless_an_ingress_has_its_host_or_path() {
    let proxy = Running::new(&[chart(&["a /app Prefix"], &[])]).await;
    for (request, expected) in [("192.0.2.1/healthz", "200"), ("192.0.2.1/", "404"), ("a/healthz", "404")] {
        assert_eq!(&proxy.ask(request, &[]).await.0[9..12], expected, "{request}");
    }
    let proxy = Running::new(&[chart(&[" / Prefix"], &[])]).await;
    assert_eq!(proxy.ask("192.0.2.1/healthz", &[]).await.outcome(), "web /healthz");
}

#[tokio::test]
async fn a_default_backend_does_not_get_the_health_check() {
    let mut site = built_in(chart(&["a /app Prefix"], &["whitelist-source-range=192.0.2.0/24"]));
    site["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
    let proxy = Running::new(&[site]).await;
    for (request, expected) in [("192.0.2.1/healthz", "200"), ("192.0.2.1/", "403"), ("a/healthz", "403")] {
        assert_eq!(&proxy.ask(request, &[]).await.0[9..12], expected, "{request}");
    }
}

#[test]
fn in_the_class_nginx_a_default_backend_beside_named_hosts_gets_no_unknown_hosts() {
    for (rules, expected) in [(&["a /app Prefix"][..], "404"), (&[" /app Prefix"], "site"), (&[], "site")] {
        let mut site = chart(rules, &[]);
        site["spec"]["defaultBackend"] = json!({"service": {"name": "web", "port": {"number": 80}}});
        assert_eq!(target(&planned(&[site], ""), ANY_HOST, "/"), expected, "{rules:?}");
    }
}

#[test]
fn an_ingress_that_only_holds_a_certificate_is_served_unless_its_host_is_taken() {
    let holders = ["first", "second"].map(|namespace| {
        let mut holder = with_tls(ingress(namespace, &[]), "*.any.test", "tls");
        holder["spec"]["rules"] = json!([{"host": "*.any.test"}]);
        holder
    });
    assert_eq!(Vec::from_iter(planned(&holders, "").served), [Key::new("first", "first")]);
}

#[tokio::test]
async fn only_a_listed_load_balancer_names_the_client_by_the_proxy_protocol() {
    for (range, client, expected) in
        [("127.0.0.1", "192.0.2.1", "200"), ("127.0.0.1", "192.0.2.2", "403"), ("192.0.2.0/24", "192.0.2.1", "400")]
    {
        let mut cluster = cluster(&[chart(&["a / Prefix"], &["allowlist-source-range=192.0.2.1, 127.0.0.1"])]);
        cluster.settings = Settings::parse(Some(&decode(&json!({"data": {"proxy-protocol": range}}))), None);
        let mut stream = TcpStream::connect(Running::of(cluster.plan()).await.address).await.unwrap();
        let request = format!("PROXY TCP4 {client} 127.0.0.1 1 80\r\nGET / HTTP/1.1\r\nHost: a\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&status[9..]), expected, "{range} {client}");
    }
}

#[tokio::test]
async fn a_proxy_header_that_names_port_443_counts_as_tls() {
    let mut cluster = cluster(&[chart(&["a / Prefix"], &["force-ssl-redirect=true"])]);
    cluster.settings = Settings::parse(Some(&decode(&json!({"data": {"proxy-protocol": "127.0.0.1"}}))), None);
    let proxy = Running::of(cluster.plan()).await;
    for (port, expected) in [(443, ["web /", "https", "443"]), (80, ["308 https://a/", "", ""])] {
        let mut stream = TcpStream::connect(proxy.address).await.unwrap();
        stream.write_all(format!("PROXY TCP4 192.0.2.1 192.0.2.2 443 {port}\r\n").as_bytes()).await.unwrap();
        let answer = ask(stream, "a/", &[]).await;
        let forwarded = |name: &str| answer.header(&format!("got-x-forwarded-{name}"));
        assert_eq!([&answer.outcome(), forwarded("proto"), forwarded("port")], expected);
    }
}
