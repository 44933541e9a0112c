//! Informers: caches of typed objects that follow the API server, shared by all parts of a process.
//!
//! [`Informer`] is a thin typed view. The cache behind it holds trait objects, so its code is compiled once for all kinds.

mod index;
mod registry;
mod store;
mod subscription;

use std::{any::Any, marker::PhantomData, sync::Arc};

use api_types::{ApiObject, BuiltIn, Str, meta::PartialObjectMetadata};
use parking_lot::{Mutex, MutexGuard};

use crate::{Client, Key, Resource, Selection, client::reflector::ReflectorHandle};
pub(crate) use registry::Registry;
use store::{Decode, State, TypedStore};
pub use subscription::{Delta, Subscription};

/// What an informer hands out: a typed kind, or `dyn ApiObject` for users that only read metadata.
pub trait Cached: ApiObject {
    #[doc(hidden)]
    fn downcast(object: Arc<dyn ApiObject>) -> Arc<Self>;
}

impl<K: ApiObject> Cached for K {
    fn downcast(object: Arc<dyn ApiObject>) -> Arc<Self> {
        let object: Arc<dyn Any + Send + Sync> = object;
        object.downcast().expect("an informer holds objects of its own type")
    }
}

impl Cached for dyn ApiObject {
    fn downcast(object: Arc<dyn ApiObject>) -> Arc<Self> {
        object
    }
}

/// A handle to a cache, which runs until the last handle and subscription are dropped. Get one from
/// [`Client::informer`]. The objects lack `metadata.managedFields`: an update without them keeps the stored ones.
///
/// An object that cannot be decoded keeps its last readable state. If the cache has none, it holds the fields that can be
/// read, and [`ApiObject::is_unreadable`] is true.
pub struct Informer<K: ?Sized> {
    running: Arc<Running>,
    kind: PhantomData<fn() -> Arc<K>>,
}

struct Running {
    state: Arc<Mutex<State>>,
    reflector: ReflectorHandle,
}

impl Running {
    fn start(client: Client, resource: Resource, selection: Selection, decode: Decode) -> Arc<Self> {
        let state = Arc::<Mutex<State>>::default();
        let store = TypedStore { state: state.clone(), decode };
        Arc::new(Self { state, reflector: ReflectorHandle::start(client, resource, selection, store) })
    }
}

impl<K: ?Sized> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self::over(self.running.clone())
    }
}

impl<K: ?Sized> Informer<K> {
    fn over(running: Arc<Running>) -> Self {
        Self { running, kind: PhantomData }
    }

    /// Whether both are handles to one cache.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.running, &other.running)
    }
}

impl<K: BuiltIn> Informer<K> {
    /// Starts an informer that is not shared, for a selection such as the pods of one node.
    pub fn start(client: Client, selection: Selection) -> Self {
        Self::over(Running::start(client.whole_objects(), Resource::of::<K>(), selection, store::decode::<K>()))
    }
}

impl Informer<dyn ApiObject> {
    /// Starts an informer that is not shared, for the metadata of any resource.
    pub fn start_metadata(client: Client, resource: Resource, selection: Selection) -> Self {
        Self::over(Running::start(
            client.metadata_only(),
            resource,
            selection,
            store::decode::<PartialObjectMetadata>(),
        ))
    }
}

impl<K: Cached + ?Sized> Informer<K> {
    /// Waits for the first whole list.
    pub async fn synced(&self) {
        self.running.reflector.wait(0).await;
    }

    /// Like [`Informer::synced`], for a kind that a cluster may lack. It also returns when the API server does not serve
    /// the kind or forbids its list. The informer keeps trying then, and is empty until [`Informer::has_synced`].
    pub async fn synced_or_refused(&self) {
        self.running.reflector.listed_or_refused().await;
    }

    pub fn has_synced(&self) -> bool {
        self.running.reflector.revision().is_some()
    }

    /// Waits until the cache shows what was written at this revision, or until it has loaded a list that began after
    /// this call: a restored store may not reach the revision for a long time.
    pub async fn reached(&self, resource_version: &str) {
        self.running.reflector.wait(resource_version.parse().unwrap_or(0)).await;
    }

    /// The revision that the cache shows, 0 before the first list. It goes down when the store was restored.
    pub fn revision(&self) -> u64 {
        self.running.reflector.revision().unwrap_or(0)
    }

    /// Whether the cache gets no changes at the moment, because its list or watch has failed.
    pub fn is_interrupted(&self) -> bool {
        self.running.reflector.is_interrupted()
    }

    /// Whether it is interrupted because the API server does not serve the resource.
    pub(crate) fn is_not_served(&self) -> bool {
        self.running.reflector.is_not_served()
    }

    /// The namespace is empty for a cluster-scoped kind.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        self.running.state.lock().get(namespace, name).cloned().map(K::downcast)
    }

    pub fn by_key(&self, key: &Key) -> Option<Arc<K>> {
        self.get(&key.namespace, &key.name)
    }

    /// The objects of one namespace, or of all if it is empty, ordered by namespace and name.
    pub fn list(&self, namespace: &str) -> Vec<Arc<K>> {
        self.running.state.lock().list(namespace).cloned().map(K::downcast).collect()
    }

    /// The length of [`Informer::list`], in constant time.
    pub fn count(&self, namespace: &str) -> usize {
        self.running.state.lock().count(namespace)
    }

    /// The objects for which `index` returns `value`, ordered by namespace and name. The first call with a function builds
    /// its index, which all users of the cache then share.
    pub fn by_index(&self, index: fn(&K) -> Vec<Str>, value: &str) -> Vec<Arc<K>> {
        let (state, id) = self.with_index(index);
        state.indexed(id, value).cloned().map(K::downcast).collect()
    }

    /// The length of [`Informer::by_index`], in constant time.
    pub fn count_by_index(&self, index: fn(&K) -> Vec<Str>, value: &str) -> usize {
        let (state, id) = self.with_index(index);
        state.count_indexed(id, value)
    }

    /// The locked cache, and the id that this index has in it.
    fn with_index(&self, index: fn(&K) -> Vec<Str>) -> (MutexGuard<'_, State>, usize) {
        let mut state = self.running.state.lock();
        // A function with two addresses only costs a second index.
        let id = index as usize;
        state.ensure_index(id, || Box::new(move |object| index(&K::downcast(object.clone()))));
        (state, id)
    }

    /// All changes from now on. The objects that are cached already come first, as additions.
    pub fn subscribe(&self) -> Subscription<K> {
        let (cached, queue) = self.running.state.lock().subscribe();
        Subscription::new(self.clone(), cached, queue)
    }

    /// The same cache for code that only reads metadata.
    pub fn erase(&self) -> Informer<dyn ApiObject> {
        Informer::over(self.running.clone())
    }
}
