//! Checks the planner against a model of the kernel's table: after any changes, the table equals one that was planned
//! from nothing, and gives each packet the verdict that the policies' definition gives.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use api_client::Delta;
use api_types::{
    ApiObject, BuiltIn, IntOrString,
    core::{self, Namespace, Pod},
    meta::LabelSelector,
    networking::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, PolicyType},
};
use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::{Value as Json, json};

use super::{Options, cluster::Cluster, plan::Planner, rules::Direction};
use crate::{
    kernel::{
        Family, Field, Protocol, Rule,
        command::Command,
        element::{Key, Transaction, Value},
        rule::{Statement, Test, address_number},
    },
    objects::{container_ports, fixture, pod_address, transport_protocol},
};

thread_local! {
    /// How often a selector has been compared with a pod.
    pub static MATCHES: Cell<usize> = const { Cell::new(0) };
    /// How many jumps from a pod's chain to a policy's have been planned.
    pub static JUMPS: Cell<usize> = const { Cell::new(0) };
}

const NODE: &str = "here";
const PROXY_LABEL: &str = "node-role.kubernetes.io/ingress";
const NAMESPACES: [&str; 3] = ["a", "b", "kube-system"];

/// The IPv4 table. It panics on what the kernel would refuse.
#[derive(Debug, PartialEq)]
struct Kernel {
    chains: BTreeMap<String, Vec<Rule>>,
    sets: BTreeMap<String, BTreeMap<Key, Value>>,
}

#[derive(Clone, Copy, Debug)]
struct Packet {
    from: IpAddr,
    to: IpAddr,
    protocol: Protocol,
    port: u16,
    /// As the forward hook sees it.
    ttl: u8,
}

impl Kernel {
    fn apply(&mut self, transaction: &Transaction) {
        for (_, name, command) in &transaction.commands.0 {
            match command {
                Command::AddSet(_) => drop(self.sets.entry(name.to_string()).or_default()),
                Command::FlushSet => self.sets.get_mut(&**name).unwrap().clear(),
                Command::WriteChain(None, rules) => {
                    for statement in rules.iter().flat_map(|rule| &rule.statements) {
                        match statement {
                            Statement::Match { test: Test::InSet(set), .. } => assert!(self.sets.contains_key(&**set)),
                            Statement::Verdict(Value::Jump(chain)) => assert!(self.chains.contains_key(&**chain)),
                            _ => {}
                        }
                    }
                    self.chains.insert(name.to_string(), rules.to_vec());
                }
                _ => panic!("{command:?}"),
            }
        }
        for element in &transaction.removed {
            assert_eq!(self.sets.get_mut(&*element.set).unwrap().remove(&element.key), Some(element.value.clone()));
        }
        for element in &transaction.added {
            assert_eq!(self.sets.get_mut(&*element.set).unwrap().insert(element.key, element.value.clone()), None);
        }
    }

    /// Everything but the empty chains and sets, which an incremental plan leaves behind.
    fn contents(&self) -> Self {
        let mut chains = self.chains.clone();
        let mut sets = self.sets.clone();
        chains.retain(|_, rules| !rules.is_empty());
        sets.retain(|_, elements| !elements.is_empty());
        Self { chains, sets }
    }

    fn allows(&self, direction: Direction, packet: Packet) -> bool {
        let pod = if direction == Direction::Ingress { packet.to } else { packet.from };
        let Some(Value::Goto(chain)) = self.sets[direction.name()].get(&Key::Address(pod)) else { return true };
        let (last, jumps) = self.chains[&**chain].split_last().unwrap();
        assert_eq!(*last, Rule::new(Family::V4).drop());
        let target = |jump: &Rule| match &jump.statements[..] {
            [Statement::Verdict(Value::Jump(chain))] => &self.chains[&**chain],
            other => panic!("{other:?}"),
        };
        jumps.iter().flat_map(target).any(|rule| self.accepts(rule, packet))
    }

