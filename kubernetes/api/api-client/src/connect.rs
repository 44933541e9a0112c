//! Connections to an API server: TCP, an optional proxy, TLS, and the detection of dead connections.

use std::{io, sync::Arc, time::Duration};

use http::{HeaderMap, Request, Uri};
use http_body_util::BodyExt;
use http_client::{Connection, Proxy, host_and_port};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::Client as HttpClient,
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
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
type Dialer = BoxCloneSyncService<Uri, TokioIo<Connection>, io::Error>;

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

    /// The settings for a server that is no API server, such as a webhook. They have no `token` and no `headers`.
    pub fn http_settings(&self) -> Result<http_client::Settings, Error> {
        let mut settings = http_client::Settings::new(self.tls()?);
        settings.server_name = self.server_name()?;
        if let Some(url) = &self.proxy_url {
            settings.proxies = http_client::Proxies::always(url.parse().map_err(|_| ConnectError::ProxyUrl)?);
        }
        Ok(settings)
    }

    fn tls(&self) -> Result<rustls::ClientConfig, ConnectError> {
        Ok(tls::config(&self.trust, self.insecure_skip_tls_verify)?)
    }

    fn server_name(&self) -> Result<Option<ServerName<'static>>, ConnectError> {
        let parse =
            |name: &String| ServerName::try_from(name.clone()).map_err(|_| ConnectError::ServerName(name.clone()));
        self.tls_server_name.as_ref().map(parse).transpose()
    }

    pub(crate) fn service(&self) -> Result<Service, ConnectError> {
        let mut builder = HttpsConnectorBuilder::new().with_tls_config(self.tls()?).https_or_http();
        if let Some(name) = self.server_name()? {
            builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        let dialer =
            match &self.proxy_url {
                Some(url) => through_proxy(url)?,
                None => Dialer::new(tower::service_fn(|url: Uri| async move {
                    dial(host_and_port(&url)).await.map(TokioIo::new)
                })),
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

/// HTTP/1 has no pings, so TCP probes too. The user timeout covers data that is never acknowledged, as after this
/// machine's address has changed.
async fn dial((host, port): (&str, u16)) -> io::Result<Connection> {
    let connected = tokio::time::timeout(CONNECT_TIMEOUT / 2, trust::net::connect(host, port)).await;
    let stream = connected.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "timed out while connecting"))??;
    stream.set_nodelay(true)?;
    let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_TIMEOUT / 3).with_retries(3);
    SockRef::from(&stream).set_tcp_keepalive(&probes)?;
    #[cfg(target_os = "linux")]
    SockRef::from(&stream).set_tcp_user_timeout(Some(PROBE_INTERVAL + PROBE_TIMEOUT))?;
    Ok(Box::new(stream))
}

fn through_proxy(url: &str) -> Result<Dialer, ConnectError> {
    let proxy: Proxy = url.parse().map_err(|_| ConnectError::ProxyUrl)?;
    let tls = Arc::new(tls::config(&Trust::default(), false)?);
    Ok(Dialer::new(tower::service_fn(move |server: Uri| {
        let proxy = proxy.clone();
        let tls = tls.clone();
        async move { proxy.tunnel(dial(proxy.address()).await?, &tls, host_and_port(&server)).await.map(TokioIo::new) }
    })))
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
