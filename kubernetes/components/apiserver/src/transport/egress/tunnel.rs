//! Tunnels through an HTTP `CONNECT` proxy.

use std::{io, path::PathBuf, sync::Arc};

use http::Uri;
use http_client::{Connection, connect_tcp, connect_tunnel, host_and_port};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;

pub enum Tunnel {
    Socket(PathBuf),
    Tcp {
        url: Uri,
        /// The TLS configuration and the server name to verify.
        tls: Option<(Arc<ClientConfig>, String)>,
    },
}

impl Tunnel {
    /// Opens a tunnel to `target`, a `host:port`.
    pub async fn open(&self, target: &str) -> io::Result<Connection> {
        let stream = self.dial_proxy().await.map_err(|error| io::Error::other(format!("its proxy: {error}")))?;
        connect_tunnel(stream, target, None).await
    }

    async fn dial_proxy(&self) -> io::Result<Connection> {
        let (url, tls) = match self {
            Tunnel::Socket(path) => return Ok(Box::new(UnixStream::connect(path).await?)),
            Tunnel::Tcp { url, tls } => (url, tls),
        };
        let (host, port) = host_and_port(url);
        let stream = connect_tcp(host, port).await?;
        let Some((config, name)) = tls else { return Ok(stream) };
        let name = ServerName::try_from(name.clone()).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(config.clone()).connect(name, stream).await?))
    }
}
