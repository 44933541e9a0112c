//! Tracks what the table of one family holds, and computes the transaction for a change of the cluster.
//!
//! The maps `ingress` and `egress` lead from each isolated pod of the node to a chain that tries the pod's policies.
//! Chains and sets exist only for the policies that apply to a pod of this node. A pod of another node is only a member
//! of sets, so its changes need no rule.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

use api_client::Key;
use api_types::Str;

use super::{
    Options,
    cluster::{Changes, Cluster, DNS_NAMESPACE, Owner},
    ports,
    proxy::PROXIES,
    rules::{Context, Direction, NAMED_PORT, PodSet, PolicyRules, pod_chain},
    selector::{PodSelector, SelectorIndex},
};
use crate::kernel::{
    Commands, Family, Field, Protocol, Rule,
    command::{SetType, Values},
    element::{self, Element, Transaction, Value},
};

/// The chain for packets onto the pods' bridge whose destination is not a known pod.
pub const UNKNOWN_DESTINATION: &str = "unknown-destination";
/// The set of the addresses of this node's pods.
pub const LOCAL_PODS: &str = "pods";
const EMPTIED_MAX: usize = 1000;

/// The rules of each chain.
type Chains = BTreeMap<String, Arc<[Rule]>>;
/// The name of a set that has an address, and the port that follows the address in the key.
type Membership = (Arc<str>, Option<(Protocol, u16)>);

pub struct Planner {
    family: Family,
    options: Options,
    /// The pods of this node.
    local: BTreeMap<IpAddr, LocalPod>,
    /// The policies that apply to them.
    policies: BTreeMap<Key, PolicyRules>,
    chains: Chains,
    /// The elements of `pods`, `proxies`, `ingress` and `egress`.
    local_elements: BTreeSet<Element>,
    sets: BTreeMap<Arc<str>, PodSet>,
    set_index: SelectorIndex<Arc<str>>,
    /// The elements of `sets`, in order, by address.
    memberships: HashMap<IpAddr, Vec<Membership>>,
    /// At least the number of sets and chains that the table has but no longer uses.
    emptied: usize,
}

struct LocalPod {
    namespace: Str,
    policies: BTreeSet<Key>,
}

impl Planner {
    /// The planner starts with a table that has only the empty sets `pods`, `proxies`, `ingress` and `egress`.
    pub fn new(family: Family, options: Options) -> Self {
        Self {
            family,
            options,
            local: BTreeMap::new(),
            policies: BTreeMap::new(),
            chains: Chains::new(),
            local_elements: BTreeSet::new(),
            sets: BTreeMap::new(),
            set_index: SelectorIndex::default(),
            memberships: HashMap::new(),
            emptied: 0,
        }
    }

    /// Whether the table should be replaced. The kernel searches all of a table's sets for each one that it adds.
    pub fn has_many_unused(&self) -> bool {
        self.emptied > EMPTIED_MAX
    }

    /// Whether the address belongs to a pod of this node that a policy isolates in this direction.
    pub fn isolates(&self, address: IpAddr, direction: Direction) -> bool {
        let mut policies = self.local.get(&address).into_iter().flat_map(|pod| &pod.policies);
        policies.any(|key| self.policies[key].chains.contains_key(&direction))
    }

