//! A server of the embedding program that shares the API's port, so that firewalls need no further opening. A client
//! selects it by the server name in its TLS handshake.

use std::sync::{Arc, Weak};

use http::{Request, Response};
use parking_lot::RwLock;
use rustls::ServerConfig;
use tower::util::BoxCloneSyncService;

use crate::http::body::{Body, BoxError};

/// Its requests skip authentication, authorization and audit, so `tls` must verify the client.
pub struct VirtualHost {
    pub name: String,
    pub tls: Arc<ServerConfig>,
    pub service: BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>,
}

/// The place for an API server's one [`VirtualHost`].
#[derive(Clone, Default)]
pub struct VirtualHostSlot(Arc<RwLock<Weak<VirtualHost>>>);

impl VirtualHostSlot {
    /// Gives new connections for its name to `host`, until the result is dropped or another takes the slot.
    #[must_use]
    pub fn serve(&self, host: VirtualHost) -> Arc<VirtualHost> {
        let host = Arc::new(host);
        *self.0.write() = Arc::downgrade(&host);
        host
    }

    pub(crate) fn find(&self, server_name: Option<&str>) -> Option<Arc<VirtualHost>> {
        self.0.read().upgrade().filter(|host| server_name == Some(&host.name))
    }
}
