//! Tracks what the table of one family holds, and computes the transaction for a change of the cluster.
//!
//! The maps `ingress` and `egress` lead from each isolated pod of the node to a chain that tries the pod's policies.
//! Chains and sets exist only for the policies that apply to a pod of this node. A pod of another node is only a member
//! of sets, so its changes need no rule. A changed policy rewrites its own chains, and those of its pods only if they
//! have other chains to try.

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
    counted::{Change, Counted},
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

/// The chain of a pod for each direction in which it is isolated.
type PodChains = BTreeMap<Direction, String>;
/// The name of a set that has an address, and the port that follows the address in the key.
type Membership = (Arc<str>, Option<(Protocol, u16)>);

pub struct Planner {
    family: Family,
    options: Options,
    /// The pods of this node.
    local: BTreeMap<IpAddr, LocalPod>,
    /// The pods of this node to which each policy applies, if there are any.
    selected: BTreeMap<Key, BTreeSet<IpAddr>>,
    /// The rules of those policies.
    policies: BTreeMap<Key, PolicyRules>,
    /// What `pods`, `ingress` and `egress` have.
    pod_chains: BTreeMap<IpAddr, PodChains>,
    /// What `proxies` has.
    proxies: BTreeSet<IpAddr>,
    /// What [`UNKNOWN_DESTINATION`] does. It is `None` before the first plan.
    passes_broadcasts: Option<bool>,
    chains: Counted<String, Arc<[Rule]>>,
    sets: Counted<Arc<str>, PodSet>,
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

/// What one plan has yet to bring up to date.
#[derive(Default)]
struct Pending {
    /// Those that have changed, or have gained or lost a pod.
    policies: BTreeSet<Key>,
    /// Those that have come or gone, or may have other chains to try.
    pods: BTreeSet<IpAddr>,
}

impl Planner {
    /// The planner starts with a table that has only the empty sets `pods`, `proxies`, `ingress` and `egress`.
    pub fn new(family: Family, options: Options) -> Self {
        Self {
            family,
            options,
            local: BTreeMap::new(),
            selected: BTreeMap::new(),
            policies: BTreeMap::new(),
            pod_chains: BTreeMap::new(),
            proxies: BTreeSet::new(),
            passes_broadcasts: None,
            chains: Counted::default(),
            sets: Counted::default(),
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
        self.pod_chains.get(&address).is_some_and(|chains| chains.contains_key(&direction))
    }

    /// Adds to `transaction` what these changes require.
    pub fn plan(&mut self, cluster: &Cluster, changes: &Changes, transaction: &mut Transaction) {
        let family = self.family;
        let mut addresses: Vec<IpAddr> =
            changes.addresses.iter().copied().filter(|it| Family::of(*it) == family).collect();
        let is_first = self.passes_broadcasts.is_none();
        let mut pending = Pending::default();
        self.follow_pods(cluster, &addresses, &mut pending);
        self.follow_selectors(cluster, &changes.policies, &mut pending);
        self.translate_policies(cluster, changes, &mut pending);
        addresses.extend(self.write_sets(cluster, &mut transaction.commands));

        let mut before = BTreeSet::new();
        let mut after = BTreeSet::new();
        for address in &pending.pods {
            before.extend(self.elements_of_pod(*address));
            self.replace_pod_chains(*address);
            after.extend(self.elements_of_pod(*address));
        }
        if is_first || changes.proxies {
            before.extend(self.elements_of_proxies());
            self.proxies = cluster.proxy_addresses(family).collect();
            after.extend(self.elements_of_proxies());
        }
        self.write_chains(&mut transaction.commands);
        if is_first || !pending.pods.is_empty() {
            self.write_unknown_destination(&mut transaction.commands);
        }
        let mut removed: Vec<Element> = before.difference(&after).cloned().collect();
        let mut added: Vec<Element> = after.difference(&before).cloned().collect();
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
            let left = old.iter().filter(|it| new.binary_search(it).is_err() && self.sets.get(&it.0).is_some());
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

    /// Finds the policies of the pods at these addresses.
    fn follow_pods(&mut self, cluster: &Cluster, addresses: &[IpAddr], pending: &mut Pending) {
        let none = BTreeSet::new();
        for address in addresses {
            let old = self.local.remove(address);
            let new = cluster.owner(*address).filter(|owner| self.is_local(*owner)).map(|Owner { pod, .. }| LocalPod {
                namespace: pod.metadata.namespace.clone(),
                policies: cluster.policies_of(pod),
            });
            if old.is_some() != new.is_some() {
                pending.pods.insert(*address);
            }
            let [before, after] = [&old, &new].map(|pod| pod.as_ref().map_or(&none, |pod| &pod.policies));
            self.reselect(*address, before, after, pending);
            self.local.extend(new.map(|pod| (*address, pod)));
        }
    }

    /// Finds the pods of these policies.
    fn follow_selectors(&mut self, cluster: &Cluster, policies: &BTreeSet<Key>, pending: &mut Pending) {
        if policies.is_empty() {
            return;
        }
        let index = cluster.index_of(policies);
        let namespaces: BTreeSet<&str> = policies.iter().map(|key| key.namespace.as_str()).collect();
        let mut local = std::mem::take(&mut self.local);
        for (address, pod) in local.iter_mut().filter(|(_, pod)| namespaces.contains(pod.namespace.as_str())) {
            let owner = cluster.owner(*address).expect("an address that has lost its pod is among the changes");
            let before: BTreeSet<Key> = pod.policies.intersection(policies).cloned().collect();
            let after = cluster.policies_among(&index, owner.pod);
            self.reselect(*address, &before, &after, pending);
            for key in &before {
                pod.policies.remove(key);
            }
            pod.policies.extend(after);
        }
        self.local = local;
    }

    /// Moves a pod from the policies `before` to those `after`.
    fn reselect(&mut self, address: IpAddr, before: &BTreeSet<Key>, after: &BTreeSet<Key>, pending: &mut Pending) {
        for key in before.symmetric_difference(after) {
            let pods = self.selected.entry(key.clone()).or_default();
            if after.contains(key) {
                pods.insert(address);
            } else {
                pods.remove(&address);
            }
            if pods.is_empty() {
                self.selected.remove(key);
            }
            pending.policies.insert(key.clone());
            pending.pods.insert(address);
        }
    }

    /// Leaves exactly the policies that apply to a pod of this node with rules, and those up to date.
    fn translate_policies(&mut self, cluster: &Cluster, changes: &Changes, pending: &mut Pending) {
        pending.policies.extend(changes.policies.iter().cloned());
        if changes.dns {
            pending.policies.extend(self.policies.keys().cloned());
        }
        for key in &pending.policies {
            let is_used = self.selected.contains_key(key);
            let is_stale = changes.dns || changes.policies.contains(key);
            if !is_stale && is_used == self.policies.contains_key(key) {
                continue;
            }
            let old = self.policies.remove(key).unwrap_or_default();
            old.chains_with_rules().for_each(|chain| self.chains.release(&chain.name));
            old.sets.keys().for_each(|name| self.sets.release(name));
            if !is_used {
                continue;
            }
            let new = self.translate(cluster, key);
            new.chains_with_rules().for_each(|chain| self.chains.hold(&chain.name, &chain.rules));
            new.sets.iter().for_each(|(name, set)| self.sets.hold(name, set));
            if new.outline() != old.outline() {
                pending.pods.extend(&self.selected[key]);
            }
            self.policies.insert(key.clone(), new);
        }
    }

    fn translate(&self, cluster: &Cluster, key: &Key) -> PolicyRules {
        let policy = cluster.policy(key).expect("a deleted policy selects no pod");
        if cluster.budget.refuses(key) {
            return PolicyRules::closed(policy);
        }
        let dns_namespace = cluster.namespace(DNS_NAMESPACE);
        PolicyRules::new(policy, &Context { family: self.family, dns_servers: &self.options.dns, dns_namespace })
    }

    /// Creates the sets that are newly used and empties the unused ones. Returns the addresses of their members.
    fn write_sets(&mut self, cluster: &Cluster, commands: &mut Commands) -> Vec<IpAddr> {
        let mut changed: Vec<PodSet> = Vec::new();
        // A set is named after its definition, so it only comes or goes.
        for Change { name, old, new } in self.sets.take_changes() {
            if let Some(set) = old {
                commands.flush_set(self.family, &name);
                self.emptied += 1;
                self.set_index.remove(&name, &set.selector);
                changed.push(set);
            }
            if let Some(set) = new {
                let key = if set.ports.is_empty() { &[Field::Source] } else { NAMED_PORT };
                commands.add_set(self.family, &name, SetType::new(key, Values::None));
                self.set_index.insert(&name, &set.selector);
                changed.push(set);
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

    fn replace_pod_chains(&mut self, address: IpAddr) {
        for name in self.pod_chains.remove(&address).unwrap_or_default().values() {
            self.chains.release(name);
        }
        let Some(pod) = self.local.get(&address) else { return };
        let mut chains = PodChains::new();
        for direction in Direction::ALL {
            let policies = pod.policies.iter().filter_map(|policy| self.policies[policy].chains.get(&direction));
            if policies.clone().next().is_none() {
                continue;
            }
            let with_rules = policies.filter(|chain| !chain.rules.is_empty());
            let chain = pod_chain(self.family, direction, &with_rules.map(|chain| chain.name.as_str()).collect());
            self.chains.hold(&chain.name, &chain.rules);
            chains.insert(direction, chain.name);
        }
        self.pod_chains.insert(address, chains);
    }

    fn elements_of_pod(&self, address: IpAddr) -> Vec<Element> {
        let Some(chains) = self.pod_chains.get(&address) else { return Vec::new() };
        let element = |set: &str, value| Element { set: set.into(), key: element::Key::Address(address), value };
        let gotos =
            chains.iter().map(|(direction, chain)| element(direction.name(), Value::Goto(chain.as_str().into())));
        gotos.chain([element(LOCAL_PODS, Value::None)]).collect()
    }

    fn elements_of_proxies(&self) -> impl Iterator<Item = Element> {
        let keys = self.proxies.iter().copied().map(element::Key::Address);
        keys.map(|key| Element { set: PROXIES.into(), key, value: Value::None })
    }

    /// Unused chains, like unused sets, are only emptied, because the kernel may still refer to them. They disappear
    /// when the table is replaced.
    fn write_chains(&mut self, commands: &mut Commands) {
        let changes = self.chains.take_changes();
        // A rule can jump only to a chain that exists.
        for change in changes.iter().filter(|change| change.old.is_none()) {
            commands.chain(self.family, &change.name, []);
        }
        for Change { name, new, .. } in changes {
            self.emptied += usize::from(new.is_none());
            commands.chain(self.family, &name, new.unwrap_or_default());
        }
    }

    fn write_unknown_destination(&mut self, commands: &mut Commands) {
        // A broadcast would reach isolated pods too, so it passes only if there are none.
        let passes = !self.pod_chains.values().any(|chains| chains.contains_key(&Direction::Ingress));
        if self.passes_broadcasts.replace(passes) == Some(passes) {
            return;
        }
        let broadcast =
            Rule::new(self.family).equals_any(Field::PacketType, [libc::PACKET_BROADCAST, libc::PACKET_MULTICAST]);
        let rules = passes.then(|| broadcast.accept()).into_iter().chain([Rule::new(self.family).drop()]);
        commands.chain(self.family, UNKNOWN_DESTINATION, Vec::from_iter(rules));
    }

    fn memberships_of(&self, owner: Owner<'_>) -> Vec<Membership> {
        let mut memberships = Vec::new();
        for name in self.set_index.candidates(owner.pod, owner.namespace) {
            let set = self.sets.get(name).expect("the index has only the sets that are used");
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
