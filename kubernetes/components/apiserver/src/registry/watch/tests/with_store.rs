//! Hubs and their history on a real store.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::{Context, Waker},
    time::Duration,
};

use bytes::Bytes;
use client::{Client, Delete, Op, Put, Txn};
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
};
use rand::{Rng, SeedableRng, rngs::StdRng};
use serde_json::json;
use tokio::{sync::Notify, time::timeout};

use super::{
    super::{SharedWatch, Source, Topic, WatchReader},
    Change, PREFIX, Scope, identity,
    model::Wakes,
    store::Store,
    value,
};
use crate::{
    api::Status,
    config::Config,
    loopback,
    registry::{Registry, watch},
    storage::{Converter, Storage},
};

struct Cluster {
    _store: Store,
    storage: Storage,
    is_progress_reliable: Arc<AtomicBool>,
    rng: StdRng,
    changes: Vec<Change>,
}

impl Cluster {
    async fn start(is_progress_reliable: bool) -> Cluster {
        let store = Store::start().await;
        let storage = Storage::new(Client::connect([store.url()]).unwrap(), "/registry");
        let is_progress_reliable = Arc::new(is_progress_reliable.into());
        let rng = StdRng::seed_from_u64(1);
        Cluster { _store: store, storage, is_progress_reliable, rng, changes: Vec::new() }
    }

    fn hub(&self, revision: i64, buffer_bytes: usize) -> Arc<SharedWatch> {
        let mut source = Source::new(self.storage.clone(), PREFIX.into(), true, self.is_progress_reliable.clone());
        source.buffer_bytes = buffer_bytes;
        Arc::new(SharedWatch::start(source, revision))
    }

    async fn write(&mut self) -> i64 {
        let changes = Change::transaction(&mut self.rng, &self.changes, 0);
        let operations = changes.iter().map(|change| match change.new {
            Some(node) => Op::put(Put::new(change.key(), value(node))),
            None => Op::delete(Delete::key(change.key())),
        });
        let response = self.storage.client().txn(operations.fold(Txn::new(), Txn::then)).await.unwrap();
        let revision = response.header.unwrap().revision;
        self.changes.extend(changes.into_iter().map(|change| Change { revision, ..change }));
        revision
    }

    async fn write_elsewhere(&self) -> i64 {
        self.storage.client().put(Put::new("/elsewhere", "")).await.unwrap().header.unwrap().revision
    }
}

/// The reader's events up to `last`. No event announces progress to most readers, so it is polled.
async fn events(hub: &SharedWatch, reader: &mut WatchReader, last: i64) -> Vec<(i64, String)> {
    let mut seen = Vec::new();
    let reading = async {
        while reader.revision() < last {
            match timeout(Duration::from_millis(200), reader.next()).await {
                Ok(events) => seen.extend(events.unwrap().iter().map(|event| identity(event))),
                Err(_) => hub.request_progress(),
            }
        }
    };
    timeout(Duration::from_secs(120), reading).await.expect("the reader catches up");
    seen
}

#[tokio::test]
async fn readers_of_any_speed_and_age_get_exactly_their_events() {
    for is_progress_reliable in [true, false] {
        let mut cluster = Cluster::start(is_progress_reliable).await;
        let mut newest = 0;
        for _ in 0..30 {
            newest = cluster.write().await;
        }
        // The buffer holds about ten events, so most readers fall behind again and again.
        let hub = cluster.hub(newest, 10_000);
        let mut readers = Vec::new();
        for _ in 0..150 {
            newest = cluster.write().await;
            if cluster.rng.random_bool(0.3) {
                let scope = Scope::random(&mut cluster.rng);
                let start = cluster.rng.random_range(1..=newest);
                readers.push((scope, start, WatchReader::new(hub.clone(), scope.topic(), start), Vec::new()));
            }
            for (number, (_, _, reader, seen)) in readers.iter_mut().enumerate() {
                // This cancels most calls, as a `select!` does.
                if cluster.rng.random_ratio(1, 1 + number as u32)
                    && let Some(events) = reader.next().now_or_never()
                {
                    seen.extend(events.unwrap().iter().map(|event| identity(event)));
                }
            }
        }
        let hub = &hub;
        let changes = &cluster.changes;
        join_all(readers.into_iter().map(|(scope, start, mut reader, mut seen)| async move {
            seen.extend(events(hub, &mut reader, newest).await);
            assert_eq!(seen, scope.expected(changes, start, newest), "{scope:?} after {start}");
        }))
        .await;
    }
}

#[tokio::test]
async fn readers_that_resume_after_a_restart_share_the_history() {
    let mut cluster = Cluster::start(true).await;
    let first = cluster.write().await;
    for _ in 0..100 {
        cluster.write().await;
    }
    let newest = cluster.write_elsewhere().await;
    let hub = cluster.hub(newest, 1 << 20);
    let readers = (0..1000).map(|_| {
        let scope = Scope::random(&mut cluster.rng);
        let start = cluster.rng.random_range(first..newest);
        let changes = &cluster.changes;
        let mut reader = WatchReader::new(hub.clone(), scope.topic(), start);
        let hub = &hub;
        async move { assert_eq!(events(hub, &mut reader, newest).await, scope.expected(changes, start, newest)) }
    });
    join_all(readers.collect::<Vec<_>>()).await;
    // The store is read only for a reader that is older than all before it.
    let segments = hub.hub.history.segments();
    assert!((1..30).contains(&segments), "{segments} segments");
}

