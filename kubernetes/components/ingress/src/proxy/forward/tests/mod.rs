//! Routes and their filters, between real sockets on the loopback interface.

mod access;
mod edits;
mod targets;

use std::{collections::HashMap, convert::Infallible, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, client::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use crate::{
    config::*,
    proxy::{Proxy, Workers},
};

/// A request as a backend has seen it, or a response as the client has.
#[derive(Debug)]
struct Message {
    /// The target of a request, or the status of a response.
    first: String,
    headers: HeaderMap,
    body: String,
}

impl Message {
    fn header(&self, name: &str) -> String {
        self.headers.get_all(name).iter().map(|value| value.to_str().unwrap()).collect::<Vec<_>>().join("|")
    }
}

async fn text(body: Incoming) -> String {
    String::from_utf8_lossy(&body.collect().await.map(|body| body.to_bytes()).unwrap_or_default()).into()
}

/// Responds with its name. A request's headers `NAME-status` and `NAME-set-…` give the response's status and headers.
/// With the status `never`, it does not respond.
async fn backend(name: &'static str) -> (SocketAddr, mpsc::UnboundedReceiver<Message>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (sender, seen) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        let sender = sender.clone();
        async move {
            let (head, body) = request.into_parts();
            let mut response = Response::builder();
            let request =
                Message { first: head.uri.to_string(), headers: head.headers.clone(), body: text(body).await };
            let _ = sender.send(request);
            for (key, value) in &head.headers {
                match key.as_str().strip_prefix(name).unwrap_or_default() {
                    "-status" if value == "never" => std::future::pending().await,
                    "-status" => response = response.status(value.as_bytes()),
                    key if key.starts_with("-set-") => response = response.header(&key[5..], value),
                    _ => {}
                }
            }
            Ok::<_, Infallible>(response.body(Full::new(Bytes::from(name))).unwrap())
        }
    });
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let builder = auto::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service.clone()).into_owned());
        }
    });
    (address, seen)
}

/// The host `a.test` on the frontends 80 and 443, with the backends `web`, `other`, and `both` of these.
struct Fixture {
    proxy: Arc<Proxy>,
    config: Config,
    addresses: HashMap<u16, SocketAddr>,
    web: mpsc::UnboundedReceiver<Message>,
    other: mpsc::UnboundedReceiver<Message>,
}

fn target(backend: &str) -> Target {
    Target { backend: Some(backend.into()), weight: 1, filters: Vec::new() }
}

fn route(path: PathMatch, filters: Vec<Filter>) -> Route {
    Route { path, filters, targets: vec![target("web")], ..Route::default() }
}

fn prefix(path: &str, filters: Vec<Filter>) -> Route {
    route(PathMatch::Prefix(path.into()), filters)
}

fn literal(text: &str) -> Piece {
    Piece::Text(text.into())
}

impl Fixture {
    async fn new(routes: Vec<Route>) -> Self {
        let (first, web) = backend("web").await;
        let (second, other) = backend("other").await;
        let proxy = Proxy::new("/nonexistent/access.log".into(), Workers::of_test()).unwrap();
        let mut config = Config::default();
        let mut addresses = HashMap::new();
        for (name, endpoints) in [("web", vec![first]), ("other", vec![second]), ("both", vec![first, second])] {
            config.backends.insert(name.into(), Backend { endpoints, ..Backend::default() });
        }
        for (port, transport) in [(80, Transport::Http), (443, Transport::Tls)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.insert(port, listener.local_addr().unwrap());
            tokio::spawn(proxy.clone().accept(Arc::new(listener), port));
            config.frontends.insert(port, Frontend { transport, public_port: 8000 + port, gateway: 0 });
            let site = Site { routes: routes.clone(), ..Site::default() };
            config.sites.insert(SiteKey { port, host: "a.test".into() }, site);
        }
        proxy.update(Update::complete(&config));
        Self { proxy, config, addresses, web, other }
    }

    fn change(&mut self, change: impl FnOnce(&mut Config)) {
        change(&mut self.config);
        self.proxy.update(Update::complete(&self.config));
    }

    fn trust_loopback(&mut self) {
        self.change(|config| config.settings.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()]);
    }

    async fn connect(&self, port: u16) -> TcpStream {
        TcpStream::connect(self.addresses[&port]).await.unwrap()
    }

    /// `line` is a method and a target.
    async fn send(&self, line: &str, headers: &[(&str, &str)], body: &str) -> Message {
        send_on(self.connect(80).await, line, headers, body).await
    }

    async fn get(&self, target: &str, headers: &[(&str, &str)]) -> Message {
        self.send(&format!("GET {target}"), headers, "").await
    }

    /// Returns the request that `web` gets for this one.
    async fn forwarded(&mut self, target: &str, headers: &[(&str, &str)]) -> Message {
        while self.web.try_recv().is_ok() {}
        let response = self.get(target, headers).await;
        self.web.try_recv().unwrap_or_else(|_| panic!("{target}: {response:?}"))
    }
}

async fn send_on(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    line: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Message {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let (method, target) = line.split_once(' ').unwrap();
    let request = headers
        .iter()
        .fold(Request::builder().method(method).uri(target), |it, (name, value)| it.header(*name, *value));
    let mut request = request.body(Full::new(Bytes::from(body.to_owned()))).unwrap();
    request.headers_mut().entry("host").or_insert("a.test".parse().unwrap());
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    Message { first: head.status.as_str().into(), headers: head.headers, body: text(body).await }
}
