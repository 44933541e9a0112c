//! The node and pod proxy. It rejects loopback addresses, so an egress tunnel routes every address to a mock.

use std::{convert::Infallible, sync::Arc};

use apiserver::{Config, Egress, Identity};
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
};
use serde_json::json;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
};
use tokio_rustls::TlsAcceptor;

use crate::{PODS, Server, connections::identity, pod};

/// Serves TLS as the node `a` on all ports except 80.
async fn mock(stream: UnixStream, tls: TlsAcceptor) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    if head.contains(":80 ") {
        return respond(stream, "plain").await;
    }
    let Ok(stream) = tls.accept(stream).await else { return };
    let client = if stream.get_ref().1.peer_certificates().is_some() { "certificate" } else { "anonymous" };
    respond(stream, client).await;
}

async fn respond(stream: impl AsyncRead + AsyncWrite + Unpin, client: &'static str) {
    let service = service_fn(move |request: Request<Incoming>| async move {
        let response = Response::builder();
        let response = match request.uri().path() {
            "/client" => response.body(client.to_owned()),
            "/exec/default/uid/c" => {
                let uid = request.headers()[streams::POD_UID_HEADER].to_str().unwrap();
                response.status(404).body(uid.to_owned())
            }
            "/" => {
                let response = response.header("content-type", "text/html; charset=utf-8");
                response.body(r#"<a href="/rewriteme">test</a>"#.to_owned())
            }
            _ => response.status(302).header("location", "/elsewhere").body(String::new()),
        };
        Ok::<_, Infallible>(response.unwrap())
    });
    // The API server may disconnect first.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

async fn start() -> (Server, TempDir) {
    start_with(|_, _| {}).await
}

/// `change` also gets the mock's certificate and key.
async fn start_with(change: impl FnOnce(&mut Config, Identity)) -> (Server, TempDir) {
    let client: Identity = identity("client");
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&client.certificates).unwrap()).unwrap();
    let verifier = WebPkiClientVerifier::builder(Arc::new(roots)).allow_unauthenticated().build().unwrap();
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "system:node:a");
    let certificate = params.self_signed(&key).unwrap();
    let shown = Identity { certificates: certificate.pem().into_bytes(), key: key.serialize_pem().into_bytes() };
    let chain = vec![certificate.der().clone()];
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let tls = ServerConfig::builder().with_client_cert_verifier(verifier).with_single_cert(chain, key).unwrap();
    let tls = TlsAcceptor::from(Arc::new(tls));

    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket");
    let file = directory.path().join("egress.json");
    let listener = UnixListener::bind(&socket).unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(mock(stream, tls.clone()));
        }
    });
    let connection = json!({"proxyProtocol": "HTTPConnect", "transport": {"uds": {"udsName": socket}}});
    let egress = json!({
        "apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
        "egressSelections": [{"name": "cluster", "connection": connection}],
    });
    std::fs::write(&file, egress.to_string()).unwrap();
    let server = Server::start(|config| {
        config.egress = Egress::read(&file).unwrap();
        config.kubelet_client = Some(client);
        change(config, shown);
    });
    let server = server.await;
    for (name, address) in [("a", "192.0.2.1"), ("thief", "192.0.2.1"), ("local", "127.0.0.1"), ("named", "localhost")]
    {
        let status = json!({"addresses": [{"type": "Hostname", "address": address}]});
        server.create("/api/v1/nodes", &json!({"metadata": {"name": name}, "status": status})).await;
    }
    let mut pod = pod("web");
    pod["spec"]["nodeName"] = "a".into();
    server.create(PODS, &pod).await;
    let status = json!({"status": {"podIP": "192.0.2.2", "podIPs": [{"ip": "192.0.2.2"}]}});
    assert_eq!(server.merge(&format!("{PODS}/web/status"), &status).await.0, 200);
    (server, directory)
}

#[tokio::test]
async fn the_client_certificate_is_sent_only_to_the_nodes_own_kubelet() {
    let (server, _directory) = start().await;
    let client = async |node: &str| server.get(&format!("/api/v1/nodes/{node}/proxy/client")).await;
    for (node, expected) in
        [("a", "certificate"), ("a:10250", "certificate"), ("https:a:6443", "anonymous"), ("a:80", "plain")]
    {
        assert_eq!(client(node).await, (200, expected.into()), "{node}");
    }
    for (node, code) in [("thief", 503), ("local", 400), ("local:80", 400), ("named:80", 400)] {
        assert_eq!(client(node).await.0, code, "{node}");
    }
    // A pod on the host's network has the node's address.
    let status = json!({"status": {"podIP": "192.0.2.1", "podIPs": [{"ip": "192.0.2.1"}]}});
    assert_eq!(server.merge(&format!("{PODS}/web/status"), &status).await.0, 200);
    assert_eq!(server.get(&format!("{PODS}/https:web:10250/proxy/client")).await, (200, "anonymous".into()));
}