    fn accepts(&self, rule: &Rule, packet: Packet) -> bool {
        let (last, matches) = rule.statements.split_last().unwrap();
        assert_eq!(*last, Statement::Accept);
        matches.iter().all(|statement| {
            let Statement::Match { key, test, expected: true } = statement else { panic!("{statement:?}") };
            let address = if key[0] == Field::Source { packet.from } else { packet.to };
            match (&key[..], test) {
                ([_], Test::InSet(set)) => self.sets[&**set].contains_key(&Key::Address(address)),
                ([Field::Destination, Field::Protocol, Field::Port], Test::InSet(set)) => {
                    self.sets[&**set].contains_key(&Key::Port(address, packet.protocol, packet.port))
                }
                ([field], Test::Within(intervals)) => {
                    let value = match field {
                        Field::Source | Field::Destination => address_number(address),
                        Field::Protocol => packet.protocol as u128,
                        Field::Port | Field::OriginalPort => packet.port.into(),
                        Field::Ttl => packet.ttl.into(),
                        _ => panic!("{field:?}"),
                    };
                    intervals.iter().any(|(first, last)| (*first..=*last).contains(&value))
                }
                _ => panic!("{statement:?}"),
            }
        })
    }
}

/// The objects, without any index.
#[derive(Default)]
struct Objects {
    pods: BTreeMap<String, Arc<Pod>>,
    claims: Vec<Arc<Pod>>,
    namespaces: BTreeMap<String, Arc<Namespace>>,
    policies: BTreeMap<String, Arc<NetworkPolicy>>,
    nodes: BTreeMap<String, Arc<core::Node>>,
}

impl Objects {
    /// The pod that the other end of a packet is, or counts as.
    fn peer(&self, direction: Direction, packet: Packet) -> Option<Pod> {
        if direction == Direction::Egress {
            return self.owner(packet.to).map(|(pod, _)| pod.clone());
        }
        let is_source = |node: &Arc<core::Node>| {
            let tunnel = node.spec.pod_cidrs[0].net().unwrap().network();
            node.label(PROXY_LABEL) == Some("")
                && [tunnel, node.status.addresses[0].address.parse().unwrap()].contains(&packet.from)
        };
        let is_proxy = packet.ttl == 254 && self.nodes.values().any(is_source);
        self.owner(packet.from).map(|(pod, _)| pod.clone()).or_else(|| is_proxy.then(super::ingress_proxy_pod))
    }

    /// The pod at an address, and whether it is on this node.
    fn owner(&self, address: IpAddr) -> Option<(&Pod, bool)> {
        let has_address = |pod: &&Arc<Pod>| pod_address(pod, Family::V4) == Some(address);
        let listed = self.pods.values().rev().filter(has_address);
        let listed = listed.max_by_key(|pod| (!pod.is_deleted(), pod.metadata.creation_timestamp));
        let claimed = self.claims.iter().rfind(has_address).map(|pod| (&**pod, true));
        claimed.or(listed.map(|pod| (&**pod, pod.spec.node_name == NODE)))
    }

    /// The API's definition of a NetworkPolicy.
    fn allows(&self, direction: Direction, packet: Packet) -> bool {
        let is_ingress = direction == Direction::Ingress;
        let (own, other) = if is_ingress { (packet.to, packet.from) } else { (packet.from, packet.to) };
        let Some((pod, true)) = self.owner(own) else { return true };
        let other_pod = self.peer(direction, packet);
        let kind = if is_ingress { PolicyType::Ingress } else { PolicyType::Egress };
        let applies = |policy: &&Arc<NetworkPolicy>| {
            policy.namespace() == pod.namespace()
                && selects(&policy.spec.pod_selector, pod)
                && policy.spec.policy_types.contains(&kind)
        };
        let mut policies = self.policies.values().filter(applies).peekable();
        policies.peek().is_none()
            || policies.any(|policy| {
                let allows = |peers: &[NetworkPolicyPeer], ports: &[NetworkPolicyPort]| {
                    // An egress rule's named port resolves against the pods that its selectors select.
                    let has_peer = |with_blocks: bool| {
                        let mut usable = peers.iter().filter(|peer| with_blocks || peer.ip_block.is_none());
                        peers.is_empty() || usable.any(|peer| self.is_peer(policy, peer, other, other_pod.as_ref()))
                    };
                    let is_named = |port: &NetworkPolicyPort| matches!(port.port, Some(IntOrString::String(_)));
                    ports.is_empty() && has_peer(true)
                        || ports
                            .iter()
                            .any(|port| self.is_port(port, packet) && has_peer(is_ingress || !is_named(port)))
                };
                if is_ingress {
                    policy.spec.ingress.iter().any(|rule| allows(&rule.from, &rule.ports))
                } else {
                    policy.spec.egress.iter().any(|rule| allows(&rule.to, &rule.ports))
                }
            })
    }

