//! The store in memory, with the simulation's delays, faults and invariants.

use std::time::Duration;

use parking_lot::Mutex;
use testkit_api::store::{Store, server::Backend};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{host, world::World};

impl Backend for &'static World {
    fn store(&self) -> &Mutex<Store> {
        &self.store
    }

    fn revisions(&self) -> watch::Receiver<i64> {
        self.revision.subscribe()
    }

    fn write<T>(&self, write: impl FnOnce(&mut Store) -> T) -> T {
        self.commit(write)
    }

    fn connected(&self, disconnect: CancellationToken) {
        self.disturbances.lock().store_connections.push(disconnect);
    }

    /// The delay lets the steps of concurrent API requests interleave.
    fn request_delay(&self) -> Option<Duration> {
        rand::random_bool(0.3).then_some(Duration::from_millis(1))
    }

    fn watch_delay(&self) -> Option<Duration> {
        self.disturbances.lock().store_watches_stalled_until.checked_sub(host::elapsed())
    }
}