    /// Adds to `transaction` what these changes require.
    pub fn plan(&mut self, cluster: &Cluster, changes: &Changes, transaction: &mut Transaction) {
        let family = self.family;
        let mut addresses: Vec<IpAddr> =
            changes.addresses.iter().copied().filter(|it| Family::of(*it) == family).collect();
        let known = self.policies.len();
        if changes.dns {
            self.policies.clear();
        }
        for key in &changes.policies {
            self.policies.remove(key);
        }
        let has_stale_rules = self.policies.len() < known || self.chains.is_empty();
        let mut removed = Vec::new();
        let mut added = Vec::new();
        if self.update_local_pods(cluster, changes, &addresses) || has_stale_rules || changes.proxies {
            self.translate_policies(cluster);
            addresses.extend(self.update_sets(cluster, &mut transaction.commands));
            let (chains, mut elements) = self.chains_and_local_elements();
            let proxies = cluster.proxy_addresses(family).map(element::Key::Address);
            elements.extend(proxies.map(|key| Element { set: PROXIES.into(), key, value: Value::None }));
            self.write_chains(chains, &mut transaction.commands);
            removed.extend(self.local_elements.difference(&elements).cloned());
            added.extend(elements.difference(&self.local_elements).cloned());
            self.local_elements = elements;
        }
        for address in addresses {
            let new = cluster.owner(address).map_or_else(Vec::new, |owner| self.memberships_of(owner));
            let old = self.memberships.remove(&address).unwrap_or_default();
            let element = |(set, port): &Membership| {
                let key = port.map_or(element::Key::Address(address), |(protocol, port)| {
                    element::Key::Port(address, protocol, port)
                });
                Element { set: set.clone(), key, value: Value::None }
            };
            // A set that is no longer used has been flushed.
            let left = old.iter().filter(|it| new.binary_search(it).is_err() && self.sets.contains_key(&it.0));
            removed.extend(left.map(element));
            added.extend(new.iter().filter(|it| old.binary_search(it).is_err()).map(element));
            if !new.is_empty() {
                self.memberships.insert(address, new);
            }
        }
        for (mut elements, all) in [(removed, &mut transaction.removed), (added, &mut transaction.added)] {
            // The elements of one set share a command or a message.
            elements.sort_unstable();
            all.append(&mut elements);
        }
    }

    fn is_local(&self, owner: Owner<'_>) -> bool {
        owner.is_claimed || owner.pod.spec.node_name == self.options.node
    }

    /// Returns whether a pod of this node has come or gone, or has other policies now.
    fn update_local_pods(&mut self, cluster: &Cluster, changes: &Changes, addresses: &[IpAddr]) -> bool {
        let namespaces: BTreeSet<&str> = changes.policies.iter().map(|key| key.namespace.as_str()).collect();
        let mut beside_policies = Vec::new();
        if !namespaces.is_empty() {
            let pods = self.local.iter().filter(|(_, pod)| namespaces.contains(pod.namespace.as_str()));
            beside_policies.extend(pods.map(|(address, _)| *address));
        }
        let mut has_changed = false;
        for address in addresses.iter().chain(&beside_policies) {
            let old = self.local.remove(address);
            let new = cluster.owner(*address).filter(|owner| self.is_local(*owner)).map(|Owner { pod, .. }| LocalPod {
                namespace: pod.metadata.namespace.clone(),
                policies: cluster.policies_of(pod),
            });
            has_changed |= old.as_ref().map(|pod| &pod.policies) != new.as_ref().map(|pod| &pod.policies);
            self.local.extend(new.map(|pod| (*address, pod)));
        }
        has_changed
    }

    /// Keeps the rules of the policies that still apply to a pod of this node, and adds those that are missing.
    fn translate_policies(&mut self, cluster: &Cluster) {
        let used: BTreeSet<&Key> = self.local.values().flat_map(|pod| &pod.policies).collect();
        self.policies.retain(|key, _| used.contains(key));
        let context = Context {
            family: self.family,
            dns_servers: &self.options.dns,
            dns_namespace: cluster.namespace(DNS_NAMESPACE),
        };
        for key in used {
            if !self.policies.contains_key(key) {
                let rules = cluster.policy(key).map(|policy| match cluster.budget.refuses(key) {
                    true => PolicyRules::closed(policy),
                    false => PolicyRules::new(policy, &context),
                });
                self.policies.insert(key.clone(), rules.unwrap_or_default());
            }
        }
    }

