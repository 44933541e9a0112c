//! TLS, proxies and dead connections, against a server on the loopback interface that echoes each request.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use api_client::{Client, Error, Selection, resource::PODS};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::{RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::timeout,
};

use crate::ok;

/// Serves each connection in a task that ends with the test's runtime.
async fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + Sync + 'static) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            tokio::spawn(serve(listener.accept().await.unwrap().0));
        }
    });
    address
}

struct Server {
    address: SocketAddr,
    /// In base64: the server's certificate for `api.test`, which is marked as a CA's as by `openssl req -x509`.
    authority: String,
    /// A kubeconfig's user with a certificate that the server accepts.
    user: Value,
}

impl Server {
    async fn start() -> Self {
        let [key, user_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(["api.test".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let user = CertificateParams::default().self_signed(&user_key).unwrap();

        let mut users = RootCertStore::empty();
        users.add(user.der().clone()).unwrap();
        let users = WebPkiClientVerifier::builder(Arc::new(users)).allow_unauthenticated().build().unwrap();
        let config = ServerConfig::builder().with_client_cert_verifier(users);
        let mut config =
            config.with_single_cert(vec![certificate.der().clone()], key.serialize_der().try_into().unwrap()).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let address = listen(move |stream| {
            let accepting = acceptor.accept(stream);
            async move {
                let Ok(stream) = accepting.await else { return };
                let has_certificate = stream.get_ref().1.peer_certificates().is_some();
                let service = hyper::service::service_fn(move |request| echo(request, has_certificate));
                let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                let _ = builder.serve_connection(TokioIo::new(stream), service).await;
            }
        });
        let user = json!({
            "client-certificate-data": BASE64_STANDARD.encode(user.pem().replace('\n', "\r\n")),
            // Go reads a key whatever its label says.
            "client-key-data": BASE64_STANDARD.encode(user_key.serialize_pem().replace("PRIVATE", "EC PRIVATE")),
        });
        Self { address: address.await, authority: BASE64_STANDARD.encode(certificate.pem()), user }
    }
}

async fn echo(request: Request<Incoming>, has_certificate: bool) -> Result<Response<api_client::Body>, Infallible> {
    if request.uri().query().is_some_and(|query| query.contains("watch=true")) {
        let silence = futures::stream::pending::<Result<Frame<Bytes>, api_client::BoxError>>();
        return Ok(Response::new(StreamBody::new(silence).boxed_unsync()));
    }
    if let Some((count, size)) = request.uri().path().strip_prefix("/frames/").and_then(|rest| rest.split_once('/')) {
        let chunks = std::iter::repeat_n(Bytes::from(vec![0; size.parse().unwrap()]), count.parse().unwrap());
        let frames = futures::stream::iter(chunks.map(|chunk| Ok(Frame::data(chunk))));
        return Ok(Response::new(StreamBody::new(frames).boxed_unsync()));
    }
    let headers = request.headers().iter().filter(|(name, _)| !["accept", "user-agent"].contains(&name.as_str()));
    let mut headers: Vec<_> =
        headers.map(|(name, value)| format!("{name}: {}", String::from_utf8_lossy(value.as_bytes()))).collect();
    headers.sort();
    Ok(ok(&json!({"path": request.uri().path(), "certificate": has_certificate, "headers": headers})))
}

fn connect(cluster: &Value, user: &Value) -> Result<Client, Error> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, json!({"clusters": [{"cluster": cluster}], "users": [{"user": user}]}).to_string()).unwrap();
    Client::from_kubeconfig(file.path())
}

async fn get(client: &Client) -> Result<Value, Error> {
    client.ask(Method::GET, "/version", None).await
}

fn insecure(address: SocketAddr) -> Value {
    json!({"server": format!("https://{address}"), "insecure-skip-tls-verify": true})
}

#[tokio::test]
async fn the_server_is_verified_as_the_file_says() {
    let server = Server::start().await;
    let other = Server::start().await;
    let url = format!("https://{}/prefix/", server.address);
    let cluster =
        |ca: &str, name: &str| json!({"server": url, "certificate-authority-data": ca, "tls-server-name": name});
    let echoed = get(&connect(&cluster(&server.authority, "api.test"), &Value::Null).unwrap()).await.unwrap();
    assert_eq!(echoed["path"], "/prefix/version");
    get(&connect(&insecure(server.address), &Value::Null).unwrap()).await.unwrap();
    for wrong in [cluster(&server.authority, ""), cluster(&other.authority, "api.test"), cluster("", "api.test")] {
        let error = get(&connect(&wrong, &Value::Null).unwrap()).await.unwrap_err().to_string();
        assert!(error.contains("invalid peer certificate"), "{error}");
    }
}

#[tokio::test]
async fn credentials_and_impersonation_are_sent() {
    let server = Server::start().await;
    let mut user = server.user.clone();
    for (field, value) in [("username", "me"), ("password", "pw"), ("as", "jörg"), ("as-uid", "7")] {
        user[field] = value.into();
    }
    user["as-groups"] = json!(["a", "b"]);
    user["as-user-extra"] = json!({"acme.test/project": ["x"]});
    let client = connect(&insecure(server.address), &user).unwrap();
    let headers = [
        "authorization: Basic bWU6cHc=",
        "impersonate-extra-acme.test%2fproject: x",
        "impersonate-group: a",
        "impersonate-group: b",
        "impersonate-uid: 7",
        "impersonate-user: jörg",
    ];
    assert_eq!(get(&client).await.unwrap(), json!({"path": "/version", "certificate": true, "headers": headers}));
    let anonymous = get(&client.anonymous().unwrap()).await.unwrap();
    assert_eq!(anonymous, json!({"path": "/version", "certificate": false, "headers": []}));

    let other = KeyPair::generate().unwrap().serialize_pem();
    for (key, cause) in [
        (other.clone(), "client-key does not belong to client-certificate"),
        (other.replace("PRIVATE", "ENCRYPTED PRIVATE"), "client-key is encrypted"),
        (other.replace("PRIVATE", "PUBLIC"), "client-key holds no valid PEM private key"),
    ] {
        user["client-key-data"] = BASE64_STANDARD.encode(key).into();
        assert!(connect(&insecure(server.address), &user).err().unwrap().to_string().contains(cause), "{cause}");
    }
}

async fn expect(stream: &mut TcpStream, expected: &[u8], reply: &[u8]) {
    let mut read = vec![0; expected.len()];
    stream.read_exact(&mut read).await.unwrap();
    assert_eq!(read, expected);
    stream.write_all(reply).await.unwrap();
}

#[tokio::test]
async fn requests_go_through_the_proxy() {
    let Server { address, authority, .. } = Server::start().await;
    for scheme in ["http", "socks5"] {
        let proxy = listen(move |mut stream| async move {
            if scheme == "http" {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                assert!(head.starts_with("CONNECT api.test:443 ") && head.contains("Basic bWU6cEA="), "{head}");
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            } else {
                expect(&mut stream, &[5, 1, 2], &[5, 2]).await;
                expect(&mut stream, b"\x01\x02me\x02p@", &[1, 0]).await;
                expect(&mut stream, b"\x05\x01\x00\x03\x08api.test\x01\xbb", &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await;
            }
            let _ = copy_bidirectional(&mut stream, &mut TcpStream::connect(address).await.unwrap()).await;
        });
        let url = format!("{scheme}://me:p%40@{}", proxy.await);
        let cluster = json!({"server": "https://api.test", "certificate-authority-data": authority, "proxy-url": url});
        assert_eq!(get(&connect(&cluster, &Value::Null).unwrap()).await.unwrap()["path"], "/version");
    }
}

#[tokio::test]
async fn a_dead_connection_is_replaced() {
    let address = Server::start().await.address;
    let cut = Arc::new(Notify::new());
    let relay = listen({
        let cut = cut.clone();
        move |mut stream| {
            let cut = cut.clone();
            async move {
                let mut server = TcpStream::connect(address).await.unwrap();
                tokio::select! {
                    biased;
                    // Both sockets stay open, and nothing passes.
                    () = cut.notified() => std::future::pending().await,
                    _ = copy_bidirectional(&mut stream, &mut server) => {}
                }
            }
        }
    });
    let client = connect(&insecure(relay.await), &Value::Null).unwrap();
    let mut watch = client.watch(&PODS, &Selection::all(), "1").await.unwrap();
    cut.notify_waiters();
    tokio::time::pause();
    let ended = timeout(Duration::from_secs(30), watch.next()).await.expect("the watch still waits");
    assert!(matches!(ended, Some(Err(Error::Transport(_)))), "{ended:?}");
    tokio::time::resume();
    get(&client).await.unwrap();
}

#[tokio::test]
async fn unread_responses_neither_close_nor_block_the_connection() {
    let client = connect(&insecure(Server::start().await.address), &Value::Null).unwrap();
    // A followed log with a frame for each short line, and responses that fill their streams' windows.
    for (count, size) in [(10_000, 2), (256, 16 << 10)] {
        let mut responses = Vec::new();
        for _ in 0..4 {
            let request = Request::get(format!("/frames/{count}/{size}")).body(api_client::body("")).unwrap();
            responses.push(client.send(request).await.unwrap());
        }
        // The server sends them in turn, so the others pile up while the last is read.
        while let Some(response) = responses.pop() {
            let body = timeout(Duration::from_secs(60), response.collect()).await.expect("the connection is blocked");
            assert_eq!(body.unwrap().to_bytes().len(), count * size);
        }
    }
}

#[tokio::test]
async fn a_handshake_without_a_response_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = connect(&insecure(listener.local_addr().unwrap()), &Value::Null).unwrap();
    let request = tokio::spawn(async move { get(&client).await });
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.read_u8().await.unwrap();
    tokio::time::pause();
    let error = request.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("timed out while connecting"), "{error}");
}
