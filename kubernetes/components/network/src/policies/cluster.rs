//! The objects that the rules depend on, indexed, and what has changed in them since the last plan.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, Str,
    core::{Namespace, Node, Pod},
    networking::NetworkPolicy,
};

use super::{
    proxy, rules,
    selector::{Namespaces, PodSelector, SelectorIndex},
};
use crate::{budget::Budget, kernel::Family, objects::pod_address};

/// The namespace in which policies see the built-in DNS server and Ingress proxy.
pub const DNS_NAMESPACE: &str = "kube-system";
/// The most that the policies of one namespace may cost, as [`rules::cost`] counts.
pub const NAMESPACE_LIMIT: usize = 100_000;

/// It is built from the deltas' new states alone. These add up to the informers' caches even if deltas were merged.
#[derive(Default)]
pub struct Cluster {
    /// By namespace and name.
    pods: BTreeMap<Str, BTreeMap<Str, Arc<Pod>>>,
    /// The pods whose status has each address.
    holders: HashMap<IpAddr, Vec<Arc<Pod>>>,
    /// Pods of this node with the address that the kubelet has just reported. They take precedence over `holders`.
    claims: BTreeMap<IpAddr, Arc<Pod>>,
    namespaces: HashMap<Str, Arc<Namespace>>,
    /// The source addresses of the Ingress proxies, by node.
    proxies: BTreeMap<Str, Vec<IpAddr>>,
    policies: BTreeMap<Key, (Arc<NetworkPolicy>, PodSelector)>,
    policy_index: SelectorIndex<Key>,
    pub budget: Budget<NAMESPACE_LIMIT>,
    changes: Changes,
}

#[derive(Default)]
pub struct Changes {
    /// The addresses whose pod, or whose pod's namespace, may have changed.
    pub addresses: BTreeSet<IpAddr>,
    pub policies: BTreeSet<Key>,
    /// Whether the labels of [`DNS_NAMESPACE`] have changed.
    pub dns: bool,
    /// Whether the addresses of the Ingress proxies have changed.
    pub proxies: bool,
}

/// The pod that has an address.
#[derive(Clone, Copy)]
pub struct Owner<'a> {
    pub pod: &'a Pod,
    pub namespace: Option<&'a Namespace>,
    pub is_claimed: bool,
}

fn addresses(pod: &Pod) -> impl Iterator<Item = IpAddr> {
    Family::ALL.into_iter().filter_map(|family| pod_address(pod, family))
}

impl Cluster {
    pub fn update_pod(&mut self, delta: Delta<Pod>) {
        let namespace = delta.object().metadata.namespace.clone();
        let name = delta.object().metadata.name.clone();
        let pods = self.pods.entry(namespace.clone()).or_default();
        // The last state of a deleted pod may have other addresses than the state that is stored here.
        let old = match &delta.new {
            Some(new) => pods.insert(name, new.clone()),
            None => pods.remove(&name),
        };
        if pods.is_empty() {
            self.pods.remove(&namespace);
        }
        for (old, address) in old.iter().flat_map(|old| addresses(old).map(move |address| (old, address))) {
            let holders = self.holders.entry(address).or_default();
            holders.retain(|holder| !Arc::ptr_eq(holder, old));
            if holders.is_empty() {
                self.holders.remove(&address);
            }
            self.changes.addresses.insert(address);
        }
        for (new, address) in delta.new.iter().flat_map(|new| addresses(new).map(move |address| (new, address))) {
            self.holders.entry(address).or_insert_with(|| Vec::with_capacity(1)).push(new.clone());
            self.changes.addresses.insert(address);
        }
    }

    pub fn update_namespace(&mut self, delta: Delta<Namespace>) {
        let name = delta.object().metadata.name.clone();
        let old = match &delta.new {
            Some(new) => self.namespaces.insert(name.clone(), new.clone()),
            None => self.namespaces.remove(&name),
        };
        if old.as_ref().map(|old| old.labels()) != delta.new.as_ref().map(|new| new.labels()) {
            self.changes.dns |= name == DNS_NAMESPACE;
            let pods = self.pods.get(&name).into_iter().flat_map(BTreeMap::values);
            self.changes.addresses.extend(pods.flat_map(|pod| addresses(pod)).chain(self.claims.keys().copied()));
        }
    }

    pub fn update_node(&mut self, delta: Delta<Node>) {
        let name = delta.object().metadata.name.clone();
        let new = delta.new.as_deref().filter(|node| proxy::may_run_on(node)).map(proxy::ingress_proxy_addresses);
        self.changes.proxies |= self.proxies.remove(&name) != new;
        self.proxies.extend(new.map(|addresses| (name, addresses)));
    }

    pub fn have_proxies_changed(&self) -> bool {
        self.changes.proxies
    }

    pub fn proxy_addresses(&self, family: Family) -> impl Iterator<Item = IpAddr> {
        self.proxies.values().flatten().copied().filter(move |address| Family::of(*address) == family)
    }