#[tokio::test]
async fn an_upgrade_through_the_node_proxy_needs_create() {
    let (server, _directory) = start().await;
    let upgrade = async |path: &str, protocol: &str| {
        let request = Request::get(format!("/api/v1/nodes/{path}")).header("impersonate-user", "tenant");
        let request = request.header("connection", "Upgrade").header("upgrade", protocol);
        server.send(request.body(api_client::body("")).unwrap()).await.status()
    };
    server.grant("get", "nodes/proxy").await;
    assert_eq!(server.as_tenant(Method::GET, "/api/v1/nodes/a/proxy/client", &json!({})).await, 200);
    assert_eq!(server.as_tenant(Method::POST, "/api/v1/nodes/a/proxy/run/default/web/c", &json!({})).await, 403);
    for node in ["a", "a:10250", "https:a:10250"] {
        for path in ["exec/default/web/c", "/%65xec/default/web/c", "metrics/../attach/default/web/c", "cri/exec/t"] {
            for protocol in ["websocket", "SPDY/3.1"] {
                assert_eq!(upgrade(&format!("{node}/proxy/{path}"), protocol).await, 403, "{node} {path} {protocol}");
            }
        }
    }
    server.grant("create", "nodes/proxy").await;
    // The request reaches the mock, which does not upgrade.
    assert_eq!(upgrade("a/proxy/exec/default/web/c", "websocket").await, 502);
}

#[tokio::test]
async fn the_kubelet_is_told_which_pod_was_admitted() {
    let (server, _directory) = start().await;
    let mut pod = pod("uid");
    pod["spec"]["nodeName"] = "a".into();
    let pod = server.create(PODS, &pod).await;
    let request =
        Request::post(format!("{PODS}/uid/exec?command=ls&stdout=1")).header(streams::POD_UID_HEADER, "other");
    let request = request.header("connection", "Upgrade").header("upgrade", "SPDY/3.1");
    let response = server.send(request.body(api_client::body("")).unwrap()).await;
    assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), pod["metadata"]["uid"].as_str().unwrap());
}

#[tokio::test]
async fn a_backend_with_one_of_this_servers_certificates_is_not_a_kubelet() {
    let changes: [fn(&mut Config, Identity); 2] = [
        |config, shown| config.serving = Some(shown),
        |config, shown| config.serving_by_name = vec![(shown, vec!["api.example".to_owned()])],
    ];
    for change in changes {
        let (server, _directory) = start_with(change).await;
        for path in ["/api/v1/nodes/a/proxy/client".to_owned(), format!("{PODS}/web/log")] {
            let (code, status) = server.get(&path).await;
            assert!(code == 503 && status.to_string().contains("this API server's certificate"), "{path}: {status}");
        }
    }
}

#[tokio::test]
async fn links_and_redirects_lead_through_the_proxy() {
    let (server, _directory) = start().await;
    for name in ["web", "http:web:80", "https:web:443"] {
        let proxy = format!("{PODS}/{name}/proxy");
        assert_eq!(server.get(&format!("{proxy}/")).await.1, format!(r#"<a href="{proxy}/rewriteme">test</a>"#));
        let redirect = server.open(&format!("{proxy}/x"), ("accept", "*/*")).await;
        assert_eq!(redirect.headers()["location"], format!("{proxy}/elsewhere"));
    }
}

#[tokio::test]
async fn a_backend_cannot_redirect_an_upgrade() {
    let (server, _directory) = start().await;
    for path in ["exec?command=ls&stdout=1", "proxy/x"] {
        let request = Request::builder().method(Method::POST).uri(format!("{PODS}/web/{path}"));
        let request = request.header("connection", "Upgrade").header("upgrade", "SPDY/3.1");
        assert_eq!(server.send(request.body(api_client::body("")).unwrap()).await.status(), 502, "{path}");
    }
}

#[tokio::test]
async fn a_service_is_reached_through_the_ready_pods_in_its_endpoint_slices() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let (server, _directory) = start().await;
    let web = json!({"namespace": "default", "name": "web"});
    for (name, endpoint, code) in [
        ("ready", json!({"addresses": ["192.0.2.2"], "targetRef": web}), 200),
        ("unready", json!({"addresses": ["192.0.2.2"], "targetRef": web, "conditions": {"ready": false}}), 503),
        ("foreign", json!({"addresses": ["192.0.2.3"], "targetRef": web}), 503),
        ("no-pod", json!({"addresses": ["192.0.2.2"]}), 503),
    ] {
        let spec = json!({"ports": [{"name": "http", "port": 8080}]});
        server.create(SERVICES, &json!({"metadata": {"name": name}, "spec": spec})).await;
        let slice = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4", "ports": [{"name": "http", "port": 80}], "endpoints": [endpoint],
        });
        server.create(SLICES, &slice).await;
        for port in ["http", "8080"] {
            assert_eq!(server.get(&format!("{SERVICES}/{name}:{port}/proxy/client")).await.0, code, "{name}:{port}");
        }
    }
    assert_eq!(server.get(&format!("{SERVICES}/absent/proxy/client")).await.0, 404);
}