    /// What `rudder why` predicts. It judges the pods of all nodes, the kernel only those of its own.
    fn predicts(&self, direction: Direction, packet: Packet) -> bool {
        let source = self.peer(Direction::Ingress, packet);
        let peer = |address: IpAddr, is_source: bool| {
            let pod = if is_source { source.as_ref() } else { self.owner(address).map(|(pod, _)| pod) };
            let namespace = pod.and_then(|pod| self.namespaces.get(&format!("/{}", pod.namespace())));
            super::Peer { address, pod, namespace: namespace.map(|it| &**it) }
        };
        let own = if direction == Direction::Ingress { packet.to } else { packet.from };
        if self.owner(own).is_none() {
            return true;
        }
        let protocol = packet.protocol.name().to_uppercase().as_str().into();
        let packet = super::Packet {
            from: peer(packet.from, true),
            to: peer(packet.to, false),
            protocol,
            port: packet.port.into(),
        };
        let verdict = packet.verdict(direction, self.policies.values().map(|it| &**it));
        !matches!((self.owner(own), verdict), (Some((_, true)), super::Verdict::Denied(_)))
    }

    fn is_peer(&self, policy: &NetworkPolicy, peer: &NetworkPolicyPeer, address: IpAddr, pod: Option<&Pod>) -> bool {
        if let Some(block) = &peer.ip_block {
            let is_excepted = block.except.iter().any(|range| range.net().unwrap().contains(&address));
            return block.cidr.net().unwrap().contains(&address) && !is_excepted;
        }
        let Some(pod) = pod else { return false };
        let in_namespace = match &peer.namespace_selector {
            Some(selector) => {
                self.namespaces.get(&format!("/{}", pod.namespace())).is_some_and(|it| selects(selector, &**it))
            }
            None => pod.namespace() == policy.namespace(),
        };
        in_namespace && peer.pod_selector.as_ref().is_none_or(|selector| selects(selector, pod))
    }

    fn is_port(&self, port: &NetworkPolicyPort, packet: Packet) -> bool {
        let number = i32::from(packet.port);
        transport_protocol(&port.protocol) == Some(packet.protocol)
            && match &port.port {
                None => true,
                Some(IntOrString::Int(first)) => (*first..=port.end_port.unwrap_or(*first)).contains(&number),
                Some(IntOrString::String(name)) => self.owner(packet.to).is_some_and(|(pod, _)| {
                    container_ports(pod).any(|it| {
                        it.name == *name
                            && it.container_port == number
                            && transport_protocol(&it.protocol) == Some(packet.protocol)
                    })
                }),
            }
    }
}

fn selects(selector: &LabelSelector, object: &impl ApiObject) -> bool {
    object.metadata().labels.matches(&selector.to_selector().unwrap())
}

/// A node that follows changes.
struct Node {
    objects: Objects,
    cluster: Cluster,
    planner: Planner,
    kernel: Kernel,
}

/// Stores or deletes an object. The delta of a deletion has a last state that differs from the stored one.
fn store<K: BuiltIn>(objects: &mut BTreeMap<String, Arc<K>>, object: Json, exists: bool) -> Delta<K> {
    let object: Arc<K> = fixture(object);
    let key = format!("{}/{}", object.namespace(), object.name());
    if exists {
        return Delta { old: objects.insert(key, object.clone()), new: Some(object) };
    }
    objects.remove(&key);
    Delta { old: Some(object), new: None }
}

impl Node {
    fn new() -> Self {
        let options = Options { dns: vec!["10.96.0.10".parse().unwrap()], ..Options::new(NODE) };
        let sets = ["pods", "proxies", "ingress", "egress"].map(|name| (name.to_owned(), BTreeMap::new())).into();
        let kernel = Kernel { chains: BTreeMap::new(), sets };
        Self {
            objects: Objects::default(),
            cluster: Cluster::default(),
            planner: Planner::new(Family::V4, options),
            kernel,
        }
    }

    fn pod(&mut self, pod: Json, exists: bool) {
        self.cluster.update_pod(store(&mut self.objects.pods, pod, exists));
    }

    fn namespace(&mut self, namespace: Json, exists: bool) {
        self.cluster.update_namespace(store(&mut self.objects.namespaces, namespace, exists));
    }

