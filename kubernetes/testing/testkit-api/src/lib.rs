//! The real API server on a store in memory, for the tests of one component. It opens no socket.
//!
//! ```text
//! component ─> faults ─> API server ─> store <─ objects <─ test
//! ```
//!
//! The component's requests are validated and admitted as an administrator's. The test plays all other components, and
//! writes to the store directly, so its objects need only the fields that matter to it.

mod faults;
mod objects;
pub mod store;

use std::{
    sync::{Arc, mpsc},
    thread,
};

use apiserver::{Config, Service, ServiceAccounts};
use parking_lot::Mutex;
use tokio::{runtime, sync::watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::store::{Store, server::Backend};

const TOKEN: &str = "admin";

#[derive(Clone)]
pub struct Api {
    store: Shared,
    service: Service,
    /// The server's tasks must not end with the runtime of the client whose request has started them.
    runtime: runtime::Handle,
    link: watch::Sender<faults::Link>,
    _thread: Option<Arc<DropGuard>>,
}

impl Api {
    /// Starts a server on a thread of its own, which ends with the last clone and client.
    pub fn start() -> Self {
        let stop = CancellationToken::new();
        let (sender, started) = mpsc::channel();
        let guard = Arc::new(stop.clone().drop_guard());
        thread::spawn(move || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().expect("the runtime starts");
            runtime.block_on(async {
                let _ = sender.send(Self::on_this_runtime().await);
                stop.cancelled().await;
            });
        });
        Self { _thread: Some(guard), ..started.recv().expect("the API server starts") }
    }

    /// Starts a server that ends with the caller's runtime, and follows its clock if that is paused.
    pub async fn on_this_runtime() -> Self {
        let config = Config {
            token_file: Some(format!("{TOKEN},admin,,system:masters")),
            service_accounts: Some(ServiceAccounts {
                issuers: vec!["https://cluster.example".into()],
                signing_key: rcgen::KeyPair::generate().expect("a key can be generated").serialize_pem().into(),
                ..ServiceAccounts::default()
            }),
            // Without a range there is no `kubernetes` Service, so the tests have all addresses to themselves.
            service_ranges: Vec::new(),
            versions: vec![("scheduling.k8s.io/v1alpha2".into(), true)],
            features: vec![("GenericWorkload".into(), true)],
            ..Config::default()
        };
        let store = Shared::default();
        let channel = store::server::channel(store.clone(), CancellationToken::new());
        let connect = Box::new(|options| client::Client::over("store", channel, options));
        let store_access = apiserver::StoreAccess { connect, space: None };
        let service = apiserver::start(config, Some(store_access)).await.expect("the API server starts").service();
        Self { store, service, runtime: runtime::Handle::current(), link: watch::Sender::default(), _thread: None }
    }
}

#[derive(Clone, Default)]
struct Shared {
    store: Arc<Mutex<Store>>,
    revision: watch::Sender<i64>,
}

impl Backend for Shared {
    fn store(&self) -> &Mutex<Store> {
        &self.store
    }

    fn revisions(&self) -> watch::Receiver<i64> {
        self.revision.subscribe()
    }

    fn write<T>(&self, write: impl FnOnce(&mut Store) -> T) -> T {
        let mut store = self.store.lock();
        let result = write(&mut store);
        self.revision.send_replace(store.revision);
        result
    }
}
