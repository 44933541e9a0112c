//! Tunnels through an HTTP `CONNECT` proxy.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, LazyLock},
};

use http::{HeaderValue, Method, Request, Uri, header};
use hyper::client::conn::http1;
use hyper_util::{client::proxy::matcher::Matcher, rt::TokioIo};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;

use super::{direct, error::ConfigError};
use crate::transport::dial::{Connection, Trust, client_config, host_and_port};

pub enum Tunnel {
    Socket(PathBuf),
    Tcp {
        url: Uri,
        /// The TLS configuration and the server name to verify.
        tls: Option<(Arc<ClientConfig>, String)>,
        authorization: Option<HeaderValue>,
    },
}

impl Tunnel {
    /// Returns the proxy that `HTTPS_PROXY` and `NO_PROXY` select. As in Go, loopback addresses are never proxied.
    pub fn of_environment(target: &Uri) -> Result<Option<Tunnel>, ConfigError> {
        static PROXIES: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);
        let (host, _) = host_and_port(target);
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|it: std::net::IpAddr| it.is_loopback());
        if is_loopback || target.scheme_str() != Some("https") {
            return Ok(None);
        }
        let Some(found) = PROXIES.intercept(target) else { return Ok(None) };
        let url = found.uri().clone();
        let tls = match url.scheme_str() {
            Some("http") => None,
            Some("https") => Some((Arc::new(client_config(Trust::System, None)?), host_and_port(&url).0.to_owned())),
            _ => return Err(ConfigError::ProxyScheme),
        };
        Ok(Some(Tunnel::Tcp { url, tls, authorization: found.basic_auth().cloned() }))
    }

    /// Opens a tunnel to `target`, a `host:port`.
    pub async fn open(&self, target: &str) -> io::Result<Connection> {
        let mut request = Request::builder().method(Method::CONNECT).uri(target).header(header::HOST, target);
        if let Tunnel::Tcp { authorization: Some(value), .. } = self {
            request = request.header(header::PROXY_AUTHORIZATION, value);
        }
        let request = request.body(String::new()).map_err(io::Error::other)?;
        let stream = self.dial_proxy().await.map_err(|error| io::Error::other(format!("its proxy: {error}")))?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // The task ends with the upgrade, or when the response future is dropped.
        host::task::spawn(connection.with_upgrades());
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() != 200 {
            return Err(io::Error::other(format!("proxy error while dialing {target}: {}", response.status())));
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
    }

    async fn dial_proxy(&self) -> io::Result<Connection> {
        let (url, tls) = match self {
            Tunnel::Socket(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
            Tunnel::Tcp { url, tls, .. } => (url, tls),
        };
        let (host, port) = host_and_port(url);
        let stream = direct(host, port).await?;
        let Some((config, name)) = tls else { return Ok(stream) };
        let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(config.clone()).connect(name, stream).await?))
    }
}
