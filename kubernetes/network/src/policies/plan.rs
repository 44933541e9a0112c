//! Computes the rules that enforce NetworkPolicies for the pods of one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    sync::Arc,
};

use api_types::{
    ApiObject, Str,
    core::{Namespace, Pod, Protocol},
    meta::ObjectMeta,
    networking::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, PolicyType},
};
use ipnet::IpNet;

use super::{
    peers::{self, AddressedPod},
    ports,
    ruleset::{Ruleset, Set},
};
use crate::{kernel::Family, objects::pod_address};

/// The chain for packets onto the pods' bridge whose destination is not a known pod.
pub const UNKNOWN_DESTINATION: &str = "unknown-destination";
const DNS_PORT: i32 = 53;

/// Everything that the rules depend on.
pub struct Snapshot {
    pub node: String,
    pub dns: Vec<IpAddr>,
    pub policies: Vec<Arc<NetworkPolicy>>,
    pub pods: Vec<Arc<Pod>>,
    /// Pods of this node with the address that the kubelet has just reported. They take precedence over `pods`.
    pub claimed: Vec<Arc<Pod>>,
    /// The namespaces by name.
    pub namespaces: BTreeMap<Str, Arc<Namespace>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

/// An ingress or egress rule.
struct Rule<'a> {
    peers: &'a [NetworkPolicyPeer],
    ports: &'a [NetworkPolicyPort],
}

impl Direction {
    fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    /// Whether the policy isolates its pods in this direction.
    fn applies(self, policy: &NetworkPolicy) -> bool {
        let types = &policy.spec.policy_types;
        // An empty list gets the API server's default.
        match self {
            Self::Ingress => types.is_empty() || types.contains(&PolicyType::Ingress),
            Self::Egress if types.is_empty() => !policy.spec.egress.is_empty(),
            Self::Egress => types.contains(&PolicyType::Egress),
        }
    }

    fn rules(self, policy: &NetworkPolicy) -> Vec<Rule<'_>> {
        let spec = &policy.spec;
        match self {
            Self::Ingress => spec.ingress.iter().map(|rule| Rule { peers: &rule.from, ports: &rule.ports }).collect(),
            Self::Egress => spec.egress.iter().map(|rule| Rule { peers: &rule.to, ports: &rule.ports }).collect(),
        }
    }
}

/// Returns the rules of one family. The maps `ingress` and `egress` lead from each isolated pod of the node to a chain
/// that tries the pod's policies and ends with `drop`.
pub fn plan(snapshot: &Snapshot, family: Family) -> Ruleset {
    let owners = address_owners(snapshot, family);
    let local: Vec<AddressedPod<'_>> = owners.values().filter(|(_, is_local)| *is_local).map(|(pod, _)| *pod).collect();
    let pods = owners.into_values().map(|(pod, _)| pod).collect();
    let mut planner = Planner { snapshot, family, pods, ruleset: Ruleset::default() };
    let addresses = local.iter().map(|pod| pod.address.to_string());
    planner.add_set("pods".into(), format!("type {}", family.address_type()), addresses);
    planner.add_direction(Direction::Ingress, &local);
    planner.add_direction(Direction::Egress, &local);

    let mut ruleset = planner.ruleset;
    let mut unknown = vec!["drop".to_owned()];
    // A broadcast would reach isolated pods too, so it passes only if there are none.
    if ruleset.sets[Direction::Ingress.name()].elements.is_empty() {
        unknown.insert(0, "meta pkttype { broadcast, multicast } accept".into());
    }
    ruleset.chains.insert(UNKNOWN_DESTINATION.into(), unknown);
    ruleset
}

/// Returns the pod that has each address, and whether that pod is on this node.
fn address_owners<'a>(snapshot: &'a Snapshot, family: Family) -> BTreeMap<IpAddr, (AddressedPod<'a>, bool)> {
    let addressed = |pod: &'a Arc<Pod>| Some(AddressedPod { pod, address: pod_address(pod, family)? });
    // The status of a pod that has released its address can lag behind that of the pod that has reused it.
    let rank = |pod: &Pod| (!pod.is_deleted(), pod.metadata.creation_timestamp);
    let mut owners: BTreeMap<IpAddr, (AddressedPod<'a>, bool)> = BTreeMap::new();
    for candidate in snapshot.pods.iter().filter_map(addressed) {
        if owners.get(&candidate.address).is_none_or(|(owner, _)| rank(owner.pod) < rank(candidate.pod)) {
            owners.insert(candidate.address, (candidate, candidate.pod.spec.node_name == snapshot.node));
        }
    }
    owners.extend(snapshot.claimed.iter().filter_map(addressed).map(|pod| (pod.address, (pod, true))));
    owners
}

struct Planner<'a> {
    snapshot: &'a Snapshot,
    family: Family,
    /// The pods of the whole cluster, one for each address.
    pods: Vec<AddressedPod<'a>>,
    ruleset: Ruleset,
}

