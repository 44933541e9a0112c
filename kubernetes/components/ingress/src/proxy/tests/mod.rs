//! The proxy between real sockets on the loopback interface.

mod connections;
mod endings;
mod load;
mod loops;
mod streams;
mod uploads;
mod workers;

use std::{convert::Infallible, net::SocketAddr};

use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http2,
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use rustls::{ClientConfig, RootCertStore};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
};

use super::*;
use crate::{
    certificate,
    config::{
        Backend, Filter, Frontend, PathMatch, Pem, Route, Settings, Site, SiteKey, Source, Target, Tls, Transport,
    },
};

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A backend that responds with the request as text and a trailer, and echoes the bytes of a WebSocket.
async fn echo() -> SocketAddr {
    let service = service_fn(|mut request: Request<Incoming>| async move {
        let mut response = Response::builder().header("connection", "private").header("private", "1");
        if let Some(offer) = request.headers().get("upgrade") {
            let protocol = if offer == "SPDY/3.1" { "SPDY/3.1" } else { "websocket" };
            response = Response::builder().status(101).header("connection", "upgrade").header("upgrade", protocol);
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut reader, mut writer) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut reader, &mut writer).await
            });
        }
        let (head, body) = request.into_parts();
        let mut text = format!("{} {} {:?}\n", head.method, head.uri, head.version);
        text.extend(head.headers.iter().map(|(name, value)| format!("{name}={}\n", value.to_str().unwrap())));
        text += &format!("body={}\n", String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()));
        let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
        let frames = futures::stream::iter([Frame::data(Bytes::from(text)), Frame::trailers(trailers)]);
        response.body(StreamBody::new(frames.map(Ok::<_, Infallible>)))
    });
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = auto::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned());
        }
    });
    address
}

/// A backend that waits for a request, sends these bytes, and closes the connection when the peer does or if they are none.
async fn scripted(reply: &'static [u8]) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut received = Vec::new();
            while !received.windows(4).any(|part| part == b"data" || part == b"GET ") {
                received.push(stream.read_u8().await.unwrap());
            }
            if !reply.is_empty() {
                stream.write_all(reply).await.unwrap();
                let _ = stream.read_to_end(&mut received).await;
            }
        }
    });
    address
}

struct Fixture {
    proxy: Arc<Proxy>,
    http: SocketAddr,
    https: SocketAddr,
    directory: tempfile::TempDir,
}

fn to_backend(name: &str) -> Vec<Target> {
    vec![Target { backend: Some(name.into()), weight: 1, filters: Vec::new() }]
}

fn site_at(port: u16, host: &str, site: Site) -> (SiteKey, Option<Site>) {
    (SiteKey { port, host: host.into() }, Some(site))
}

impl Fixture {
    /// The hosts `a.test` and `*.b.test` have `/app`, and `/secure` with a redirect.
    async fn new(endpoints: &[SocketAddr]) -> Self {
        Self::with_reserve(endpoints, 0).await
    }

    async fn with_reserve(endpoints: &[SocketAddr], reserve_percent: u64) -> Self {
        Self::with_workers(endpoints, reserve_percent, Workers::of_test()).await
    }

