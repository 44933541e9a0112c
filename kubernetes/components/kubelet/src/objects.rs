//! A cache of the Secrets and ConfigMaps that this node's pods refer to, so that containers can start without the API
//! server. A node may read only those objects, and only by name, so each has a watch of its own.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use api_client::{Cached, Client, Error, Informer, Key, Selection};
use api_types::{
    ApiObject, BuiltIn, Str,
    core::{ConfigMap, Secret},
    meta::ObjectMeta,
};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The watches share one HTTP/2 connection with all other requests, and a server may allow as few as 100 streams on it.
/// Further objects are fetched each time, and their last state is used while the server is unavailable.
const MAX_WATCHES: usize = 64;
/// How long a new watch may take to load its object. After that a GET request fetches the object or the error.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the server may take to respond when there is a last state to fall back on.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(5);

/// The bytes of the cached objects that have no watch. Further objects are fetched each time, and not kept.
const NAMESPACE_MAX: usize = 64 << 20;
const NODE_MAX: usize = 128 << 20;
/// An object counts as at least this, which bounds their number.
const OBJECT_MIN: usize = 16 << 10;
/// What a key takes in memory besides its name and value.
const KEY_OVERHEAD: usize = 64;

/// A Secret or ConfigMap.
pub trait Data: BuiltIn + PartialEq {
    /// About the memory that its data takes.
    fn bytes(&self) -> usize;
}

impl Data for Secret {
    fn bytes(&self) -> usize {
        self.data.iter().map(|(key, value)| key.len() + value.len() + KEY_OVERHEAD).sum()
    }
}

impl Data for ConfigMap {
    fn bytes(&self) -> usize {
        let text = self.data.iter().map(|(key, value)| key.len() + value.len() + KEY_OVERHEAD);
        text.chain(self.binary_data.iter().map(|(key, value)| key.len() + value.len() + KEY_OVERHEAD)).sum()
    }
}

pub struct Found<K> {
    /// `None` if it does not exist.
    pub object: Option<Arc<K>>,
    /// False for a copy of the caller's own, which no limit of the cache covers.
    pub is_shared: bool,
}

/// A fetched object. It counts for as long as anyone refers to it, also after a newer version has replaced it.
struct Counted {
    namespace: Str,
    object: Weak<dyn ApiObject>,
    bytes: usize,
}