    /// Creates the sets that are newly used and empties the unused ones. Returns the addresses of their members.
    fn update_sets(&mut self, cluster: &Cluster, commands: &mut Commands) -> Vec<IpAddr> {
        let used: BTreeMap<&Arc<str>, &PodSet> = self.policies.values().flat_map(|policy| &policy.sets).collect();
        let mut changed: Vec<PodSet> = Vec::new();
        self.sets.retain(|name, set| {
            let is_used = used.contains_key(name);
            if !is_used {
                commands.flush_set(self.family, name);
                self.emptied += 1;
                self.set_index.remove(name, &set.selector);
                changed.push(set.clone());
            }
            is_used
        });
        for (name, set) in used {
            if !self.sets.contains_key(name) {
                let key = if set.ports.is_empty() { &[Field::Source] } else { NAMED_PORT };
                commands.add_set(self.family, name, SetType::new(key, Values::None));
                self.set_index.insert(name, &set.selector);
                self.sets.insert(name.clone(), set.clone());
                changed.push(set.clone());
            }
        }
        let selectors: Vec<&PodSelector> =
            changed.iter().filter(|set| !set.only_local).map(|set| &set.selector).collect();
        let mut addresses =
            if selectors.is_empty() { Vec::new() } else { cluster.addresses_matching(&selectors, self.family) };
        if selectors.len() < changed.len() {
            addresses.extend(self.local.keys());
        }
        addresses
    }

    fn chains_and_local_elements(&self) -> (Chains, BTreeSet<Element>) {
        let of_policies = self.policies.values().flat_map(|policy| policy.chains.values());
        // A policy without rules costs nothing of the budget, so there may be any number of them.
        let of_policies = of_policies.filter(|chain| !chain.rules.is_empty());
        let mut chains: Chains = of_policies.map(|chain| (chain.name.clone(), chain.rules.clone())).collect();
        let mut elements = BTreeSet::new();
        let mut passes_broadcasts = true;
        for (address, pod) in &self.local {
            let key = element::Key::Address(*address);
            elements.insert(Element { set: LOCAL_PODS.into(), key, value: Value::None });
            for direction in Direction::ALL {
                let policies = pod.policies.iter().filter_map(|policy| self.policies[policy].chains.get(&direction));
                if !self.isolates(*address, direction) {
                    continue;
                }
                let with_rules = policies.filter(|chain| !chain.rules.is_empty());
                let chain = pod_chain(self.family, direction, &with_rules.map(|chain| chain.name.as_str()).collect());
                elements.insert(Element {
                    set: direction.name().into(),
                    key,
                    value: Value::Goto(chain.name.as_str().into()),
                });
                chains.insert(chain.name, chain.rules);
                // A broadcast would reach isolated pods too, so it passes only if there are none.
                passes_broadcasts &= direction != Direction::Ingress;
            }
        }
        let broadcast =
            Rule::new(self.family).equals_any(Field::PacketType, [libc::PACKET_BROADCAST, libc::PACKET_MULTICAST]);
        let unknown = passes_broadcasts.then(|| broadcast.accept()).into_iter().chain([Rule::new(self.family).drop()]);
        chains.insert(UNKNOWN_DESTINATION.into(), unknown.collect());
        (chains, elements)
    }

    /// Unused chains, like unused sets, are only emptied, because the kernel may still refer to them. They disappear
    /// when the table is replaced.
    fn write_chains(&mut self, next: Chains, commands: &mut Commands) {
        // A rule can jump only to a chain that exists.
        for name in next.keys().filter(|name| !self.chains.contains_key(*name)) {
            commands.chain(self.family, name, []);
        }
        for (name, rules) in next.iter().filter(|(name, rules)| self.chains.get(*name) != Some(rules)) {
            commands.chain(self.family, name, rules.clone());
        }
        for name in self.chains.keys().filter(|name| !next.contains_key(*name)) {
            commands.chain(self.family, name, []);
            self.emptied += 1;
        }
        self.chains = next;
    }

    fn memberships_of(&self, owner: Owner<'_>) -> Vec<Membership> {
        let mut memberships = Vec::new();
        for name in self.set_index.candidates(owner.pod, owner.namespace) {
            let set = &self.sets[name];
            if set.only_local && !self.is_local(owner) || !set.selector.matches(owner.pod, owner.namespace) {
                continue;
            }
            if set.ports.is_empty() {
                memberships.push((name.clone(), None));
            }
            memberships
                .extend(ports::resolve(&set.ports, owner.pod).into_iter().map(|port| (name.clone(), Some(port))));
        }
        memberships.shrink_to_fit();
        memberships
    }
}
