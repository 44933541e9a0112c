//! Lists of pods when the index cannot be used.

use std::{
    ops,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use client::{Client, Put};
use futures::{FutureExt, future::join_all};
use serde_json::json;

use super::{Detail, ENTRIES_BYTES_MAX, Phase, Query, cache::Cached, follow::Index, select, state::Parsed};
use crate::{
    api::{Status, User},
    budget::{self, Budget, Pool, Purpose},
    catalog::Resource,
    config::Config,
    registry::{Registry, list, selection::SelectionPredicate, watch::tests::store::Store},
    storage::{At, Cursor, Storage, value},
};

const PREFIX: &str = "/registry/pods/";
const OF_NODE: &str = "spec.nodeName=n0";

struct Cluster {
    _store: Store,
    registry: Arc<Registry>,
    pods: Arc<Resource>,
}

/// Pods with an even number are on the node of [`OF_NODE`].
fn pod(number: usize) -> Bytes {
    let metadata = json!({"name": format!("p{number}"), "namespace": "a", "labels": {"app": "a"}});
    let spec = json!({"nodeName": format!("n{}", number % 2)});
    value::encode(&json!({"kind": "Pod", "apiVersion": "v1", "metadata": metadata, "spec": spec}))
}

impl Cluster {
    /// Starts with 40 pods, and without an index.
    async fn start() -> Cluster {
        let store = Store::start().await;
        let storage = Storage::new(Client::connect([store.url()]).unwrap(), "/registry");
        let registry = Arc::new(Registry::new(Config::default(), storage));
        registry.is_progress_reliable.store(true, Ordering::Relaxed);
        let pods = registry.catalog().preferred("", "pods").unwrap().clone();
        let cluster = Cluster { _store: store, registry, pods };
        cluster.create(0..40).await;
        cluster
    }

    async fn put(&self, number: usize, value: Bytes) {
        self.registry.storage.client().put(Put::new(format!("{PREFIX}a/p{number}"), value)).await.unwrap();
    }

    async fn create(&self, numbers: ops::Range<usize>) {
        for number in numbers {
            self.put(number, pod(number)).await;
        }
    }

    fn index(&self) -> Arc<Index> {
        self.registry.indexes.by_prefix.lock()[PREFIX].clone()
    }

    async fn is_indexed(&self, labels: &str, fields: &str) -> bool {
        let selection = SelectionPredicate::read(labels, fields, "", &self.pods).unwrap();
        let query = Query {
            resource: &self.pods,
            prefix: PREFIX,
            start: &[],
            selection: &selection,
            at: At::Newest,
            limit: 0,
            detail: Detail::Whole,
        };
        select(&self.registry, &query).await.unwrap().is_some()
    }

    /// The number of pods in the list of the node.
    async fn count(&self) -> Result<usize, Status> {
        let selection = SelectionPredicate::read("", OF_NODE, "", &self.pods)?;
        let mut listing = list::initial(&self.registry, &self.pods, PREFIX, &selection).await?;
        let mut count = 0;
        while let Some(items) = listing.next().await? {
            count += items.len();
        }
        Ok(count)
    }
}

#[tokio::test]
async fn a_node_gets_all_its_pods_when_the_index_becomes_full() {
    let cluster = Cluster::start().await;
    cluster.registry.indexes.pod_entries.forget_permits(ENTRIES_BYTES_MAX - 40_000);
    assert!(cluster.is_indexed("", OF_NODE).await);
    cluster.create(40..200).await;
    assert_eq!(cluster.count().await.unwrap(), 100);
    assert!(matches!(*cluster.index().phase.borrow(), Phase::Off));
}

#[tokio::test]
async fn a_node_gets_the_error_of_the_store_when_the_index_cannot_be_built() {
    let cluster = Cluster::start().await;
    cluster.put(0, "k8s:enc:aescbc:v1:missing:0123".into()).await;
    assert_eq!(cluster.count().await.unwrap_err().code, 500);
    cluster.put(0, pod(0)).await;
    assert_eq!(cluster.count().await.unwrap(), 20);
}

#[tokio::test]
async fn an_index_that_is_ahead_of_the_store_is_not_used_again() {
    let cluster = Cluster::start().await;
    assert!(cluster.is_indexed("", OF_NODE).await);
    // The list reads this revision before the task of the index can run.
    cluster.index().phase.send_modify(|phase| {
        let Phase::Ready(state) = phase else { panic!("the index is not ready") };
        state.revision += 1000;
    });
    assert!(!cluster.is_indexed("app=a", "").await);
    assert!(cluster.registry.indexes.distrusted.is_cancelled());
    cluster.create(40..50).await;
    assert!(!cluster.is_indexed("", OF_NODE).await);
    assert_eq!(cluster.count().await.unwrap(), 25);
}

#[tokio::test]
async fn an_index_with_an_object_that_the_store_lacks_is_not_used_again() {
    let cluster = Cluster::start().await;
    assert!(cluster.is_indexed("", OF_NODE).await);
    let index = cluster.index();
    index.phase.send_modify(|phase| {
        let Phase::Ready(state) = phase else { panic!("the index is not ready") };
        let lost = Parsed { value_bytes: 1, terms: index.selectable.terms(&pod(98)), cached: Cached::default() };
        state.put(b"/registry/pods/a/p98", 1, Some(lost)).unwrap();
    });
    assert_eq!(cluster.count().await.unwrap_err().code, 500);
    assert_eq!(cluster.count().await.unwrap(), 20);
}

#[tokio::test]
async fn a_long_selector_does_not_use_the_index() {
    let cluster = Cluster::start().await;
    let labels = |count: usize| (0..count).map(|number| format!("!k{number}")).collect::<Vec<_>>().join(",");
    assert!(cluster.is_indexed(&labels(15), OF_NODE).await);
    assert!(!cluster.is_indexed(&labels(16), OF_NODE).await);
}

#[tokio::test]
async fn items_do_not_keep_the_buffer_of_an_object_that_did_not_match() {
    let cluster = Cluster::start().await;
    let mut long = value::decode(&pod(0), 1).unwrap();
    long["metadata"]["labels"]["other"] = "x".repeat(5000).into();
    cluster.put(0, value::encode(&long)).await;
    let selection = SelectionPredicate::read("!other", OF_NODE, "", &cluster.pods).unwrap();
    let mut listing = list::initial(&cluster.registry, &cluster.pods, PREFIX, &selection).await.unwrap();
    let items = listing.next_whole().await.unwrap().unwrap();
    assert_eq!(items.len(), 19);
    assert!(items.iter().all(|item| item.key.is_unique() && item.value.is_unique()));
}

/// A page is charged before its size is known, so only the number of reads bounds what a client's lists fetch at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn many_lists_of_one_client_take_turns_at_the_store() {
    let cluster = Cluster::start().await;
    let pool = Arc::new(Pool::new(2, 128 << 20));
    let cursor = Cursor::below(cluster.registry.storage.clone(), PREFIX.to_owned(), At::Newest);
    let lists = async move {
        let mut cursors = vec![cursor; 20];
        let mut pages = join_all(cursors.iter_mut().map(Cursor::next));
        assert!(futures::poll!(&mut pages).is_pending());
        assert!(tokio::task::unconstrained(budget::page_read("")).now_or_never().is_none());
        assert!(pages.await.into_iter().all(|page| page.unwrap().len() == 40));
    };
    let budget = Budget::new(&pool, pool.flow_of(&User::default(), "a"), Purpose::Read);
    // On the only worker, no response arrives between the two polls.
    tokio::spawn(async move { budget.run(lists.boxed(), || {}).await }).await.unwrap().unwrap();
}
