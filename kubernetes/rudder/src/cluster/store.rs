//! Starts, monitors and stops the embedded store, or points to an external one.

use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::options::ClusterOptions;

/// How long the store may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The embedded store. With `--etcd-servers` it has no task and does nothing.
pub struct Store {
    stop: CancellationToken,
    task: Option<tokio::task::JoinHandle<anyhow::Result<()>>>,
}

impl Store {
    #[cfg(feature = "embedded-store")]
    pub async fn start(options: &ClusterOptions, cancelled: &CancellationToken) -> anyhow::Result<Self> {
        let stop = CancellationToken::new();
        if !options.etcd_servers.is_empty() {
            return Ok(Self { stop, task: None });
        }
        let (ready, is_ready) = tokio::sync::oneshot::channel();
        let (directory, token) = (options.node.data.data_dir.clone(), stop.clone());
        // The member's main future stays on one thread. The tasks that it spawns run on the whole runtime.
        let task = tokio::task::spawn_blocking(move || {
            tokio::runtime::Handle::current().block_on(super::embedded_store::run(&directory, ready, token))
        });
        let mut store = Self { stop, task: Some(task) };
        tokio::select! {
            ready = is_ready => if ready.is_err() { return Err(store.failed().await) },
            () = cancelled.cancelled() => {}
        }
        Ok(store)
    }

    #[cfg(not(feature = "embedded-store"))]
    pub async fn start(options: &ClusterOptions, _: &CancellationToken) -> anyhow::Result<Self> {
        if options.etcd_servers.is_empty() {
            anyhow::bail!("this program was built without a store: give one with --etcd-servers");
        }
        Ok(Self { stop: CancellationToken::new(), task: None })
    }

    /// Waits until the store exits, which is always a failure, and returns the cause.
    pub async fn failed(&mut self) -> anyhow::Error {
        let Some(task) = &mut self.task else { return std::future::pending().await };
        let result = task.await;
        self.task = None;
        match result {
            Ok(Ok(())) => anyhow::anyhow!("the store has stopped"),
            Ok(Err(error)) => error.context("store"),
            Err(panic) => anyhow::anyhow!("store: {panic}"),
        }
    }

    pub async fn stop(mut self) {
        self.stop.cancel();
        if let Some(task) = self.task.take() {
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
pub fn endpoints(options: &ClusterOptions) -> (Vec<String>, Option<client::Tls>) {
    #[cfg(feature = "embedded-store")]
    if options.etcd_servers.is_empty() {
        return (vec![super::embedded_store::endpoint(&options.node.data.data_dir)], None);
    }
    let tls = options.etcd_cafile.clone().map(client::Tls::with_ca);
    let tls = match options.etcd_certfile.clone().zip(options.etcd_keyfile.clone()) {
        Some((certificate, key)) => Some(tls.unwrap_or_default().identity(certificate, key)),
        None => tls,
    };
    (options.etcd_servers.clone(), tls)
}
