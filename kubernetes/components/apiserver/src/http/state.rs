//! The state that all request handlers share.

use http::{Request, Response};
use parking_lot::RwLock;
use rustls::{ClientConfig, ServerConfig};
use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering},
};
use tower::util::BoxCloneSyncService;

use crate::{
    audit::Auditor,
    authentication::Authenticator,
    budget::{Pool, connections::Connections},
    flow_control::FlowController,
    http::{
        body::{Body, BoxError},
        kubelet_tls::KubeletTls,
        openapi::OpenApiCache,
        readiness_stream::SharedCheck,
        virtual_host::VirtualHostSlot,
    },
    metrics::Metrics,
    registry::{AccessControl, Registry},
    transport::tunnels::Tunnels,
};

/// The state that all request handlers share.
pub struct Server {
    pub registry: Arc<Registry>,
    pub authenticator: Authenticator,
    pub guard: AccessControl,
    /// The TLS configuration for new client connections.
    pub serving: RwLock<Option<Arc<ServerConfig>>>,
    pub virtual_host: VirtualHostSlot,
    pub kubelet_tls: RwLock<KubeletTls>,
    pub tunnels: Tunnels,
    /// The TLS configuration for proxying to pods and Services. It does not verify certificates.
    pub insecure_tls: Arc<ClientConfig>,
    pub audit: Option<Auditor>,
    pub flow: Arc<FlowController>,
    pub pool: Arc<Pool>,
    pub connections: Arc<Connections>,
    pub metrics: Metrics,
    pub documents: OpenApiCache,
    pub bootstrapped: AtomicBool,
    pub readiness: SharedCheck,
    /// A path prefix, and the embedding program's service that answers for it.
    pub mounted: OnceLock<(&'static str, BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>)>,
    /// The same, for requests that only nodes may make.
    pub mounted_for_nodes: OnceLock<(&'static str, BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>)>,
}

impl Server {
    /// Whether the bootstrap objects have been created.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.bootstrapped.load(Ordering::Relaxed)
    }
}