    pub fn update_policy(&mut self, delta: Delta<NetworkPolicy>) {
        let key = delta.key();
        if let Some((_, selector)) = self.policies.remove(&key) {
            self.policy_index.remove(&key, &selector);
        }
        self.changes.policies.extend(self.budget.set(&key, delta.new.as_deref().map_or(0, rules::cost)));
        if let Some(policy) = delta.new {
            let selector = PodSelector::of_policy(&policy);
            self.policy_index.insert(&key, &selector);
            self.policies.insert(key.clone(), (policy, selector));
        }
        self.changes.policies.insert(key);
    }

    pub fn set_claims(&mut self, pods: &[Arc<Pod>]) {
        let claims = pods.iter().flat_map(|pod| addresses(pod).map(move |address| (address, pod.clone()))).collect();
        let old = std::mem::replace(&mut self.claims, claims);
        let is_kept = |address: &IpAddr| {
            old.get(address).zip(self.claims.get(address)).is_some_and(|(old, new)| Arc::ptr_eq(old, new))
        };
        self.changes.addresses.extend(old.keys().chain(self.claims.keys()).filter(|address| !is_kept(address)));
    }

    /// The policies that have changed since the last plan, and are beyond their namespace's budget.
    pub fn newly_refused(&self) -> impl Iterator<Item = &NetworkPolicy> {
        self.changes.policies.iter().filter(|key| self.budget.refuses(key)).filter_map(|key| self.policy(key))
    }

    pub fn take_changes(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// The changes that lead from nothing to the current state.
    pub fn everything(&self) -> Changes {
        Changes { addresses: self.holders.keys().chain(self.claims.keys()).copied().collect(), ..Changes::default() }
    }

    pub fn has_policies(&self) -> bool {
        !self.policies.is_empty()
    }

    pub fn policy(&self, key: &Key) -> Option<&NetworkPolicy> {
        self.policies.get(key).map(|(policy, _)| &**policy)
    }

    /// The policies that apply to a pod.
    pub fn policies_of(&self, pod: &Pod) -> BTreeSet<Key> {
        self.policies_among(&self.policy_index, pod)
    }

    /// An index of those of the policies that exist, for [`Self::policies_among`].
    pub fn index_of(&self, keys: &BTreeSet<Key>) -> SelectorIndex<Key> {
        let mut index = SelectorIndex::default();
        for (key, (_, selector)) in keys.iter().filter_map(|key| self.policies.get_key_value(key)) {
            index.insert(key, selector);
        }
        index
    }

    /// The policies in the index that apply to a pod.
    pub fn policies_among(&self, index: &SelectorIndex<Key>, pod: &Pod) -> BTreeSet<Key> {
        let candidates = index.candidates(pod, None).into_iter();
        candidates.filter(|key| self.policies[*key].1.matches(pod, None)).cloned().collect()
    }

    pub fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.namespaces.get(name).map(|namespace| &**namespace)
    }

    pub fn pod(&self, namespace: &str, name: &str) -> Option<&Pod> {
        self.pods.get(namespace)?.get(name).map(|pod| &**pod)
    }

    /// The number of pods whose status has this address.
    pub fn holder_count(&self, address: IpAddr) -> usize {
        self.holders.get(&address).map_or(0, Vec::len)
    }

    pub fn owner(&self, address: IpAddr) -> Option<Owner<'_>> {
        // The status of a pod that has released its address can lag behind that of the pod that has reused it.
        let newest = || {
            let holders = self.holders.get(&address)?.iter();
            holders.max_by_key(|pod| {
                (!pod.is_deleted(), pod.metadata.creation_timestamp, Reverse((pod.namespace(), pod.name())))
            })
        };
        let claim = self.claims.get(&address);
        let pod = claim.or_else(newest)?;
        Some(Owner { pod, namespace: self.namespace(pod.namespace()), is_claimed: claim.is_some() })
    }

    /// Returns at least the addresses whose owners match one of the selectors. It reads only the pods of the namespaces
    /// that they select, and each of them once.
    pub fn addresses_matching(&self, selectors: &[&PodSelector], family: Family) -> Vec<IpAddr> {
        let mut index = SelectorIndex::default();
        selectors.iter().enumerate().for_each(|(number, selector)| index.insert(&number, selector));
        let scopes: HashSet<&Namespaces> = selectors.iter().map(|selector| &selector.namespaces).collect();
        let mut found: Vec<IpAddr> = self.claims.keys().copied().filter(|it| Family::of(*it) == family).collect();
        for (name, pods) in &self.pods {
            let namespace = self.namespace(name);
            if scopes.iter().any(|scope| scope.matches(name, namespace)) {
                let is_match = |pod: &&Arc<Pod>| match selectors {
                    // A few comparisons cost less than hashing the pod's labels.
                    _ if selectors.len() <= 8 => selectors.iter().any(|selector| selector.matches(pod, namespace)),
                    _ => !index.candidates(pod, namespace).is_empty(),
                };
                found.extend(pods.values().filter(is_match).filter_map(|pod| pod_address(pod, family)));
            }
        }
        found
    }
}
