//! Connections to an API server: TCP, an optional proxy, TLS, and the detection of dead connections.

use std::{io, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderValue, Request, Uri};
use http_body_util::BodyExt;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::{
    client::legacy::{
        Client as HttpClient,
        connect::proxy::{SocksV5, Tunnel},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use percent_encoding::percent_decode_str;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tower::{ServiceExt, util::BoxCloneSyncService};

use crate::{
    Body, BoxError, Error, Service, Token, Trust,
    tls::{self, TlsError},
};

/// For TCP, the proxy and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// A silent connection is probed after this time, and closed if the probe is not answered within `PROBE_TIMEOUT`.
/// The sum stays well below the 50 s after which a silent node counts as unreachable.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// As in client-go, only each stream's window limits the server, so an unread response blocks no other. h2 also closes
/// a connection whose unread small frames take more memory than half of this window.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// Opens a byte stream to the server, directly or through a proxy.
type Dialer = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<TcpStream>>, BoxError>;

/// Why a [`ClientConfig`] is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error("server {0:?} is not a URL like https://HOST:PORT")]
    ServerUrl(String),
    #[error("a user name in the server's URL is not supported; use username and password")]
    UserInServerUrl,
    #[error("tls-server-name {0:?} is not a DNS name or an IP address")]
    ServerName(String),
    /// The URL may hold a password, so the error does not repeat it.
    #[error("proxy-url is not an http://, https:// or socks5:// URL")]
    ProxyUrl,
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl From<ConnectError> for Error {
    fn from(error: ConnectError) -> Self {
        Self::Config(error.to_string())
    }
}

/// Everything that is needed to connect to an API server.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct ClientConfig {
    /// `https://10.0.0.1:6443`. A path becomes the prefix of all requests.
    pub server: String,
    pub trust: Trust,
    pub insecure_skip_tls_verify: bool,
    /// The name that the server's certificate must have, instead of the host of `server`.
    pub tls_server_name: Option<String>,
    /// An `http://`, `https://` or `socks5://` URL.
    pub proxy_url: Option<String>,
    pub token: Option<Token>,
    /// Sent with every request: basic authentication and impersonation.
    pub headers: HeaderMap,
}

impl ClientConfig {
    pub(crate) fn without_credentials(&self) -> Self {
        let trust = Trust { authorities: self.trust.authorities.clone(), identity: None };
        Self { trust, token: None, headers: HeaderMap::new(), ..self.clone() }
    }

    pub(crate) fn service(&self) -> Result<Service, ConnectError> {
        let mut builder = HttpsConnectorBuilder::new()
            .with_tls_config(tls::config(&self.trust, self.insecure_skip_tls_verify)?)
            .https_or_http();
        if let Some(name) = &self.tls_server_name {
            let name = ServerName::try_from(name.clone()).map_err(|_| ConnectError::ServerName(name.clone()))?;
            builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        let dialer = match &self.proxy_url {
            Some(url) => through_proxy(url)?,
            None => Dialer::new(tcp().map_response(MaybeHttpsStream::Http).map_err(BoxError::from)),
        };
        let connector = builder.enable_all_versions().wrap_connector(dialer).map_future(|connecting| {
            Box::pin(async move {
                let connected = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
                connected.unwrap_or_else(|_| Err(BoxError::from("timed out while connecting")))
            })
        });
        let client = HttpClient::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .http2_initial_connection_window_size(CONNECTION_WINDOW)
            .http2_keep_alive_interval(PROBE_INTERVAL)
            .http2_keep_alive_timeout(PROBE_TIMEOUT)
            .http2_keep_alive_while_idle(true)
            .build::<_, Body>(connector);
        Ok(Service::new(tower::service_fn(move |request: Request<Body>| {
            let response = client.request(request);
            async move { Ok::<_, BoxError>(response.await?.map(|body| body.map_err(BoxError::from).boxed_unsync())) }
        })))
    }
}

fn tcp() -> BoxCloneSyncService<Uri, TokioIo<TcpStream>, io::Error> {
    BoxCloneSyncService::new(tower::service_fn(dial))
}

/// HTTP/1 has no pings, so TCP probes too. The user timeout covers data that is never acknowledged, as after this
/// machine's address has changed.
async fn dial(url: Uri) -> io::Result<TokioIo<TcpStream>> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 });
    let connected = tokio::time::timeout(CONNECT_TIMEOUT / 2, trust::net::connect(host, port)).await;
    let stream = connected.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "timed out while connecting"))??;
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_TIMEOUT / 3).with_retries(3);
    SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    #[cfg(target_os = "linux")]
    SockRef::from(&stream).set_tcp_user_timeout(Some(PROBE_INTERVAL + PROBE_TIMEOUT))?;
    Ok(TokioIo::new(stream))
}

