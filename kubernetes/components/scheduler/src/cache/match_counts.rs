//! The number of pods on each node that match a query. A query is counted once, and then follows the pods' changes.

use std::{collections::HashMap, sync::Arc};

use api_types::Str;

use super::{
    namespaces::Namespaces,
    node_counts::NodeCounts,
    selector_index::{SelectorIndex, required_labels},
};
use crate::framework::{NodeIndex, NodeInfo, PodInfo, PodSelector};

/// The counts of all queries may have `BUDGET` plus `BUDGET_PER_NODE` entries for each node, of about 16 bytes. Beyond
/// that, the less recently used half of the queries is evicted.
const BUDGET: usize = 1 << 15;
const BUDGET_PER_NODE: usize = 256;
/// A query itself takes about as much memory as this many entries.
const QUERY_SIZE: usize = 48;
/// The pods of this many nodes are counted without looking for a label that narrows the search.
const FEW_NODES: usize = 100;
const INDEXED_LABELS_MAX: usize = 32;

/// Selects the pods that match all the selectors. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Query {
    pub selectors: Vec<PodSelector>,
    pub includes_terminating: bool,
}

impl Query {
    fn matches(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        self.selectors.iter().all(|selector| namespaces.selects(selector, pod))
            && (self.includes_terminating || !pod.is_terminating())
    }
}

#[derive(Default)]
pub struct MatchCounts {
    entries: HashMap<Arc<Query>, Entry>,
    /// The queries by their first selector.
    by_selector: SelectorIndex<Arc<Query>>,
    /// Only the label keys that queries have needed.
    labels: Vec<LabelIndex>,
    /// The sum of [`Entry::size`].
    size: usize,
    clock: u64,
}

struct Entry {
    last_used: u64,
    counts: NodeCounts,
}

impl Entry {
    fn size(&self) -> usize {
        QUERY_SIZE + self.counts.len()
    }
}

/// Where the pods with one label key are, by namespace and value.
struct LabelIndex {
    key: Str,
    nodes: HashMap<(Str, Str), NodeCounts>,
}

impl LabelIndex {
    fn new(key: &str, nodes: &[NodeInfo]) -> Self {
        let mut index = Self { key: key.into(), nodes: HashMap::new() };
        for (node, info) in nodes.iter().enumerate() {
            info.pods.iter().for_each(|pod| index.update(pod, node, 1));
        }
        index
    }

    fn update(&mut self, pod: &PodInfo, node: NodeIndex, change: i32) {
        let Some(value) = pod.labels().get(&self.key) else { return };
        let key = (pod.namespace().clone(), value.clone());
        let counts = self.nodes.entry(key.clone()).or_default();
        counts.update(node, change);
        if counts.is_empty() {
            self.nodes.remove(&key);
        }
    }
}

impl MatchCounts {
    /// Returns the counts by node index.
    pub fn get(&mut self, query: &Query, nodes: &[NodeInfo], namespaces: &Namespaces) -> Vec<u32> {
        if self.size > BUDGET + BUDGET_PER_NODE * nodes.len() {
            let mut times: Vec<_> = self.entries.values().map(|entry| entry.last_used).collect();
            let median = *times.select_nth_unstable(self.entries.len() / 2).1;
            self.evict_if(|_, entry| entry.last_used <= median);
        }
        self.clock += 1;
        if let Some(entry) = self.entries.get_mut(query) {
            entry.last_used = self.clock;
            return entry.counts.by_index(nodes.len());
        }
        let first = &query.selectors[0];
        let mut entry = Entry { last_used: self.clock, counts: NodeCounts::default() };
        for node in self.nodes_to_search(first, nodes) {
            let matching = nodes[node].pods.iter().filter(|pod| query.matches(pod, namespaces));
            matching.for_each(|_| entry.counts.update(node, 1));
        }
        let query = Arc::new(query.clone());
        let counts = entry.counts.by_index(nodes.len());
        self.by_selector.insert(first.only_namespace(), &first.labels, query.clone());
        self.size += entry.size();
        self.entries.insert(query, entry);
        counts
    }

