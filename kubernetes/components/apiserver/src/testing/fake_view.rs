//! An in-memory [`View`] for tests of authentication, authorization and admission.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::BoxStream};
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::{
    api::Status,
    loopback::{Change, View},
};

type Kind = (String, String);

#[derive(Default)]
struct State {
    objects: BTreeMap<(Kind, String, String), Arc<Object>>,
    watchers: Vec<(Kind, UnboundedSender<Change>)>,
}

/// A fake store. It checks resource versions and does no other validation.
#[derive(Default)]
pub struct FakeView {
    state: Mutex<State>,
    version: AtomicU64,
    /// Gets of this resource fail.
    pub broken: Mutex<Option<&'static str>>,
}

fn kind(group: &str, resource: &str) -> Kind {
    (group.to_owned(), resource.to_owned())
}

impl FakeView {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Stores an object without checks. `resource` is the qualified name, such as `deployments.apps`.
    pub fn put(&self, resource: &str, object: Object) -> Arc<Object> {
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        self.store(group, resource, object)
    }

    /// Bumps an object's resource version without notifying watchers, to simulate a lagging watch.
    pub fn touch_silently(&self, resource: &str, namespace: &str, name: &str) {
        let mut state = self.state.lock();
        let object = state.objects.get_mut(&(kind("", resource), namespace.to_owned(), name.to_owned())).unwrap();
        let version = self.version.fetch_add(1, Ordering::Relaxed) + 1;
        Arc::make_mut(object)["metadata"]["resourceVersion"] = version.to_string().into();
    }

    pub fn remove(&self, resource: &str, namespace: &str, name: &str) {
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let kind = kind(group, resource);
        let mut state = self.state.lock();
        if let Some(object) = state.objects.remove(&(kind.clone(), namespace.to_owned(), name.to_owned())) {
            notify(&mut state, &kind, &Change::Deleted(object));
        }
    }

    fn store(&self, group: &str, resource: &str, mut object: Object) -> Arc<Object> {
        let version = self.version.fetch_add(1, Ordering::Relaxed) + 1;
        object["metadata"]["resourceVersion"] = version.to_string().into();
        if object.uid().is_empty() {
            object["metadata"]["uid"] = format!("uid-{version}").into();
        }
        let object = Arc::new(object);
        let kind = kind(group, resource);
        let mut state = self.state.lock();
        let key = (kind.clone(), object.namespace().to_owned(), object.name().to_owned());
        state.objects.insert(key, object.clone());
        notify(&mut state, &kind, &Change::Applied(object.clone()));
        object
    }
}

fn notify(state: &mut State, kind: &Kind, change: &Change) {
    state.watchers.retain(|(of, watcher)| of != kind || watcher.send(change.clone()).is_ok());
}

impl View for FakeView {
    fn get<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        if *self.broken.lock() == Some(resource) {
            return std::future::ready(Err(Status::internal("the store is away"))).boxed();
        }
        let key = (kind(group, resource), namespace.to_owned(), name.to_owned());
        let found = self.state.lock().objects.get(&key).cloned();
        std::future::ready(found.ok_or_else(|| Status::not_found(group, resource, name))).boxed()
    }

    fn list<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Arc<Object>>, Status>> {
        let kind = kind(group, resource);
        let state = self.state.lock();
        let of_kind = state.objects.iter().filter(|((of, _, _), _)| *of == kind);
        let wanted = of_kind.filter(|((_, within, _), _)| namespace.is_empty() || within == namespace);
        std::future::ready(Ok(wanted.map(|(_, object)| object.clone()).collect())).boxed()
    }

    fn watch(&self, group: &str, resource: &str) -> BoxStream<'static, Change> {
        let kind = kind(group, resource);
        let (sender, receiver) = unbounded_channel();
        let mut state = self.state.lock();
        let objects = state.objects.iter().filter(|((of, _, _), _)| *of == kind);
        let objects = objects.map(|(_, object)| Change::Applied(object.clone()));
        for change in [Change::Reset].into_iter().chain(objects).chain([Change::Synced]) {
            sender.send(change).expect("the receiver is here");
        }
        state.watchers.push((kind, sender));
        futures::stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver))).boxed()
    }

    fn create<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        async move {
            match self.get(group, resource, object.namespace(), object.name()).await {
                Ok(_) => Err(Status::already_exists(group, resource, object.name())),
                Err(_) => Ok(self.store(group, resource, object)),
            }
        }
        .boxed()
    }

    fn update<'a>(
        &'a self,
        group: &'a str,
        resource: &'a str,
        _subresource: &'a str,
        object: Object,
    ) -> BoxFuture<'a, Result<Arc<Object>, Status>> {
        async move {
            // A write to the store does not complete within one poll either.
            tokio::task::yield_now().await;
            let key = (kind(group, resource), object.namespace().to_owned(), object.name().to_owned());
            let existing = self.state.lock().objects.get(&key).cloned();
            let existing = existing.ok_or_else(|| Status::not_found(group, resource, object.name()))?;
            if existing.resource_version() != object.resource_version() {
                return Err(Status::conflict(group, resource, object.name(), "the object has been modified"));
            }
            Ok(self.store(group, resource, object))
        }
        .boxed()
    }
}