fn through_proxy(url: &str) -> Result<Dialer, ConnectError> {
    let invalid = || ConnectError::ProxyUrl;
    let url: Uri = url.parse().map_err(|_| invalid())?;
    let scheme = url.scheme_str().unwrap_or("").to_ascii_lowercase();
    let (transport, default_port) = match scheme.as_str() {
        "http" => ("http", 80),
        "https" => ("https", 443),
        "socks5" => ("http", 1080),
        _ => return Err(invalid()),
    };
    let host = url.host().filter(|host| !host.is_empty() && has_valid_port(&url)).ok_or_else(invalid)?;
    let proxy = format!("{transport}://{host}:{}", url.port_u16().unwrap_or(default_port));
    let proxy: Uri = proxy.parse().map_err(|_| invalid())?;
    let login = url.authority().and_then(|authority| authority.as_str().rsplit_once('@')).map(|(login, _)| {
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        [user, password].map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned())
    });

    let tls = tls::config(&Trust::default(), false)?;
    let to_proxy = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
    let to_proxy = to_proxy.wrap_connector(tcp());
    let dialer = if scheme == "socks5" {
        let mut socks = SocksV5::new(proxy, to_proxy);
        if let Some([user, password]) = login {
            socks = socks.with_auth(user, password);
        }
        Dialer::new(socks.map_err(BoxError::from))
    } else {
        let mut tunnel = Tunnel::new(proxy, to_proxy);
        if let Some([user, password]) = login {
            tunnel = tunnel.with_auth(basic_auth(&user, &password));
        }
        Dialer::new(tunnel.map_err(BoxError::from))
    };
    // Both connectors take a missing port for 443, whatever the scheme.
    Ok(Dialer::new(dialer.map_request(|server: Uri| match (server.scheme_str(), server.host(), server.port()) {
        (Some("http"), Some(host), None) => format!("http://{host}:80").parse().unwrap_or_else(|_| server.clone()),
        _ => server.clone(),
    })))
}

pub(crate) fn basic_auth(user: &str, password: &str) -> HeaderValue {
    let value = format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")));
    let mut value = HeaderValue::try_from(value).expect("base64 is valid in a header");
    value.set_sensitive(true);
    value
}

/// The URL to which request paths are appended: without query, fragment and trailing slash.
pub(crate) fn server_url(server: &str) -> Result<String, ConnectError> {
    let invalid = || ConnectError::ServerUrl(server.to_owned());
    let url: Uri = server.parse().map_err(|_| invalid())?;
    let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), url.authority()) else {
        return Err(invalid());
    };
    if authority.as_str().contains('@') {
        return Err(ConnectError::UserInServerUrl);
    }
    if authority.host().is_empty() || !has_valid_port(&url) {
        return Err(invalid());
    }
    Ok(format!("{scheme}://{authority}{}", url.path().trim_end_matches('/')))
}

/// `Uri` accepts any text after the colon, and then reports no port.
fn has_valid_port(url: &Uri) -> bool {
    let authority = url.authority().map_or("", |authority| authority.as_str().trim_end_matches(':'));
    url.port_u16().is_some() || url.host().is_some_and(|host| authority.ends_with(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_urls() {
        for (given, used) in [
            ("https://a:6443/", "https://a:6443"),
            ("HTTPS://a", "https://a"),
            ("https://[::1]:6443", "https://[::1]:6443"),
            ("https://a/k8s/clusters/c-1/?x=1#y", "https://a/k8s/clusters/c-1"),
        ] {
            assert_eq!(server_url(given).unwrap(), used);
        }
        for bad in ["", "a:6443", "10.0.0.1", "ftp://a", "https://", "https://a:99999", "https://a:x", "https://a b"] {
            let error = server_url(bad).unwrap_err();
            assert_eq!(error.to_string(), format!("server {bad:?} is not a URL like https://HOST:PORT"));
        }
        assert!(!server_url("https://me:secret@a").unwrap_err().to_string().contains("secret"));
    }
}
