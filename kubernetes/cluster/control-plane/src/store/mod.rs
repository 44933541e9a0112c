//! Starts, monitors and stops the embedded store, or points to an external one.

#[cfg(feature = "embedded-store")]
pub(crate) mod embedded;
pub mod reserve;

use std::{sync::Arc, time::Duration};

use apiserver::StoreSpace;
use client::{Client, LocalKv, LocalWatch};
use cluster_config::{data_dir::DataDir, options::StoreOptions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::{
    halt::{Halt, Removed},
    membership::state::ExternalStore,
};

/// How long the store may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Part of each error in which the store asks for its member to be replaced. Its errors have no type that tells.
const REPLACE_MEMBER: &str = "let a new one";
const REPLACE_MEMBER_CURE: &str = "On another server run `rudder member remove NAME`, or `rudder member recover` if \
    the others are no majority. Then run here the command that `rudder token --control-plane` prints there. An only \
    server comes back with `rudder restore`";

/// The calls of a store in this process.
pub trait LocalStore: LocalKv + LocalWatch + StoreSpace {}

impl<T: LocalKv + LocalWatch + StoreSpace> LocalStore for T {}

/// The embedded store. With `--etcd-servers` it has no task and does nothing.
pub struct Store {
    stop: CancellationToken,
    task: Option<tokio::task::JoinHandle<anyhow::Result<()>>>,
    /// Set once the embedded store serves requests.
    direct: Option<Arc<dyn LocalStore>>,
}

impl Store {
    /// Stands for the store of `--etcd-servers`.
    pub fn external() -> Self {
        Self { stop: CancellationToken::new(), task: None, direct: None }
    }

    /// Starts the data directory's member. With an `admission` it starts empty, as that learner. `arguments` come last,
    /// so they override the base.
    #[cfg(feature = "embedded-store")]
    pub async fn start(
        data_dir: &DataDir,
        admission: Option<crate::membership::protocol::Admission>,
        arguments: Vec<String>,
        cancelled: &CancellationToken,
    ) -> Result<Self, Halt> {
        if let Some(admission) = admission {
            embedded::adopt(data_dir, &admission)?;
        }
        Self::embedded([embedded::base_arguments(data_dir), arguments].concat(), cancelled).await
    }

    #[cfg(feature = "embedded-store")]
    pub async fn embedded(arguments: Vec<String>, cancelled: &CancellationToken) -> Result<Self, Halt> {
        let (ready, is_ready) = tokio::sync::oneshot::channel();
        let stop = CancellationToken::new();
        let token = stop.clone();
        // The member's main future stays on one thread. The tasks that it spawns run on the whole runtime.
        let task = tokio::task::spawn_blocking(move || {
            tokio::runtime::Handle::current().block_on(embedded::run(arguments, ready, token))
        });
        let mut store = Self { stop, task: Some(task), direct: None };
        tokio::select! {
            ready = is_ready => match ready {
                Ok(direct) => store.direct = Some(direct),
                Err(_) => return Err(store.failed().await),
            },
            () = cancelled.cancelled() => {}
        }
        Ok(store)
    }

    /// Starts the API server. Its reads, writes and watches call the embedded store directly.
    pub fn start_api_server(
        &self,
        config: apiserver::Config,
    ) -> impl Future<Output = Result<apiserver::Handle, apiserver::Error>> + use<> {
        let endpoints = config.store.clone();
        let direct = self.direct.clone();
        let space = direct.clone().map(|store| store as Arc<dyn StoreSpace>);
        let connect = move |options: client::Options| {
            let client = Client::with_options(endpoints, options)?;
            Ok(match direct {
                Some(store) => client.with_local_kv(store.clone()).with_local_watch(store),
                None => client,
            })
        };
        apiserver::start(config, Some(apiserver::StoreAccess { connect: Box::new(connect), space }))
    }

    /// Waits until the store exits, and returns the cause: a failure, or its member's removal.
    pub async fn failed(&mut self) -> Halt {
        let Some(task) = &mut self.task else { return std::future::pending().await };
        let result = task.await;
        self.task = None;
        match result {
            Ok(Ok(())) => Removed::from_cluster().into(),
            Ok(Err(error)) if format!("{error:#}").contains(REPLACE_MEMBER) => {
                Halt::Failed(anyhow::anyhow!("store: {error:#}\n{REPLACE_MEMBER_CURE}"))
            }
            Ok(Err(error)) => error.context("store").into(),
            Err(panic) => anyhow::anyhow!("store: {panic}").into(),
        }
    }

    pub async fn stop(mut self) {
        if let Some(task) = self.task.take() {
            self.stop.cancel();
            match timeout(STOP_TIMEOUT, task).await {
                Ok(Ok(Ok(()))) => {}
                Ok(Ok(Err(error))) => tracing::error!("store: {error:#}"),
                Ok(Err(panic)) => tracing::error!("store: {panic}"),
                Err(_) => tracing::error!("the store did not stop in time"),
            }
        }
    }
}

/// The store's endpoints, and the TLS settings for them.
pub fn endpoints(options: &StoreOptions, data_dir: &DataDir) -> (Vec<String>, Option<client::Tls>) {
    let embedded = || (vec![data_dir.store_endpoint()], None);
    ExternalStore::of(options).as_ref().map_or_else(embedded, ExternalStore::endpoints)
}
