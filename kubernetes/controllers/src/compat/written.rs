//! What the caches must show before a key is planned again, so that no plan repeats a write.

use api_client::{Cache, Client, Error, Key, Resource, Selection};
use schema::ObjectExt;

use super::view::Indexes;

#[derive(Clone, PartialEq)]
pub enum Written {
    At(Resource, String),
    /// The object with this uid is gone or is being deleted.
    Gone(Resource, Key, String),
    /// A write without a clear response, which may have been stored. The name is empty if the server generates it.
    Unclear(Resource, Key),
}

impl Written {
    /// Waits until the cache shows the write. `reader` is the client of the caches.
    pub async fn shown(&self, indexes: &Indexes, reader: &Client) -> Result<(), Error> {
        match self {
            Self::At(resource, revision) => indexes.cache(resource).reached(revision).await,
            Self::Gone(resource, key, uid) => gone(&indexes.cache(resource), key, uid).await,
            Self::Unclear(resource, key) => {
                let cache = indexes.cache(resource);
                let cached = cache.by_key(key);
                let mut selection = Selection::all().namespace(&key.namespace);
                if !key.name.is_empty() {
                    let name = key.name.replace('\\', "\\\\").replace(',', "\\,").replace('=', "\\=");
                    selection = selection.fields(format!("metadata.name={name}"));
                }
                let live = reader.clone().metadata_only().list(resource, &selection).await?.items;
                // The list's own revision would not do: the cache of a quiet resource reaches it only with a bookmark.
                let newest = live.iter().filter_map(|object| object.resource_version().parse::<u64>().ok()).max();
                cache.reached(&newest.unwrap_or(0).to_string()).await;
                if let Some(cached) = cached.filter(|cached| live.iter().all(|object| object.uid() != cached.uid())) {
                    gone(&cache, key, cached.uid()).await;
                }
            }
        }
        Ok(())
    }
}

async fn gone(cache: &Cache, key: &Key, uid: &str) {
    loop {
        let revision = cache.revision();
        if cache.by_key(key).is_none_or(|object| object.uid() != uid || object.is_deleted()) {
            return;
        }
        cache.reached(&(revision + 1).to_string()).await;
    }
}
