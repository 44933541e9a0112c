//! From a configuration to a running server, and to its end.

use futures::future::BoxFuture;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use client::{Client, Options};
use http::{Request, Response};
use parking_lot::RwLock;
use rustls::{
    ClientConfig, ServerConfig,
    pki_types::{CertificateDer, pem::PemObject},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tower::util::BoxCloneSyncService;
use tracing::{info, warn};

use crate::{
    Admission, Authenticator, Authorizer, Config, aggregation,
    audit::Auditor,
    connect, custom,
    flow::{self, Flow},
    http::openapi::Documents,
    http::{
        answer,
        body::{Body, BoxError},
    },
    inside::Inside,
    listener,
    metrics::Metrics,
    registry::Registry,
    storage::{Storage, encryption::Encryption},
    tls, upkeep,
    write::Guard,
};

/// What a part of the same process sends its requests to.
pub type Service = BoxCloneSyncService<Request<Body>, Response<Body>, BoxError>;

/// Why a server does not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the store: {0}")]
    Store(#[from] client::Error),
    #[error("{0:?} is no built-in resource that can have a store of its own")]
    Override(String),
    #[error("encryption: {0}")]
    Encryption(String),
    #[error("certificates: {0}")]
    Tls(String),
    #[error("authentication: {0}")]
    Authentication(String),
    #[error("authorization: {0}")]
    Authorization(String),
    #[error("admission: {0}")]
    Admission(String),
    #[error("the audit log: {0}")]
    Audit(String),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error("what every cluster has could not be written: {0}")]
    Bootstrap(#[from] crate::Status),
}

/// All that answers requests.
pub struct Server {
    pub registry: Arc<Registry>,
    pub authenticator: Authenticator,
    pub guard: Guard,
    /// For new connections of clients.
    pub serving: RwLock<Option<Arc<ServerConfig>>>,
    pub kubelet_tls: RwLock<ToKubelets>,
    /// To pods and services, which may show any certificate.
    pub any_tls: Arc<ClientConfig>,
    pub audit: Option<Auditor>,
    pub flow: Arc<Flow>,
    pub metrics: Metrics,
    pub documents: Documents,
    bootstrapped: AtomicBool,
}

impl Server {
    /// Whether everything is there that a cluster begins with.
    pub fn is_bootstrapped(&self) -> bool {
        self.bootstrapped.load(Ordering::Relaxed)
    }
}

/// A running server. Dropping it does not stop it: [`Handle::stop`] does.
pub struct Handle {
    server: Arc<Server>,
    address: Option<SocketAddr>,
    tasks: TaskTracker,
    /// They end after the last request.
    audit_writers: (TaskTracker, CancellationToken),
}

/// How long requests may take to end when the server stops.
const LAST_REQUESTS: Duration = Duration::from_secs(10);
/// How long the store may take for a request. A client is told of a timeout before.
const STORE: Duration = Duration::from_secs(34);

/// Starts a server. It answers when this returns, and everything is there that a cluster begins with.
pub fn start(config: Config) -> BoxFuture<'static, Result<Handle, Error>> {
    Box::pin(async move {
        let options = Options { tls: config.store_tls.clone(), request_timeout: STORE, ..Options::default() };
        let client = Client::with_options(config.store.clone(), options.clone())?;
        let mut storage = Storage::new(client, &config.store_prefix);
        for (resource, urls) in &config.store_overrides {
            let client = Client::with_options(urls.clone(), options.clone())?;
            storage = storage.with_override(resource, client).ok_or_else(|| Error::Override(resource.clone()))?;
        }
        let mut encryption = None;
        if let Some((path, is_followed)) = &config.encryption {
            let (rules, file) = Encryption::load(path).await.map_err(Error::Encryption)?;
            encryption = is_followed.then(|| rules.clone().follow(file));
            storage = storage.with_encryption(rules);
        }
        let registry = Arc::new(Registry::new(config, storage));
        let config = &registry.config;
        let view: Arc<dyn crate::View> = Arc::new(Inside(registry.clone()));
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
                Some(started.map_err(Error::Audit)?)
            }
            None => None,
        };
        let server = Arc::new(Server {
            authenticator: Authenticator::new(config, view.clone()).map_err(Error::Authentication)?,
            guard: Guard {
                admission: Admission::new(config, view.clone(), authorizer.clone()).map_err(Error::Admission)?,
                authorizer,
            },
            serving: RwLock::new(tls::serving(config)?),
            kubelet_tls: RwLock::new(ToKubelets::new(config)?),
            any_tls: connect::tls(None, None).map_err(Error::Tls)?,
            registry: registry.clone(),
            audit,
            flow: Arc::new(Flow::new(config.limits.seats)),
            metrics: Metrics::default(),
            documents: Documents::default(),
            bootstrapped: AtomicBool::new(false),
        });
        server.authenticator.start().await.map_err(Error::Authentication)?;
        let address = match config.listen {
            Some(address) => Some(listener::listen(address, &server, &tasks).await?),
            None => None,
        };
        follow_files(&server, encryption, &tasks);
        crate::bootstrap::run(config, &*view).await?;
        custom::start(&registry, &tasks).await;
        aggregation::start(&registry, &tasks).await;
        flow::start(&registry, &server.flow, &tasks);
        upkeep::start(&registry, address.map(|address| address.port()), &tasks).await?;
        server.bootstrapped.store(true, Ordering::Relaxed);
        if let Some(address) = address {
            info!(%address, "the API server is ready");
        }
        Ok(Handle { server, address, tasks, audit_writers })
    })
}

