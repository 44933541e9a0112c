//! Translates one NetworkPolicy into chains. They name sets of pods, and so do not change when pods come and go.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    net::IpAddr,
    sync::Arc,
};

use api_types::{
    ApiObject,
    core::{self, Namespace, Pod},
    meta::ObjectMeta,
    networking::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, PolicyType},
};

use super::{
    blocks::Blocks,
    cluster::DNS_NAMESPACE,
    ports::{self, NamedPorts},
    proxy,
    selector::PodSelector,
};
use crate::kernel::{self, Family, Field, Protocol};

/// The key of a set of named ports.
pub const NAMED_PORT: &[Field] = &[Field::Destination, Field::Protocol, Field::Port];

/// What a rule of nftables and its set cost, in ports. The kernel takes more than linear time in the number of sets,
/// and new pods wait for it.
const RULE_COST: usize = 40;
const DNS_PORT: i32 = 53;
/// The protocols of the DNS server, each as the API and the kernel have it, and with the name of its port.
const DNS_PORTS: [(core::Protocol, Protocol, &str); 2] =
    [(core::Protocol::UDP, Protocol::Udp, "dns"), (core::Protocol::TCP, Protocol::Tcp, "dns-tcp")];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Ingress,
    Egress,
}

/// An ingress or egress rule.
pub(super) struct Rule<'a> {
    pub peers: &'a [NetworkPolicyPeer],
    pub ports: &'a [NetworkPolicyPort],
}

impl Direction {
    pub const ALL: [Self; 2] = [Self::Ingress, Self::Egress];

    pub fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
        }
    }

    /// Whether the policy isolates its pods in this direction.
    pub(super) fn applies(self, policy: &NetworkPolicy) -> bool {
        let types = &policy.spec.policy_types;
        // An empty list gets the API server's default.
        match self {
            Self::Ingress => types.is_empty() || types.contains(&PolicyType::Ingress),
            Self::Egress if types.is_empty() => !policy.spec.egress.is_empty(),
            Self::Egress => types.contains(&PolicyType::Egress),
        }
    }

    pub(super) fn rules(self, policy: &NetworkPolicy) -> Vec<Rule<'_>> {
        let spec = &policy.spec;
        match self {
            // A rule whose peers or ports could not be decoded would allow all.
            _ if policy.is_unreadable() => Vec::new(),
            Self::Ingress => spec.ingress.iter().map(|rule| Rule { peers: &rule.from, ports: &rule.ports }).collect(),
            Self::Egress => spec.egress.iter().map(|rule| Rule { peers: &rule.to, ports: &rule.ports }).collect(),
        }
    }
}

/// The definition of a set of pods. All rules that need the same pods share one set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodSet {
    pub selector: PodSelector,
    pub only_local: bool,
    /// Without ports the set has the pods' addresses. With them it has `address . protocol . port` for each of these
    /// ports that a pod has.
    pub ports: NamedPorts,
}

/// The chain that accepts what one direction of a policy allows.
pub struct Chain {
    pub name: String,
    pub rules: Arc<[kernel::Rule]>,
}

/// The rules of one policy in one family.
#[derive(Default)]
pub struct PolicyRules {
    /// One for each direction in which the policy isolates its pods.
    pub chains: BTreeMap<Direction, Chain>,
    /// The sets that the chains use, by name.
    pub sets: BTreeMap<Arc<str>, PodSet>,
}

/// What the rules depend on besides the policy.
pub struct Context<'a> {
    pub family: Family,
    pub dns_servers: &'a [IpAddr],
    pub dns_namespace: Option<&'a Namespace>,
}

