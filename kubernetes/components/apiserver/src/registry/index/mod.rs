//! The index: the key, revision, labels and selectable fields of each object, so that a list reads only what it returns.
//!
//! ```text
//!  store ──> watch hub ──> entries in key order ──> those that match ──> their copies, or a read of their keys
//!            follow.rs     state.rs                 terms.rs             cache.rs         reader.rs
//! ```
//!
//! The first list of a resource, usually an informer's, starts its index. A later list gets the store's revision, waits
//! until the index has reached it, and reads the selected keys at the index's revision.
//!
//! Invariants:
//! - A list from the index has the items, order and continue token that the store gives at the same revision. Only a
//!   page that ends early for its size may end elsewhere.
//! - Where the index is missing, behind or in doubt, the list reads the store.
//! - Entries and copies have a limit in bytes, and none of them holds a Secret's data.

mod cache;
mod follow;
mod reader;
mod state;
mod terms;
#[cfg(all(test, feature = "system-tests"))]
mod tests;

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::{
    cache::Cache,
    follow::{Index, Phase},
    reader::Selected,
    state::{Candidates, Range, State},
    terms::Matcher,
};
pub use self::{cache::Detail, reader::Reader};
use super::{Registry, selection::SelectionPredicate};
use crate::{
    api::Status,
    budget::PAGE_BYTES,
    catalog::Resource,
    metrics::steps,
    storage::{At, after},
};

/// The memory for the entries of pods, which holds about a million. Without them, each kubelet's list reads all pods.
const POD_ENTRIES_BYTES_MAX: usize = 512 << 20;
/// The memory for the entries of all other resources.
const ENTRIES_BYTES_MAX: usize = 128 << 20;
/// Reading fewer objects and bytes than this costs less than waiting for the index.
const FEW_OBJECTS: usize = 32;
const FEW_BYTES: usize = 128 << 10;
/// A shorter list is not worth caching.
const LONG_LIST_OBJECTS: usize = 256;
/// How long a list waits for the index to catch up, before it reads the store instead.
const PATIENCE: Duration = Duration::from_secs(1);
/// How many entries are matched in one turn of the task.
const ENTRIES_PER_TURN: usize = 512;

/// The indexes of all resources.
pub struct Indexes {
    by_prefix: Mutex<HashMap<Arc<str>, Arc<Index>>>,
    /// Each has a permit for each byte.
    pod_entries: Arc<Semaphore>,
    other_entries: Arc<Semaphore>,
    copies: Arc<Semaphore>,
    /// Cancelled if the store was replaced under the running server. The hubs may then have missed any event.
    distrusted: CancellationToken,
}

impl Indexes {
    pub fn new(cache_bytes: usize) -> Indexes {
        let [pod_entries, other_entries, copies] = [POD_ENTRIES_BYTES_MAX, ENTRIES_BYTES_MAX, cache_bytes]
            .map(|bytes| Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))));
        Indexes {
            by_prefix: Mutex::default(),
            pod_entries,
            other_entries,
            copies,
            distrusted: CancellationToken::new(),
        }
    }
}

fn distrust(distrusted: &CancellationToken) {
    if !distrusted.is_cancelled() {
        warn!("the store has gone back to an earlier state; restart this server, whose watches may miss changes");
        distrusted.cancel();
    }
}

/// What a list asks for.
pub struct Query<'a> {
    pub resource: &'a Arc<Resource>,
    pub prefix: &'a str,
    /// The first key, which is under `prefix`. Empty for the start of the prefix.
    pub start: &'a [u8],
    pub selection: &'a SelectionPredicate,
    pub at: At,
    /// 0 for no limit.
    pub limit: usize,
    pub detail: Detail,
}

/// A reader of the selected objects, unless the list is to read the store.
pub async fn select(registry: &Arc<Registry>, query: &Query<'_>) -> Result<Option<Reader>, Status> {
    let Query { resource, prefix, start, selection, at, limit, .. } = *query;
    let is_exact = matches!(at, At::Exactly(_));
    let is_of_node =
        !is_exact && resource.is("", "pods") && selection.exact("spec.nodeName").is_some_and(|node| !node.is_empty());
    let is_enabled = registry.config.limits.cache_bytes > 0 || is_of_node;
    let Some(index) = is_enabled.then(|| find_or_start(registry, resource)).flatten() else { return Ok(None) };
    let Some(matcher) = index.selectable.matcher(selection) else { return Ok(None) };
    if is_of_node {
        drop(index.phase.subscribe().wait_for(|phase| !matches!(phase, Phase::Building)).await);
    }
    let detail = if is_served_alike(resource, &index.resource) { query.detail } else { Detail::Whole };
    let end = after(prefix);
    let range = Range { start: prefix.as_bytes().max(start), end: &end };
    // The store reads a range faster than its keys, so only the cache can speed up a list of whole objects.
    let needs_cache = selection.is_everything() && detail == Detail::Whole;
    let is_useful = |state: &&State| match needs_cache {
        true => {
            limit == 0
                && state.entries(range).nth(LONG_LIST_OBJECTS).is_some()
                && index.cache.record_list(prefix, detail)
        }
        false => !has_few(state, range),
    };
    let Some(seen) = index.phase.borrow().state().filter(is_useful).map(|state| state.revision) else {
        return Ok(None);
    };

    let storage = registry.storage_for(resource);
    let least = match (at, storage.revision_at(at).await) {
        (At::Exactly(revision), Ok(_)) => revision,
        // The store's own list has the right error for a compacted or future revision.
        (At::Exactly(_), Err(_)) => return Ok(None),
        (_, newest) => newest?,
    };
    if at == At::Newest && least < seen {
        distrust(&registry.indexes.distrusted);
        return Ok(None);
    }
    let limit = if limit == 0 { usize::MAX } else { limit };
    let scan = |state: &State| {
        let revision = if is_exact { least } else { state.revision };
        state.scan(range, revision, matcher.required, if selection.is_everything() { limit } else { usize::MAX })
    };
    let mut newest = least;
    let candidates = loop {
        if let Some(candidates) = index.read_at_least(registry, least, PATIENCE, scan).await {
            break candidates;
        }
        if !is_of_node || matches!(*index.phase.borrow(), Phase::Off) {
            return Ok(None);
        }
        // Reading all pods for each node would add to an overload, so that list waits while the store is written to.
        // An idle etcd may never report progress: not while any watch of the stream starts after its revision.
        let before = std::mem::replace(&mut newest, storage.revision_at(at).await?);
        if newest == before {
            return Ok(None);
        }
    };
    let revision = candidates.revision;
    let (selected, later_keys) = matching(candidates, &matcher, limit).await;
    let fills_cache = needs_cache || selected.len() > LONG_LIST_OBJECTS && index.cache.record_list(prefix, detail);
    steps::cached_list(&resource.group, &resource.plural);
    Ok(Some(Reader {
        index,
        storage,
        distrusted: registry.indexes.distrusted.clone(),
        selected: selected.into(),
        read: 0,
        later_keys,
        revision,
        detail,
        fills_cache,
    }))
}

