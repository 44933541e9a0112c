//! Informers that run only while a pod needs them. Most nodes never do, and an older API server lacks their resources.

use std::sync::{Arc, Weak};

use api_client::{Client, Informer, Selection};
use api_types::BuiltIn;
use parking_lot::Mutex;

pub struct OnDemand<K> {
    client: Client,
    selection: Selection,
    running: Mutex<Weak<Informer<K>>>,
}

impl<K: BuiltIn> OnDemand<K> {
    pub fn new(client: Client, selection: Selection) -> Self {
        Self { client, selection, running: Mutex::default() }
    }

    /// The informer runs until its last holder drops it.
    pub fn hold(&self) -> Arc<Informer<K>> {
        let mut running = self.running.lock();
        running.upgrade().unwrap_or_else(|| {
            let informer = Arc::new(Informer::start(self.client.clone(), self.selection.clone()));
            *running = Arc::downgrade(&informer);
            informer
        })
    }
}
