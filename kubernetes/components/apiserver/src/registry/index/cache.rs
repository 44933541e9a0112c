//! The list cache: copies of objects and of their summaries, which hang on the entries of the index.
//!
//! An entry stands for one revision of an object, so a copy is never outdated: it is freed with its entry. Any copy may
//! be missing, and is then read from the store.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use crate::{
    catalog::Resource,
    registry::summary::{Summarizer, Summary},
    storage::{Packed, Packer, Stored},
};

/// The second long list of a prefix within this time fills the cache.
const REPEAT_WINDOW: Duration = Duration::from_secs(60);
/// An object is summarized as soon as it is written if it is this many times larger than its summary. The first table of
/// other objects reads at most so many times what it returns.
const EAGER_RATIO: usize = 8;
const EAGER_VALUE_BYTES_MIN: usize = 4 << 10;
/// The memory of a copy beside its text.
const OVERHEAD_BYTES: usize = 128;

/// What a list needs of each object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Whole,
    Summary,
}

/// The copies of one entry.
#[derive(Default)]
pub struct Cached {
    eager: Option<Box<(Summary, OwnedSemaphorePermit)>>,
    /// By [`Detail`].
    packed: Mutex<[Option<Arc<PackedCopy>>; 2]>,
}

struct PackedCopy {
    packer: Packer,
    packed: Packed,
    _memory: OwnedSemaphorePermit,
}

impl Cached {
    /// The value and its protobuf form, without key and revision.
    pub fn whole(&self) -> Option<Stored> {
        self.unpack(Detail::Whole)
    }

    pub fn summary(&self) -> Option<Summary> {
        match &self.eager {
            Some(eager) => Some(eager.0.clone()),
            None => self.unpack(Detail::Summary).map(|parts| Summary { metadata: parts.value, fields: parts.protobuf }),
        }
    }

    fn unpack(&self, detail: Detail) -> Option<Stored> {
        let copy = self.packed.lock()[detail as usize].clone()?;
        Some(copy.packer.unpack(&copy.packed))
    }

    pub fn free(&self, detail: Detail) {
        self.packed.lock()[detail as usize] = None;
    }
}

/// Decides what is cached of one resource.
pub struct Cache {
    pub summarizer: Summarizer,
    has_secrets: bool,
    /// A permit for each byte, shared by all resources.
    memory: Arc<Semaphore>,
    bytes_max: usize,
    /// By [`Detail`].
    usage: Mutex<[Usage; 2]>,
}

#[derive(Default)]
struct Usage {
    /// When each prefix last had a long list.
    listed: HashMap<String, Instant>,
    /// Set while there may be copies.
    packer: Option<Packer>,
}

impl Cache {
    pub fn new(resource: &Resource, memory: Arc<Semaphore>, bytes_max: usize) -> Cache {
        let summarizer = Summarizer::new(resource);
        let has_secrets = resource.is("", "secrets");
        Cache { summarizer, has_secrets, memory, bytes_max, usage: Mutex::default() }
    }

    /// The copies that a new entry starts with. They never expire, and so may take only half of the memory.
    pub fn of_new(&self, value: &[u8]) -> Cached {
        let eager = || {
            if value.len() < EAGER_VALUE_BYTES_MIN || self.memory.available_permits() <= self.bytes_max / 2 {
                return None;
            }
            let bytes_max = value.len() / EAGER_RATIO;
            let summary = self.summarizer.summarize(value, bytes_max)?;
            if summary.bytes() > bytes_max || !self.may_keep(&summary) {
                return None;
            }
            let memory = self.reserve(summary.bytes())?;
            Some(Box::new((summary, memory)))
        };
        Cached { eager: eager(), packed: Mutex::default() }
    }

    /// Annotations such as `kubectl.kubernetes.io/last-applied-configuration` repeat a Secret's data.
    fn may_keep(&self, summary: &Summary) -> bool {
        !self.has_secrets || str::from_utf8(&summary.metadata).is_ok_and(|text| !text.contains("\"annotations\":"))
    }

