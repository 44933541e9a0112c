//! The HTTP client for `httpGet` probes and hooks. Its errors have the wording of Go's, which users know from events.

use std::{
    io,
    net::{IpAddr, ToSocketAddrs},
    path::PathBuf,
    sync::Arc,
};

use api_client::BoxError;
use api_types::{
    IntOrString,
    core::{Container, HTTPGetAction, URIScheme},
};
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty};
pub use http_client::join_host_port;
use hyper::{
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::{ClientConfig, InvalidMessage, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use url::{Position, Url};

use crate::blocking;

/// How many bytes of a response's body are read.
const MAX_BODY: usize = 10 << 10;
const MAX_REDIRECTS: usize = 10;
/// A `HeaderMap` panics at about 25,000 names.
const MAX_HEADERS: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the pod has no IP address")]
    NoAddress,
    #[error("couldn't find port: {port} in container {container}")]
    PortNotFound { port: String, container: String },
    #[error("invalid port number: {0}")]
    InvalidPort(i64),
    #[error(transparent)]
    HeaderName(#[from] header::InvalidHeaderName),
    #[error(transparent)]
    HeaderValue(#[from] header::InvalidHeaderValue),
    #[error("Get \"{url}\": {source}")]
    Request { url: String, source: BoxError },
    #[error("Get \"{url}\": bad Location header: {source}")]
    Location { url: String, source: url::ParseError },
    #[error("Get \"{url}\": redirect to an unsupported protocol")]
    RedirectScheme { url: String },
    #[error("stopped after {MAX_REDIRECTS} redirects")]
    TooManyRedirects,
    #[error("more than {MAX_HEADERS} httpHeaders")]
    TooManyHeaders,
}

/// The server answered a TLS handshake with something other than TLS.
#[derive(Debug, thiserror::Error)]
#[error("http: server gave HTTP response to HTTPS client")]
struct NotTls;

#[derive(Debug, thiserror::Error)]
#[error("dial tcp {target}: connect: {}", errno_text(source))]
pub struct DialError {
    target: String,
    source: io::Error,
}

impl DialError {
    pub fn new(host: &str, port: u16, source: io::Error) -> Self {
        Self { target: join_host_port(host, port), source }
    }
}

fn errno_text(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::HostUnreachable => "no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "network is unreachable".to_owned(),
        io::ErrorKind::ConnectionReset => "connection reset by peer".to_owned(),
        _ => error.to_string(),
    }
}

pub struct Response {
    pub status: StatusCode,
    body: Incoming,
    /// Also ends when a probe times out, so a server that never responds cannot pile up connections.
    _connection: AbortOnDropHandle<hyper::Result<()>>,
}

impl Response {
    /// The start of the body, as far as it arrives. Many servers end it by closing TCP without TLS's `close_notify`.
    /// A body that nobody needs is read too, or the server would log a broken pipe.
    pub async fn text(mut self) -> String {
        let mut kept = Vec::new();
        while kept.len() < MAX_BODY
            && let Some(Ok(frame)) = self.body.frame().await
        {
            if let Some(data) = frame.data_ref() {
                kept.extend_from_slice(&data[..data.len().min(MAX_BODY - kept.len())]);
            }
        }
        String::from_utf8_lossy(&kept).into_owned()
    }
}

/// Sends the request of an `httpGet`. The request comes from the node's network and the response from the container, so
/// a redirect is followed only on the same host. A redirect to another host is returned as the response.
pub async fn get(action: &HTTPGetAction, container: &Container, address: &str, agent: &str) -> Result<Response, Error> {
    let host = action.host.non_empty().unwrap_or(address);
    if host.is_empty() {
        return Err(Error::NoAddress);
    }
    let mut port = resolve_port(&action.port, container)?;
    let mut secure = action.scheme == URIScheme::HTTPS;
    let mut path = path(action);
    let mut headers = headers(action, agent)?;
    for _ in 0..MAX_REDIRECTS {
        let url = format_url(secure, host, port, &path);
        let failed = |source: BoxError| Error::Request { url: url.clone(), source };
        let (response, location) = send(&headers, host, port, secure, &path).await.map_err(failed)?;
        let redirects = matches!(response.status.as_u16(), 301..=303 | 307 | 308);
        let Some(location) = location.filter(|_| redirects) else { return Ok(response) };
        let from = Url::parse(&url).map_err(|error| failed(error.into()))?;
        let to = from.join(&location).map_err(|source| Error::Location { url: url.clone(), source })?;
        if to.host() != from.host() {
            return Ok(response);
        }
        if !matches!(to.scheme(), "http" | "https") {
            return Err(Error::RedirectScheme { url });
        }
        response.text().await;
        if Url::parse(&location).is_ok() {
            // A custom Host header survives only relative redirects.
            headers.remove(header::HOST);
        }
        (secure, port) = (to.scheme() == "https", to.port_or_known_default().unwrap_or(port));
        path = to[Position::BeforePath..Position::AfterQuery].to_owned();
    }
    Err(Error::TooManyRedirects)
}

/// Like [`get`], for a hook. As upstream, it falls back to HTTP, without `Authorization`, if the server has no TLS.
pub async fn get_for_hook(
    action: &HTTPGetAction,
    container: &Container,
    address: &str,
    agent: &str,
) -> Result<Response, Error> {
    let result = get(action, container, address, agent).await;
    if !matches!(&result, Err(Error::Request { source, .. }) if source.is::<NotTls>()) {
        return result;
    }
    let mut plain = HTTPGetAction { scheme: URIScheme::HTTP, ..action.clone() };
    plain.http_headers.retain(|given| !given.name.eq_ignore_ascii_case("authorization"));
    get(&plain, container, address, agent).await.or(result)
}

/// The request target: no scheme, host or fragment, and escaped where a request line needs it.
fn path(action: &HTTPGetAction) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
    let path = action.path.split('#').next().unwrap_or_default();
    // Upstream parses the path as a URL, and replaces its host.
    let authority = ["http://", "https://", "//"].into_iter().find_map(|prefix| path.strip_prefix(prefix));
    let authority = authority.filter(|_| !path.starts_with("///"));
    let path = authority.map_or(path, |rest| rest.trim_start_matches(|character| !matches!(character, '/' | '?')));
    format!("/{}", utf8_percent_encode(path.strip_prefix('/').unwrap_or(path), ESCAPED))
}

fn headers(action: &HTTPGetAction, agent: &str) -> Result<HeaderMap, Error> {
    if action.http_headers.len() > MAX_HEADERS {
        return Err(Error::TooManyHeaders);
    }
    let mut headers = HeaderMap::new();
    for given in &action.http_headers {
        headers.append(given.name.parse::<header::HeaderName>()?, given.value.parse()?);
    }
    // An empty value removes the default.
    for (name, default) in [(header::USER_AGENT, agent), (header::ACCEPT, "*/*")] {
        if headers.entry(&name).or_insert(default.parse()?).is_empty() {
            headers.remove(name);
        }
    }
    Ok(headers)
}

fn format_url(secure: bool, host: &str, port: u16, path: &str) -> String {
    format!("{}://{}{path}", if secure { "https" } else { "http" }, join_host_port(host, port))
}

/// The URL of the request before any redirect.
pub fn first_url(action: &HTTPGetAction, container: &Container, address: &str) -> Result<String, Error> {
    let host = action.host.non_empty().unwrap_or(address);
    let port = resolve_port(&action.port, container)?;
    Ok(format_url(action.scheme == URIScheme::HTTPS, host, port, &path(action)))
}

/// Resolves a port's number, or its name in the container.
pub fn resolve_port(port: &IntOrString, container: &Container) -> Result<u16, Error> {
    let number = match port {
        IntOrString::Int(number) => i64::from(*number),
        IntOrString::String(name) => {
            let named = container.ports.iter().find(|port| port.name == *name);
            let number = named.map(|port| port.container_port.into()).or_else(|| name.parse().ok());
            number.ok_or_else(|| Error::PortNotFound { port: name.into(), container: container.name.to_string() })?
        }
    };
    u16::try_from(number).ok().filter(|port| *port > 0).ok_or(Error::InvalidPort(number))
}

/// Connects to an address or a name. A lookup outlasts the probe's timeout, so those of one name take turns. In tokio's
/// blocking pool they would pile up in front of the kubelet's other work.
pub async fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return TcpStream::connect((address, port)).await;
    }
    let turn = PathBuf::from(format!("~lookup {host}"));
    let target = (host.to_owned(), port);
    let addresses = blocking::with_descriptors(&turn, move || target.to_socket_addrs()).await?;
    trust::net::connect_to_any(addresses.as_slice()).await
}

