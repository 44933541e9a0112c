//! NetworkPolicies as rules for the pods of one node.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    sync::Arc,
};

use ipnet::IpNet;
use schema::{LabelSelector, Object, ObjectExt};
use serde_json::{Value, json};

use super::ruleset::{Ruleset, Set};
use crate::kernel::Family;

/// The chain for packets onto the pods' bridge whose destination is no pod.
pub const UNKNOWN_DESTINATION: &str = "unknown-destination";
const DNS_PORT: i64 = 53;

pub struct Cluster {
    pub node: String,
    pub dns: Vec<IpAddr>,
    pub policies: Vec<Arc<Object>>,
    pub pods: Vec<Arc<Object>>,
    /// Pods of this node with the address that the kubelet has just given them, whatever `pods` say of it.
    pub claimed: Vec<Arc<Object>>,
    /// By name.
    pub namespaces: BTreeMap<String, Arc<Object>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ingress,
    Egress,
}

impl Direction {
    fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    fn applies(self, policy: &Object) -> bool {
        let types = policy.items("/spec/policyTypes");
        if types.is_empty() {
            // What the API server fills in, should it be missing.
            return self == Self::Ingress || !policy.items("/spec/egress").is_empty();
        }
        types.iter().any(|kind| kind.as_str().is_some_and(|kind| kind.eq_ignore_ascii_case(self.name())))
    }
}

/// A pod that has an address of its own in this family.
#[derive(Clone)]
struct Pod<'a> {
    object: &'a Object,
    address: IpAddr,
}

/// The maps `ingress` and `egress` lead each isolated pod of the node to a chain that ends with `drop`.
pub fn plan(cluster: &Cluster, family: Family) -> Ruleset {
    let mut by_address: BTreeMap<IpAddr, (Pod<'_>, bool)> = BTreeMap::new();
    for pod in cluster.pods.iter().filter_map(|pod| addressed(pod, family)) {
        // The status of a pod that has given its address back can lag behind that of the pod that got it.
        let rank =
            |pod: &Pod<'_>| (!pod.object.is_deleted(), pod.object.text("/metadata/creationTimestamp").to_owned());
        if by_address.get(&pod.address).is_none_or(|(other, _)| rank(other) < rank(&pod)) {
            let is_own = pod.object.text("/spec/nodeName") == cluster.node;
            by_address.insert(pod.address, (pod, is_own));
        }
    }
    by_address
        .extend(cluster.claimed.iter().filter_map(|pod| addressed(pod, family)).map(|pod| (pod.address, (pod, true))));
    let pods: Vec<Pod<'_>> = by_address.values().map(|(pod, _)| pod.clone()).collect();
    let own: Vec<&Pod<'_>> = by_address.values().filter(|(_, is_own)| *is_own).map(|(pod, _)| pod).collect();
    let mut ruleset = Ruleset::default();
    let elements = own.iter().map(|pod| (pod.address.to_string(), String::new())).collect();
    ruleset
        .sets
        .insert("pods".into(), Set { keyword: "set", kind: format!("type {}", family.address_type()), elements });
    for direction in [Direction::Ingress, Direction::Egress] {
        // The policies of each pod, by the names of their chains.
        let mut of_pods: BTreeMap<IpAddr, BTreeSet<String>> = BTreeMap::new();
        for policy in cluster.policies.iter().filter(|policy| direction.applies(policy)) {
            // Without a selector it is for all pods.
            let selector =
                policy["spec"].get("podSelector").map_or_else(|| Some(LabelSelector::everything()), selector);
            let Some(selector) = selector else { continue };
            let in_namespace = |pod: &&&Pod<'_>| pod.object.namespace() == policy.namespace();
            let selected: Vec<&Pod<'_>> =
                own.iter().filter(in_namespace).filter(|pod| selector.matches(pod.object)).copied().collect();
            if selected.is_empty() {
                continue;
            }
            let name = chain_name(policy, direction);
            for pod in &selected {
                of_pods.entry(pod.address).or_default().insert(name.clone());
            }
            add_policy(&mut ruleset, cluster, policy, direction, family, &name, &pods, &selected);
        }
        let mut pods = BTreeMap::new();
        for (pod, policies) in of_pods {
            // Pods with the same policies share a chain.
            let name = format!("{}-{}", direction.name(), short(&policies));
            let mut rules: Vec<String> = policies.iter().map(|policy| format!("jump {policy}")).collect();
            rules.push("drop".into());
            pods.insert(pod.to_string(), format!("goto {name}"));
            ruleset.chains.insert(name, rules);
        }
        let kind = format!("type {} : verdict", family.address_type());
        ruleset.sets.insert(direction.name().into(), Set { keyword: "map", kind, elements: pods });
    }
    // A broadcast would reach isolated pods too.
    let mut unknown = vec!["drop".to_owned()];
    if ruleset.sets["ingress"].elements.is_empty() {
        unknown.insert(0, "meta pkttype { broadcast, multicast } accept".into());
    }
    ruleset.chains.insert(UNKNOWN_DESTINATION.into(), unknown);
    ruleset
}

fn addressed(pod: &Arc<Object>, family: Family) -> Option<Pod<'_>> {
    Some(Pod { object: pod, address: pod_address(pod, family)? })
}