    /// `change` is 1 for an added pod and -1 for a removed one.
    pub fn update(&mut self, pod: &PodInfo, node: NodeIndex, change: i32, namespaces: &Namespaces) {
        self.labels.iter_mut().for_each(|index| index.update(pod, node, change));
        for query in self.by_selector.candidates(pod.namespace(), pod.labels()) {
            if query.matches(pod, namespaces)
                && let Some(entry) = self.entries.get_mut(query)
            {
                self.size -= entry.size();
                entry.counts.update(node, change);
                self.size += entry.size();
            }
        }
    }

    /// Evicts the queries that may depend on the labels of a namespace.
    pub fn evict_namespace_selectors(&mut self) {
        let reads_labels = |own: &PodSelector| !own.namespace_selector.requirements().is_empty();
        self.evict_if(|query, _| query.selectors.iter().any(reads_labels));
    }

    fn evict_if(&mut self, evicts: impl Fn(&Query, &Entry) -> bool) {
        for (query, entry) in self.entries.extract_if(|query, entry| evicts(query, entry)) {
            self.size -= entry.size();
            let first = &query.selectors[0];
            self.by_selector.remove(first.only_namespace(), &first.labels, |other| Arc::ptr_eq(other, &query));
        }
    }

    /// The nodes that may have a matching pod. Without this, each new workload would cost a pass over all pods.
    fn nodes_to_search(&mut self, selector: &PodSelector, nodes: &[NodeInfo]) -> Vec<NodeIndex> {
        let mut fewest: Vec<_> = (0..nodes.len()).collect();
        let Some(namespace) = selector.only_namespace() else { return fewest };
        let mut labels: Vec<_> = required_labels(&selector.labels).collect();
        labels.sort_by_key(|(key, _)| self.labels.iter().all(|index| index.key != *key));
        for (key, value) in labels {
            if fewest.len() <= FEW_NODES {
                break;
            }
            if self.labels.len() < INDEXED_LABELS_MAX && self.labels.iter().all(|index| index.key != key) {
                self.labels.push(LabelIndex::new(key, nodes));
            }
            let Some(index) = self.labels.iter().find(|index| index.key == key) else { break };
            let Some(counts) = index.nodes.get(&(namespace.clone(), value.into())) else { return Vec::new() };
            if counts.len() < fewest.len() {
                fewest = counts.iter().map(|(node, _)| node).collect();
            }
        }
        fewest
    }
}

#[cfg(test)]
mod tests {
    use schema::LabelSelector;
    use serde_json::json;

    use super::*;
    use crate::{cache::Cache, framework::fixtures::pod_info};

    #[test]
    fn a_new_query_searches_only_the_nodes_with_its_rarest_label() {
        let mut cache = Cache::default();
        for number in 0..3 * FEW_NODES {
            let labels = json!({"app": "shop", "part": (number / 2).to_string()});
            let pod = pod_info(&json!({"metadata": {"namespace": "a", "name": number.to_string(), "labels": labels}}));
            cache.set_pod(pod, &number.to_string().into());
        }
        let searched = |labels: &str| {
            let selector = PodSelector::in_namespace(&"a".into(), LabelSelector::parse(labels).unwrap());
            cache.match_counts.lock().nodes_to_search(&selector, cache.nodes()).len()
        };
        assert_eq!(["app=shop,part=7", "app=shop,part=new", "app=shop"].map(searched), [2, 0, 3 * FEW_NODES]);
    }

    #[test]
    fn queries_are_evicted_to_stay_within_the_budget() {
        let mut cache = Cache::default();
        let query = |number: usize| {
            let selector =
                PodSelector::in_namespace(&"a".into(), LabelSelector::parse(&format!("part={number}")).unwrap());
            Query { selectors: vec![selector], includes_terminating: true }
        };
        for number in 0..2000 {
            assert_eq!(cache.count_pods(&query(number)).iter().sum::<u32>(), 0);
            let metadata =
                json!({"namespace": "a", "name": number.to_string(), "labels": {"part": number.to_string()}});
            cache.set_pod(pod_info(&json!({"metadata": metadata})), &"n".into());
        }
        assert_eq!([0, 1999].map(|number| cache.count_pods(&query(number))), [[1], [1]]);
        let counts = cache.match_counts.lock();
        assert_eq!(counts.size, counts.entries.values().map(Entry::size).sum::<usize>());
        assert!(counts.size <= BUDGET + BUDGET_PER_NODE + QUERY_SIZE + 1);
    }
}
