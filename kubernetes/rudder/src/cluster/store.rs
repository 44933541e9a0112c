use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::options::Options;

/// What the store gets to end in.
const STOP_MAX: Duration = Duration::from_secs(30);

/// The store in this process, or nothing where there is one elsewhere.
pub struct Store {
    stop: CancellationToken,
    task: Option<tokio::task::JoinHandle<anyhow::Result<()>>>,
}

impl Store {
    #[cfg(feature = "embedded-store")]
    pub async fn start(options: &Options, asked: &CancellationToken) -> anyhow::Result<Self> {
        let stop = CancellationToken::new();
        if !options.etcd_servers.is_empty() {
            return Ok(Self { stop, task: None });
        }
        let (ready, is_ready) = tokio::sync::oneshot::channel();
        let (folder, token) = (options.node.data.data_dir.clone(), stop.clone());
        // A member's life stays on one thread; what it starts does not.
        let task = tokio::task::spawn_blocking(move || {
            tokio::runtime::Handle::current().block_on(crate::store::run(&folder, ready, token))
        });
        let mut store = Self { stop, task: Some(task) };
        tokio::select! {
            answer = is_ready => if answer.is_err() { return Err(store.failed().await) },
            () = asked.cancelled() => {}
        }
        Ok(store)
    }

    #[cfg(not(feature = "embedded-store"))]
    pub async fn start(options: &Options, _: &CancellationToken) -> anyhow::Result<Self> {
        if options.etcd_servers.is_empty() {
            anyhow::bail!("this program was built without a store: give one with --etcd-servers");
        }
        Ok(Self { stop: CancellationToken::new(), task: None })
    }

    /// Why it has ended, which it does not by itself.
    pub async fn failed(&mut self) -> anyhow::Error {
        let Some(task) = &mut self.task else { return std::future::pending().await };
        let ended = task.await;
        self.task = None;
        match ended {
            Ok(Ok(())) => anyhow::anyhow!("the store has stopped"),
            Ok(Err(error)) => error.context("store"),
            Err(panic) => anyhow::anyhow!("store: {panic}"),
        }
    }

    pub async fn stop(mut self) {
        self.stop.cancel();
        if let Some(task) = self.task.take() {
            match timeout(STOP_MAX, task).await {
                Ok(Ok(Ok(()))) => {}
                Ok(Ok(Err(error))) => tracing::error!("store: {error:#}"),
                Ok(Err(panic)) => tracing::error!("store: {panic}"),
                Err(_) => tracing::error!("the store does not stop"),
            }
        }
    }
}

/// The store's endpoints, and the TLS settings for them.
pub fn endpoints(options: &Options) -> (Vec<String>, Option<client::Tls>) {
    #[cfg(feature = "embedded-store")]
    if options.etcd_servers.is_empty() {
        return (vec![crate::store::endpoint(&options.node.data.data_dir)], None);
    }
    let tls = options.etcd_cafile.clone().map(client::Tls::with_ca);
    let tls = match options.etcd_certfile.clone().zip(options.etcd_keyfile.clone()) {
        Some((certificate, key)) => Some(tls.unwrap_or_default().identity(certificate, key)),
        None => tls,
    };
    (options.etcd_servers.clone(), tls)
}