pub struct ObjectCache {
    client: Client,
    /// The entries by kind, namespace and name.
    entries: Mutex<HashMap<(&'static str, Key), Weak<Entry>>>,
    watches: Arc<Semaphore>,
    counted: Mutex<Vec<Counted>>,
}

/// One object. It is cached for as long as a pod holds its entry.
pub struct Entry {
    watch: Option<(Informer<dyn ApiObject>, OwnedSemaphorePermit)>,
    /// The result of the last GET request, which may have found no object.
    fetched: Mutex<Option<Option<Arc<dyn ApiObject>>>>,
}

impl Entry {
    /// The resource version that the watch has seen last. It is `None` without a watch or without the object.
    pub fn version(&self) -> Option<Str> {
        let (informer, _) = self.watch.as_ref()?;
        informer.list("").first().map(|object| object.metadata().resource_version.clone())
    }
}

impl ObjectCache {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            entries: Mutex::default(),
            watches: Arc::new(Semaphore::new(MAX_WATCHES)),
            counted: Mutex::default(),
        }
    }

    /// Caches the object until the last holder drops the entry.
    pub fn hold<K: BuiltIn>(&self, namespace: &str, name: &str) -> Arc<Entry> {
        let key = (K::KIND, Key::new(namespace, name));
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(&key).and_then(Weak::upgrade) {
            return entry;
        }
        // A pod may have tens of thousands of names, so released entries are removed only before the map would grow.
        if entries.len() == entries.capacity() {
            entries.retain(|_, entry| entry.strong_count() > 0);
            let live = entries.len();
            entries.reserve(live);
        }
        let permit = self.watches.clone().try_acquire_owned().ok().filter(|_| is_object_name(name));
        let selection = Selection::all().namespace(namespace).fields(format!("metadata.name={name}"));
        let watch = permit.map(|permit| (Informer::<K>::start(self.client.clone(), selection).erase(), permit));
        let entry = Arc::new(Entry { watch, fetched: Mutex::default() });
        entries.insert(key, Arc::downgrade(&entry));
        entry
    }

    /// Returns the object, or `None` if it does not exist. An object that no pod holds is fetched from the server.
    pub async fn get<K: Data>(&self, namespace: &str, name: &str) -> Result<Option<Arc<K>>, Error> {
        Ok(self.find(namespace, name).await?.object)
    }

    /// Like [`Self::get`], for a caller that keeps many objects.
    pub async fn find<K: Data>(&self, namespace: &str, name: &str) -> Result<Found<K>, Error> {
        let shared = |object| Found { object, is_shared: true };
        let own = |object: Option<Arc<K>>| Found { is_shared: object.is_none(), object };
        if !is_object_name(name) {
            return Ok(shared(None));
        }
        let entry = self.entries.lock().get(&(K::KIND, Key::new(namespace, name))).and_then(Weak::upgrade);
        let fetch = async {
            match self.client.api::<K>().get(namespace, name).await {
                Err(error) if error.is_not_found() => Ok(None),
                object => object.map(|object| Some(Arc::new(with_identity_only(object)))),
            }
        };
        let Some(entry) = entry else { return fetch.await.map(own) };
        let mut last = entry.fetched.lock().clone().map(|last| last.map(K::downcast));
        if let Some((informer, _)) = &entry.watch
            && tokio::time::timeout(SYNC_TIMEOUT, informer.synced()).await.is_ok()
        {
            let cached = informer.get(namespace, name).map(K::downcast);
            if cached.as_ref().is_some_and(|object| object.is_unreadable()) {
                // Its data would look empty. The request fails with the field that cannot be decoded.
                return fetch.await.map(own);
            }
            // A restarted server may delay the watch for minutes, and a container keeps the environment that it gets.
            if !informer.is_interrupted() {
                *entry.fetched.lock() = None;
                return Ok(shared(cached));
            }
            last = last.or(Some(cached));
        }
        let known = last.clone().flatten();
        let object = match last {
            None => fetch.await?,
            Some(last) => tokio::time::timeout(REFRESH_TIMEOUT, fetch).await.ok().and_then(Result::ok).unwrap_or(last),
        };
        // A restored store may use a resource version again, so the data is compared too.
        let unchanged = known.filter(|known| object.as_ref() == Some(known));
        // A watched object is always kept, or the next failed request would go back to the informer's older version.
        let is_shared =
            entry.watch.is_some() || unchanged.is_some() || object.as_ref().is_none_or(|object| self.count(object));
        let object = unchanged.or(object);
        *entry.fetched.lock() = is_shared.then(|| object.clone().map(|object| object as Arc<dyn ApiObject>));
        Ok(Found { object, is_shared })
    }

    /// Counts the object if it fits within the limits.
    fn count<K: Data>(&self, object: &Arc<K>) -> bool {
        let namespace = object.metadata().namespace.clone();
        let bytes = object.bytes().max(OBJECT_MIN);
        let mut counted = self.counted.lock();
        counted.retain(|other| other.object.strong_count() > 0);
        let node: usize = counted.iter().map(|other| other.bytes).sum();
        let own: usize = counted.iter().filter(|other| other.namespace == namespace).map(|other| other.bytes).sum();
        let fits = own + bytes <= NAMESPACE_MAX && node + bytes <= NODE_MAX;
        if fits {
            let object: Weak<K> = Arc::downgrade(object);
            counted.push(Counted { namespace, object, bytes });
        }
        fits
    }
}

/// Drops the rest of the metadata, which the kubelet does not read and which can be larger than the data.
fn with_identity_only<K: Data>(mut object: K) -> K {
    let ObjectMeta { namespace, name, uid, resource_version, .. } = std::mem::take(object.metadata_mut());
    *object.metadata_mut() = ObjectMeta { namespace, name, uid, resource_version, ..ObjectMeta::default() };
    object
}