    /// Records a long list, and returns whether it is to fill the cache.
    pub fn record_list(&self, prefix: &str, detail: Detail) -> bool {
        let last = self.usage.lock()[detail as usize].listed.insert(prefix.to_owned(), Instant::now());
        last.is_some_and(|last| last.elapsed() <= REPEAT_WINDOW) && !(self.has_secrets && detail == Detail::Whole)
    }

    pub fn keep_whole(&self, cached: &Cached, stored: &Stored) {
        self.keep(cached, Detail::Whole, [&stored.value, &stored.protobuf]);
    }

    pub fn keep_summary(&self, cached: &Cached, summary: &Summary) {
        if self.may_keep(summary) {
            self.keep(cached, Detail::Summary, [&summary.metadata, &summary.fields]);
        }
    }

    /// Whether another object may fit, and is worth compressing.
    pub fn has_room(&self) -> bool {
        self.memory.available_permits() > self.bytes_max / 64
    }

    fn keep(&self, cached: &Cached, detail: Detail, [first, second]: [&Bytes; 2]) {
        let parts = Stored { protobuf: second.clone(), ..Stored::new(Bytes::new(), first.clone(), 0) };
        let packer = self.usage.lock()[detail as usize].packer.get_or_insert_with(|| Packer::like(&parts)).clone();
        let packed = packer.pack(&parts);
        if let Some(_memory) = self.reserve(packed.bytes()) {
            cached.packed.lock()[detail as usize] = Some(Arc::new(PackedCopy { packer, packed, _memory }));
        }
    }

    fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.memory.clone().try_acquire_many_owned(u32::try_from(OVERHEAD_BYTES + bytes).ok()?).ok()
    }

    /// Returns whether the caller must free all copies of this detail, because no long list has needed them for `idle`.
    pub fn expire(&self, detail: Detail, idle: Duration) -> bool {
        let usage = &mut self.usage.lock()[detail as usize];
        usage.listed.retain(|_, last| last.elapsed() < idle);
        usage.listed.is_empty() && usage.packer.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{catalog::Catalog, config::Config, storage::value};

    const BYTES: usize = 10_000;

    fn cache_of(plural: &str) -> Cache {
        Cache::new(
            Catalog::new(&Config::default()).preferred("", plural).unwrap(),
            Arc::new(Semaphore::new(BYTES)),
            BYTES,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_lists_fill_the_cache_up_to_its_limit_until_they_stop() {
        let cache = cache_of("pods");
        assert!(!cache.record_list("a", Detail::Whole) && !cache.record_list("b", Detail::Whole));
        assert!(!cache.record_list("a", Detail::Summary) && cache.record_list("a", Detail::Whole));
        let entries: Vec<Cached> = (0..100).map(|_| Cached::default()).collect();
        let stored = Stored::new(Bytes::new(), "{}".into(), 0);
        entries.iter().for_each(|cached| cache.keep_whole(cached, &stored));
        assert_eq!((entries[0].whole(), entries[99].whole()), (Some(stored), None));
        assert!(!cache.expire(Detail::Whole, REPEAT_WINDOW));
        tokio::time::advance(2 * REPEAT_WINDOW).await;
        assert!(cache.expire(Detail::Whole, REPEAT_WINDOW) && !cache.record_list("a", Detail::Summary));
        entries.iter().for_each(|cached| cached.free(Detail::Whole));
        assert_eq!(cache.memory.available_permits(), BYTES);
    }

    #[tokio::test]
    async fn nothing_that_may_hold_the_data_of_a_secret_is_cached() {
        let cache = cache_of("secrets");
        assert!(!(0..3).any(|_| cache.record_list("a", Detail::Whole)));
        let mut secret =
            json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"a": "x".repeat(9000)}});
        assert!(cache.of_new(&value::encode(&secret)).summary().is_some());
        secret["metadata"]["annotations"] = json!({"applied": "x"});
        let value = value::encode(&secret);
        let cached = Cached::default();
        cache.keep_summary(&cached, &cache.summarizer.summarize(&value, usize::MAX).unwrap());
        assert!(cache.of_new(&value).summary().is_none() && cached.summary().is_none());
    }
}
