//! Server startup and shutdown.

mod cut_off;
mod drain;
mod edge;
mod listener;
mod tls;

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use client::{Client, Options};
use futures::future::BoxFuture;
use host::task::SpawnTracked as _;
use http::{Request, Response};
use parking_lot::RwLock;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::util::BoxCloneSyncService;
use tracing::{info, warn};

use crate::{
    admission::{Admission, manifests::files::sha256},
    audit::Auditor,
    authentication::Authenticator,
    authorization::Authorizer,
    budget::{Pool, connections::Connections},
    config::Config,
    config_file::ReloadableFile,
    flow_control::{self, FlowController},
    http::{
        answer,
        body::{Body, BoxError},
        kubelet_tls::KubeletTls,
        openapi::OpenApiCache,
        readiness_stream::SharedCheck,
        state::Server,
        virtual_host::VirtualHostSlot,
    },
    metrics::Metrics,
    post_start,
    registry::{
        AccessControl, Registry,
        loopback::LoopbackClient,
        servers::Servers,
        space::{self, StoreSpace},
    },
    storage::{Fence, Storage, encryption::Encryption},
    transport::dial,
};

/// The service that in-process clients send requests to.
pub type Service = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

/// An error during startup or certificate renewal. The messages of the configuration errors include their causes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the store: {0}")]
    Store(#[from] client::Error),
    #[error("{0:?} is no built-in resource that can have a store of its own")]
    Override(String),
    #[error("encryption: {0}")]
    Encryption(crate::storage::encryption::ConfigError),
    #[error("certificates: {0}")]
    Tls(String),
    #[error("authentication: {0}")]
    Authentication(crate::authentication::ConfigError),
    #[error("authorization: {0}")]
    Authorization(crate::authorization::ConfigError),
    #[error("admission: {0}")]
    Admission(crate::admission::ConfigError),
    #[error("the audit log: {0}")]
    Audit(String),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("what every cluster has could not be written: {0}")]
    Bootstrap(#[from] crate::api::Status),
}

/// A running server. Dropping it does not stop it: [`Handle::stop`] does.
pub struct Handle {
    server: Arc<Server>,
    address: Option<SocketAddr>,
    tasks: TaskTracker,
    /// The audit backends' tasks, which stop after the last request.
    audit_writers: (TaskTracker, CancellationToken),
}

/// How long shutdown waits for requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The memory of a machine whose own cannot be read.
const ASSUMED_MEMORY_BYTES: usize = 2 << 30;
/// The timeout of store requests.
const STORE_TIMEOUT: Duration = Duration::from_secs(34);

/// How the program around the server reaches the main store, which may be in the same process.
pub struct StoreAccess {
    /// Makes the store's client.
    pub connect: Box<dyn FnOnce(Options) -> client::Result<Client> + Send>,
    /// With it the server enforces the store's quota, and slows the clients that write most.
    pub space: Option<Arc<dyn StoreSpace>>,
}