/// Who this server is to kubelets, and whom it believes.
pub struct ToKubelets {
    checked: Arc<ClientConfig>,
    /// For who wants a log from a kubelet whose certificate has expired.
    unchecked: Arc<ClientConfig>,
    /// The leaves of this server's serving certificates.
    own: Vec<CertificateDer<'static>>,
}

impl ToKubelets {
    fn new(config: &Config) -> Result<ToKubelets, Error> {
        let tls = |ca| connect::tls(config.kubelet_client.as_ref(), ca).map_err(Error::Tls);
        let serving = config.serving.iter().chain(config.serving_by_name.iter().map(|(identity, _)| identity));
        let own = serving.filter_map(|identity| CertificateDer::from_pem_slice(&identity.certificates).ok()).collect();
        Ok(ToKubelets { checked: tls(config.kubelet_ca.as_deref())?, unchecked: tls(None)?, own })
    }

    pub fn is_own(&self, leaf: &CertificateDer<'_>) -> bool {
        self.own.iter().any(|own| own.as_ref() == leaf.as_ref())
    }

    pub fn with(&self, is_unchecked: bool) -> Arc<ClientConfig> {
        if is_unchecked { &self.unchecked } else { &self.checked }.clone()
    }
}

/// What is configured by files may change while the server runs.
fn follow_files(
    server: &Arc<Server>,
    encryption: Option<impl Future<Output = ()> + Send + 'static>,
    tasks: &TaskTracker,
) {
    let stopping = server.registry.stopping.clone();
    let server = server.clone();
    tasks.spawn(async move {
        let encryption = async {
            if let Some(follow) = encryption {
                follow.await;
            }
        };
        let all = async { tokio::join!(encryption, server.authenticator.follow(), server.guard.authorizer.follow()) };
        stopping.run_until_cancelled(all).await
    });
}

impl Handle {
    /// For parts of the same process. Who brings no credentials is anonymous here too: a client certificate goes into the
    /// request's extensions as [`PeerCertificates`](crate::PeerCertificates).
    pub fn service(&self) -> Service {
        let server = self.server.clone();
        let service = tower::service_fn(move |request| {
            let server = server.clone();
            async move { Ok::<_, BoxError>(answer(server, request).await) }
        });
        BoxCloneSyncService::new(service)
    }

    /// Takes the server's certificates and the authorities that it trusts from `config`. If one cannot be used, all stay.
    pub async fn renew(&self, config: &Config) -> Result<(), Error> {
        let (serving, kubelet_tls) = (tls::serving(config)?, ToKubelets::new(config)?);
        connect::tls(config.proxy_client.as_ref(), None).map_err(Error::Tls)?;
        self.server.authenticator.renew(config).map_err(Error::Authentication)?;
        *self.server.serving.write() = serving;
        *self.server.kubelet_tls.write() = kubelet_tls;
        self.server.registry.proxy_client.write().clone_from(&config.proxy_client);
        Ok(crate::bootstrap::trust::ensure(config, &Inside(self.server.registry.clone())).await?)
    }

    /// Where the server listens, if it does.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Is no longer ready; then ends watches, waits for requests that have begun, and closes.
    pub async fn stop(self) {
        self.server.registry.leaving.cancel();
        // A delay: load balancers do not tell when they have seen it.
        tokio::time::sleep(self.server.registry.config.limits.shutdown_delay).await;
        self.server.registry.stopping.cancel();
        self.tasks.close();
        if tokio::time::timeout(LAST_REQUESTS, self.tasks.wait()).await.is_err() {
            warn!("some requests did not end in time");
        }
        let (writers, end) = self.audit_writers;
        end.cancel();
        writers.close();
        if tokio::time::timeout(LAST_REQUESTS, writers.wait()).await.is_err() {
            warn!("the last audit events were not written in time");
        }
    }
}