pub fn has_ended(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), "Succeeded" | "Failed")
}

/// A pod on its node's network has no address of its own; one that has ended has given it back.
pub fn pod_address(pod: &Object, family: Family) -> Option<IpAddr> {
    if has_ended(pod) || pod.flag("/spec/hostNetwork") {
        return None;
    }
    let listed = pod.items("/status/podIPs").iter().map(|ip| ip.text("/ip")).chain([pod.text("/status/podIP")]);
    listed.filter_map(|ip| ip.parse().ok()).find(|address| Family::of(*address) == family)
}

/// Nothing for a selector that no API server takes.
fn selector(value: &Value) -> Option<LabelSelector> {
    LabelSelector::from_object(value).ok()
}

fn chain_name(policy: &Object, direction: Direction) -> String {
    let name = format!("{}/{}/{}", policy.namespace(), policy.name(), direction.name());
    // The kernel takes 255 characters, and a rule's sets add some.
    if name.len() > 200 { format!("policy/{}/{}", short(&name), direction.name()) } else { format!("policy/{name}") }
}

fn short(value: &impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

#[expect(clippy::too_many_arguments, reason = "the parts of one plan")]
fn add_policy(
    ruleset: &mut Ruleset,
    cluster: &Cluster,
    policy: &Object,
    direction: Direction,
    family: Family,
    name: &str,
    pods: &[Pod<'_>],
    selected: &[&Pod<'_>],
) {
    let ip = family.name();
    let address = family.address_type();
    let peers_are = if direction == Direction::Ingress { "from" } else { "to" };
    let mut rules = Vec::new();
    for (number, rule) in policy["spec"][direction.name()].as_array().into_iter().flatten().enumerate() {
        let peers = rule.items(&format!("/{peers_are}"));
        if direction == Direction::Egress {
            rules.extend(dns_rules(cluster, policy, rule, family));
        }
        let mut condition = String::new();
        let mut targets: Vec<Pod<'_>> = Vec::new();
        if peers.is_empty() {
            targets.extend(pods.iter().cloned());
        } else {
            let (matching, ranges) = find_peers(cluster, policy, peers, pods, family);
            let set = format!("{name}/{number}/peers");
            let side = if direction == Direction::Ingress { "saddr" } else { "daddr" };
            condition = format!("{ip} {side} @{set} ");
            let elements = ranges.iter().map(|range| (element(range), String::new())).collect();
            let kind = format!("type {address}; flags interval");
            ruleset.sets.insert(set, Set { keyword: "set", kind, elements });
            targets.extend(matching);
        }
        let ports = rule.items("/ports");
        if ports.is_empty() {
            rules.push(format!("{condition}accept"));
            continue;
        }
        for (protocol, ranges) in numbered_ports(ports) {
            rules.push(format!("{condition}{protocol} dport {{ {} }} accept", ranges.join(", ")));
        }
        // A port's name means what the pod that is asked says.
        let asked: Vec<&Pod<'_>> =
            if direction == Direction::Ingress { selected.to_vec() } else { targets.iter().collect() };
        let named = named_ports(ports, &asked);
        if !named.is_empty() {
            let set = format!("{name}/{number}/ports");
            rules.push(format!("{condition}{ip} daddr . meta l4proto . th dport @{set} accept"));
            let kind = format!("type {address} . inet_proto . inet_service");
            let elements = named.into_iter().map(|port| (port, String::new())).collect();
            ruleset.sets.insert(set, Set { keyword: "set", kind, elements });
        }
    }
    ruleset.chains.insert(name.to_owned(), rules);
}

/// What an egress rule allows of the built-in name server, which stands in for CoreDNS's pods. Only the DNS port is
/// allowed, because the address also leads to every other program of the node.
fn dns_rules(cluster: &Cluster, policy: &Object, rule: &Value, family: Family) -> Vec<String> {
    let object = json!({"metadata": {"namespace": "kube-system", "labels": {"k8s-app": "kube-dns"}}});
    let (peers, ports) = (rule.items("/to"), rule.items("/ports"));
    let mut rules = Vec::new();
    for address in cluster.dns.iter().copied().filter(|address| Family::of(*address) == family) {
        let (_, ranges) = find_peers(cluster, policy, peers, &[Pod { object: &object, address }], family);
        if !peers.is_empty() && !ranges.iter().any(|range| range.contains(&address)) {
            continue;
        }
        for (wanted, name) in [("udp", "dns"), ("tcp", "dns-tcp")] {
            let is_dns = |port: &Value| match port["port"].as_i64() {
                Some(first) => (first..=port.int("/endPort").unwrap_or(first)).contains(&DNS_PORT),
                None => port["port"].is_null() || port["port"] == name,
            };
            if ports.is_empty() || ports.iter().any(|port| protocol(port) == wanted && is_dns(port)) {
                // The original port, since the server listens on another where the host uses port 53.
                let ip = family.name();
                rules.push(format!(
                    "{ip} daddr {address} meta l4proto {wanted} ct original proto-dst {DNS_PORT} accept"
                ));
            }
        }
    }
    rules
}

/// As the kernel's tool lists it: an address alone is no range.
fn element(range: &IpNet) -> String {
    if range.prefix_len() == range.max_prefix_len() { range.addr().to_string() } else { range.to_string() }
}

fn find_peers<'a>(
    cluster: &Cluster,
    policy: &Object,
    peers: &[Value],
    pods: &[Pod<'a>],
    family: Family,
) -> (Vec<Pod<'a>>, Vec<IpNet>) {
    let mut matching: BTreeMap<IpAddr, Pod<'a>> = BTreeMap::new();
    let mut ranges = Vec::new();
    for peer in peers {
        if let Ok(range) = peer.text("/ipBlock/cidr").parse::<IpNet>() {
            let except = peer.items("/ipBlock/except").iter().filter_map(|range| range.as_str()?.parse().ok());
            if Family::of(range.addr()) == family {
                without(range.trunc(), &except.collect::<Vec<_>>(), &mut ranges);
            }
            continue;
        }
        let wanted = |name: &str| peer.get(name).filter(|selector| !selector.is_null()).map(selector);
        let (in_namespaces, of_pods) = (wanted("namespaceSelector"), wanted("podSelector"));
        if in_namespaces.is_none() && of_pods.is_none() {
            continue;
        }
        for pod in pods {
            let namespace = pod.object.namespace();
            let fits_namespace = match &in_namespaces {
                None => namespace == policy.namespace(),
                Some(selector) => {
                    let namespace = cluster.namespaces.get(namespace);
                    namespace.is_some_and(|it| selector.as_ref().is_some_and(|selector| selector.matches(it)))
                }
            };
            let fits = of_pods.as_ref().is_none_or(|of| of.as_ref().is_some_and(|of| of.matches(pod.object)));
            if fits_namespace && fits {
                matching.insert(pod.address, pod.clone());
            }
        }
    }
    ranges.extend(matching.keys().map(|address| IpNet::from(*address)));
    (matching.into_values().collect(), IpNet::aggregate(&ranges))
}

/// What is left of a range, as ranges.
fn without(range: IpNet, except: &[IpNet], left: &mut Vec<IpNet>) {
    if except.iter().any(|except| except.contains(&range)) {
        return;
    }
    if !except.iter().any(|except| range.contains(except)) {
        left.push(range);
        return;
    }
    // Not the smallest one, as that contains nothing but itself.
    for half in range.subnets(range.prefix_len() + 1).into_iter().flatten() {
        without(half, except, left);
    }
}

fn protocol(port: &Value) -> String {
    port["protocol"].as_str().unwrap_or("TCP").to_lowercase()
}

/// By protocol, which not every kernel takes as a part of a key with ranges.
fn numbered_ports(ports: &[Value]) -> BTreeMap<String, Vec<String>> {
    let mut numbered: BTreeSet<(String, i64, i64)> = BTreeSet::new();
    for port in ports {
        let (first, last) = match &port["port"] {
            Value::Null => (0, 65535),
            Value::Number(number) => {
                let first = number.as_i64().unwrap_or(0);
                (first, port.int("/endPort").unwrap_or(first))
            }
            _ => continue,
        };
        numbered.insert((protocol(port), first, last));
    }
    // The kernel takes no ranges that overlap.
    let mut joined: Vec<(String, i64, i64)> = Vec::new();
    for (protocol, first, last) in numbered {
        match joined.last_mut() {
            Some((of, _, end)) if *of == protocol && first <= *end + 1 => *end = last.max(*end),
            _ => joined.push((protocol, first, last)),
        }
    }
    let mut ranges: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (protocol, first, last) in joined {
        ranges.entry(protocol).or_default().push(if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        });
    }
    ranges
}

fn named_ports(ports: &[Value], pods: &[&Pod<'_>]) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for port in ports {
        let Some(name) = port["port"].as_str() else { continue };
        let wanted = protocol(port);
        for pod in pods {
            // Containers that start before the others and stay are among the initial ones.
            let containers =
                pod.object.items("/spec/containers").iter().chain(pod.object.items("/spec/initContainers"));
            for served in containers.flat_map(|container| container.items("/ports")) {
                if served["name"] == name && protocol(served) == wanted {
                    named.insert(format!("{} . {wanted} . {}", pod.address, served["containerPort"]));
                }
            }
        }
    }
    named
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(namespace: &str, name: &str, ip: &str, node: &str) -> Arc<Object> {
        Arc::new(json!({
            "metadata": {"namespace": namespace, "name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]},
            "status": {"podIP": ip, "phase": "Running"},
        }))
    }

    fn plan_of(spec: Value) -> Ruleset {
        let policy = json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec});
        let namespace =
            |name: &str| (name.to_owned(), Arc::new(json!({"metadata": {"name": name, "labels": {"team": name}}})));
        let cluster = Cluster {
            node: "n1".into(),
            dns: Vec::new(),
            claimed: Vec::new(),
            policies: vec![Arc::new(policy)],
            pods: vec![
                pod("a", "web", "10.1.0.1", "n1"),
                pod("a", "db", "10.1.0.2", "n1"),
                pod("a", "far", "10.1.1.1", "n2"),
                pod("b", "web", "10.1.1.2", "n2"),
            ],
            namespaces: ["a", "b"].map(namespace).into(),
        };
        plan(&cluster, Family::V4)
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
    fn selectors_in_one_peer_both_count_and_in_two_either() {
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
    fn blocks_have_holes() {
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
