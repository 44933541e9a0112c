//! One informer for each kind, shared by clients.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use api_types::{ApiObject, BuiltIn};
use parking_lot::Mutex;

use super::{Informer, Running, store};
use crate::{Client, Resource, Selection};

/// How long a refresh waits. A kind that cannot be listed, such as Secrets whose KMS is down, must not stop a leader.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(30);

/// A resource, and the kind that it is decoded as. That is `None` for metadata only.
type Id = (Resource, Option<std::any::TypeId>);

#[derive(Clone, Default)]
pub(crate) struct Registry {
    /// The client that lists and watches. Without one, it is the client that asks first.
    reader: Option<Arc<Client>>,
    running: Arc<Mutex<HashMap<Id, Weak<Running>>>>,
}

impl Client {
    /// The informer for all objects of a kind. Clones of a client share it; the first use starts it.
    pub fn informer<K: BuiltIn>(&self) -> Informer<K> {
        self.informer_of(&Resource::of::<K>())
    }

    /// Like [`Client::informer`], for another resource that serves objects of this kind.
    pub fn informer_of<K: BuiltIn>(&self, resource: &Resource) -> Informer<K> {
        Informer::over(self.shared((resource.clone(), Some(std::any::TypeId::of::<K>())), |reader| {
            Running::start(reader.whole_objects(), resource.clone(), Selection::all(), store::decode::<K>())
        }))
    }

    /// The informer for a kind, if some part of the process has started it.
    pub fn running_informer<K: BuiltIn>(&self) -> Option<Informer<K>> {
        let id = (Resource::of::<K>(), Some(std::any::TypeId::of::<K>()));
        self.informers.running.lock().get(&id)?.upgrade().map(Informer::over)
    }

    /// An informer for the metadata of any resource. If a typed informer of the resource is running, it is that one.
    pub fn metadata_informer(&self, resource: &Resource) -> Informer<dyn ApiObject> {
        let running = self.informers.running.lock();
        let typed = running.iter().filter(|((own, kind), _)| own == resource && kind.is_some());
        let typed = typed.filter_map(|(_, running)| running.upgrade()).next();
        drop(running);
        Informer::over(typed.unwrap_or_else(|| {
            self.shared((resource.clone(), None), |reader| {
                Informer::start_metadata(reader, resource.clone(), Selection::all()).running
            })
        }))
    }

    /// Makes this client use the informers of `reader`, whose identity must be allowed to list and watch all that their
    /// users need. Requests keep this client's identity.
    pub fn with_informers_of(mut self, reader: &Client) -> Self {
        self.informers = reader.informers.clone();
        self.informers.reader.get_or_insert_with(|| Arc::new(reader.clone()));
        self
    }

    /// Makes the running typed informers show at least this revision: those behind it list again. A new leader calls it,
    /// since informers that other components started may lack the last writes of its predecessor.
    ///
    /// Metadata informers are left out: their lists may need a webhook or an aggregated API server whose pod is waiting
    /// for this very leader.
    pub async fn refresh_informers(&self, resource_version: &str) {
        let least = Some(resource_version.parse().unwrap_or(u64::MAX));
        let typed = |((_, kind), informer): (&Id, &Weak<Running>)| kind.and_then(|_| informer.upgrade());
        let running: Vec<_> = self.informers.running.lock().iter().filter_map(typed).collect();
        let mut lists = Vec::new();
        for informer in running.into_iter().filter(|informer| informer.reflector.revision() < least) {
            let list = informer.reflector.relist();
            // Users wait for an informer's first list themselves, and it may never succeed.
            lists.extend(informer.reflector.revision().map(|_| list));
        }
        if tokio::time::timeout(REFRESH_TIMEOUT, futures::future::join_all(lists)).await.is_err() {
            tracing::warn!("some informers could not list again in time; continuing with what they have");
        }
    }

    fn shared(&self, id: Id, start: impl FnOnce(Client) -> Arc<Running>) -> Arc<Running> {
        let mut running = self.informers.running.lock();
        if let Some(found) = running.get(&id).and_then(Weak::upgrade) {
            return found;
        }
        running.retain(|_, informer| informer.strong_count() > 0);
        let started = start(self.informers.reader.as_deref().unwrap_or(self).clone());
        running.insert(id, Arc::downgrade(&started));
        started
    }
}