    fn policy(&mut self, policy: Json, exists: bool) {
        self.cluster.update_policy(store(&mut self.objects.policies, policy, exists));
    }

    fn sync(&mut self) -> Transaction {
        let changes = self.cluster.take_changes();
        let mut transaction = Transaction::default();
        self.planner.plan(&self.cluster, &changes, &mut transaction);
        self.kernel.apply(&transaction);
        transaction
    }

    /// The table of a process that starts now.
    fn planned_from_nothing(&self) -> Kernel {
        let mut fresh = Self::new();
        let mut transaction = Transaction::default();
        let Self { cluster, planner, kernel, .. } = &mut fresh;
        self.objects.policies.values().for_each(|it| cluster.update_policy(Delta { old: None, new: Some(it.clone()) }));
        self.objects.pods.values().for_each(|it| cluster.update_pod(Delta { old: None, new: Some(it.clone()) }));
        self.objects
            .namespaces
            .values()
            .for_each(|it| cluster.update_namespace(Delta { old: None, new: Some(it.clone()) }));
        self.objects.nodes.values().for_each(|it| cluster.update_node(Delta { old: None, new: Some(it.clone()) }));
        cluster.set_claims(&self.objects.claims);
        planner.plan(cluster, &cluster.everything(), &mut transaction);
        kernel.apply(&transaction);
        fresh.kernel
    }
}

/// Draws objects from few names, labels and addresses, so that they often meet.
struct Random(StdRng);

impl Random {
    fn of<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.0).unwrap().clone()
    }

    fn some(&mut self, most: usize, draw: fn(&mut Self) -> Json) -> Vec<Json> {
        (0..self.0.random_range(0..=most)).map(|_| draw(self)).collect()
    }

    fn address(&mut self) -> IpAddr {
        [10, 1, 0, self.0.random_range(0..8)].into()
    }

    /// The address of a pod, of a node or of a node's tunnel.
    fn source(&mut self) -> IpAddr {
        let number = self.0.random_range(1..3);
        let pod = self.address();
        self.of(&[pod, pod, pod, [192, 0, 2, number].into(), [10, 1, number, 0].into()])
    }

    fn node(&mut self) -> Json {
        let labels =
            self.of(&[json!({}), json!({PROXY_LABEL: ""}), json!({PROXY_LABEL: ""}), json!({PROXY_LABEL: "false"})]);
        let address = format!("192.0.2.{}", self.of(&[1, 2]));
        json!({
            "metadata": {"name": self.of(&["m", "n"]), "labels": labels},
            "spec": {"podCIDRs": [format!("10.1.{}.0/24", self.of(&[1, 2]))]},
            "status": {"addresses": [{"type": "InternalIP", "address": address}]},
        })
    }

    fn labels(&mut self) -> Json {
        let pairs = (0..self.0.random_range(0..3)).map(|_| (self.of(&["x", "y"]), self.of(&["1", "2"])));
        pairs.collect()
    }

    fn selector(&mut self) -> Json {
        let (operator, values) =
            self.of(&[("In", &["1", "2"][..]), ("NotIn", &["1"]), ("Exists", &[]), ("DoesNotExist", &[])]);
        let expression = json!({"key": self.of(&["x", "y"]), "operator": operator, "values": values});
        let choices = [json!({}), json!({"matchLabels": self.labels()}), json!({"matchExpressions": [expression]})];
        self.of(&choices)
    }

    fn metadata(&mut self) -> Json {
        json!({"namespace": self.of(&NAMESPACES), "name": self.of(&["p", "q", "r"]), "labels": self.labels()})
    }

    fn pod(&mut self) -> Json {
        let mut metadata = self.metadata();
        metadata["creationTimestamp"] = self.of(&["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"]).into();
        metadata["deletionTimestamp"] = self.of(&[None, None, None, Some("2026-01-03T00:00:00Z")]).into();
        let port = |it: &mut Self| json!({"name": it.of(&["web", "log"]), "containerPort": it.of(&[80, 81]), "protocol": it.of(&["TCP", "UDP"])});
        let spec = json!({"nodeName": self.of(&[NODE, "far"]), "hostNetwork": self.0.random_ratio(1, 12), "containers": [{"ports": self.some(3, port)}]});
        let phase = if self.0.random_ratio(1, 12) { "Failed" } else { "Running" };
        json!({"metadata": metadata, "spec": spec, "status": {"podIP": self.address().to_string(), "phase": phase}})
    }

    fn peer(&mut self) -> Json {
        let pods = self.selector();
        let namespaces = self.selector();
        let block =
            json!({"cidr": self.of(&["10.1.0.0/29", "10.1.0.0/30"]), "except": self.of(&[&[][..], &["10.1.0.2/31"]])});
        self.of(&[
            json!({"podSelector": pods}),
            json!({"namespaceSelector": namespaces}),
            json!({"podSelector": pods, "namespaceSelector": namespaces}),
            json!({"ipBlock": block}),
        ])
    }

    fn port(&mut self) -> Json {
        let mut port = self.of(&[
            json!({}),
            json!({"port": 80}),
            json!({"port": 81, "endPort": 82}),
            json!({"port": "web"}),
            json!({"port": "log"}),
        ]);
        port["protocol"] = self.of(&["TCP", "UDP"]).into();
        port
    }

    fn policy(&mut self) -> Json {
        let ingress = self.some(2, |it| json!({"from": it.some(3, Self::peer), "ports": it.some(2, Self::port)}));
        let egress = self.some(2, |it| json!({"to": it.some(3, Self::peer), "ports": it.some(2, Self::port)}));
        let types = self.of(&[&["Ingress"][..], &["Egress"], &["Ingress", "Egress"]]);
        json!({"metadata": self.metadata(), "spec": {"podSelector": self.selector(), "policyTypes": types, "ingress": ingress, "egress": egress}})
    }

    fn change(&mut self, node: &mut Node) {
        let exists = self.0.random_ratio(4, 5);
        match self.0.random_range(0..11) {
            0..5 => node.pod(self.pod(), exists),
            5..8 => node.policy(self.policy(), exists),
            8 => node.namespace(json!({"metadata": {"name": self.of(&NAMESPACES), "labels": self.labels()}}), exists),
            9 => node.cluster.update_node(store(&mut node.objects.nodes, self.node(), exists)),
            _ => {
                node.objects.claims.retain(|_| self.0.random_ratio(1, 2));
                node.objects.claims.extend(exists.then(|| fixture(self.pod())));
                node.cluster.set_claims(&node.objects.claims);
            }
        }
    }
}

