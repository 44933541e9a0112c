//! TLS in both directions, copied connections, queries, and what is recorded of a request.

use rustls::pki_types::{PrivateKeyDer, pem::PemObject as _};

use super::*;
use crate::config::{ANY_HOST, BackendTls, ClientAuth, Stream, Trust};

const GET: &str = "GET /app HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n";

fn client(trusted: &Pem, identity: Option<&Pem>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.load().unwrap().cert);
    let builder = ClientConfig::builder().with_root_certificates(roots);
    let Some(pem) = identity else { return Arc::new(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_slice(pem.key.as_bytes()).unwrap();
    Arc::new(builder.with_client_auth_cert(pem.load().unwrap().cert, key).unwrap())
}

async fn is_served(address: SocketAddr, client: &Arc<ClientConfig>) -> bool {
    let exchange = async {
        let connector = tokio_rustls::TlsConnector::from(client.clone());
        let stream = TcpStream::connect(address).await?;
        let mut stream = connector.connect("a.test".try_into().unwrap(), stream).await?;
        let mut response = String::new();
        stream.write_all(GET.as_bytes()).await?;
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    exchange.await.is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// A proxy that serves `a.test` with a new certificate.
async fn secured() -> (Fixture, Pem) {
    let fixture = Fixture::new(&[echo().await]).await;
    let pem = certificate::self_signed("a.test").unwrap();
    fixture.set_routing(Some(&pem), &[]);
    (fixture, pem)
}

fn stream_site(tls: Option<Tls>, filters: Vec<Filter>) -> Site {
    Site {
        tls,
        stream: Some(Stream { source: Source::default(), filters, targets: to_backend("web") }),
        ..Site::default()
    }
}

#[tokio::test]
async fn tls_is_passed_on_or_terminated_for_a_stream_route() {
    let (inner, pem) = secured().await;
    let outer = Fixture::new(&[]).await;
    let set =
        |port, host, site| outer.proxy.update(Update { sites: vec![site_at(port, host, site)], ..Update::default() });
    outer.set_endpoints(&[inner.https]);
    set(443, "a.test", stream_site(None, vec![]));
    assert!(is_served(outer.https, &client(&pem, None)).await);

    let tcp = Fixture::open(&outer.proxy, 5432, Transport::Tcp).await;
    set(5432, ANY_HOST, stream_site(None, vec![]));
    assert!(is_served(tcp, &client(&pem, None)).await);
    set(5432, ANY_HOST, stream_site(None, vec![Filter::Addresses { allow: Some(vec![]), deny: vec![] }]));
    assert!(!is_served(tcp, &client(&pem, None)).await);

    let own = certificate::self_signed("a.test").unwrap();
    outer.set_routing(Some(&own), &[]);
    outer.set_endpoints(&[inner.http]);
    set(443, "a.test", stream_site(Some(Tls { certificates: vec!["tls".into()], ..Tls::default() }), vec![]));
    assert!(is_served(outer.https, &client(&own, None)).await);
}

#[tokio::test]
async fn a_required_client_certificate_is_checked_in_every_handshake() {
    let (fixture, pem) = secured().await;
    let [known, unknown] = ["known", "unknown"].map(|name| certificate::self_signed(name).unwrap());
    let clients = [None, Some(&known), Some(&unknown)].map(|identity| client(&pem, identity));
    // Each client now has a session that it will offer to resume.
    for client in &clients {
        assert!(is_served(fixture.https, client).await);
    }
    for (authority, revoked, expected) in [
        (Some(&known), None, [false, true, false]),
        (Some(&unknown), None, [false, false, true]),
        (Some(&known), Some("unreadable".to_owned()), [false; 3]),
        (None, None, [false; 3]),
    ] {
        let client_auth = Some(ClientAuth { authority: "ca".into(), is_required: true, revoked });
        let tls = Some(Tls { certificates: vec!["tls".into()], client_auth, listener: None });
        let site =
            Site { routes: vec![Route { targets: to_backend("web"), ..Route::default() }], tls, ..Site::default() };
        let authorities = vec![("ca".into(), authority.map(|pem| pem.chain.clone()))];
        fixture.proxy.update(Update { sites: vec![site_at(443, "a.test", site)], authorities, ..Update::default() });
        for (client, expected) in clients.iter().zip(expected) {
            assert_eq!(is_served(fixture.https, client).await, expected);
        }
    }
    let first = fixture.proxy.refusals.next().await;
    assert_eq!(first.peer.host.as_deref(), Some("a.test"));
    assert_eq!(first.reason, "peer sent no certificates");
    check(&fixture.proxy.refusals.next().await.reason, &["invalid peer certificate"], &[]);
}

#[tokio::test]
async fn a_backend_with_tls_is_verified() {
    let (inner, pem) = secured().await;
    let outer = Fixture::new(&[]).await;
    let set_authority = |pem| outer.proxy.update(Update { authorities: vec![("ca".into(), pem)], ..Update::default() });
    set_authority(Some(pem.chain));
    let authority = || Trust::Authority("ca".into());
    for (trust, names, is_http2, status) in [
        (Trust::Unverified, vec![], false, "200"),
        (authority(), vec!["other.test".into()], false, "502"),
        (authority(), vec!["other.test".into(), "a.test".into()], true, "200"),
        (authority(), vec![], false, "200"),
    ] {
        let tls = Some(BackendTls { server_name: Some("a.test".into()), trust, names, client_certificate: None });
        outer.set_backend("web", Backend { endpoints: vec![inner.https], is_http2, tls, ..Backend::default() });
        assert_eq!(outer.status("GET /app", "Host: a.test\n\n").await, status);
    }
    let refusal = outer.proxy.refusals.next().await;
    assert_eq!(refusal.peer.role, refusals::Role::Backend);
    check(&refusal.reason, &["NotValidForName"], &[]);
    // The connection in the pool ends with its authority.
    set_authority(None);
    assert_eq!(outer.status("GET /app", "Host: a.test\n\n").await, "502");
}

#[tokio::test]
async fn an_external_name_does_not_lead_to_loopback() {
    let own = echo().await;
    let fixture = Fixture::new(&[]).await;
    fixture.set_backend("web", Backend { external: Some((own.ip().to_string(), own.port())), ..Backend::default() });
    let endpoint = fixture.proxy.backends.get("web").unwrap().choose(backend::Choice::Hash(0), &[]).unwrap();
    assert!(endpoint.connect(tls::Protocol::Opaque, None).await.is_err());
}

#[tokio::test]
async fn quotes_are_escaped_in_queries_and_never_in_bodies() {
    let fixture = Fixture::new(&[echo().await]).await;
    let mut stream = TcpStream::connect(fixture.http).await.unwrap();
    let body = "GET /?\"x\"";
    let head = format!(
        "POST /app?q=\"a\">1 HTTP/1.1\r\nHost: a.test\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    for _ in 0..3 {
        let mut response = Vec::new();
        for (part, end) in [(&*head, "Continue\r\n\r\n"), (body, "\r\n0\r\n\r\n")] {
            stream.write_all(part.as_bytes()).await.unwrap();
            while !response.ends_with(end.as_bytes()) {
                response.push(stream.read_u8().await.unwrap());
            }
        }
        check(&String::from_utf8_lossy(&response), &["POST /app?q=%22a%22%3E1 ", &format!("body={body}\n")], &[]);
    }
}

#[tokio::test]
async fn a_request_is_counted_and_logged_for_its_route() {
    let fixture = Fixture::new(&[]).await;
    let source = Source { kind: "Ingress".into(), namespace: "logged".into(), name: "web".into(), rule: "/\"".into() };
    let filters = vec![Filter::Respond { status: 403, body: "no".into() }];
    let routes = vec![Route { source, filters, has_access_log: Some(true), ..Route::default() }];
    let site = Site { routes, ..Site::default() };
    fixture.status("GET /unlogged", "Host: a.test\n\n").await;
    for _ in 0..2 {
        fixture.proxy.update(Update { sites: vec![site_at(80, "a.test", site.clone())], ..Update::default() });
        assert_eq!(fixture.status("GET /x?token=1", "Host: a.test\n\n").await, "403");
    }
    let labels = r#"kind="Ingress",namespace="logged",name="web",rule="/\"""#;
    let series = [format!("requests_total{{{labels},code=\"4xx\"}} 2\n"), format!("bytes_total{{{labels}}} 4\n")];
    check(&fixture.proxy.metrics().to_string(), &[&series[0], &series[1]], &[]);
    let read = || std::fs::read_to_string(fixture.directory.path().join("access.log")).unwrap_or_default();
    until(|| read().matches('\n').count() >= 2).await;
    check(
        &read(),
        &[r#""host":"a.test","method":"GET","path":"/x""#, r#""status":403,"bytes":2"#],
        &["token", "unlogged"],
    );
}

#[tokio::test]
async fn only_the_shared_port_answers_an_unknown_server_name() {
    let (fixture, pem) = secured().await;
    let own = Fixture::open(&fixture.proxy, 30443, Transport::Tls).await;
    for (address, is_closed) in [(fixture.https, false), (own, true)] {
        let connector = tokio_rustls::TlsConnector::from(client(&pem, None));
        let stream = TcpStream::connect(address);
        let error = connector.connect("unknown.test".try_into().unwrap(), stream.await.unwrap()).await.unwrap_err();
        // The other error is that the self-signed certificate is not trusted.
        assert_eq!(error.kind() != std::io::ErrorKind::InvalidData, is_closed, "{error}");
    }
}

#[tokio::test]
async fn a_gateways_node_port_is_served_only_at_the_nodes_internal_addresses() {
    let fixture = Fixture::new(&[echo().await]).await;
    // The last is the first as a listener for both IP families sees it.
    let addresses = ["127.0.0.1", "127.0.0.2", "::ffff:127.0.0.1"];
    for (gateway, transport, internal, expected) in [
        (1, Transport::Http, "127.0.0.1", [true, false, true]),
        (1, Transport::Tcp, "127.0.0.2", [false, true, false]),
        (0, Transport::Http, "127.0.0.1", [true; 3]),
    ] {
        let routes = vec![Route { targets: to_backend("web"), ..Route::default() }];
        let site =
            if transport == Transport::Tcp { stream_site(None, vec![]) } else { Site { routes, ..Site::default() } };
        fixture.proxy.update(Update {
            settings: Some(Settings { node_port_addresses: vec![internal.parse().unwrap()], ..Settings::default() }),
            frontends: vec![(30080, Some(Frontend { transport, public_port: 80, gateway }))],
            sites: vec![site_at(30080, ANY_HOST, site)],
            ..Update::default()
        });
        for (address, is_served) in addresses.into_iter().zip(expected) {
            let listener = TcpListener::bind((address, 0)).await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(GET.as_bytes()).await.unwrap();
            tokio::spawn(fixture.proxy.clone().accept(Arc::new(listener), 30080));
            assert_eq!(client.read_u8().await.is_ok(), is_served, "{gateway} {transport:?} {address}");
        }
    }
}
