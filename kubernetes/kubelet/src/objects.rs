//! The Secrets and ConfigMaps that this node's pods refer to, kept so that containers can start without the API server.
//! A node may read only those objects, and only by name, so each has a watch of its own.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use api_client::{Cache, Client, Error, Key, Resource, Selection};
use parking_lot::Mutex;
use schema::Object;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The watches share one HTTP/2 connection with all other requests, and a server may allow as few as 100 streams on it.
/// Further objects are fetched each time, and their last state is used while the server is unavailable.
const MOST_WATCHES: usize = 64;
/// How long a new watch may take to load its object. After that a plain request gets the object or the reason.
const FIRST_LIST: Duration = Duration::from_secs(1);
/// How long the server may take to respond when there is a last state to fall back on.
const REFRESH: Duration = Duration::from_secs(5);

pub struct ObjectCache {
    client: Client,
    entries: Mutex<HashMap<(Resource, Key), Weak<Entry>>>,
    watches: Arc<Semaphore>,
}

/// One object. It is cached for as long as a pod holds its entry.
pub struct Entry {
    watch: Option<(Cache, OwnedSemaphorePermit)>,
    /// The result of the last plain request, in which the object may be absent.
    fetched: Mutex<Option<Option<Arc<Object>>>>,
}

impl ObjectCache {
    pub fn new(client: Client) -> Self {
        Self { client, entries: Mutex::default(), watches: Arc::new(Semaphore::new(MOST_WATCHES)) }
    }

    /// Caches the object until the last holder drops the entry.
    pub fn hold(&self, resource: &Resource, namespace: &str, name: &str) -> Arc<Entry> {
        let key = (resource.clone(), Key::new(namespace, name));
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get(&key).and_then(Weak::upgrade) {
            return entry;
        }
        entries.retain(|_, entry| entry.strong_count() > 0);
        let permit = self.watches.clone().try_acquire_owned().ok().filter(|_| is_object_name(name));
        let selection = Selection::all().namespace(namespace).fields(format!("metadata.name={name}"));
        let watch = permit.map(|permit| (Cache::start(self.client.clone(), resource.clone(), selection), permit));
        let entry = Arc::new(Entry { watch, fetched: Mutex::default() });
        entries.insert(key, Arc::downgrade(&entry));
        entry
    }

    /// The object, or none if it does not exist. One that nobody holds is fetched from the server.
    pub async fn get(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Option<Arc<Object>>, Error> {
        if !is_object_name(name) {
            return Ok(None);
        }
        let entry = self.entries.lock().get(&(resource.clone(), Key::new(namespace, name))).and_then(Weak::upgrade);
        let fetch = async {
            match self.client.get(resource, namespace, name).await {
                Err(error) if error.is_not_found() => Ok(None),
                object => object.map(|object| Some(Arc::new(object))),
            }
        };
        let Some(entry) = entry else { return fetch.await };
        if let Some((cache, _)) = &entry.watch
            && tokio::time::timeout(FIRST_LIST, cache.synced()).await.is_ok()
        {
            return Ok(cache.get(namespace, name));
        }
        let last = entry.fetched.lock().clone();
        let object = match last {
            None => fetch.await?,
            Some(last) => tokio::time::timeout(REFRESH, fetch).await.ok().and_then(Result::ok).unwrap_or(last),
        };
        *entry.fetched.lock() = Some(object.clone());
        Ok(object)
    }
}

/// Validation lets any text through as a volume's `secretName`. It must not become part of a field selector.
fn is_object_name(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-.".contains(letter))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

    use api_client::{Body, BoxError, Service, body, resource::SECRETS};
    use http::{Request, Response};
    use schema::ObjectExt;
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
        let names: Vec<String> = (0..MOST_WATCHES + 2).map(|index| format!("s{index}")).collect();
        let held: Vec<_> = names.iter().chain(&names).map(|name| cache.hold(&SECRETS, "n", name)).collect();
        for down in [false, true] {
            DOWN.store(down, Relaxed);
            for name in &names {
                assert_eq!(cache.get(&SECRETS, "n", name).await.unwrap().unwrap().name(), name);
            }
        }
        assert!((1..=MOST_WATCHES).contains(&WATCHES.load(Relaxed)));
        assert!(cache.get(&SECRETS, "n", "../../other/secrets/s0").await.unwrap().is_none());

        drop(held);
        assert!(cache.get(&SECRETS, "n", "s0").await.is_err());
        assert_eq!(cache.watches.available_permits(), MOST_WATCHES);
    }
}