#[test]
fn any_changes_lead_to_the_table_that_is_planned_from_nothing_and_to_the_defined_verdicts() {
    let mut verdicts = BTreeMap::new();
    let mut admitted_as_proxy = 0;
    for seed in 0..std::env::var("POLICY_SEEDS").map_or(30, |seeds| seeds.parse().unwrap()) {
        let mut random = Random(StdRng::seed_from_u64(seed));
        let mut node = Node::new();
        for step in 0..80 {
            (0..random.of(&[1, 1, 1, 2, 6])).for_each(|_| random.change(&mut node));
            node.sync();
            assert_eq!(node.kernel.contents(), node.planned_from_nothing().contents(), "seed {seed}, step {step}");
            let local = (0..8).map(|last| IpAddr::from([10, 1, 0, last]));
            let local = local.filter(|address| node.objects.owner(*address).is_some_and(|(_, is_local)| is_local));
            assert_eq!(
                BTreeSet::from_iter(local.map(Key::Address)),
                node.kernel.sets["pods"].keys().copied().collect()
            );
            for _ in 0..60 {
                let protocol = random.of(&[Protocol::Tcp, Protocol::Udp]);
                let port = random.of(&[80, 81, 82, 83]);
                let packet =
                    Packet { from: random.source(), to: random.address(), protocol, port, ttl: random.of(&[253, 254]) };
                let direction = random.of(&Direction::ALL);
                let expected = node.objects.allows(direction, packet);
                assert_eq!(
                    node.kernel.allows(direction, packet),
                    expected,
                    "seed {seed}, step {step}: {direction:?} {packet:?}"
                );
                assert_eq!(node.objects.predicts(direction, packet), expected, "seed {seed}, step {step}: {packet:?}");
                admitted_as_proxy +=
                    usize::from(expected && !node.objects.allows(direction, Packet { ttl: 253, ..packet }));
                let pod = if direction == Direction::Ingress { packet.to } else { packet.from };
                *verdicts.entry((node.planner.isolates(pod, direction), expected)).or_insert(0) += 1;
            }
        }
    }
    assert!(verdicts[&(true, true)] > 1000 && verdicts[&(true, false)] > 1000, "{verdicts:?}");
    assert!(!verdicts.contains_key(&(false, false)));
    assert!(admitted_as_proxy > 20, "{admitted_as_proxy}");
}

