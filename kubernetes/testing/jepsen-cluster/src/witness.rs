//! Follows the store through all members at once, past the API servers. What it sees is the truth for the checks.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use client::{Get, Watch};
use jepsen::check::verdict::Verdict;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use proto::mvccpb::{KeyValue, event::EventType};
use schema::Object;
use tokio::time::{Instant, sleep};

use crate::cluster::{self, SERVERS};

/// The keys whose changes are kept.
const KEPT: [&str; 5] = [
    "/registry/configmaps/default/",
    "/registry/deployments/default/",
    "/registry/leases/kube-system/kube-",
    "/registry/pods/default/",
    "/registry/services/specs/",
];

#[derive(Clone, Debug)]
pub struct Change {
    /// When the first member reported it.
    pub seen: Instant,
    pub revision: i64,
    pub key: String,
    /// `None` for a deletion.
    pub object: Option<Object>,
    pub create_revision: i64,
    pub version: i64,
}

#[derive(Clone)]
pub struct Witness(Arc<Mutex<Seen>>);

struct Seen {
    /// Everything up to this revision is in `changes`.
    revision: i64,
    changes: Vec<Change>,
    /// Changes that a member reported, and that another or the same one did not have later.
    lost: Verdict,
}

impl Witness {
    /// The changes begin with the objects that exist now.
    pub async fn start() -> Result<Self> {
        let mut present = cluster::store(0)?.get(Get::prefix("/registry/")).await?;
        present.kvs.sort_by_key(|kv| kv.mod_revision);
        let changes = present.kvs.iter().filter_map(|kv| Change::new(kv, false)).collect();
        let revision = present.header.map_or(0, |header| header.revision);
        let witness = Self(Arc::new(Mutex::new(Seen { revision, changes, lost: Verdict::default() })));
        for server in 0..SERVERS {
            let witness = witness.clone();
            tokio::spawn(async move {
                // A watch fails when its member is down, or has compacted what it had missed.
                while witness.follow(server).await.is_err() {
                    sleep(Duration::from_millis(200)).await;
                }
            });
        }
        Ok(witness)
    }

    async fn follow(&self, server: usize) -> Result<()> {
        // The member must repeat the last known change: a store that lost writes uses their revisions again.
        let mut last = self.changes().last().cloned();
        let from = last.as_ref().map_or_else(|| self.revision() + 1, |last| last.revision);
        let mut watcher = cluster::store(server)?.watch(Watch::all().from_revision(from)).await?;
        loop {
            let events = watcher.next().await?.events;
            let mut seen = self.0.lock();
            if let Some(last) = last.take_if(|_| !events.is_empty()) {
                let mut repeated = events
                    .iter()
                    .filter_map(|event| Change::new(event.kv.as_ref()?, event.r#type() == EventType::Delete));
                let is_same = |change: Change| {
                    (change.revision, &change.key, &change.object) == (last.revision, &last.key, &last.object)
                };
                if !repeated.any(is_same) {
                    let what = format!("server {server} lacks the change of {} at revision {from}", last.key);
                    seen.lost.found("history rewritten", [], what);
                }
            }
            let known = seen.revision;
            for event in &events {
                let Some(kv) = event.kv.as_ref().filter(|kv| kv.mod_revision > known) else { continue };
                seen.revision = kv.mod_revision;
                seen.changes.extend(Change::new(kv, event.r#type() == EventType::Delete));
            }
        }
    }

    pub fn lost(&self) -> Verdict {
        std::mem::take(&mut self.0.lock().lost)
    }

    pub fn revision(&self) -> i64 {
        self.0.lock().revision
    }

    pub fn latest(&self, key: &str) -> Option<Change> {
        self.changes().iter().rev().find(|change| change.key == key).cloned()
    }

    /// In the order of their revisions.
    pub fn changes(&self) -> MappedMutexGuard<'_, [Change]> {
        MutexGuard::map(self.0.lock(), |seen| seen.changes.as_mut_slice())
    }
}

impl Change {
    fn new(kv: &KeyValue, is_deletion: bool) -> Option<Self> {
        let key = String::from_utf8_lossy(&kv.key).into_owned();
        KEPT.iter().any(|prefix| key.starts_with(prefix)).then(|| Self {
            seen: Instant::now(),
            revision: kv.mod_revision,
            object: (!is_deletion).then(|| decode(&kv.value)),
            key,
            create_revision: kv.create_revision,
            version: kv.version,
        })
    }

    #[cfg(test)]
    pub fn of(revision: i64, key: &str, object: Option<Object>) -> Self {
        Self { seen: Instant::now(), revision, key: key.to_owned(), object, create_revision: 0, version: 0 }
    }
}

/// Without `managedFields`, which would take most of a long run's memory.
fn decode(stored: &[u8]) -> Object {
    let mut object: Object = serde_json::from_slice(stored).expect("the API server stores JSON");
    object["metadata"]["managedFields"].take();
    object
}