    async fn with_workers(endpoints: &[SocketAddr], reserve_percent: u64, workers: Workers) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool::new(directory.path().into(), reserve_percent);
        let proxy = Proxy::with_spool(directory.path().join("access.log"), workers, spool).unwrap();
        let http = Self::open(&proxy, 80, Transport::Http).await;
        let https = Self::open(&proxy, 443, Transport::Tls).await;
        let fixture = Self { proxy, http, https, directory };
        fixture.set_endpoints(endpoints);
        fixture.set_routing(None, &[]);
        fixture
    }

    /// Returns the address that stands for the frontend's port.
    async fn open(proxy: &Arc<Proxy>, port: u16, transport: Transport) -> SocketAddr {
        let (listener, address) = listener().await;
        proxy.update(Update {
            frontends: vec![(port, Some(Frontend { transport, public_port: port, gateway: 0 }))],
            ..Update::default()
        });
        tokio::spawn(proxy.clone().accept(Arc::new(listener), port));
        address
    }

    fn set_backend(&self, name: &str, backend: Backend) {
        for backend in [None, Some(backend)] {
            self.proxy.update(Update { backends: vec![(name.into(), backend)], ..Update::default() });
        }
    }

    fn set_endpoints(&self, endpoints: &[SocketAddr]) {
        self.set_backend("web", Backend { endpoints: endpoints.to_vec(), ..Backend::default() });
    }

    fn set_routing(&self, certificate: Option<&Pem>, trusted: &[&str]) {
        let route = |path: &str, filters| Route {
            path: PathMatch::Prefix(path.into()),
            filters,
            targets: to_backend("web"),
            ..Route::default()
        };
        let routes = vec![route("/app", vec![]), route("/secure", vec![Filter::RequireHttps { status: 308 }])];
        let site = |tls| Site { routes: routes.clone(), tls, ..Site::default() };
        let secured = Tls { certificates: vec!["tls".into()], ..Tls::default() };
        let trusted_proxies = trusted.iter().map(|network| network.parse().unwrap()).collect();
        self.proxy.update(Update {
            settings: Some(Settings { trusted_proxies, ..Settings::default() }),
            sites: vec![
                site_at(80, "a.test", site(None)),
                site_at(80, "*.b.test", site(None)),
                site_at(443, "a.test", site(Some(secured))),
                site_at(443, "*.b.test", site(Some(Tls::default()))),
            ],
            certificates: vec![("tls".into(), certificate.cloned())],
            ..Update::default()
        });
    }

    /// Sends a request line, `Connection: close`, and the rest. Returns all that comes back.
    async fn ask(&self, line: &str, rest: &str) -> String {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        let mut response = String::new();
        let request = format!("{line} HTTP/1.1\nConnection: close\n{rest}").replace('\n', "\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    async fn status(&self, line: &str, rest: &str) -> String {
        self.ask(line, rest).await[9..12].to_owned()
    }

    async fn connect_http2(&self, trusted: &Pem) -> io::Result<http2::SendRequest<Full<Bytes>>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.load().unwrap().cert);
        let mut config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let stream = TcpStream::connect(self.https);
        let stream = connector.connect("a.test".try_into().unwrap(), stream.await?).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        Ok(sender)
    }
}

fn check(text: &str, present: &[&str], absent: &[&str]) {
    assert!(present.iter().all(|part| text.contains(part)) && !absent.iter().any(|part| text.contains(part)), "{text}");
}

#[tokio::test]
async fn requests_are_routed_or_refused() {
    let fixture = Fixture::new(&[echo().await]).await;
    for (line, host, status) in [
        ("GET /app", "A.Test.:80", "200"),
        ("GET /app/x", "x.b.test", "200"),
        ("GET http://a.test/app", "other", "200"),
        ("GET /app", "x.y.b.test", "404"),
        ("GET /app", "[::1]:80", "404"),
        ("GET /apple", "a.test", "404"),
        ("GET //%73ecure", "a.test", "308"),
        ("GET /app/%2e%2e/secure", "a.test", "400"),
        ("GET /app", "a.test:80@other", "400"),
        ("GET /app", "a.test\nHost: other", "400"),
        ("POST /app", "a.test\nContent-Length: 1\nContent-Length: 2", "400"),
        ("POST /app", "a.test\nTransfer-Encoding: gzip, chunked", "501"),
        ("CONNECT a.test:80", "a.test", "405"),
    ] {
        assert_eq!(fixture.status(line, &format!("Host: {host}\n\n")).await, status, "{line} {host}");
    }
    check(&fixture.ask("GET /secure?a=b", "Host: a.test:80\n\n").await, &["Location: https://a.test/secure?a=b"], &[]);
    fixture.set_endpoints(&[]);
    check(&fixture.ask("GET /app", "Host: a.test\n\n").await, &["503", "no ready endpoint"], &[]);
}