impl Planner<'_> {
    fn add_set(&mut self, name: String, kind: String, elements: impl IntoIterator<Item = String>) {
        let elements = elements.into_iter().map(|element| (element, String::new())).collect();
        self.ruleset.sets.insert(name, Set { keyword: "set", kind, elements });
    }

    fn add_direction(&mut self, direction: Direction, local: &[AddressedPod<'_>]) {
        let mut policy_chains: BTreeMap<IpAddr, BTreeSet<String>> = BTreeMap::new();
        for policy in self.snapshot.policies.iter().filter(|policy| direction.applies(policy)) {
            let selector = peers::selector(&policy.spec.pod_selector);
            let is_selected = |pod: &Pod| pod.namespace() == policy.namespace() && pod.labels().matches(&selector);
            let selected: Vec<AddressedPod<'_>> =
                local.iter().filter(|local| is_selected(local.pod)).copied().collect();
            if selected.is_empty() {
                continue;
            }
            let chain = self.add_policy(policy, direction, &selected);
            for pod in &selected {
                policy_chains.entry(pod.address).or_default().insert(chain.clone());
            }
        }
        let mut elements = BTreeMap::new();
        for (address, chains) in policy_chains {
            // Pods with the same policies share a chain.
            let name = format!("{}-{}", direction.name(), short_hash(&chains));
            let mut rules: Vec<String> = chains.iter().map(|chain| format!("jump {chain}")).collect();
            rules.push("drop".into());
            elements.insert(address.to_string(), format!("goto {name}"));
            self.ruleset.chains.insert(name, rules);
        }
        let kind = format!("type {} : verdict", self.family.address_type());
        self.ruleset.sets.insert(direction.name().into(), Set { keyword: "map", kind, elements });
    }

    /// Adds the chain that accepts what one direction of a policy allows for the `selected` pods. Returns its name.
    fn add_policy(&mut self, policy: &NetworkPolicy, direction: Direction, selected: &[AddressedPod<'_>]) -> String {
        let (ip, address_type) = (self.family.name(), self.family.address_type());
        let chain = chain_name(policy, direction);
        let mut rules = Vec::new();
        for (index, rule) in direction.rules(policy).iter().enumerate() {
            if direction == Direction::Egress {
                rules.extend(self.dns_rules(policy, rule));
            }
            let (mut condition, mut peer_pods) = (String::new(), None);
            if !rule.peers.is_empty() {
                let namespaces = &self.snapshot.namespaces;
                let peers = peers::select(rule.peers, policy.namespace(), &self.pods, namespaces, self.family);
                let set = format!("{chain}/{index}/peers");
                let side = if direction == Direction::Ingress { "saddr" } else { "daddr" };
                condition = format!("{ip} {side} @{set} ");
                self.add_set(set, format!("type {address_type}; flags interval"), peers.ranges.iter().map(element));
                peer_pods = Some(peers.pods);
            }
            if rule.ports.is_empty() {
                rules.push(format!("{condition}accept"));
                continue;
            }
            for (protocol, ranges) in ports::numbered(rule.ports) {
                rules.push(format!("{condition}{protocol} dport {{ {} }} accept", ranges.join(", ")));
            }
            // Named ports resolve against the destination pod.
            let destinations = match direction {
                Direction::Ingress => selected,
                Direction::Egress => peer_pods.as_deref().unwrap_or(&self.pods),
            };
            let named = ports::named(rule.ports, destinations);
            if !named.is_empty() {
                let set = format!("{chain}/{index}/ports");
                rules.push(format!("{condition}{ip} daddr . meta l4proto . th dport @{set} accept"));
                self.add_set(set, format!("type {address_type} . inet_proto . inet_service"), named);
            }
        }
        self.ruleset.chains.insert(chain.clone(), rules);
        chain
    }

    /// Returns what an egress rule allows of the built-in DNS server, which stands in for CoreDNS's pods. Only the DNS
    /// port is allowed, because the address also leads to every other program on the node.
    fn dns_rules(&self, policy: &NetworkPolicy, rule: &Rule<'_>) -> Vec<String> {
        let metadata = ObjectMeta { labels: [("k8s-app", "kube-dns")].into(), ..ObjectMeta::named("kube-system", "") };
        let (pod, ip) = (Pod { metadata, ..Pod::default() }, self.family.name());
        let mut rules = Vec::new();
        for address in self.snapshot.dns.iter().copied().filter(|address| Family::of(*address) == self.family) {
            let server = [AddressedPod { pod: &pod, address }];
            let peers = peers::select(rule.peers, policy.namespace(), &server, &self.snapshot.namespaces, self.family);
            if !rule.peers.is_empty() && !peers.ranges.iter().any(|range| range.contains(&address)) {
                continue;
            }
            for (protocol, l4proto, name) in [(Protocol::UDP, "udp", "dns"), (Protocol::TCP, "tcp", "dns-tcp")] {
                if ports::allows(rule.ports, &protocol, DNS_PORT, name) {
                    // The rule matches the original port, since queries are redirected if the host uses port 53.
                    rules.push(format!(
                        "{ip} daddr {address} meta l4proto {l4proto} ct original proto-dst {DNS_PORT} accept"
                    ));
                }
            }
        }
        rules
    }
}

fn chain_name(policy: &NetworkPolicy, direction: Direction) -> String {
    let name = format!("{}/{}/{}", policy.namespace(), policy.name(), direction.name());
    // The kernel allows 255 characters, and the names of the chain's sets have a suffix.
    if name.len() > 200 {
        format!("policy/{}/{}", short_hash(&name), direction.name())
    } else {
        format!("policy/{name}")
    }
}

fn short_hash(value: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Formats a range as `nft` lists it: a single address has no prefix length.
fn element(range: &IpNet) -> String {
    if range.prefix_len() == range.max_prefix_len() { range.addr().to_string() } else { range.to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixture;

    fn pod(namespace: &str, name: &str, ip: &str, node: &str) -> Arc<Pod> {
        fixture(json!({
            "metadata": {"namespace": namespace, "name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]},
            "status": {"podIP": ip, "phase": "Running"},
        }))
    }

    fn plan_of(spec: Value) -> Ruleset {
        let policy = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec});
        let namespace =
            |name: &str| (Str::from(name), fixture(json!({"metadata": {"name": name, "labels": {"team": name}}})));
        let snapshot = Snapshot {
            node: "n1".into(),
            dns: Vec::new(),
            claimed: Vec::new(),
            policies: vec![fixture(policy)],
            pods: vec![
                pod("a", "web", "10.1.0.1", "n1"),
                pod("a", "db", "10.1.0.2", "n1"),
                pod("a", "far", "10.1.1.1", "n2"),
                pod("b", "web", "10.1.1.2", "n2"),
            ],
            namespaces: ["a", "b"].map(namespace).into(),
        };
        plan(&snapshot, Family::V4)
    }

    fn elements(ruleset: &Ruleset, set: &str) -> Vec<String> {
        ruleset.sets[set].elements.keys().cloned().collect()
    }

    #[test]
    fn a_policy_without_rules_isolates_the_nodes_own_pods() {
        let ruleset = plan_of(json!({"podSelector": {}, "policyTypes": ["Ingress"]}));
        assert_eq!(elements(&ruleset, "ingress"), ["10.1.0.1", "10.1.0.2"]);
        assert!(elements(&ruleset, "egress").is_empty());
        assert!(ruleset.chains["policy/a/p/ingress"].is_empty());
        let shared = ruleset.chains.iter().find(|(name, _)| name.starts_with("ingress-")).unwrap();
        assert_eq!(shared.1[..], ["jump policy/a/p/ingress", "drop"]);
    }

    #[test]
    fn selectors_are_anded_within_a_peer_and_ored_across_peers() {
        let from = |peers: Value| {
            let ruleset = plan_of(json!({"podSelector": {"matchLabels": {"app": "db"}}, "ingress": [{"from": peers}]}));
            assert_eq!(elements(&ruleset, "ingress"), ["10.1.0.2"]);
            elements(&ruleset, "policy/a/p/ingress/0/peers")
        };
        let (web, b) = (json!({"matchLabels": {"app": "web"}}), json!({"matchLabels": {"team": "b"}}));
        assert_eq!(from(json!([{"podSelector": web, "namespaceSelector": b}])), ["10.1.1.2"]);
        assert_eq!(from(json!([{"podSelector": web}])), ["10.1.0.1"]);
        assert_eq!(from(json!([{"podSelector": web}, {"namespaceSelector": b}])), ["10.1.0.1", "10.1.1.2"]);
        assert_eq!(from(json!([{"namespaceSelector": {}, "podSelector": web}])), ["10.1.0.1", "10.1.1.2"]);
    }

    #[test]
    fn an_ip_block_excludes_its_exceptions() {
        let block = json!({"cidr": "10.0.0.0/29", "except": ["10.0.0.2/31", "10.0.0.7/32"]});
        let ruleset =
            plan_of(json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [{"ipBlock": block}]}]}));
        assert_eq!(elements(&ruleset, "policy/a/p/egress/0/peers"), ["10.0.0.0/31", "10.0.0.4/31", "10.0.0.6"]);
        assert_eq!(ruleset.chains["policy/a/p/egress"], ["ip daddr @policy/a/p/egress/0/peers accept"]);
    }

    #[test]
    fn ports_are_numbers_ranges_or_names() {
        let ports = json!([{"port": 80}, {"port": 81, "endPort": 90}, {"port": "http"}, {"protocol": "UDP"}]);
        let ruleset = plan_of(json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"ports": ports}]}));
        assert_eq!(
            ruleset.chains["policy/a/p/ingress"],
            [
                "tcp dport { 80-90 } accept",
                "udp dport { 0-65535 } accept",
                "ip daddr . meta l4proto . th dport @policy/a/p/ingress/0/ports accept",
            ]
        );
        assert_eq!(elements(&ruleset, "policy/a/p/ingress/0/ports"), ["10.1.0.1 . tcp . 8080"]);
    }
}
