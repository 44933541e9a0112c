//! One proxy: its URL, and tunnels through it with HTTP `CONNECT` or SOCKS 5.

use std::{io, str::FromStr, sync::Arc};

use futures::{TryFutureExt as _, future::BoxFuture};
use http::{HeaderValue, Request, StatusCode, Uri, header};
use hyper::client::conn::http1;
use hyper_util::{client::legacy::connect::proxy::SocksV5, rt::TokioIo};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio_rustls::TlsConnector;
use tower::ServiceExt as _;
use url::Url;

use crate::{Connection, USER_AGENT, basic_auth, join_host_port, urls::login};

/// The error does not repeat the URL, which may hold a password.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("not an http://, https:// or socks5:// URL")]
pub struct InvalidProxy;

/// A proxy, parsed from a URL such as `http://user:password@proxy.example.org:3128`.
#[derive(Clone)]
pub struct Proxy {
    protocol: Protocol,
    host: String,
    port: u16,
    login: Option<[String; 2]>,
}

#[derive(Clone, Copy, PartialEq)]
enum Protocol {
    Http,
    Https,
    Socks5,
}

impl FromStr for Proxy {
    type Err = InvalidProxy;

    fn from_str(text: &str) -> Result<Self, InvalidProxy> {
        // `Url` checks the port, and escapes what `Uri` would refuse in a password.
        let url = Url::parse(text).map_err(|_| InvalidProxy)?;
        let (protocol, default_port) = match url.scheme() {
            "http" => (Protocol::Http, 80),
            "https" => (Protocol::Https, 443),
            // In Go, the proxy resolves names with either scheme.
            "socks5" | "socks5h" => (Protocol::Socks5, 1080),
            _ => return Err(InvalidProxy),
        };
        let host = url.host_str().filter(|host| !host.is_empty()).ok_or(InvalidProxy)?;
        Ok(Self {
            protocol,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(default_port),
            login: login(&url.as_str().parse().map_err(|_| InvalidProxy)?),
        })
    }
}

impl Proxy {
    /// The host and port to open a TCP connection to.
    #[must_use]
    pub fn address(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    /// Turns `stream`, a TCP connection to the proxy, into one to `target`. `tls` verifies an `https://` proxy.
    ///
    /// # Errors
    /// If the proxy refuses, or does not speak its protocol.
    pub async fn tunnel(
        &self,
        stream: Connection,
        tls: &Arc<ClientConfig>,
        (host, port): (&str, u16),
    ) -> io::Result<Connection> {
        let target = join_host_port(host, port);
        if self.protocol == Protocol::Socks5 {
            return self.socks_tunnel(stream, target.parse().map_err(io::Error::other)?).await;
        }
        connect_tunnel(self.secure(stream, tls).await?, &target, self.authorization()).await
    }

    /// Whether the proxy takes a request for `url` itself, without a tunnel.
    pub(crate) fn forwards(&self, url: &Uri) -> bool {
        self.protocol != Protocol::Socks5 && url.scheme_str() == Some("http")
    }

    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        self.login.as_ref().map(|[user, password]| basic_auth(user, password))
    }

    /// Adds TLS to a TCP connection to an `https://` proxy.
    pub(crate) async fn secure(&self, stream: Connection, tls: &Arc<ClientConfig>) -> io::Result<Connection> {
        if self.protocol != Protocol::Https {
            return Ok(stream);
        }
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(tls.clone()).with_alpn(Vec::new()).connect(name, stream).await?))
    }

    fn socks_tunnel(&self, stream: Connection, target: Uri) -> BoxFuture<'static, io::Result<Connection>> {
        let mut stream = Some(TokioIo::new(stream));
        let opened =
            move |_: Uri| std::future::ready(stream.take().ok_or(io::Error::from(io::ErrorKind::NotConnected)));
        let mut socks = SocksV5::new(Uri::default(), tower::service_fn(opened));
        if let Some([user, password]) = self.login.clone() {
            socks = socks.with_auth(user, password);
        }
        Box::pin(socks.oneshot(target).map_ok(TokioIo::into_inner).map_err(io::Error::other))
    }
}

/// Sends `CONNECT` for `target`, a `host:port`, on a connection to a proxy, and returns the tunnel.
///
/// # Errors
/// If the proxy does not respond with 200.
pub async fn connect_tunnel(
    stream: Connection,
    target: &str,
    authorization: Option<HeaderValue>,
) -> io::Result<Connection> {
    let mut request = Request::connect(target).header(header::HOST, target).header(header::USER_AGENT, USER_AGENT);
    if let Some(value) = authorization {
        request = request.header(header::PROXY_AUTHORIZATION, value);
    }
    let request = request.body(String::new()).map_err(io::Error::other)?;
    let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::OK {
            return Err(io::Error::other(format!("proxy error while dialing {target}: {}", response.status())));
        }
        hyper::upgrade::on(response).await.map_err(io::Error::other)
    };
    // The connection's future ends with the upgrade.
    let (tunnel, ()) =
        tokio::try_join!(exchange, async { connection.with_upgrades().await.map_err(io::Error::other) })?;
    Ok(Box::new(TokioIo::new(tunnel)))
}