#[test]
fn a_pod_change_costs_work_only_for_the_policies_that_it_concerns() {
    let pod = |number: u16, node: &str, app: u16| {
        let [high, low] = number.to_be_bytes();
        let labels = json!({"a-tier": "web", "app": app.to_string()});
        let metadata = json!({"namespace": "a", "name": format!("pod-{number}"), "labels": labels});
        json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"podIP": format!("10.1.{high}.{low}")}})
    };
    let mut node = Node::new();
    for app in 0..300 {
        let selector = json!({"matchLabels": {"a-tier": "web", "app": app.to_string()}});
        let spec = json!({"podSelector": selector, "ingress": [{"from": [{"podSelector": selector}]}]});
        node.policy(json!({"metadata": {"namespace": "a", "name": format!("policy-{app}")}, "spec": spec}), true);
        node.pod(pod(app, NODE, app), true);
        node.pod(pod(1000 + app, "far", app), true);
    }
    node.sync();
    assert!(MATCHES.take() < 10 * 600, "the first plan does not compare each pod with each policy");

    let mut change = |pod: Json| {
        node.pod(pod, true);
        let transaction = node.sync();
        assert!(MATCHES.take() <= 4);
        assert!(transaction.commands.is_empty());
        (transaction.removed.len(), transaction.added.len())
    };
    assert_eq!(change(pod(1007, "far", 7)), (0, 0));
    assert_eq!(change(pod(1007, "far", 8)), (1, 1));
    assert_eq!(change(pod(2000, "far", 9)), (0, 1));
    assert_eq!(change(pod(2001, NODE, 9)), (0, 3), "it is a peer, a pod of this node, and isolated");
}

#[test]
fn a_changed_policy_costs_the_same_beside_any_number_of_others() {
    let policy = |number: usize, port: u16| {
        let peer = json!({"podSelector": {"matchLabels": {"app": number.to_string()}}});
        let spec = json!({"ingress": [{"from": [peer], "ports": [{"port": port, "protocol": "TCP"}]}]});
        json!({"metadata": {"namespace": "a", "name": format!("policy-{number}")}, "spec": spec})
    };
    for policies in [20, 200] {
        let mut node = Node::new();
        for number in 0..5 {
            let metadata = json!({"namespace": "a", "name": format!("pod-{number}")});
            let status = json!({"podIP": format!("10.1.0.{number}")});
            node.pod(json!({"metadata": metadata, "spec": {"nodeName": NODE}, "status": status}), true);
        }
        (0..policies).for_each(|number| node.policy(policy(number, 80), true));
        node.sync();
        MATCHES.take();
        JUMPS.take();

        node.policy(policy(7, 81), true);
        let transaction = node.sync();
        assert_eq!(JUMPS.take(), 0);
        assert_eq!(MATCHES.take(), 6, "with each pod, and its peer with the Ingress proxy");
        assert_eq!(transaction.commands.0.len(), 1);
        assert_eq!(node.kernel.contents(), node.planned_from_nothing().contents());
    }
}

#[test]
fn an_empty_list_of_policy_types_has_the_api_servers_default() {
    let mut node = Node::new();
    node.pod(
        json!({"metadata": {"namespace": "a"}, "spec": {"nodeName": NODE}, "status": {"podIP": "10.1.0.1"}}),
        true,
    );
    for (egress, isolated) in [(json!([]), [true, false]), (json!([{}]), [true, true])] {
        node.policy(json!({"metadata": {"namespace": "a"}, "spec": {"egress": egress}}), true);
        node.sync();
        assert_eq!(Direction::ALL.map(|direction| node.planner.isolates([10, 1, 0, 1].into(), direction)), isolated);
    }
}

