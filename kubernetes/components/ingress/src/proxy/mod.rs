//! The proxy. A connection is given to one of the `workers`, and passes through `connection` and `tls`. Its bytes then go
//! through `stream`, or its requests through `forward`, to a `backend`. All that a connection holds is charged to its
//! account in the `budget`.

mod access_log;
mod backend;
mod batch;
mod body;
mod budget;
mod connection;
pub mod filters;
mod forward;
mod headers;
pub mod metrics;
mod proxy_protocol;
mod query;
mod record;
pub mod refusals;
mod socket;
mod stream;
mod table;
#[cfg(test)]
mod tests;
mod tls;
mod workers;

use std::{
    collections::HashMap,
    io,
    path::PathBuf,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::RwLock;
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};

use self::{
    access_log::AccessLog, backend::Backends, body::Spool, budget::Budget, refusals::Refusals, table::Table, tls::Keys,
};
pub use self::{backend::is_allowed, workers::Workers};
use crate::config::{Changes, Update};

/// The pause after `accept` has failed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub struct Proxy {
    table: RwLock<Arc<Table>>,
    backends: Backends,
    keys: Keys,
    budget: Arc<Budget>,
    spool: Arc<Spool>,
    log: AccessLog,
    pub refusals: Arc<Refusals>,
    is_draining: AtomicBool,
    workers: Workers,
}

impl Proxy {
    pub fn new(access_log: PathBuf, workers: Workers) -> io::Result<Arc<Self>> {
        Self::with_spool(access_log, workers, Spool::default())
    }

    fn with_spool(access_log: PathBuf, workers: Workers, spool: Spool) -> io::Result<Arc<Self>> {
        let refusals = Arc::<Refusals>::default();
        let proxy = Arc::new(Self {
            table: RwLock::default(),
            backends: Backends::default(),
            keys: Keys::new(refusals.clone())?,
            budget: Budget::new(),
            spool: Arc::new(spool),
            log: AccessLog::new(access_log),
            refusals,
            is_draining: AtomicBool::new(false),
            workers,
        });
        host::task::spawn(maintain(Arc::downgrade(&proxy)));
        Ok(proxy)
    }

    /// Applies to the next request, also on open connections. Calls must not overlap.
    pub fn update(&self, mut update: Update) {
        if let Some(settings) = &update.settings {
            self.budget.set_limit(settings.memory_limit);
            self.log.is_default.store(settings.has_access_log, Relaxed);
        }
        // Backends and keys come before the routes that name them and go after those, so no request misses one.
        let old_keys = self.keys.add(&update);
        let old_backends = self.backends.add(&update, &self.keys);
        let table = Arc::new(self.table().updated(&mut update));
        let _old_table = std::mem::replace(&mut *self.table.write(), table);
        self.backends.remove(&old_backends);
        self.keys.remove(&old_keys);
        if update.is_complete || !update.certificates.is_empty() || !update.authorities.is_empty() {
            self.backends.reload_keys(&self.keys);
        }
    }

    fn table(&self) -> Arc<Table> {
        self.table.read().clone()
    }

    /// Accepts connections for the frontend on `port` until it is dropped. Those that it has accepted go on.
    pub async fn accept(self: Arc<Self>, listener: Arc<TcpListener>, port: u16) {
        loop {
            match listener.accept().await {
                Ok((stream, client)) => {
                    let Some(frontend) = self.table().frontend(port, &stream, client.ip()) else { continue };
                    // The socket leaves this runtime, so that only its worker polls it.
                    let Ok(stream) = stream.into_std() else { continue };
                    let account = self.budget.open();
                    let proxy = self.clone();
                    let worker = self.workers.least_busy();
                    worker.spawn(async move {
                        connection::serve(proxy, TcpStream::from_std(stream)?, client, port, frontend, account).await
                    });
                    if self.budget.is_tight() {
                        worker.catch_up().await;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if error.raw_os_error() == Some(libc::EMFILE) {
                        self.budget.shed();
                    }
                    // Nothing announces that the kernel has descriptors or memory again.
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Asks clients to connect again, and waits until no connection is left.
    pub async fn drain(&self) {
        self.is_draining.store(true, Relaxed);
        self.budget.emptied().await;
    }

    pub fn metrics(&self) -> metrics::Snapshot {
        metrics::Snapshot::new(self.budget.usage(), self.log.lost_lines(), self.workers.tasks() as u64)
    }
}

async fn maintain(proxy: Weak<Proxy>) {
    loop {
        // One timer saves each connection its own. Idleness, waiting data and a cgroup's new limit cause no event.
        sleep(backend::IDLE_TIMEOUT).await;
        let Some(proxy) = proxy.upgrade() else { return };
        proxy.backends.close_idle_connections();
        proxy.budget.tick();
    }
}

/// Returns the keys that an update removes from a map.
fn removed<K: Clone + Eq + std::hash::Hash, A, B>(
    map: &HashMap<K, A>,
    changes: &Changes<K, B>,
    is_complete: bool,
) -> Vec<K> {
    if !is_complete {
        return changes.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key.clone()).collect();
    }
    let kept: std::collections::HashSet<&K> =
        changes.iter().filter(|(_, value)| value.is_some()).map(|(key, _)| key).collect();
    map.keys().filter(|key| !kept.contains(key)).cloned().collect()
}
