//! The settings of a client.

use std::{io, sync::Arc};

use futures::future::BoxFuture;
use http::Uri;
use rustls::{ClientConfig, pki_types::ServerName};

use crate::{Connection, Proxies, Redirects};

/// The settings of a [`Client`](crate::Client).
#[derive(Clone)]
pub struct Settings {
    /// As in Go, it also verifies an `https://` proxy. Its ALPN protocols are ignored.
    pub tls: Arc<ClientConfig>,
    /// The name for SNI and for verifying certificates, in place of the URL's host.
    pub server_name: Option<ServerName<'static>>,
    /// Whether HTTP/2 is offered in TLS handshakes.
    pub http2: bool,
    /// Whether requests accept gzip, which [`read_body`](crate::read_body) decodes.
    pub gzip: bool,
    pub redirects: Redirects,
    pub proxies: Proxies,
    pub dialer: Option<Arc<dyn Dialer>>,
}

impl Settings {
    /// The settings of Go's default client, with the proxies of the environment.
    #[must_use]
    pub fn new(tls: ClientConfig) -> Self {
        Self {
            tls: Arc::new(tls),
            server_name: None,
            http2: true,
            gzip: true,
            redirects: Redirects::ALL,
            proxies: Proxies::from_env(),
            dialer: None,
        }
    }
}

/// Opens connections to the hosts that are not reached by plain TCP, such as Services.
pub trait Dialer: Send + Sync {
    /// Whether the host of `url` is one of those. They never use a proxy.
    fn serves(&self, url: &Uri) -> bool;

    /// Opens a connection without TLS.
    fn dial<'a>(&'a self, url: &'a Uri) -> BoxFuture<'a, io::Result<Connection>>;
}