#[tokio::test]
async fn compacted_history_is_an_error_and_later_history_is_not() {
    let mut cluster = Cluster::start(true).await;
    let first = cluster.write().await;
    cluster.write().await;
    let compacted = cluster.write_elsewhere().await;
    cluster.storage.client().compact(compacted, true).await.unwrap();
    let newest = cluster.write().await;
    // The hub itself starts too early, and skips ahead.
    let hub = cluster.hub(first, 1 << 20);
    for _ in 0..2 {
        let mut reader = WatchReader::new(hub.clone(), Topic::ALL, first);
        let status = loop {
            match reader.next().await {
                Ok(events) => assert!(events.is_empty()),
                Err(status) => break status,
            }
        };
        assert_eq!((status.code, reader.revision()), (410, first));
    }
    let mut reader = WatchReader::new(hub.clone(), Topic::ALL, compacted);
    assert_eq!(events(&hub, &mut reader, newest).await, Scope::Progress.expected(&cluster.changes, compacted, newest));
}

#[tokio::test]
async fn progress_is_requested_only_from_a_store_that_reports_it_reliably() {
    let mut cluster = Cluster::start(false).await;
    let first = cluster.write_elsewhere().await;
    let hub = cluster.hub(first, 1 << 20);
    let mut reader = WatchReader::new(hub.clone(), Topic::PROGRESS, first);
    for _ in 0..20 {
        let before = reader.revision();
        let own = cluster.write().await;
        assert_eq!(events(&hub, &mut reader, own).await, Scope::Progress.expected(&cluster.changes, before, own));
        cluster.write_elsewhere().await;
        hub.request_progress();
        cluster.storage.revision().await.unwrap();
        assert_eq!(reader.revision(), own);
    }
    cluster.is_progress_reliable.store(true, Ordering::Relaxed);
    let other = cluster.write_elsewhere().await;
    assert!(events(&hub, &mut reader, other).await.is_empty());
}

#[tokio::test]
async fn a_buffer_that_its_only_reader_has_read_stays_small() {
    let cluster = Cluster::start(true).await;
    let first = cluster.write_elsewhere().await;
    let hub = cluster.hub(first, 8 << 20);
    let mut reader = WatchReader::new(hub.clone(), Topic::ALL, first);
    for number in 0..40 {
        let put = Put::new(format!("{PREFIX}a/{number}"), vec![b'x'; 100 << 10]);
        let revision = cluster.storage.client().put(put).await.unwrap().header.unwrap().revision;
        assert_eq!(events(&hub, &mut reader, revision).await.len(), 1);
    }
    let bytes = hub.hub.dispatcher.lock().log.bytes();
    assert!((512 << 10..2 << 20).contains(&bytes), "{bytes}");
}

/// The Node authorizer must know a pod when its kubelet asks for the pod's Secrets.
#[tokio::test]
async fn an_informer_wakes_with_the_watch_of_a_node_however_many_watch_all_pods() {
    let cluster = Cluster::start(true).await;
    let first = cluster.write_elsewhere().await;
    let registry = Arc::new(Registry::new(Config::default(), cluster.storage.clone()));
    let pods = registry.catalog().preferred("", "pods").unwrap().clone();
    let mut informer = watch::changes(registry.clone(), pods.clone(), None);
    while !matches!(informer.next().await.unwrap(), loopback::Change::Synced) {}
    let _many: Vec<WatchReader> = (0..2000).map(|_| registry.follow(&pods, Topic::ALL, first)).collect();
    let mut kubelet = registry.follow(&pods, Topic::node("n"), first);
    for name in ["a", "b", "c"] {
        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(wakes.clone());
        assert!(informer.poll_next_unpin(&mut Context::from_waker(&waker)).is_pending());
        let metadata = json!({"name": name, "namespace": "a"});
        let pod = json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": {"nodeName": "n"}});
        let put = Put::new(format!("{PREFIX}a/{name}"), crate::storage::value::encode(&pod));
        cluster.storage.client().put(put).await.unwrap();
        while kubelet.next().await.unwrap().is_empty() {}
        assert_ne!(wakes.0.load(Ordering::Relaxed), 0, "pod {name}");
        assert!(matches!(informer.next().await.unwrap(), loopback::Change::Applied(_)));
    }
}

/// A conversion webhook that answers when it is released.
#[derive(Debug, Default)]
struct SlowWebhook {
    calls: AtomicUsize,
    called: Notify,
    released: Notify,
}

impl Converter for SlowWebhook {
    fn to_storage_version(&self, value: Bytes) -> BoxFuture<'_, Result<Bytes, Status>> {
        Box::pin(async move { Ok(value) })
    }

    fn to_served_version(&self, values: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<Bytes>, Status>> {
        Box::pin(async move {
            self.calls.fetch_add(1, Ordering::Relaxed);
            self.called.notify_one();
            self.released.notified().await;
            Ok(vec![Bytes::from("converted"); values.len()])
        })
    }

    fn is_outdated(&self, _value: &[u8]) -> bool {
        false
    }
}

/// Hubs and reads of history interrupt their wait to request progress.
#[tokio::test]
async fn a_conversion_continues_when_the_wait_for_its_events_is_interrupted() {
    let cluster = Cluster::start(true).await;
    let webhook = Arc::new(SlowWebhook::default());
    let storage = cluster.storage.scoped(None, Some(webhook.clone() as Arc<dyn Converter>));
    let mut watcher = storage.watch(PREFIX, cluster.write_elsewhere().await).await.unwrap();
    for calls in 1..=2 {
        cluster.storage.client().put(Put::new(format!("{PREFIX}a/{calls}"), value("n"))).await.unwrap();
        tokio::select! {
            _ = watcher.next() => panic!("the webhook has not answered"),
            () = webhook.called.notified() => {}
        }
        webhook.released.notify_one();
        let response = watcher.next().await.unwrap();
        assert_eq!(response.events[0].kv.as_ref().unwrap().value, "converted");
        assert_eq!(webhook.calls.load(Ordering::Relaxed), calls);
    }
}
