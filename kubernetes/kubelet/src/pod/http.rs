//! HTTP requests to containers: probes and hooks.

use std::{fmt::Display, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::{
    ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use schema::{Object, ObjectExt};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use url::{Position, Url};

use super::probe::dialed;
use api_client::BoxError;

/// What is kept of an answer's body.
const BODY: usize = 10 << 10;
const REDIRECTS: usize = 10;

pub struct Answer {
    pub status: StatusCode,
    pub body: String,
}

/// An `httpGet` of a probe or hook. The request comes from the node's network and the response from the container, so
/// a redirect is followed only on the same host. A redirect to another host is the response.
pub async fn get(action: &Object, container: &Object, address: &str, agent: &str) -> Result<Answer, BoxError> {
    let host = match action.text("/host") {
        "" if address.is_empty() => return Err("the pod has no IP address".into()),
        "" => address,
        host => host,
    };
    let mut port = port(&action["port"], container)?;
    let mut secure = action.text("/scheme") == "HTTPS";
    let mut path = path(action);
    let mut headers = headers(action, agent)?;
    for _ in 0..REDIRECTS {
        let current = address_of(secure, host, port, &path);
        let failed = |error: &dyn Display| format!("Get \"{current}\": {error}");
        let (answer, location) = once(&headers, host, port, secure, &path).await.map_err(|error| failed(&error))?;
        let redirects = matches!(answer.status.as_u16(), 301..=303 | 307 | 308);
        let Some(location) = location.filter(|_| redirects) else { return Ok(answer) };
        let from = Url::parse(&current).map_err(|error| failed(&error))?;
        let to = from.join(&location).map_err(|error| failed(&format_args!("bad Location header: {error}")))?;
        if to.host() != from.host() {
            return Ok(answer);
        }
        if !matches!(to.scheme(), "http" | "https") {
            return Err(failed(&"redirect to an unsupported protocol").into());
        }
        if Url::parse(&location).is_ok() {
            // A custom Host header survives only relative redirects.
            headers.remove(header::HOST);
        }
        (secure, port) = (to.scheme() == "https", to.port_or_known_default().unwrap_or(port));
        path = to[Position::BeforePath..Position::AfterQuery].to_owned();
    }
    Err("stopped after 10 redirects".into())
}

/// The request target: no fragment, and escaped where a request line needs it.
fn path(action: &Object) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
    let path = action.text("/path").split('#').next().unwrap_or_default();
    format!("/{}", utf8_percent_encode(path.strip_prefix('/').unwrap_or(path), ESCAPED))
}

fn headers(action: &Object, agent: &str) -> Result<HeaderMap, BoxError> {
    let mut headers = HeaderMap::new();
    for given in action.items("/httpHeaders") {
        headers.append(given.text("/name").parse::<header::HeaderName>()?, given.text("/value").parse()?);
    }
    // An empty value removes the default.
    for (name, default) in [(header::USER_AGENT, agent), (header::ACCEPT, "*/*")] {
        if headers.entry(&name).or_insert(default.parse()?).is_empty() {
            headers.remove(name);
        }
    }
    Ok(headers)
}

/// Host and port as in a URL.
pub fn join(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn address_of(secure: bool, host: &str, port: u16, path: &str) -> String {
    format!("{}://{}{path}", if secure { "https" } else { "http" }, join(host, port))
}

/// What the action leads to at first.
pub fn url(action: &Object, container: &Object, address: &str) -> String {
    let host = match action.text("/host") {
        "" => address,
        host => host,
    };
    let port = port(&action["port"], container).unwrap_or(0);
    address_of(action.text("/scheme") == "HTTPS", host, port, &path(action))
}

/// A port by number or by its name in the container.
pub fn port(port: &Object, container: &Object) -> Result<u16, BoxError> {
    let number = match port {
        Object::String(name) => {
            let named = container.items("/ports").iter().find(|port| port["name"] == name.as_str());
            let number = named.and_then(|port| port.int("/containerPort")).or_else(|| name.parse().ok());
            number.ok_or_else(|| format!("couldn't find port: {name} in container {}", container.text("/name")))?
        }
        port => port.as_i64().unwrap_or_default(),
    };
    match u16::try_from(number) {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(format!("invalid port number: {number}").into()),
    }
}

async fn once(
    headers: &HeaderMap,
    host: &str,
    port: u16,
    secure: bool,
    path: &str,
) -> Result<(Answer, Option<String>), BoxError> {
    let stream = TcpStream::connect((host, port)).await.map_err(|error| dialed(host, port, &error))?;
    let mut request = Request::get(path).body(Empty::<Bytes>::new())?;
    request.headers_mut().clone_from(headers);
    request.headers_mut().entry(header::HOST).or_insert(join(host, port).parse()?);
    if !secure {
        return exchange(stream, request).await;
    }
    let name = ServerName::try_from(host.to_owned())?;
    exchange(TlsConnector::from(anyone()?).connect(name, stream).await?, request).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Empty<Bytes>>,
) -> Result<(Answer, Option<String>), BoxError> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // Also ends when a probe times out, so a server that never answers cannot pile up connections.
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let answer = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let location = response.headers().get(header::LOCATION).and_then(|to| to.to_str().ok()).map(str::to_owned);
        let mut body = response.into_body();
        let mut kept = Vec::new();
        while let Some(frame) = body.frame().await {
            if let Some(data) = frame?.data_ref() {
                kept.extend_from_slice(&data[..data.len().min(BODY - kept.len())]);
            }
            if kept.len() == BODY {
                break;
            }
        }
        let body = String::from_utf8_lossy(&kept).into_owned();
        Ok((Answer { status, body }, location))
    };
    answer.await
}