/// Starts a server. When this returns, the server is serving and the bootstrap objects exist. Without `store` it
/// connects to [`Config::store`].
pub fn start(mut config: Config, store: Option<StoreAccess>) -> BoxFuture<'static, Result<Handle, Error>> {
    Box::pin(async move {
        let options = Options { tls: config.store_tls.clone(), request_timeout: STORE_TIMEOUT, ..Options::default() };
        let (client, space) = match store {
            Some(StoreAccess { connect, space }) => (connect(options.clone())?, space),
            None => (Client::with_options(config.store.clone(), options.clone())?, None),
        };
        let mut storage = Storage::new(client, &config.store_prefix);
        for (resource, urls) in &config.store_overrides {
            let client = Client::with_options(urls.clone(), options.clone())?;
            storage = storage.with_override(resource, client).ok_or_else(|| Error::Override(resource.clone()))?;
        }
        let mut encryption = None;
        if let Some((path, reloads)) = &config.encryption {
            let (rules, file) = Encryption::load(path).await.map_err(Error::Encryption)?;
            encryption = reloads.then(|| (rules.clone(), file));
            storage = storage.with_encryption(rules);
        }
        let memory = space::memory_limit().unwrap_or(ASSUMED_MEMORY_BYTES);
        let all_flows_bytes = config.limits.flow_bytes.map_or(memory / 4, |bytes| bytes.saturating_mul(2));
        let pool = Arc::new(Pool::new(std::thread::available_parallelism().map_or(1, usize::from), all_flows_bytes));
        config.limits.cache_bytes = config.limits.cache_bytes.min(memory / 16);
        let registry = Arc::new(Registry::new(config, storage));
        if let Some(space) = space {
            registry.space.get_or_init(|| space::Guard::new(space));
        }
        let config = &registry.config;
        let view: Arc<dyn crate::loopback::View> = Arc::new(LoopbackClient(registry.clone()));
        let authorizer = Authorizer::new(view.clone());
        let authorizer = match &config.authorization_file {
            Some(path) => authorizer.with_file(path),
            None => authorizer.with(&config.authorization),
        };
        let authorizer = Arc::new(authorizer.map_err(Error::Authorization)?);
        let tasks = TaskTracker::new();
        let audit_writers = (TaskTracker::new(), CancellationToken::new());
        let audit = match &config.audit {
            Some(audit) => {
                let started = Auditor::start(audit, view.clone(), &audit_writers.0, audit_writers.1.clone()).await;
                Some(started.map_err(|error| Error::Audit(error.to_string()))?)
            }
            None => None,
        };
        let server = Arc::new(Server {
            authenticator: Authenticator::new(config, view.clone()).map_err(Error::Authentication)?,
            guard: AccessControl {
                admission: Admission::new(config, view.clone(), authorizer.clone()).map_err(Error::Admission)?,
                authorizer,
            },
            serving: RwLock::new(tls::serving(config)?),
            kubelet_tls: RwLock::new(KubeletTls::new(config).map_err(tls::tls_error)?),
            insecure_tls: dial::tls(None, None).map_err(tls::tls_error)?,
            registry: registry.clone(),
            audit,
            flow: Arc::new(FlowController::new(config.limits.seats)),
            connections: Connections::new(pool.account.clone()),
            pool: pool.clone(),
            metrics: Metrics::default(),
            documents: OpenApiCache::default(),
            bootstrapped: AtomicBool::new(false),
            readiness: SharedCheck::default(),
            tunnels: Default::default(),
            virtual_host: VirtualHostSlot::default(),
            mounted: OnceLock::new(),
            mounted_for_nodes: OnceLock::new(),
        });
        server.authenticator.start().await.map_err(Error::Authentication)?;
        tasks.spawn_boxed(
            registry.stopping.clone().run_until_cancelled_owned(async move { pool.unsent.enforce().await }),
        );
        let address = match config.listen {
            Some(address) => Some(listener::listen(address, &server, &tasks).await?),
            None => None,
        };
        reload_files(&server, encryption, &tasks);
        post_start::across_elections(|| crate::bootstrap::run(config, &*view)).await?;
        post_start::crds::start(&registry, &tasks).await;
        post_start::api_services::start(&registry, &tasks).await;
        flow_control::start(&registry, &server.flow, &tasks);
        post_start::start(&registry, address.map(|address| address.port()), &tasks).await?;
        server.bootstrapped.store(true, Ordering::Relaxed);
        if let Some(address) = address {
            info!(%address, "the API server is ready");
        }
        Ok(Handle { server, address, tasks, audit_writers })
    })
}

/// Reloads the encryption, authentication, authorization and admission files when they change.
fn reload_files(server: &Arc<Server>, encryption: Option<(Arc<Encryption>, ReloadableFile)>, tasks: &TaskTracker) {
    let stopping = server.registry.stopping.clone();
    let server = server.clone();
    tasks.spawn_boxed(async move {
        let id = post_start::identity::Identity::new(&server.registry).name;
        let server_hash = sha256(id.as_bytes());
        let encryption = async move {
            if let Some((rules, file)) = encryption {
                let count = move |status: &'static str| crate::metrics::encryption::reloaded(status, &server_hash);
                rules.follow(file.observed_by(count)).await;
            }
        };
        let AccessControl { authorizer, admission } = &server.guard;
        let all = async {
            tokio::join!(encryption, server.authenticator.follow(), authorizer.follow(), admission.follow(&id))
        };
        stopping.run_until_cancelled(all).await
    });
}

