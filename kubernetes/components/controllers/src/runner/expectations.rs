//! What the informers must show before a key is synced again, so that no plan repeats a write.

use std::{collections::HashMap, time::Duration};

use api_client::{Client, Error, Informer, Key, Resource, Selection};
use api_types::{ApiObject, meta::PartialObjectMetadata};
use parking_lot::Mutex;
use tokio::time::timeout;

/// An informer that lags for longer no longer holds up the key, as upstream's `ExpectationsTimeout`.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(PartialEq)]
pub enum Expectation {
    /// The informer has reached this resource version.
    Revision(u64),
    /// The object with this uid is gone or is being deleted.
    Deleted(Key, String),
    /// A write got no clear response and may have been stored. The name is empty if the server generates it.
    Unknown(Box<Resource>, Key),
}

/// The unmet expectations of each queue key.
#[derive(Default)]
pub struct Expectations(Mutex<HashMap<Key, Vec<(Informer<dyn ApiObject>, Expectation)>>>);

pub enum Waited {
    Satisfied,
    TimedOut,
}

impl Expectations {
    pub fn expect(&self, key: &Key, informer: &Informer<dyn ApiObject>, expectation: Expectation) {
        let mut all = self.0.lock();
        let own = all.entry(key.clone()).or_default();
        match (own.last_mut().filter(|(last, _)| last.is_same(informer)).map(|(_, last)| last), &expectation) {
            (Some(Expectation::Revision(last)), Expectation::Revision(new)) => *last = u64::max(*last, *new),
            // One live list settles all failed creates of a batch.
            (Some(last), Expectation::Unknown(..)) if *last == expectation => {}
            _ => own.push((informer.clone(), expectation)),
        }
    }

    /// Whether `key` has written since its last [`Expectations::wait`].
    pub fn is_pending(&self, key: &Key) -> bool {
        self.0.lock().contains_key(key)
    }

    /// Waits until the informers show the writes for `key`. `reader` is their client. After an error the expectations
    /// stay.
    pub async fn wait(&self, key: &Key, reader: &Client) -> Result<Waited, Error> {
        let Some(own) = self.0.lock().remove(key) else { return Ok(Waited::Satisfied) };
        let satisfied = async {
            for (informer, expectation) in &own {
                expectation.wait(informer, reader).await?;
            }
            Ok(Waited::Satisfied)
        };
        let result = timeout(TIMEOUT, satisfied).await.unwrap_or(Ok(Waited::TimedOut));
        if result.is_err() {
            self.0.lock().insert(key.clone(), own);
        }
        result
    }
}

impl Expectation {
    async fn wait(&self, informer: &Informer<dyn ApiObject>, reader: &Client) -> Result<(), Error> {
        match self {
            Self::Revision(revision) => informer.reached(&revision.to_string()).await,
            Self::Deleted(key, uid) => deleted(informer, key, uid).await,
            Self::Unknown(resource, key) => {
                let cached = informer.by_key(key);
                let mut selection = Selection::all().namespace(&key.namespace);
                if !key.name.is_empty() {
                    let name = key.name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
                    selection = selection.fields(format!("metadata.name={name}"));
                }
                // Without a name this is a whole namespace, and many workers may list it at once.
                let reduce = |object: PartialObjectMetadata| {
                    (object.resource_version().parse::<u64>().ok(), object.metadata.uid)
                };
                let live = reader.list_metadata_as(resource, &selection, reduce).await?;
                // The informer of a quiet resource would reach the list's own revision only with a bookmark.
                let newest = live.iter().filter_map(|(revision, _)| *revision).max();
                informer.reached(&newest.unwrap_or(0).to_string()).await;
                if let Some(cached) = cached.filter(|cached| live.iter().all(|(_, uid)| *uid != cached.uid())) {
                    deleted(informer, key, cached.uid()).await;
                }
            }
        }
        Ok(())
    }
}

async fn deleted(informer: &Informer<dyn ApiObject>, key: &Key, uid: &str) {
    loop {
        let revision = informer.revision();
        if informer.by_key(key).is_none_or(|object| object.uid() != uid || object.is_deleted()) {
            return;
        }
        informer.reached(&(revision + 1).to_string()).await;
    }
}

#[cfg(test)]
mod tests {
    use api_client::{Body, BoxError, Service};
    use api_types::core::{Node, Pod};

    use super::*;

    #[tokio::test]
    async fn of_consecutive_revisions_of_one_informer_the_highest_is_kept() {
        let silent = tower::service_fn(|_| std::future::pending::<Result<http::Response<Body>, BoxError>>());
        let client = Client::over(Service::new(silent));
        let pods = client.informer::<Pod>().erase();
        let nodes = client.informer::<Node>().erase();
        let expectations = Expectations::default();
        let key = Key::new("default", "a");
        for (informer, revision) in [(&pods, 5), (&pods, 10), (&pods, 9), (&nodes, 7), (&pods, 11)] {
            expectations.expect(&key, informer, Expectation::Revision(revision));
        }
        let all = expectations.0.lock();
        assert!(all[&key].iter().map(|(_, kept)| kept).eq(&[10, 7, 11].map(Expectation::Revision)));
    }
}