/// About the size of a policy's rules, in ports and address ranges. Its time is about linear in the policy.
pub fn cost(policy: &NetworkPolicy) -> usize {
    let of_rule = |direction: Direction, rule: Rule<'_>| {
        let blocks = || rule.peers.iter().filter_map(|peer| peer.ip_block.as_deref());
        let ranges = blocks().map(|block| 1 + block.except.len());
        let selectors = rule.peers.len() - blocks().count();
        // The ports are repeated for each selector, and once for all blocks.
        let peers = selectors + usize::from(selectors == 0 || selectors < rule.peers.len());
        // Each protocol has a rule with a set of its own. A named port takes an element for every pod of a peer.
        let named = ports::named(rule.ports).len();
        // For ingress, all peers share one set of named ports, and each has one rule for it.
        let (shared, of_names) = if direction == Direction::Ingress { (named, named.min(1)) } else { (0, named) };
        let rules = (ports::numbered(rule.ports).len() + of_names).max(1);
        let of_peers = peers.saturating_mul(rules * RULE_COST + rule.ports.len() - shared);
        of_peers.saturating_add(shared * RULE_COST).saturating_add(ranges.sum())
    };
    let directions = Direction::ALL.into_iter().filter(|direction| direction.applies(policy));
    let rules = directions.flat_map(|direction| direction.rules(policy).into_iter().map(move |rule| (direction, rule)));
    rules.map(|(direction, rule)| of_rule(direction, rule)).fold(0, usize::saturating_add)
}

impl PolicyRules {
    /// For a policy beyond its namespace's budget: it isolates its pods, and allows nothing.
    pub fn closed(policy: &NetworkPolicy) -> Self {
        let directions = Direction::ALL.into_iter().filter(|direction| direction.applies(policy));
        let chain = |direction| (direction, Chain { name: chain_name(policy, direction), rules: Arc::default() });
        Self { chains: directions.map(chain).collect(), sets: BTreeMap::new() }
    }

    /// The chains that the table has. A policy without rules costs nothing of the budget, so there may be any number.
    pub fn chains_with_rules(&self) -> impl Iterator<Item = &Chain> {
        self.chains.values().filter(|chain| !chain.rules.is_empty())
    }

    /// All that the chains of its pods depend on: the directions that it isolates, and whether each has rules.
    pub fn outline(&self) -> [Option<bool>; 2] {
        Direction::ALL.map(|direction| self.chains.get(&direction).map(|chain| !chain.rules.is_empty()))
    }

    pub fn new(policy: &NetworkPolicy, context: &Context<'_>) -> Self {
        let mut translated = Self::default();
        for direction in Direction::ALL.into_iter().filter(|direction| direction.applies(policy)) {
            let mut rules = Vec::new();
            for rule in direction.rules(policy) {
                let selectors: Vec<PodSelector> =
                    rule.peers.iter().filter_map(|peer| PodSelector::of_peer(policy, peer)).collect();
                let mut ranges = Blocks::new(rule.peers, context.family);
                if direction == Direction::Egress {
                    rules.extend(dns_rules(&rule, &selectors, &ranges, context));
                    // The rules above are all that a block allows at these addresses.
                    ranges.remove(context.dns_servers);
                }
                rules.extend(translated.translate(&rule, selectors, &ranges, direction, context));
            }
            translated.chains.insert(direction, Chain { name: chain_name(policy, direction), rules: rules.into() });
        }
        translated
    }

    fn translate(
        &mut self,
        rule: &Rule<'_>,
        mut selectors: Vec<PodSelector>,
        ranges: &Blocks,
        direction: Direction,
        context: &Context<'_>,
    ) -> Vec<kernel::Rule> {
        let any = || kernel::Rule::new(context.family);
        let side = if direction == Direction::Ingress { Field::Source } else { Field::Destination };
        let numbered = ports::numbered(rule.ports).into_iter();
        let named = ports::named(rule.ports);
        let mut ports =
            Vec::from_iter(numbered.map(|(protocol, ranges)| any().protocol(protocol).within(Field::Port, ranges)));
        ports.extend(rule.ports.is_empty().then(any));

        // A named port resolves against the destination pod. For ingress, that is the pod whose policies are tried.
        let mut rules = Vec::new();
        let to_named_port = |set: Arc<str>| any().in_set(NAMED_PORT, set);
        if !named.is_empty() && direction == Direction::Ingress {
            ports.push(to_named_port(self.add_set(PodSelector::everything(), true, named)));
        } else if !named.is_empty() {
            let everything = rule.peers.is_empty().then(PodSelector::everything);
            for selector in selectors.iter().cloned().chain(everything) {
                rules.push(to_named_port(self.add_set(selector, false, named.clone())).accept());
            }
        }
        if ports.is_empty() {
            selectors.clear();
        }
        let proxy_pod = proxy::ingress_proxy_pod();
        let admits_proxy = direction == Direction::Ingress
            && selectors.iter().any(|selector| selector.matches(&proxy_pod, context.dns_namespace));
        let sets = selectors.into_iter().map(|selector| self.add_set(selector, false, NamedPorts::new()));
        let mut peers = Vec::from_iter(sets.map(|set| any().in_set(&[side], set)));
        peers.extend((!ranges.is_empty()).then(|| any().within(side, ranges.intervals().iter().copied())));
        peers.extend(admits_proxy.then(|| proxy::source(context.family)));
        peers.extend(rule.peers.is_empty().then(any));
        for peer in peers {
            rules.extend(ports.iter().map(|port| peer.clone().and(port).accept()));
        }
        rules
    }

