//! Looks up the objects that tokens depend on, and distinguishes a missing object from a storage failure.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, OnceLock},
    time::Duration,
};

use schema::{Object, ObjectExt};

use crate::{
    api::Status,
    loopback::{
        View,
        informer::{Indexer, InformerCache},
    },
};

/// Authentication runs before the request deadline is set, so it needs its own timeout.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why token authentication failed.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    Invalid(String),
    /// The token may be valid. Clients take a 401 as final, and kubelets cache a negative review.
    Unavailable(String),
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

pub fn unavailable(cause: &str) -> Status {
    Status::new(503, "ServiceUnavailable", format!("the token cannot be checked now: {cause}")).retry_after(1)
}

/// Reads a core group object from the store; `None` if it does not exist.
pub async fn get(view: &dyn View, resource: &str, namespace: &str, name: &str) -> Result<Option<Arc<Object>>, Failure> {
    match tokio::time::timeout(STORE_TIMEOUT, view.get("", resource, namespace, name)).await {
        Ok(Ok(object)) => Ok(Some(object)),
        Ok(Err(status)) if status.is_not_found() => Ok(None),
        Ok(Err(status)) => {
            // The client is not authenticated, so the store's message goes to the log only.
            tracing::warn!(
                resource,
                namespace,
                name,
                error = status.message,
                "failed to look up an object for token authentication"
            );
            Err(Failure::Unavailable("the store failed".to_owned()))
        }
        Err(_elapsed) => Err(Failure::Unavailable("the store does not answer".to_owned())),
    }
}

/// An informer cache of the UIDs of service accounts and pods that are not being deleted. With it, pod-bound tokens
/// need no store read and stay valid while the store is unavailable.
#[derive(Default)]
pub struct LiveUids(OnceLock<[(&'static str, InformerCache<Uids>); 2]>);

impl LiveUids {
    pub fn start(&self, view: &dyn View) {
        self.0.get_or_init(|| {
            ["serviceaccounts", "pods"].map(|resource| (resource, InformerCache::new(view, "", resource)))
        });
    }

    /// Also returns false if the cache is stale: the caller must then read the store.
    pub fn has(&self, resource: &str, namespace: &str, name: &str, uid: &str) -> bool {
        let mirror = self.0.get().into_iter().flatten().find(|(known, _)| *known == resource);
        mirror.is_some_and(|(_, mirror)| mirror.read().has(namespace, name, uid))
    }
}

/// Keeps only hashes, which take a quarter of the memory. Their key is random, so no client can choose names that
/// collide, and names that do by chance only cost a read from the store.
#[derive(Default)]
struct Uids {
    hasher: RandomState,
    /// The hash of namespace, name and UID, by that of namespace and name.
    objects: HashMap<u64, u64>,
}

impl Uids {
    fn has(&self, namespace: &str, name: &str, uid: &str) -> bool {
        self.objects.get(&self.hasher.hash_one((namespace, name)))
            == Some(&self.hasher.hash_one((namespace, name, uid)))
    }
}

impl Indexer for Uids {
    const FIELDS: &[&str] = &["/metadata/namespace", "/metadata/name", "/metadata/uid", "/metadata/deletionTimestamp"];

    fn insert(&mut self, object: &Arc<Object>) {
        let namespace = object.namespace();
        let name = object.name();
        let uid = object.uid();
        if object.is_deleted() {
            self.remove(namespace, name);
        } else {
            self.objects.insert(self.hasher.hash_one((namespace, name)), self.hasher.hash_one((namespace, name, uid)));
        }
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        self.objects.remove(&self.hasher.hash_one((namespace, name)));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_current_uid_of_an_object_that_is_not_being_deleted_is_known() {
        let pod = |name: &str, uid: &str| json!({"metadata": {"namespace": "a", "name": name, "uid": uid}});
        let mut uids = Uids::default();
        for (name, uid) in [("bc", "old"), ("bc", "new"), ("deleting", "1"), ("gone", "2")] {
            uids.insert(&Arc::new(pod(name, uid)));
        }
        let mut deleting = pod("deleting", "1");
        deleting["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        uids.insert(&Arc::new(deleting));
        uids.remove("a", "gone");
        assert!(uids.has("a", "bc", "new"));
        for (namespace, name, uid) in
            [("a", "bc", "old"), ("b", "bc", "new"), ("ab", "c", "new"), ("a", "deleting", "1"), ("a", "gone", "2")]
        {
            assert!(!uids.has(namespace, name, uid), "{namespace}/{name} {uid}");
        }
    }
}