impl Handle {
    /// The service for in-process clients. They are authenticated like any other: a client certificate goes into the
    /// request's extensions as [`PeerCertificates`](crate::api::PeerCertificates), and so does a leader's [`Fence`].
    pub fn service(&self) -> Service {
        let server = self.server.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = server.clone();
            async move {
                Ok::<_, BoxError>(match request.extensions().get::<Fence>().cloned() {
                    Some(fence) => {
                        Box::pin(fence.around(&server.registry.storage, answer(server.clone(), request))).await
                    }
                    None => answer(server, request).await,
                })
            }
        });
        BoxCloneSyncService::new(service)
    }

    /// Passes every request whose path starts with `prefix` to `service`, without authentication, authorization or
    /// audit. Only the first call has an effect.
    pub fn serve_prefix(&self, prefix: &'static str, service: Service) {
        self.server.mounted.get_or_init(|| (prefix, service));
    }

    /// Like [`serve_prefix`](Self::serve_prefix), but only for a node with its own client certificate, whose
    /// [`User`](crate::User) is in the request's extensions. The requests have no flow control and no timeout, and are
    /// cancelled when the server begins to shut down.
    pub fn serve_prefix_to_nodes(&self, prefix: &'static str, service: Service) {
        self.server.mounted_for_nodes.get_or_init(|| (prefix, service));
    }

    /// Lets another server share this one's port.
    pub fn virtual_host(&self) -> VirtualHostSlot {
        self.server.virtual_host.clone()
    }

    /// The pages that are served below `/metrics/`, to users who may `get` their paths.
    pub fn metrics_pages(&self) -> &api_client::metrics::Pages {
        &self.server.metrics.pages
    }

    /// Reloads the server's certificates and CAs from `config`. If one is invalid, none is replaced.
    pub async fn renew(&self, config: &Config) -> Result<(), Error> {
        let serving = tls::serving(config)?;
        let kubelet_tls = KubeletTls::new(config).map_err(tls::tls_error)?;
        dial::tls(config.proxy_client.as_ref(), None).map_err(tls::tls_error)?;
        self.server.authenticator.renew(config).map_err(Error::Authentication)?;
        *self.server.serving.write() = serving;
        *self.server.kubelet_tls.write() = kubelet_tls;
        self.server.registry.proxy_client.write().clone_from(&config.proxy_client);
        self.server.registry.renewed.send_replace(());
        Ok(crate::bootstrap::trust::ensure(config, &LoopbackClient(self.server.registry.clone())).await?)
    }

    /// Reloads the service account keys from `config`. If one is invalid, none is replaced.
    pub fn renew_token_keys(&self, config: &Config) -> Result<(), Error> {
        self.server.authenticator.renew_token_keys(config).map_err(Error::Authentication)
    }

    /// Encrypts and decrypts with this `EncryptionConfiguration` from now on.
    pub async fn renew_encryption(&self, path: &std::path::Path) -> Result<(), Error> {
        self.server.registry.storage.encryption().reload(path).await.map_err(Error::Encryption)
    }

    /// The listen address, if there is a listener.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The API servers on this store, including this one.
    pub fn servers(&self) -> Servers {
        Servers::new(self.server.registry.clone())
    }

    /// The first step of [`stop`](Self::stop): fails readiness and leaves the `kubernetes` Service, but goes on serving.
    pub async fn drain(&self) {
        let registry = &self.server.registry;
        registry.shutting_down.cancel();
        // The sender lives as long as the registry.
        let _ = registry.presence.is_advertised.subscribe().wait_for(|is_advertised| !is_advertised).await;
    }

    /// Shuts down gracefully: fails readiness, ends watches, waits for requests in flight, and flushes audit events.
    pub async fn stop(self) {
        // There is no event for load balancers noticing the failed readiness, so wait a fixed time.
        tokio::join!(self.drain(), tokio::time::sleep(self.server.registry.config.limits.shutdown_delay));
        self.server.registry.stopping.cancel();
        self.tasks.close();
        if tokio::time::timeout(DRAIN_TIMEOUT, self.tasks.wait()).await.is_err() {
            warn!("timed out waiting for requests in flight");
        }
        let (writers, end) = self.audit_writers;
        end.cancel();
        writers.close();
        if tokio::time::timeout(DRAIN_TIMEOUT, writers.wait()).await.is_err() {
            warn!("timed out flushing audit events");
        }
    }
}