/// Validation lets any text through as a volume's `secretName`. It must not become part of a field selector.
pub fn is_object_name(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

    use api_client::{Body, BoxError, Service, body};
    use http::{Request, Response};

    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn held_objects_outlast_the_server_with_or_without_a_watch() {
        static DOWN: AtomicBool = AtomicBool::new(false);
        static WATCHES: AtomicUsize = AtomicUsize::new(0);
        let server = tower::service_fn(|request: Request<Body>| async move {
            let uri = request.uri().to_string();
            let secret = |name: &str| json!({"metadata": {"namespace": "n", "name": name, "resourceVersion": "1"}});
            if DOWN.load(Relaxed) {
                return Err(BoxError::from("down"));
            }
            if uri.contains("watch=true") {
                WATCHES.fetch_add(1, Relaxed);
                std::future::pending::<()>().await;
            }
            let response = match uri.split_once("metadata.name%3D") {
                Some((_, rest)) => {
                    json!({"metadata": {"resourceVersion": "1"}, "items": [secret(rest.split('&').next().unwrap())]})
                }
                None => secret(uri.rsplit('/').next().unwrap()),
            };
            Ok(Response::new(body(response.to_string())))
        });
        let cache = ObjectCache::new(Client::over(Service::new(server)));
        let names: Vec<String> = (0..MAX_WATCHES + 2).map(|index| format!("s{index}")).collect();
        let held: Vec<_> = names.iter().chain(&names).map(|name| cache.hold::<Secret>("n", name)).collect();
        for down in [false, true] {
            DOWN.store(down, Relaxed);
            for name in &names {
                assert_eq!(cache.get::<Secret>("n", name).await.unwrap().unwrap().name(), name);
            }
        }
        assert!((1..=MAX_WATCHES).contains(&WATCHES.load(Relaxed)));
        assert!(cache.get::<Secret>("n", "../../other/secrets/s0").await.unwrap().is_none());

        drop(held);
        assert!(cache.get::<Secret>("n", "s0").await.is_err());
        assert_eq!(cache.watches.available_permits(), MAX_WATCHES);
    }

    #[test]
    fn fetched_objects_count_until_their_last_user_drops_them() {
        let down = tower::service_fn(|_: Request<Body>| async { Err::<Response<Body>, _>(BoxError::from("down")) });
        let cache = ObjectCache::new(Client::over(Service::new(down)));
        let data = crate::spec::fixture::<ConfigMap>(json!({"data": {"a": "x".repeat(1_000_000)}})).data;
        let fill = |namespace: &str| -> Vec<Arc<ConfigMap>> {
            let object =
                ConfigMap { metadata: ObjectMeta::named(namespace, "c"), data: data.clone(), ..Default::default() };
            (0..100).map(|_| Arc::new(object.clone())).filter(|object| cache.count(object)).collect()
        };
        let a = fill("a");
        let b = fill("b");
        assert_eq!((a.len(), b.len(), fill("c").len()), (67, 67, 0));
        drop(a);
        assert_eq!(fill("c").len(), 67);
    }

    #[tokio::test(start_paused = true)]
    async fn an_object_is_fetched_while_its_watch_is_rejected() {
        let server = tower::service_fn(|request: Request<Body>| async move {
            let uri = request.uri().to_string();
            let secret =
                |version: &str| json!({"metadata": {"namespace": "n", "name": "s", "resourceVersion": version}});
            let response = Response::builder();
            Ok::<_, BoxError>(if uri.contains("watch=true") {
                response.status(429).header("retry-after", "100").body(body("Too many requests"))?
            } else if uri.contains("fieldSelector") {
                response
                    .body(body(json!({"metadata": {"resourceVersion": "1"}, "items": [secret("1")]}).to_string()))?
            } else {
                response.body(body(secret("2").to_string()))?
            })
        });
        let cache = ObjectCache::new(Client::over(Service::new(server)));
        let _held = cache.hold::<Secret>("n", "s");
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(cache.get::<Secret>("n", "s").await.unwrap().unwrap().resource_version(), "2");
    }
}