#[tokio::test]
async fn headers_and_framing_are_rewritten() {
    let fixture = Fixture::new(&[echo().await]).await;
    let forged = "Host: a.test\nX-Forwarded-For: 192.0.2.1\nX_Real_IP: 192.0.2.1\nX-Forwarded-Proto: https\n\
                  X-Original-Forwarded-For: 192.0.2.1\nX_Original_Forwarded_For: 192.0.2.1\n\
                  Connection: hop, host, content-length, x-real-ip, upgrade\nHop: 1\nUpgrade: h2c\nProxy: 1\n\
                  Content-Length: 4\n\ndata";
    let present = ["POST /app//a%2Fb?q HTTP/1.1\n", "\nhost=a.test\n", "for=127.0.0.1\n", "real-ip=127.0.0.1\n"];
    let response = fixture.ask("POST /app//a%2Fb?q", forged).await;
    check(&response, &present, &["192.0.2.1", "hop=", "upgrade=", "proxy=", "connection=", "private"]);
    check(&response, &["proto=http\n", "content-length=4\n", "body=data\n"], &[]);

    let both = "Host: a.test\nContent-Length: 2\nTransfer-Encoding: chunked\n\n4\ndata\n0\n\n";
    check(&fixture.ask("GET /app", both).await, &["encoding=chunked\n", "body=data\n"], &["content-length="]);

    fixture.set_routing(None, &["127.0.0.0/8"]);
    check(&fixture.ask("POST /secure", forged).await, &["\nx-forwarded-for=192.0.2.1\n", "proto=https\n"], &[]);
}

#[tokio::test]
async fn header_names_keep_their_case() {
    let (listener, address) = listener().await;
    let backend = async {
        let mut stream = listener.accept().await.unwrap().0;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        stream.write_all(b"HTTP/1.1 204 \r\nx-amz-meta-sum: 1\r\nETag: 2\r\n\r\n").await.unwrap();
        head
    };
    let fixture = Fixture::new(&[address]).await;
    let (request, response) = tokio::join!(backend, fixture.ask("GET /app", "Host: a.test\nSOAPAction: a\n\n"));
    check(&request, &["SOAPAction: a", "X-Forwarded-For: "], &[]);
    check(&response, &["x-amz-meta-sum: 1", "ETag: 2"], &[]);
}

#[tokio::test]
async fn a_request_is_repeated_only_if_that_is_safe() {
    let refusing = TcpSocket::new_v4().unwrap();
    refusing.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let refusing = refusing.local_addr().map(|at| (refusing, at)).unwrap();
    let closing = scripted(b"").await;
    let good = echo().await;
    let fixture = Fixture::new(&[]).await;
    for (method, first, expected) in
        [("POST", refusing.1, "body=data"), ("PUT", closing, "body=data"), ("POST", closing, "502")]
    {
        fixture.set_endpoints(&[first, good]);
        check(
            &fixture.ask(&format!("{method} /app"), "Host: a.test\nContent-Length: 4\n\ndata").await,
            &[expected],
            &[],
        );
    }
    for nonsense in [&b"nonsense\r\n\r\n"[..], b"HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"] {
        fixture.set_endpoints(&[scripted(nonsense).await]);
        assert_eq!(fixture.status("GET /app", "Host: a.test\n\n").await, "502");
    }
}

#[tokio::test]
async fn another_upgrade_is_carried_if_the_backend_confirms_that_protocol() {
    let fixture = Fixture::new(&[echo().await]).await;
    for (protocol, status) in [("other", "502"), ("SPDY/3.1", "101")] {
        let mut stream = TcpStream::connect(fixture.http).await.unwrap();
        let mut head = Vec::new();
        let upgrade = format!("Connection: Upgrade\r\nUpgrade: {protocol}\r\n");
        let request = format!("POST /app HTTP/1.1\r\nHost: a.test\r\nContent-Length: 0\r\n{upgrade}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        check(&String::from_utf8_lossy(&head), &[&format!("HTTP/1.1 {status}")], &[]);
        if status == "101" {
            stream.write_u8(7).await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), 7);
        }
    }
}

#[tokio::test]
async fn a_websocket_outlasts_changes_and_counts_as_a_connection() {
    let fixture = Fixture::new(&[echo().await]).await;
    let mut stream = TcpStream::connect(fixture.http).await.unwrap();
    let mut head = Vec::new();
    let request = "GET /app HTTP/1.1\r\nHost: a.test\r\nConnection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    check(&String::from_utf8_lossy(&head), &["HTTP/1.1 101", "upgrade: websocket"], &[]);
    fixture.set_endpoints(&[]);
    stream.write_u8(7).await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
    assert_eq!(fixture.proxy.budget.usage().connections, 1);
}

