//! Who may pass.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{ClientConfig, RootCertStore, pki_types::PrivateKeyDer};

use super::*;

const PASSWORD: (&str, &str) = ("authorization", "Basic dXNlcjpzZWNyZXQ=");

fn allowing(network: &str) -> Filter {
    Filter::Addresses { allow: Some(vec![network.parse().unwrap()]), deny: vec!["192.0.2.66/32".parse().unwrap()] }
}

fn basic() -> Filter {
    Filter::BasicAuth { realm: "a \"b\"".into(), users: [("user".into(), bcrypt::hash("secret", 4).unwrap())].into() }
}

fn external(server: AuthServer, path: &str) -> ExternalAuth {
    ExternalAuth {
        server,
        host: vec![Piece::Host],
        path_and_query: vec![literal(path)],
        method: None,
        request_headers: vec![("x-original-uri".into(), vec![Piece::RequestUri])],
        response_headers: vec!["x-user".into()],
        sign_in: None,
        always_sets_cookie: false,
    }
}

#[tokio::test]
async fn only_trusted_proxies_say_who_the_client_is() {
    let mut fixture = Fixture::new(vec![prefix("", vec![allowing("192.0.2.0/24")])]).await;
    assert_eq!(fixture.get("/", &[("x-forwarded-for", "192.0.2.7")]).await.first, "403");
    fixture.trust_loopback();
    for chain in ["192.0.2.7, 198.51.100.1", "192.0.2.66", "192.0.2.7, unknown"] {
        assert_eq!(fixture.get("/", &[("x-forwarded-for", chain)]).await.first, "403", "{chain}");
    }
    let headers = [("x-forwarded-for", "198.51.100.1, 192.0.2.7:1234, 127.0.0.9"), ("x-real-ip", "192.0.2.99")];
    assert_eq!(fixture.forwarded("/", &headers).await.header("x-real-ip"), "192.0.2.7");
}