/// How many objects from the query's start on fill a page, if the index knows that few do.
pub fn keys_in_page(registry: &Registry, query: &Query<'_>) -> Option<usize> {
    let Query { resource, prefix, start, selection, .. } = *query;
    let stored = resource.stored.as_ref().filter(|_| selection.only_name(resource, prefix).is_none())?;
    let index = registry.indexes.by_prefix.lock().get(&stored.prefix)?.clone();
    let phase = index.phase.borrow();
    let end = after(prefix);
    let mut bytes = 0;
    let entries = phase.state()?.entries(Range { start: prefix.as_bytes().max(start), end: &end });
    let last = entries.take(LONG_LIST_OBJECTS).position(|entry| {
        bytes += entry.value_bytes;
        bytes >= PAGE_BYTES
    });
    Some(last? + 1)
}

fn has_few(state: &State, range: Range<'_>) -> bool {
    let sizes: Vec<usize> = state.entries(range).take(FEW_OBJECTS).map(|entry| entry.value_bytes).collect();
    sizes.len() < FEW_OBJECTS && sizes.iter().sum::<usize>() < FEW_BYTES
}

/// Whether the two have the same summaries.
fn is_served_alike(one: &Resource, other: &Resource) -> bool {
    let customs = one.custom.as_ref().zip(other.custom.as_ref());
    one.head == other.head && customs.is_none_or(|(one, other)| one.definition.is_served_like(&other.definition))
}

/// The candidates that may match, until `limit` of them certainly do, and a lower bound of the keys after them that is
/// 0 only if there are none.
async fn matching(candidates: Candidates, matcher: &Matcher<'_>, limit: usize) -> (Vec<Selected>, usize) {
    let mut selected = Vec::new();
    let mut certain = 0;
    let mut skipped = 0;
    for (at, entry) in candidates.entries.into_iter().enumerate() {
        let matches =
            if certain < limit { matcher.matches(entry.labels(), entry.fields.as_deref()) } else { Some(false) };
        if matches == Some(false) {
            skipped += 1;
        } else {
            (certain, skipped) = (certain + usize::from(matches.is_some()), 0);
            selected.push(Selected { entry, is_certain: matches.is_some() });
        }
        if (at + 1).is_multiple_of(ENTRIES_PER_TURN) {
            tokio::task::yield_now().await;
        }
    }
    (selected, skipped + candidates.later_keys)
}

/// The index of a resource, if it can have one. It runs until the server stops or the CRD changes.
fn find_or_start(registry: &Arc<Registry>, resource: &Arc<Resource>) -> Option<Arc<Index>> {
    let indexes = &registry.indexes;
    let prefix = &resource.stored.as_ref()?.prefix;
    let retired = resource.custom.as_ref().map(|custom| custom.retired.clone()).unwrap_or_default();
    let is_converted = resource.custom.as_ref().is_some_and(|custom| custom.conversion.is_some());
    let is_reliable = registry.is_progress_reliable.load(Ordering::Relaxed) && !indexes.distrusted.is_cancelled();
    if is_converted || retired.is_cancelled() || !is_reliable || registry.stopping.is_cancelled() {
        return None;
    }
    let mut by_prefix = indexes.by_prefix.lock();
    if let Some(index) = by_prefix.get(prefix) {
        return Some(index.clone());
    }
    // The events of both groups are stored as core events.
    let core = resource.is("events.k8s.io", "events").then(|| registry.catalog().find("", "v1", "events").cloned());
    let resource = core.flatten().unwrap_or_else(|| resource.clone());
    let memory = if resource.is("", "pods") { &indexes.pod_entries } else { &indexes.other_entries }.clone();
    let cache = Cache::new(&resource, indexes.copies.clone(), registry.config.limits.cache_bytes);
    let index = Arc::new(Index::new(resource, cache));
    by_prefix.insert(prefix.clone(), index.clone());
    let registry = registry.clone();
    let prefix = prefix.clone();
    let running = index.clone();
    host::task::spawn(async move {
        tokio::select! {
            biased;
            () = registry.stopping.cancelled() => {}
            () = registry.indexes.distrusted.cancelled() => {}
            () = retired.cancelled() => {}
            () = running.run(&registry, memory) => {}
        }
        running.phase.send_replace(Phase::Off);
        registry.indexes.by_prefix.lock().remove(&prefix);
    });
    Some(index)
}