/// Sends one request. Returns the response and its `Location` header.
async fn send(
    headers: &HeaderMap,
    host: &str,
    port: u16,
    secure: bool,
    path: &str,
) -> Result<(Response, Option<String>), BoxError> {
    let stream = dial(host, port).await.map_err(|error| DialError::new(host, port, error))?;
    let mut request = Request::get(path).body(Empty::<Bytes>::new())?;
    request.headers_mut().clone_from(headers);
    if headers.get(header::HOST).is_none_or(|given| given.is_empty()) {
        request.headers_mut().insert(header::HOST, join_host_port(host, port).parse()?);
    }
    // A response without a length ends only when the server closes the connection.
    request.headers_mut().entry(header::CONNECTION).or_insert("close".parse()?);
    if !secure {
        return exchange(stream, request).await;
    }
    let name = ServerName::try_from(host.to_owned())?;
    let tls = TlsConnector::from(insecure_tls_config());
    let stream = tls.with_alpn(vec![b"h2".to_vec(), b"http/1.1".to_vec()]).connect(name, stream).await;
    let stream = stream.map_err(|error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => BoxError::from(NotTls),
        _ => error.into(),
    })?;
    if stream.get_ref().1.alpn_protocol() != Some(b"h2") {
        return exchange(stream, request).await;
    }
    let authority = request.headers_mut().remove(header::HOST).ok_or("the request has no host")?;
    request.headers_mut().remove(header::CONNECTION);
    *request.uri_mut() = format!("https://{}{path}", authority.to_str()?).parse()?;
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let connection = AbortOnDropHandle::new(host::task::spawn(connection));
    Ok(with_location(sender.send_request(request).await?, connection))
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Empty<Bytes>>,
) -> Result<(Response, Option<String>), BoxError> {
    // Hand-written health endpoints are tested only against Go's client, so this one writes and accepts the same.
    let (mut sender, connection) = http1::Builder::new()
        .title_case_headers(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .max_headers(MAX_HEADERS)
        .handshake(TokioIo::new(stream))
        .await?;
    let connection = AbortOnDropHandle::new(host::task::spawn(connection));
    Ok(with_location(sender.send_request(request).await?, connection))
}

fn with_location(
    response: http::Response<Incoming>,
    connection: AbortOnDropHandle<hyper::Result<()>>,
) -> (Response, Option<String>) {
    let (head, body) = response.into_parts();
    let location = head.headers.get(header::LOCATION).and_then(|to| to.to_str().ok()).map(str::to_owned);
    (Response { status: head.status, body, _connection: connection }, location)
}

/// As upstream, probes do not verify certificates: those of pods rarely name the pod's address.
fn insecure_tls_config() -> Arc<ClientConfig> {
    Arc::new(trust::ServerVerifier::any_handshake().into_client().with_no_client_auth())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;
    use crate::spec::fixture;

    #[test]
    fn a_name_is_not_looked_up_in_the_blocking_pool() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build().unwrap();
        let (_resume, stalled) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || stalled.recv());
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let dialed = dial("localhost", listener.local_addr().unwrap().port());
            tokio::time::timeout(std::time::Duration::from_secs(60), dialed).await.unwrap().unwrap();
        });
    }

    /// Requests `path` from a server that redirects once. Returns the final status or error, and the paths that it saw.
    async fn redirected(path: &str, code: u16, location: &str) -> (Result<u16, Error>, Vec<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let location = location.replace("PORT", &port.to_string());
        let mut seen = Vec::new();
        let serve = async {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut lines = BufReader::new(&mut stream).lines();
                seen.push(lines.next_line().await.unwrap().unwrap().split(' ').nth(1).unwrap().to_owned());
                while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
                let code = if seen.len() == 1 { code } else { 200 };
                let response = format!("HTTP/1.1 {code} X\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        };
        let action = fixture(json!({"port": port, "path": path}));
        let container = Container::default();
        let response = tokio::select! {
            response = get(&action, &container, "127.0.0.1", "test") => response,
            () = serve => unreachable!(),
        };
        (response.map(|response| response.status.as_u16()), seen)
    }

    #[tokio::test]
    async fn redirects_stay_on_the_host() {
        let get = async |path, code, location| {
            let (status, seen) = redirected(path, code, location).await;
            (status.unwrap(), seen)
        };
        for (location, followed) in [("/b?c", "/b?c"), ("b", "/a/b"), ("../b", "/b"), ("//127.0.0.1:PORT/b", "/b")] {
            assert_eq!(get("a/x", 302, location).await, (200, vec!["/a/x".into(), followed.into()]));
        }
        // Another name for the test's own server counts as another host.
        for location in ["http://localhost:PORT/b", "//localhost:PORT/b", "http://127.0.0.1@localhost:PORT/b"] {
            assert_eq!(get("/", 302, location).await, (302, vec!["/".into()]), "{location}");
        }
        assert_eq!(get("/a b?c#d", 304, "/b").await, (304, vec!["/a%20b?c".into()]));
        let error = redirected("/", 302, "ftp://127.0.0.1:PORT/").await.0.unwrap_err();
        assert!(error.to_string().contains("unsupported protocol"));
    }

    #[tokio::test]
    async fn only_a_hook_falls_back_to_http() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = hyper::service::service_fn(async |request: Request<Incoming>| {
                    let status = if request.headers().contains_key(header::AUTHORIZATION) { 403 } else { 200 };
                    http::Response::builder().status(status).body(Empty::<Bytes>::new())
                });
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        let headers = json!([{"name": "Authorization", "value": "secret"}]);
        let action = fixture(json!({"port": port, "scheme": "HTTPS", "httpHeaders": headers}));
        let container = Container::default();
        let error = get(&action, &container, "127.0.0.1", "test").await.err().unwrap();
        assert!(error.to_string().ends_with("server gave HTTP response to HTTPS client"), "{error}");
        assert_eq!(get_for_hook(&action, &container, "127.0.0.1", "test").await.unwrap().status, 200);
    }

    #[tokio::test]
    async fn a_server_may_speak_only_http2() {
        let identity = rcgen::generate_simple_self_signed(["pod".to_owned()]).unwrap();
        let key = identity.signing_key.serialize_der().try_into().unwrap();
        let config = rustls::ServerConfig::builder().with_no_client_auth();
        let mut config = config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            let tls = tokio_rustls::TlsAcceptor::from(Arc::new(config));
            let stream = tls.accept(listener.accept().await.unwrap().0).await.unwrap();
            let service = hyper::service::service_fn(async |request: Request<Incoming>| {
                http::Response::builder().body(request.uri().to_string())
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            server.serve_connection(TokioIo::new(stream), service).await
        });
        let headers = json!([{"name": "Host", "value": "given"}]);
        let action = fixture(json!({"port": port, "path": "/a", "scheme": "HTTPS", "httpHeaders": headers}));
        let response = get(&action, &Container::default(), "127.0.0.1", "test").await.unwrap();
        assert_eq!(response.text().await, "https://given/a");
    }

    #[test]
    fn headers_replace_or_remove_the_defaults() {
        let given = json!({"httpHeaders": [{"name": "accept", "value": ""}, {"name": "User-Agent", "value": "mine"}]});
        let headers = headers(&fixture(given), "default").unwrap();
        assert_eq!((headers.len(), headers[header::USER_AGENT].to_str().unwrap()), (1, "mine"));
    }

    #[test]
    fn more_headers_than_a_map_holds_are_an_error() {
        let header = |index| api_types::core::HTTPHeader { name: format!("h{index}").into(), ..Default::default() };
        let action = HTTPGetAction { http_headers: (0..40_000).map(header).collect(), ..Default::default() };
        assert_eq!(headers(&action, "default").unwrap_err().to_string(), "more than 1000 httpHeaders");
    }
}