#[tokio::test]
async fn a_password_is_checked_and_left_for_later_filters() {
    let any = |network| Filter::AnyOf(vec![basic(), allowing(network)]);
    let routes = vec![
        prefix("/near", vec![any("127.0.0.0/8")]),
        prefix("/far", vec![any("10.0.0.0/8")]),
        prefix("", vec![basic()]),
    ];
    let mut fixture = Fixture::new(routes).await;
    for path in ["/", "/far"] {
        assert_eq!(fixture.forwarded(path, &[PASSWORD]).await.header("authorization"), PASSWORD.1);
        for wrong in
            ["Basic dXNlcjp3cm9uZw==", "Basic b3RoZXI6c2VjcmV0", "Basic dXNlcg==", "Bearer dXNlcjpzZWNyZXQ=", ""]
        {
            let response = fixture.get(path, &[("authorization", wrong)]).await;
            assert_eq!((&*response.first, &*response.header("www-authenticate")), ("401", r#"Basic realm="a \"b\"""#));
        }
    }
    assert_eq!(fixture.get("/near", &[]).await.first, "200");
}

#[tokio::test]
async fn an_authentication_server_decides_and_names_the_user() {
    let ask = |auth: ExternalAuth| Filter::ExternalAuth(auth.into());
    let other = || external(AuthServer::Backend("other".into()), "/check");
    let own = |path| ask(external(AuthServer::Own { is_tls: false, others: Vec::new() }, path));
    let sign_in = Some(vec![literal("https://login/?rd="), Piece::EscapedRequestUri]);
    let mut fixture = Fixture::new(vec![
        Route { targets: vec![target("other")], ..prefix("/check", vec![]) },
        prefix("/own", vec![own("/check")]),
        prefix("/loop", vec![own("/loop")]),
        prefix("/missing", vec![ask(external(AuthServer::Backend("missing".into()), "/"))]),
        prefix("/any", vec![Filter::AnyOf(vec![allowing("127.0.0.0/8"), ask(other())])]),
        prefix("/page", vec![ask(ExternalAuth { sign_in, ..other() })]),
        prefix("", vec![ask(other())]),
    ])
    .await;
    let forged = [("x-user", "root"), ("x_user", "root"), ("other-set-x-user", "ann"), ("other-set-set-cookie", "s=1")];
    for path in ["/?q", "/own"] {
        let response = fixture.send(&format!("POST {path}"), &forged, "data").await;
        let question = fixture.other.try_recv().unwrap();
        let request = fixture.web.try_recv().unwrap();
        assert_eq!([&question.first, &question.header("x-original-uri"), &question.body], ["/check", path, ""]);
        assert_eq!([&request.header("x-user"), &request.header("x_user"), &request.body], ["ann", "", "data"]);
        assert_eq!(response.header("set-cookie"), "s=1");
    }
    for (path, answer, expected) in [
        ("/", "401", "401"),
        ("/own", "403", "403"),
        ("/", "302", "500"),
        ("/loop", "200", "500"),
        ("/missing", "200", "500"),
    ] {
        assert_eq!(fixture.get(path, &[("other-status", answer)]).await.first, expected, "{path}");
    }
    let response = fixture.get("/page?a&b", &[("other-status", "401")]).await;
    assert_eq!(response.header("location"), "https://login/?rd=%2Fpage%3Fa%26b");
    assert!(fixture.web.is_empty());
    assert_eq!(fixture.forwarded("/any", &forged).await.header("x-user"), "");
}

#[tokio::test]
async fn an_invalid_route_is_closed() {
    let users = Default::default();
    let open = prefix("", vec![]);
    let fixture = Fixture::new(vec![
        prefix("/realm", vec![Filter::BasicAuth { realm: "\n".into(), users }]),
        route(PathMatch::Pattern("(".into()), vec![]),
        open,
    ])
    .await;
    assert_eq!([fixture.get("/realm", &[]).await.first, fixture.get("/", &[]).await.first], ["503", "503"]);
}

#[tokio::test]
async fn limits_hold_across_updates() {
    let limit = |key: &str, rates, concurrent| {
        Filter::Limit(Limit { key: key.into(), rates, concurrent, exempt: vec![], status: 429 })
    };
    let mut fixture = Fixture::new(vec![
        prefix("/rate", vec![limit("rate", vec![Rate { requests: 1, seconds: 3600, burst: 1 }], None)]),
        prefix("/one", vec![limit("one", vec![], Some(1))]),
        prefix("/small", vec![Filter::BodyLimit(4)]),
    ])
    .await;
    for expected in ["200", "200", "429"] {
        assert_eq!(fixture.get("/rate", &[]).await.first, expected);
        fixture.change(|config| config.sites.values_mut().for_each(|site| site.routes[0].source.rule += "x"));
    }
    fixture.forwarded("/one", &[]).await;
    tokio::spawn(send_on(fixture.connect(80).await, "GET /one", &[("web-status", "never")], ""));
    fixture.web.recv().await.unwrap();
    assert_eq!(fixture.get("/one", &[]).await.first, "429");
    for headers in [&[][..], &[("transfer-encoding", "chunked")]] {
        assert_eq!(fixture.send("POST /small", headers, "1234").await.first, "200");
        assert_eq!(fixture.send("POST /small", headers, "12345").await.first, "413");
    }
}

#[tokio::test]
async fn a_client_certificate_counts_only_for_its_site() {
    let named = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, "Org");
        params
    };
    let [good, bad] = ["good", "bad"].map(|name| {
        let mut params = named(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    });
    let check =
        ClientCertificate { authority: "ca".into(), subject: Some(r"[^\\],CN=ann$".into()), ..Default::default() };
    let mut fixture = Fixture::new(vec![prefix("", vec![Filter::ClientCertificate(check)])]).await;
    let server = crate::certificate::self_signed("a.test").unwrap();
    fixture.change(|config| {
        config.certificates.insert("tls".into(), server.clone());
        config.authorities.insert("ca".into(), good.pem());
        let client_auth = Some(ClientAuth { authority: "ca".into(), is_required: false, revoked: None });
        let tls = Tls { certificates: vec!["tls".into()], client_auth, listener: None };
        let key = |host: &str| SiteKey { port: 443, host: host.into() };
        let other = Site {
            routes: vec![prefix("", vec![])],
            tls: Some(Tls { client_auth: None, ..tls.clone() }),
            ..Site::default()
        };
        config.sites.insert(key("b.test"), other);
        config.sites.get_mut(&key("a.test")).unwrap().tls = Some(tls);
    });
    for (client, host, expected) in [
        (None, "a.test", "400"),
        (Some(("ann", &bad)), "a.test", "400"),
        (Some(("eve,CN=ann", &good)), "a.test", "403"),
        (Some(("ann", &good)), "b.test", "421"),
        (Some(("ann", &good)), "a.test", "200"),
    ] {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(server.load().unwrap().cert);
        let builder = ClientConfig::builder().with_root_certificates(roots);
        let key = KeyPair::generate().unwrap();
        let config = match client {
            None => builder.with_no_client_auth(),
            Some((name, issuer)) => {
                let chain = vec![named(name).signed_by(&key, issuer).unwrap().into()];
                builder.with_client_auth_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into())).unwrap()
            }
        };
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let stream = connector.connect("a.test".try_into().unwrap(), fixture.connect(443).await).await.unwrap();
        assert_eq!(
            send_on(stream, "GET /", &[("host", host), ("ssl-client-cert", "forged")], "").await.first,
            expected
        );
    }
    let reasons = Vec::from_iter(fixture.proxy.refusals.take_all().into_iter().map(|refusal| refusal.reason));
    let expected = [
        "peer sent no certificates",
        "invalid peer certificate: UnknownIssuer",
        r"the subject O=Org,CN=eve\,CN=ann does not match auth-tls-match-cn",
    ];
    assert_eq!(reasons, expected);
    let request = fixture.web.try_recv().unwrap();
    let told = ["verify", "subject-dn", "issuer-dn", "cert"].map(|name| request.header(&format!("ssl-client-{name}")));
    assert_eq!(told, ["SUCCESS", "O=Org,CN=ann", "O=Org,CN=good", ""]);
    assert_eq!(fixture.get("/", &[("ssl-client-verify", "SUCCESS")]).await.first, "400");
}

#[tokio::test]
async fn a_client_that_is_refused_within_its_upload_can_finish_and_read_the_response() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let fixture = Fixture::new(vec![prefix("", vec![Filter::BodyLimit(1)])]).await;
    let mut stream = fixture.connect(80).await;
    let mut response = String::new();
    let body = "x".repeat(1 << 20);
    let first = format!("PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream
        .write_all(format!("{first}GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n").as_bytes())
        .await
        .unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 413") && response.contains("HTTP/1.1 200"), "{response}");
}
