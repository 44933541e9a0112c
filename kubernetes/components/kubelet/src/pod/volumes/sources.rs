//! Reads the ConfigMaps and Secrets of one volume or container, within a bound on the memory that they take.

use std::{collections::HashMap, ops::Deref, sync::Arc};

use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{
    blocking::Locks,
    objects::{Data, ObjectCache},
    spec::{
        expansion::{Budget, TooLarge},
        references::{References, Sources},
    },
};

const BYTES_MAX: usize = 64 << 20;

/// By namespace. Users of objects for which the cache has no room take turns.
static TURNS: Locks<Mutex<()>> = Locks::new();

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
}

pub struct Fetched {
    sources: Sources,
    _turn: Option<OwnedMutexGuard<()>>,
}

impl Deref for Fetched {
    type Target = Sources;

    fn deref(&self) -> &Sources {
        &self.sources
    }
}

pub async fn fetch(cache: &ObjectCache, namespace: &str, references: &References<'_>) -> Result<Fetched, Error> {
    match shared(cache, namespace, references).await? {
        Some(fetched) => Ok(fetched),
        None => in_turn(cache, namespace, references).await,
    }
}

/// The objects if the cache holds them all, so that keeping them costs nothing. Otherwise [`in_turn`] has the result.
pub async fn shared(
    cache: &ObjectCache,
    namespace: &str,
    references: &References<'_>,
) -> Result<Option<Fetched>, api_client::Error> {
    let mut reader = Reader::new(cache, namespace, true);
    match reader.sources(references).await {
        Ok(sources) => Ok(reader.is_complete.then_some(Fetched { sources, _turn: None })),
        Err(Error::TooLarge(_)) => Ok(None),
        Err(Error::Api(error)) => Err(error),
    }
}

/// The next caller for this namespace waits until the result is dropped.
pub async fn in_turn(cache: &ObjectCache, namespace: &str, references: &References<'_>) -> Result<Fetched, Error> {
    let turn = TURNS.of(namespace).lock_owned().await;
    let sources = Reader::new(cache, namespace, false).sources(references).await?;
    Ok(Fetched { sources, _turn: Some(turn) })
}

struct Reader<'a> {
    cache: &'a ObjectCache,
    namespace: &'a str,
    budget: Budget,
    /// Whether to stop at the first object that the cache does not keep.
    shared_only: bool,
    is_complete: bool,
}

impl<'a> Reader<'a> {
    fn new(cache: &'a ObjectCache, namespace: &'a str, shared_only: bool) -> Self {
        let budget = Budget::new("the ConfigMaps and Secrets that it refers to", BYTES_MAX);
        Self { cache, namespace, budget, shared_only, is_complete: true }
    }

    async fn sources(&mut self, references: &References<'_>) -> Result<Sources, Error> {
        let config_maps = self.objects(&references.config_maps).await?;
        Ok(Sources { config_maps, secrets: self.objects(&references.secrets).await? })
    }

    async fn objects<K: Data>(&mut self, names: &[&str]) -> Result<HashMap<String, Option<Arc<K>>>, Error> {
        let mut objects = HashMap::new();
        for name in names {
            if self.is_complete && !objects.contains_key(*name) {
                let found = self.cache.find::<K>(self.namespace, name).await?;
                self.budget.spend(found.object.as_deref().map_or(0, K::bytes))?;
                self.is_complete = found.is_shared || !self.shared_only;
                objects.insert((*name).to_owned(), found.object);
            }
        }
        Ok(objects)
    }
}

#[cfg(test)]
mod tests {
    use api_client::{Body, BoxError, Client, Service, body};
    use api_types::core::ConfigMap;
    use http::{Request, Response};

    use super::*;

    #[tokio::test]
    async fn objects_are_shared_or_take_turns_within_a_limit() {
        let server = tower::service_fn(|request: Request<Body>| async move {
            if request.uri().to_string().contains("fieldSelector") {
                std::future::pending::<()>().await;
            }
            let value = "x".repeat(if request.uri().path().contains("/large") { 8 << 20 } else { 1 });
            let object =
                format!(r#"{{"metadata": {{"name": "c", "resourceVersion": "1"}}, "data": {{"a": "{value}"}}}}"#);
            Ok::<_, BoxError>(Response::new(body(object)))
        });
        let cache = &ObjectCache::new(Client::over(Service::new(server)));
        let namespace = "sources";
        let named = |config_maps| References { config_maps, secrets: Vec::new() };

        // Other objects take all watches.
        let _watched: Vec<_> = (0..64).map(|name| cache.hold::<ConfigMap>(namespace, &name.to_string())).collect();
        let _held = cache.hold::<ConfigMap>(namespace, "held");
        let first = shared(cache, namespace, &named(vec!["held"])).await.unwrap().unwrap();
        let second = shared(cache, namespace, &named(vec!["held"])).await.unwrap().unwrap();
        let object = |fetched: &Fetched| fetched.config_maps["held"].clone().unwrap();
        assert!(Arc::ptr_eq(&object(&first), &object(&second)));

        let both = named(vec!["other", "held"]);
        assert!(shared(cache, namespace, &both).await.unwrap().is_none());
        let own = fetch(cache, namespace, &both).await.unwrap();
        assert_eq!(own.config_maps.len(), 2);
        assert!(TURNS.of(namespace).try_lock().is_err());
        drop(own);

        let large: Vec<String> = (0..8).map(|index| format!("large{index}")).collect();
        let refused = in_turn(cache, namespace, &named(large.iter().map(String::as_str).collect())).await;
        assert!(matches!(refused, Err(Error::TooLarge(_))));
    }
}
