//! Looks up the objects that tokens depend on, and distinguishes a missing object from a storage failure.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use schema::{Object, ObjectExt};

use crate::{
    api::Status,
    loopback::{
        View,
        informer::{Indexer, InformerCache, Table},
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
        mirror.is_some_and(|(_, mirror)| mirror.read().0.get(namespace, name).is_some_and(|known| *known.0 == *uid))
    }
}

#[derive(Clone)]
struct Uid(Box<str>);

impl crate::loopback::informer::Parse for Uid {
    fn parse(object: &Arc<Object>) -> Self {
        Self(object.uid().into())
    }
}

#[derive(Default)]
struct Uids(Table<Uid>);

impl Indexer for Uids {
    const FIELDS: &[&str] = &["/metadata/namespace", "/metadata/name", "/metadata/uid", "/metadata/deletionTimestamp"];

    fn insert(&mut self, object: &Arc<Object>) {
        if object.is_deleted() { self.0.remove(object.namespace(), object.name()) } else { self.0.insert(object) }
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        self.0.remove(namespace, name);
    }
}
