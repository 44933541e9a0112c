//! Objects that are listed again and again, kept in memory for as long as that goes on.
//!
//! ```text
//!  a list ── the second of its prefix within a minute ──> a replica is made, and follows the store
//!         └─ there is one ──> the store's revision ──> the replica has reached it ──> the answer
//! ```
//!
//! So an answer from memory is the one that the store would have given. Where a replica lags or ends, the list goes to the store.

mod replica;

use std::{
    collections::HashMap,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

use self::replica::Replica;
use crate::{
    Status,
    catalog::Resource,
    metrics::steps,
    registry::Registry,
    storage::{At, Cursor},
};

/// Lists of one prefix that follow each other within this time are worth a replica.
const OFTEN: Duration = Duration::from_secs(60);
/// Each replica is woken by every change of its resource.
const REPLICAS_MAX: usize = 32;
const REMEMBERED_MAX: usize = 4096;
/// A longer one is in no namespace that can exist.
const PREFIX_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub struct Cache {
    prefixes: Mutex<Prefixes>,
    /// Of all replicas.
    bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Prefixes {
    replicas: HashMap<String, Replica>,
    /// From when to when a further list leads to a replica.
    listed: HashMap<String, (Instant, Instant)>,
}

impl Prefixes {
    /// Notes a list that has no replica.
    fn is_worth_a_replica(&mut self, prefix: &str, now: Instant) -> bool {
        match self.listed.get(prefix) {
            Some((from, until)) if now <= *until => now >= *from && self.replicas.len() < REPLICAS_MAX,
            _ => {
                self.remember(prefix, now);
                false
            }
        }
    }

    fn remember(&mut self, prefix: &str, from: Instant) {
        if self.listed.len() >= REMEMBERED_MAX {
            self.listed.clear();
        }
        self.listed.insert(prefix.to_owned(), (from, from + OFTEN));
    }
}

/// What stands below `prefix` now, if it is in memory. With a `node`: the pods that are on it.
pub async fn cursor(
    registry: &Arc<Registry>,
    resource: &Arc<Resource>,
    prefix: &str,
    node: Option<&str>,
    at: At,
) -> Result<Option<Cursor>, Status> {
    let is_converted = resource.custom.as_ref().is_some_and(|custom| custom.conversion.is_some());
    if is_converted || prefix.len() > PREFIX_BYTES_MAX || registry.config.limits.cache_bytes == 0 {
        return Ok(None);
    }
    let Some(replica) = find(registry, resource, prefix) else { return Ok(None) };
    let storage = registry.storage.of(resource);
    let least = storage.revision_at(at).await?;
    let Some((packer, items, revision)) =
        replica.below(prefix, node, least, || registry.request_progress(resource)).await
    else {
        return Ok(None);
    };
    steps::cached_list(&resource.group, &resource.plural);
    Ok(Some(Cursor::packed(storage, packer, items, revision)))
}

/// A complete replica that has the prefix. Where there is none, one may be begun.
fn find(registry: &Arc<Registry>, resource: &Arc<Resource>, prefix: &str) -> Option<Replica> {
    let mut prefixes = registry.cache.prefixes.lock();
    if let Some(replica) = prefixes.replicas.get(&resource.prefix("")).or_else(|| prefixes.replicas.get(prefix)) {
        return replica.is_complete().then(|| replica.clone());
    }
    if prefixes.is_worth_a_replica(prefix, Instant::now()) {
        let (replica, keeping) = Replica::start(registry.clone(), resource.clone(), prefix.to_owned());
        prefixes.replicas.insert(prefix.to_owned(), replica);
        let (registry, prefix) = (registry.clone(), prefix.to_owned());
        tokio::spawn(registry.stopping.clone().run_until_cancelled_owned(async move {
            let end = keeping.await;
            debug!(%end, prefix, "no replica is kept");
            let mut prefixes = registry.cache.prefixes.lock();
            prefixes.replicas.remove(&prefix);
            prefixes.remember(&prefix, Instant::now() + end.pause());
        }));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lists_that_follow_each_other_are_worth_a_replica() {
        let (mut prefixes, now, second) = (Prefixes::default(), Instant::now(), Duration::from_secs(1));
        assert!(!prefixes.is_worth_a_replica("a", now));
        assert!(!prefixes.is_worth_a_replica("b", now + second));
        assert!(!prefixes.is_worth_a_replica("a", now + OFTEN + second));
        assert!(prefixes.is_worth_a_replica("a", now + 2 * OFTEN));
        prefixes.remember("c", now + 3 * OFTEN);
        assert!(!prefixes.is_worth_a_replica("c", now) && !prefixes.is_worth_a_replica("c", now + second));
        assert!(prefixes.is_worth_a_replica("c", now + 3 * OFTEN + second));
    }
}