#[test]
fn a_policy_beyond_the_budget_allows_nothing_until_there_is_room() {
    let mut node = Node::new();
    let policy = |namespace: &str, name: &str, peers: usize| {
        let from: Vec<Json> =
            (0..peers).map(|n| json!({"podSelector": {"matchLabels": {"n": n.to_string()}}})).collect();
        let ports: Vec<Json> = (1..=990).map(|port| json!({"port": port})).collect();
        json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"ingress": [{"from": from, "ports": ports}]}})
    };
    for (namespace, address) in [("a", "10.1.0.1"), ("b", "10.1.0.2")] {
        node.pod(
            json!({"metadata": {"namespace": namespace}, "spec": {"nodeName": NODE}, "status": {"podIP": address}}),
            true,
        );
        node.policy(policy(namespace, "large", 60), true);
    }
    for (has_second, rules) in [(false, [60, 60]), (true, [0, 60]), (false, [60, 60])] {
        node.policy(policy("a", "second", 50), has_second);
        assert_eq!(node.cluster.newly_refused().count(), usize::from(has_second));
        node.sync();
        assert_eq!(
            ["a", "b"].map(|namespace| node.kernel.chains[&format!("policy/{namespace}/large/ingress")].len()),
            rules
        );
        assert!(node.planner.isolates([10, 1, 0, 1].into(), Direction::Ingress));
        assert_eq!(node.kernel.contents(), node.planned_from_nothing().contents());
    }
}

#[test]
fn the_budget_bounds_what_the_kernel_is_given_whatever_the_policies_are_like() {
    const RULES_MAX: usize = 2500;
    let numbered = |protocols: &[&str]| -> Json {
        protocols.iter().flat_map(|it| [80, 82].map(|port| json!({"protocol": it, "port": port}))).collect()
    };
    let names = || (0..50).map(|n| format!("p{n}"));
    let named: Json = names().map(|name| json!({"port": name, "protocol": "TCP"})).collect();
    let own: Json = names().zip(1..).map(|(name, port)| json!({"name": name, "containerPort": port})).collect();
    // The number of policies, their peers, and the ports. The last of each kind is refused.
    let cases = [
        (1, vec![2500, 2501], json!([])),
        (1, vec![2380, 2381], numbered(&["TCP"])),
        (1, vec![793, 794], numbered(&["TCP", "UDP", "SCTP"])),
        (1, vec![48, 49], named),
        (3000, vec![0], json!([])),
    ];
    for (policies, sizes, ports) in cases {
        for (index, peers) in sizes.into_iter().enumerate() {
            let mut node = Node::new();
            let spec = json!({"nodeName": NODE, "containers": [{"ports": own}]});
            node.pod(json!({"metadata": {"namespace": "a"}, "spec": spec, "status": {"podIP": "10.1.0.1"}}), true);
            let all_but = |n: usize| json!([{"key": "n", "operator": "NotIn", "values": [n.to_string()]}]);
            let to: Json = (0..peers).map(|n| json!({"podSelector": {"matchExpressions": all_but(n)}})).collect();
            let egress = if peers == 0 { json!([]) } else { json!([{"to": to, "ports": ports}]) };
            for name in 0..policies {
                let spec = json!({"policyTypes": ["Egress"], "egress": egress});
                node.policy(json!({"metadata": {"namespace": "a", "name": name.to_string()}, "spec": spec}), true);
            }
            assert_eq!(node.cluster.newly_refused().count(), index, "{peers} peers");
            let elements = node.sync().added.len();
            let rules: usize = node.kernel.chains.values().map(Vec::len).sum();
            assert!(rules.max(elements).max(node.kernel.chains.len()) < RULES_MAX + 10, "{peers} peers");
            let [from, to] = [[10, 1, 0, 1], [192, 0, 2, 1]].map(IpAddr::from);
            let packet = Packet { from, to, protocol: Protocol::Tcp, port: 80, ttl: 63 };
            assert!(!node.kernel.allows(Direction::Egress, packet));
        }
    }
}

#[test]
fn named_ingress_ports_are_charged_once_for_all_peers() {
    let ports: Json = (0..50).map(|n| json!({"port": format!("p{n}"), "protocol": "TCP"})).collect();
    for (peers, refused) in [(2450, 0), (2451, 1)] {
        let mut node = Node::new();
        let from: Json =
            (0..peers).map(|n: usize| json!({"podSelector": {"matchLabels": {"n": n.to_string()}}})).collect();
        let spec = json!({"ingress": [{"from": from, "ports": ports}]});
        node.policy(json!({"metadata": {"namespace": "a", "name": "named"}, "spec": spec}), true);
        assert_eq!(node.cluster.newly_refused().count(), refused, "{peers} peers");
    }
}