fn anyone() -> Result<Arc<ClientConfig>, BoxError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.dangerous().with_custom_certificate_verifier(Arc::new(Anyone)).with_no_client_auth()))
}

/// A probe asks whether a container answers, not who it is: certificates of pods rarely name their addresses.
#[derive(Debug)]
struct Anyone;

impl ServerCertVerifier for Anyone {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        rustls::crypto::ring::default_provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    /// Requests `path` from a server that redirects once. Returns the final status or error, and the paths that it saw.
    async fn redirected(path: &str, code: u16, location: &str) -> (Result<u16, String>, Vec<String>) {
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
        let action = json!({"port": port, "path": path});
        let answer = tokio::select! {
            answer = get(&action, &Object::Null, "127.0.0.1", "test") => answer,
            () = serve => unreachable!(),
        };
        (answer.map(|answer| answer.status.as_u16()).map_err(|error| error.to_string()), seen)
    }

    #[tokio::test]
    async fn redirects_stay_on_the_host() {
        for (location, followed) in [("/b?c", "/b?c"), ("b", "/a/b"), ("../b", "/b"), ("//127.0.0.1:PORT/b", "/b")] {
            assert_eq!(redirected("a/x", 302, location).await, (Ok(200), vec!["/a/x".into(), followed.into()]));
        }
        // Another name for the test's own server counts as another host.
        for location in ["http://localhost:PORT/b", "//localhost:PORT/b", "http://127.0.0.1@localhost:PORT/b"] {
            assert_eq!(redirected("/", 302, location).await, (Ok(302), vec!["/".into()]), "{location}");
        }
        assert_eq!(redirected("/a b?c#d", 304, "/b").await, (Ok(304), vec!["/a%20b?c".into()]));
        assert!(redirected("/", 302, "ftp://127.0.0.1:PORT/").await.0.unwrap_err().contains("unsupported protocol"));
    }

    #[test]
    fn headers_replace_or_remove_the_defaults() {
        let given = json!({"httpHeaders": [{"name": "accept", "value": ""}, {"name": "User-Agent", "value": "mine"}]});
        let headers = headers(&given, "default").unwrap();
        assert_eq!((headers.len(), headers[header::USER_AGENT].to_str().unwrap()), (1, "mine"));
    }
}