    fn add_set(&mut self, selector: PodSelector, only_local: bool, ports: NamedPorts) -> Arc<str> {
        let set = PodSet { selector, only_local, ports };
        let name: Arc<str> = format!("{}/{}", if set.ports.is_empty() { "peers" } else { "ports" }, hash(&set)).into();
        self.sets.insert(name.clone(), set);
        name
    }
}

/// The pod that policies see in place of the built-in DNS server.
pub fn dns_server_pod() -> Pod {
    let metadata = ObjectMeta { labels: [("k8s-app", "kube-dns")].into(), ..ObjectMeta::named(DNS_NAMESPACE, "") };
    let ports = DNS_PORTS.map(|(protocol, _, name)| core::ContainerPort {
        name: name.into(),
        container_port: DNS_PORT,
        protocol,
        ..Default::default()
    });
    let mut pod = Pod { metadata, ..Pod::default() };
    pod.spec.containers.push(core::Container { ports: ports.into(), ..Default::default() });
    pod
}

/// Returns what an egress rule allows of the built-in DNS server, which stands in for CoreDNS's pods. Only the DNS port
/// is allowed, because the address also leads to every other program on the node.
fn dns_rules(rule: &Rule<'_>, selectors: &[PodSelector], ranges: &Blocks, context: &Context<'_>) -> Vec<kernel::Rule> {
    let pod = dns_server_pod();
    let is_selected = rule.peers.is_empty() || selectors.iter().any(|it| it.matches(&pod, context.dns_namespace));
    let mut rules = Vec::new();
    for address in context.dns_servers.iter().filter(|address| Family::of(**address) == context.family) {
        if !is_selected && !ranges.contains(*address) {
            continue;
        }
        for (protocol, l4proto, name) in DNS_PORTS {
            if ports::allows(rule.ports, &protocol, DNS_PORT, name) {
                // The rule matches the original port, since queries are redirected if the host uses port 53.
                let server = kernel::Rule::new(context.family).address(Field::Destination, [*address]);
                rules.push(server.protocol(l4proto).equals(Field::OriginalPort, DNS_PORT as u16).accept());
            }
        }
    }
    rules
}

fn chain_name(policy: &NetworkPolicy, direction: Direction) -> String {
    let name = format!("{}/{}", policy.namespace(), policy.name());
    // The kernel allows 255 characters.
    format!("policy/{}/{}", if name.len() > 200 { hash(&name) } else { name }, direction.name())
}

/// The chain that tries these policies' chains and ends with `drop`. Pods with the same policies share it.
pub fn pod_chain(family: Family, direction: Direction, policies: &BTreeSet<&str>) -> Chain {
    #[cfg(test)]
    super::tests::JUMPS.set(super::tests::JUMPS.get() + policies.len());
    let rules = policies.iter().map(|chain| kernel::Rule::new(family).jump(chain));
    let rules = rules.chain([kernel::Rule::new(family).drop()]);
    Chain { name: format!("{}-{}", direction.name(), hash(policies)), rules: rules.collect() }
}

/// It has 128 bits, because the authors of policies choose what is hashed, and a collision would merge two sets.
fn hash(value: &impl Hash) -> String {
    let [high, low] = [0_u8, 1].map(|half| {
        let mut hasher = DefaultHasher::new();
        (half, value).hash(&mut hasher);
        hasher.finish()
    });
    format!("{high:016x}{low:016x}")
}