#[tokio::test]
async fn http2_and_grpc_over_tls_with_a_reloaded_certificate() {
    // An empty SETTINGS frame, and a GOAWAY that excludes all streams.
    let leaving = scripted(b"\0\0\0\x04\0\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0").await;
    let good = echo().await;
    let [old, new] = [(); 2].map(|()| certificate::self_signed("a.test").unwrap());
    let fixture = Fixture::new(&[good]).await;
    fixture.set_routing(Some(&old), &[]);
    let mut sender = fixture.connect_http2(&old).await.unwrap();
    fixture.set_routing(Some(&new), &[]);
    assert!(fixture.connect_http2(&old).await.is_err() && fixture.connect_http2(&new).await.is_ok());

    let mut post = async |host: &str, type_: &str| {
        let request = Request::post(format!("https://{host}/secure")).header("content-type", type_);
        let request = request.header("te", "trailers").header("cookie", "a=1").header("cookie", "b=2");
        let response = sender.send_request(request.body("data".into()).unwrap()).await.unwrap();
        let body = response.into_body().collect().await.unwrap();
        format!("{:?} ", body.trailers()) + &String::from_utf8_lossy(&body.to_bytes())
    };
    let present = ["POST /secure HTTP/1.1", "\nhost=a.test\n", "cookie=a=1; b=2\n", "proto=https\n", "body=data"];
    check(&post("a.test", "text/plain").await, &present, &[]);
    check(&post("x.b.test", "text/plain").await, &["421"], &[]);
    let tls = Some(Tls { certificates: vec!["copy".into()], ..Tls::default() });
    let routes = vec![Route { targets: to_backend("web"), ..Route::default() }];
    let sites = vec![site_at(443, "c.test", Site { routes, tls, ..Site::default() })];
    fixture.proxy.update(Update { sites, certificates: vec![("copy".into(), Some(new))], ..Update::default() });
    check(&post("c.test", "text/plain").await, &["host=c.test"], &[]);
    fixture
        .proxy
        .update(Update { settings: Some(Settings { shares_hosts: true, ..Settings::default() }), ..Update::default() });
    check(&post("x.b.test", "text/plain").await, &["host=x.b.test"], &[]);
    fixture.set_endpoints(&[leaving, good]);
    let present = ["POST http://a.test/secure HTTP/2", "te=trailers", "body=data", r#""grpc-status": "0""#];
    check(&post("a.test", "application/grpc+proto").await, &present, &[]);
}

/// Sends a frame for each of the `messages`, and ends the stream with an empty one. Returns the echo.
async fn post_frames(fixture: &Fixture, type_: &str, messages: usize) -> String {
    let stream = TokioIo::new(TcpStream::connect(fixture.http).await.unwrap());
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    let frames = futures::stream::repeat_with(|| Ok::<_, Infallible>(Frame::data(Bytes::from("message"))));
    let request = Request::post("http://a.test/app").header("content-type", type_);
    let response = sender.send_request(request.body(StreamBody::new(frames.take(messages))).unwrap()).await.unwrap();
    String::from_utf8(response.collect().await.unwrap().to_bytes().into()).unwrap()
}

/// Go's gRPC client sends a frame for each message of a stream.
#[tokio::test]
async fn a_burst_of_small_frames_is_forwarded() {
    let fixture = Fixture::new(&[echo().await]).await;
    assert_eq!(post_frames(&fixture, "text/plain", 20_000).await.matches("message").count(), 20_000);
}

/// A backend on h2 closes its connection, which all calls share, after 100 empty frames that end no stream.
#[tokio::test]
async fn empty_frames_are_not_forwarded() {
    let fixture = Fixture::new(&[echo().await]).await;
    for _ in 0..110 {
        check(&post_frames(&fixture, "application/grpc", 1).await, &["HTTP/2", "body=message"], &[]);
    }
}

/// Waits for a state that the proxy announces to nobody.
async fn until(holds: impl Fn() -> bool) {
    let began = std::time::Instant::now();
    while !holds() {
        assert!(began.elapsed() < Duration::from_secs(60), "the state was not reached");
        // There is no event for it.
        sleep(Duration::from_millis(5)).await;
    }
}
