//! Tracks what the table holds, and computes the transaction for a change of Services.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::SocketAddr,
};

use api_client::Key;

use super::{
    element::{Elements, Set, Value, elements, for_each_element, shared_elements, to_element},
    endpoint::keep_indexes,
    port::{Claim, Frontend, ServicePort},
    stale::Endpoints,
    sticky,
    table::{Chain, SMALLEST_CAPACITY, TableSettings, base_table},
};
use crate::kernel::{
    Commands, Family, Protocol,
    element::{self, Element, Transaction},
};

/// The chains for TCP ports with up to this many endpoints always exist, because a new chain makes the kernel check
/// every endpoint in the map.
const PREPARED_CAPACITY: usize = 1024;

#[derive(Default)]
pub struct AppliedServices {
    services: BTreeMap<Key, Vec<ServicePort>>,
    /// The Service that owns each frontend: the first of those with the strongest claim.
    owners: HashMap<Frontend, (Key, Claim)>,
    /// The Services that were denied a frontend because another one owns it.
    waiting: BTreeSet<Key>,
    /// The number of ports that need each shared element.
    shared: HashMap<(Set, element::Key), usize>,
    chains: HashSet<(Family, Chain)>,
    /// The `sticky` chains that the last change left unused. Older kernels refuse to delete them in the same batch.
    retired: BTreeSet<Chain>,
    /// The numbers of ports with a `Local` internal and external traffic policy that have no local endpoint.
    no_local_endpoints: HashMap<Family, (usize, usize)>,
}

/// The kernel updates that one sync needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Update {
    pub transaction: Transaction,
    /// Services to sync again, because a frontend that they may be waiting for has become free.
    pub requeue: Vec<Key>,
    /// UDP conntrack entries of these frontends are stale unless they lead to one of the listed endpoints.
    pub stale_flows: Endpoints,
    /// Session affinity entries of these frontends are stale unless they lead to one of the listed endpoints.
    pub stale_sessions: Endpoints,
}

impl AppliedServices {
    /// Records the new ports of each changed Service. A deleted Service has none.
    pub fn change(&mut self, mut changes: BTreeMap<Key, Vec<ServicePort>>) -> Update {
        let mut update = Update::default();
        if self.withdraw_claims(&changes) {
            update.requeue.extend(std::mem::take(&mut self.waiting));
        }
        for key in self.claim_frontends(&changes) {
            // It gives the frontend up in the same transaction.
            changes.entry(key).or_insert_with_key(|key| self.services.get(key).cloned().unwrap_or_default());
        }
        let mut removed = Elements::new();
        let mut new = Elements::new();
        let mut rewritten = sticky::Chains::new();
        let mut unused = std::mem::take(&mut self.retired);
        for (key, ports) in changes {
            let old = self.services.remove(&key).unwrap_or_default();
            let ports = self.keep_owned(&key, &old, ports, &mut update);
            let before = elements(&old);
            let after = elements(&ports);
            removed.extend(before.iter().filter(|(element, value)| after.get(element) != Some(value)));
            new.extend(after.iter().filter(|(element, value)| before.get(element) != Some(value)));
            // Acquiring comes first, so that an element that stays in use is not touched.
            new.extend(shared_elements(&ports).filter(|element| self.acquire(*element)).map(member));
            removed.extend(shared_elements(&old).filter(|element| self.release(*element)).map(member));
            let before = sticky::chains(&old);
            let after = sticky::chains(&ports);
            self.retired.extend(before.keys().filter(|chain| !after.contains_key(chain)));
            rewritten.extend(after.into_iter().filter(|(chain, rules)| before.get(chain) != Some(rules)));
            self.count_no_local(&old, &ports);
            if !ports.is_empty() {
                self.services.insert(key, ports);
            }
        }
        for chains in [&mut unused, &mut self.retired] {
            chains.retain(|chain| !rewritten.contains_key(chain));
        }
        let mut commands = Commands::default();
        unused.iter().for_each(|chain| commands.delete_chain(Family::V6, &chain.to_string()));
        sticky::write(rewritten, &mut commands);
        for ((_, key), value) in &new {
            add_missing_chain(&mut self.chains, key.family(), *value, &mut commands);
        }
        let [removed, added] = [removed, new].map(|elements| elements.into_iter().map(to_element).collect());
        Update { transaction: Transaction { commands, removed, added }, ..update }
    }

    /// Frees the frontends that these Services no longer claim, and updates their claims to the others. Returns whether
    /// a claim has ended or become weaker.
    fn withdraw_claims(&mut self, changes: &BTreeMap<Key, Vec<ServicePort>>) -> bool {
        let mut is_withdrawn = false;
        for (key, ports) in changes {
            let Some(old) = self.services.get(key) else { continue };
            let mut claims = HashMap::new();
            for (frontend, claim) in ports.iter().flat_map(ServicePort::claims) {
                let strongest = claims.entry(frontend).or_insert(claim);
                *strongest = claim.max(*strongest);
            }
            for frontend in old.iter().flat_map(ServicePort::frontends) {
                let after = claims.get(frontend).copied();
                let before = match after {
                    Some(claim) => self.owners.insert(*frontend, (key.clone(), claim)),
                    None => self.owners.remove(frontend),
                };
                is_withdrawn |= before.map(|(_, claim)| claim) > after;
            }
        }
        is_withdrawn
    }

    /// Gives these Services each frontend that is free or whose owner has a weaker claim. Returns the Services that lose
    /// one.
    pub fn claim_frontends(&mut self, changes: &BTreeMap<Key, Vec<ServicePort>>) -> BTreeSet<Key> {
        let mut displaced = BTreeSet::new();
        for (key, ports) in changes {
            for (frontend, claim) in ports.iter().flat_map(ServicePort::claims) {
                let owner = self.owners.entry(frontend).or_insert_with(|| (key.clone(), claim));
                if owner.1 < claim {
                    displaced.insert(std::mem::replace(owner, (key.clone(), claim)).0);
                }
            }
        }
        displaced
    }

    /// Records a Service for a full sync, which takes its elements from [`Self::rules`] and [`Self::elements`]. It
    /// follows [`Self::claim_frontends`] for all Services.
    pub fn load(&mut self, key: Key, ports: Vec<ServicePort>, update: &mut Update) {
        let ports = self.keep_owned(&key, &[], ports, update);
        for element in shared_elements(&ports) {
            self.acquire(element);
        }
        self.count_no_local(&[], &ports);
        if !ports.is_empty() {
            self.services.insert(key, ports);
        }
    }

    /// Returns the commands that rewrite all rules, whatever the kernel has, and make room for [`Self::elements`].
    pub fn rules(&mut self, families: &[Family], settings: &TableSettings) -> Commands {
        let mut commands = Commands::default();
        self.chains.clear();
        for family in families {
            base_table(*family, settings, &mut commands);
            for count in (SMALLEST_CAPACITY..=PREPARED_CAPACITY).filter(|count| count.is_power_of_two()) {
                let chain = Value::Chain(Chain::pick(Protocol::Tcp, count, false, false));
                add_missing_chain(&mut self.chains, *family, chain, &mut commands);
            }
        }
        for ports in self.services.values() {
            sticky::write(sticky::chains(ports), &mut commands);
            for_each_element(ports, |_, key, value| {
                add_missing_chain(&mut self.chains, key.family(), value, &mut commands);
            });
        }
        commands
    }

    pub fn elements(&self) -> impl Iterator<Item = Element> + Send {
        let own = self.services.values().flat_map(|ports| elements(ports));
        own.chain(self.shared.keys().copied().map(member)).map(to_element)
    }

    /// The Services that have elements in the table.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.services.keys()
    }

    pub fn no_local_endpoints(&self, family: Family) -> (usize, usize) {
        self.no_local_endpoints.get(&family).copied().unwrap_or_default()
    }

    fn count_no_local(&mut self, old: &[ServicePort], new: &[ServicePort]) {
        let lacks = |port: &ServicePort| {
            let lacks = port.has_endpoints && port.local_endpoints.is_empty();
            (usize::from(lacks && port.internal_policy_local), usize::from(lacks && port.external_policy_local))
        };
        for port in new {
            let count = self.no_local_endpoints.entry(Family::of(port.cluster.address)).or_default();
            let lacks = lacks(port);
            *count = (count.0 + lacks.0, count.1 + lacks.1);
        }
        for port in old {
            let count = self.no_local_endpoints.entry(Family::of(port.cluster.address)).or_default();
            let lacks = lacks(port);
            *count = (count.0 - lacks.0, count.1 - lacks.1);
        }
    }

    /// Leaves out the frontends that another Service owns, and keeps each remaining endpoint at its index.
    fn keep_owned(
        &mut self,
        key: &Key,
        old: &[ServicePort],
        mut ports: Vec<ServicePort>,
        update: &mut Update,
    ) -> Vec<ServicePort> {
        self.waiting.remove(key);
        let mut has_conflict = false;
        let mut owns = |frontend: &Frontend| {
            let is_owner = self.owners.get(frontend).is_some_and(|(owner, _)| owner == key);
            has_conflict |= !is_owner;
            is_owner
        };
        ports.retain_mut(|port| {
            port.external.retain(&mut owns);
            port.firewalled.retain(|frontend| port.external.binary_search(frontend).is_ok());
            owns(&port.cluster)
        });
        if has_conflict {
            self.waiting.insert(key.clone());
        }
        let old: HashMap<Frontend, &ServicePort> = old.iter().map(|old| (old.cluster, old)).collect();
        for port in &mut ports {
            let before = old.get(&port.cluster).copied();
            if let Some(before) = before {
                port.cluster_endpoints =
                    keep_indexes(&before.cluster_endpoints, std::mem::take(&mut port.cluster_endpoints));
                port.local_endpoints = keep_indexes(&before.local_endpoints, std::mem::take(&mut port.local_endpoints));
            }
            record_stale_entries(before, port, update);
            // These lists are kept for every Service of the cluster.
            port.cluster_endpoints.shrink_to_fit();
            port.serving_endpoints.shrink_to_fit();
        }
        ports.shrink_to_fit();
        ports
    }

    /// Returns whether the element must be added.
    fn acquire(&mut self, element: (Set, element::Key)) -> bool {
        let users = self.shared.entry(element).or_default();
        *users += 1;
        *users == 1
    }

    /// Returns whether the element must be deleted.
    fn release(&mut self, element: (Set, element::Key)) -> bool {
        let Some(users) = self.shared.get_mut(&element) else { return false };
        *users -= 1;
        *users == 0 && self.shared.remove(&element).is_some()
    }
}

fn member(element: (Set, element::Key)) -> ((Set, element::Key), Value) {
    (element, Value::Member)
}

/// Adds the command that creates the chain to which an element leads, if this is its first use.
fn add_missing_chain(chains: &mut HashSet<(Family, Chain)>, family: Family, value: Value, commands: &mut Commands) {
    if let Value::Chain(chain @ (Chain::Pick { .. } | Chain::RecordAffinity(_))) = value
        && chains.insert((family, chain))
    {
        chain.create(family, commands);
    }
}

/// Records which conntrack and affinity entries of a port may have become stale.
fn record_stale_entries(before: Option<&ServicePort>, port: &ServicePort, update: &mut Update) {
    let lost = |old: &[SocketAddr], new: &[SocketAddr]| {
        let new: HashSet<&SocketAddr> = new.iter().collect();
        old.iter().any(|address| !new.contains(address))
    };
    // A flow that began before the first endpoint existed was not translated, so it is stale too.
    let with_valid_flows = before.filter(|old| {
        old.serving_endpoints.is_empty() == port.serving_endpoints.is_empty()
            && !lost(&old.serving_endpoints, &port.serving_endpoints)
    });
    if port.cluster.protocol == Protocol::Udp {
        let serving = || port.serving_endpoints.iter().copied().collect();
        update.stale_flows.extend(new_frontends(with_valid_flows, port).map(|frontend| (frontend, serving())));
    }
    if port.affinity.is_some() && port.cluster.address.is_ipv4() {
        let with_valid_sessions = before.filter(|old| {
            old.affinity.is_some()
                && !lost(&old.cluster_endpoints, &port.cluster_endpoints)
                && !lost(&old.local_endpoints, &port.local_endpoints)
        });
        let usable = || port.cluster_endpoints.iter().chain(&port.local_endpoints).copied().collect();
        update.stale_sessions.extend(new_frontends(with_valid_sessions, port).map(|frontend| (frontend, usable())));
        // Each connection renews its session, so one with another node's endpoint would outlast a change to `Local`.
        let only_local =
            |frontend: &Frontend| (*frontend, port.local_endpoints.iter().copied().collect::<BTreeSet<_>>());
        if port.internal_policy_local && before.is_some_and(|old| !old.internal_policy_local) {
            update.stale_sessions.extend([only_local(&port.cluster)]);
        }
        if port.external_policy_local && before.is_some_and(|old| !old.external_policy_local) {
            update.stale_sessions.extend(port.external.iter().map(only_local));
        }
    }
}

/// The frontends of a port that `old` lacks. Their entries date from a time without this Service, or from before the
/// frontend left it, and no change of endpoints since then has cleaned them.
fn new_frontends(old: Option<&ServicePort>, port: &ServicePort) -> impl Iterator<Item = Frontend> {
    let is_new = move |frontend: &Frontend| {
        old.is_none_or(|old| old.cluster != *frontend && old.external.binary_search(frontend).is_err())
    };
    port.frontends().copied().filter(is_new)
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};
    use serde_json::{Value as Json, json};

    use super::{super::endpoint::NodeInfo, super::port::ports, super::table::TABLE, *};
    use crate::objects::fixture;

    fn node() -> NodeInfo {
        NodeInfo { name: "a".into(), node_port_addresses: vec!["192.168.0.1".parse().unwrap()], ..NodeInfo::default() }
    }

    fn service(spec: Json, endpoints: &[u8]) -> Vec<ServicePort> {
        let mut service = json!({"spec": {
            "clusterIPs": ["10.96.0.1"], "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30080}],
        }});
        for (name, value) in spec.as_object().unwrap() {
            service["spec"][name] = value.clone();
        }
        let node_of = |n: &u8| if *n < 10 { "a" } else { "b" };
        let endpoint = |n: &u8| json!({"addresses": [format!("10.1.0.{n}")], "nodeName": node_of(n)});
        let endpoints: Vec<Json> = endpoints.iter().map(endpoint).collect();
        let slice = json!({"ports": [{"name": "", "port": 8080, "protocol": "TCP"}], "endpoints": endpoints});
        ports(&fixture(service), &[fixture(slice)], &node())
    }

    fn change(applied: &mut AppliedServices, name: &str, ports: Vec<ServicePort>) -> Update {
        applied.change(BTreeMap::from([(Key::new("x", name), ports)]))
    }

    fn full_sync(plans: BTreeMap<Key, Vec<ServicePort>>) -> AppliedServices {
        let mut applied = AppliedServices::default();
        applied.claim_frontends(&plans);
        for (key, ports) in plans {
            applied.load(key, ports, &mut Update::default());
        }
        applied
    }

    #[test]
    fn an_endpoint_change_updates_only_its_elements() {
        let mut applied = AppliedServices::default();
        change(&mut applied, "web", service(json!({}), &[11, 12, 13]));
        let update = change(&mut applied, "web", service(json!({}), &[11, 13, 14]));
        let expected = "\
delete element ip rudder-services tcp-endpoints { 10.96.0.1 . 80 . 1, 192.168.0.1 . 30080 . 1 }
add element ip rudder-services tcp-endpoints { 10.96.0.1 . 80 . 1 : 10.1.0.14 . 8080, \
192.168.0.1 . 30080 . 1 : 10.1.0.14 . 8080 }
";
        assert_eq!(update.transaction.text(TABLE), expected);
        assert_eq!(change(&mut applied, "web", service(json!({}), &[13, 14, 11])), Update::default());
        let grown = change(&mut applied, "web", service(json!({}), &[11, 13, 14, 15, 16])).transaction;
        assert!(grown.removed.is_empty() && grown.added.iter().all(|element| &*element.set == "tcp-endpoints"));
    }

    #[test]
    fn without_endpoints_clients_are_refused_and_without_local_ones_dropped() {
        let mut applied = AppliedServices::default();
        let none = change(&mut applied, "web", service(json!({}), &[])).transaction.text(TABLE);
        assert!(none.contains("unserved { 10.96.0.1 . tcp . 80 : goto refuse"), "{none}");
        let local = json!({"internalTrafficPolicy": "Local", "externalTrafficPolicy": "Local"});
        let elsewhere = change(&mut applied, "web", service(local.clone(), &[11])).transaction.text(TABLE);
        assert!(elsewhere.contains("unserved { 10.96.0.1 . tcp . 80 : drop }"), "{elsewhere}");
        assert!(elsewhere.contains("local-services { 192.168.0.1 . tcp . 30080 : drop }"), "{elsewhere}");
        assert!(elsewhere.contains(" services { 192.168.0.1 . tcp . 30080 : goto tcp-up-to-16 }"), "{elsewhere}");
        let local_endpoints = change(&mut applied, "web", service(local, &[1, 11])).transaction.text(TABLE);
        assert!(
            local_endpoints.contains("local-services { 192.168.0.1 . tcp . 30080 : goto local-tcp-up-to-16 }"),
            "{local_endpoints}"
        );
        assert!(local_endpoints.contains(" services { 10.96.0.1 . tcp . 80 : goto tcp-up-to-16"), "{local_endpoints}");
        let removed = change(&mut applied, "web", Vec::new()).transaction.text(TABLE);
        assert!(removed.contains("delete element ip rudder-services cluster-ips { 10.96.0.1 }"), "{removed}");
        assert!(!removed.contains("add"), "{removed}");
    }

    #[test]
    fn an_address_that_two_services_claim_goes_to_the_second_when_the_first_leaves() {
        let shared = |claim_frontends: &str| {
            service(json!({"clusterIPs": [claim_frontends], "externalIPs": ["5.5.5.5"], "ports": [{"port": 80}]}), &[1])
        };
        let mut applied = AppliedServices::default();
        assert!(change(&mut applied, "first", shared("10.96.0.1")).transaction.text(TABLE).contains("5.5.5.5"));
        let second = change(&mut applied, "second", shared("10.96.0.2")).transaction.text(TABLE);
        assert!(second.contains("10.96.0.2") && !second.contains("5.5.5.5"), "{second}");
        assert!(!second.contains("hairpins"), "the endpoint is there already: {second}");
        let left = change(&mut applied, "first", Vec::new());
        assert!(
            !left.transaction.text(TABLE).contains("hairpins"),
            "the endpoint is still used: {}",
            left.transaction.text(TABLE)
        );
        assert_eq!(left.requeue, [Key::new("x", "second")]);
        assert!(change(&mut applied, "second", shared("10.96.0.2")).transaction.text(TABLE).contains("5.5.5.5"));
    }

    #[test]
    fn a_cluster_ip_wins_over_an_external_ip_in_any_order() {
        let plan = |name: &str, cluster_ip: &str, external_ips: &[&str], endpoint: u8| {
            let ports = json!([{"port": 80, "protocol": "TCP"}]);
            let spec = json!({"clusterIPs": [cluster_ip], "externalIPs": external_ips, "ports": ports});
            (Key::new("x", name), service(spec, &[endpoint]))
        };
        for name in ["a", "z"] {
            let owner = plan("m", "10.96.0.1", &[], 11);
            let other = plan(name, "10.96.0.2", &["10.96.0.1"], 12);
            let expected: BTreeSet<Element> =
                full_sync([owner.clone(), plan(name, "10.96.0.2", &[], 12)].into()).elements().collect();
            assert_eq!(full_sync([owner.clone(), other.clone()].into()).elements().collect::<BTreeSet<_>>(), expected);
            for steps in
                [vec![vec![&other], vec![&owner]], vec![vec![&owner], vec![&other]], vec![vec![&owner, &other]]]
            {
                let mut applied = AppliedServices::default();
                let mut kernel = BTreeSet::<Element>::new();
                for step in steps {
                    let transaction = applied.change(step.into_iter().cloned().collect()).transaction;
                    assert!(transaction.removed.iter().all(|element| kernel.remove(element)));
                    assert!(transaction.added.into_iter().all(|element| kernel.insert(element)));
                }
                assert_eq!(kernel, expected);
                assert_eq!(change(&mut applied, "m", Vec::new()).requeue, [Key::new("x", name)]);
            }
        }
    }

    #[test]
    fn a_frontend_is_with_the_strongest_claim_after_any_changes() {
        let contested = Frontend { address: node().node_port_addresses[0], protocol: Protocol::Tcp, port: 30080 };
        // The Service's fields for each way to claim that frontend, and its strength.
        let named = json!([contested.address]);
        let balanced = json!([{"ip": contested.address}]);
        let ways = [
            (json!([]), json!([]), 0, None),
            (named.clone(), json!([]), 0, Some(Claim::ExternalIp)),
            (json!([]), balanced.clone(), 0, Some(Claim::LoadBalancerIp)),
            (named, balanced.clone(), 0, Some(Claim::LoadBalancerIp)),
            (json!([]), json!([]), 30080, Some(Claim::NodePort)),
            (json!([]), balanced, 30080, Some(Claim::NodePort)),
        ];
        let keys = ["a", "b", "c"].map(|name| Key::new("x", name));
        let plan = |index: usize, way: usize| {
            // Any other way stands for a deleted Service.
            let Some((external_ips, ingress, node_port, _)) = ways.get(way) else { return Vec::new() };
            let port = json!({"port": 30080, "nodePort": node_port, "protocol": "TCP"});
            let spec =
                json!({"clusterIPs": [format!("10.96.0.{index}")], "externalIPs": external_ips, "ports": [port]});
            ports(&fixture(json!({"spec": spec, "status": {"loadBalancer": {"ingress": ingress}}})), &[], &node())
        };
        let owner = |applied: &AppliedServices| {
            let has = |ports: &Vec<ServicePort>| ports.iter().any(|port| port.external.contains(&contested));
            let mut owners = (0..keys.len()).filter(|index| applied.services.get(&keys[*index]).is_some_and(has));
            let first = owners.next();
            assert_eq!(owners.next(), None);
            first
        };
        let mut random = StdRng::seed_from_u64(1);
        let mut chosen = [ways.len(); 3];
        let mut applied = AppliedServices::default();
        let mut kernel = BTreeSet::<Element>::new();
        for _ in 0..500 {
            let before = owner(&applied);
            let mut changed = Vec::new();
            for _ in 0..random.random_range(1..=3) {
                let index = random.random_range(0..keys.len());
                chosen[index] = random.random_range(0..=ways.len());
                changed.push(keys[index].clone());
            }
            let plans = |wanted: &[Key]| -> BTreeMap<_, _> {
                let all = keys.iter().enumerate().filter(|(_, key)| wanted.contains(key));
                all.map(|(index, key)| (key.clone(), plan(index, chosen[index]))).collect()
            };
            for _ in 0..2 {
                let Update { transaction, requeue, .. } = applied.change(plans(&changed));
                assert!(transaction.removed.iter().all(|element| kernel.remove(element)));
                assert!(transaction.added.into_iter().all(|element| kernel.insert(element)));
                changed = requeue;
            }
            assert!(changed.is_empty());
            assert_eq!(kernel, applied.elements().collect());
            let claim = |index: usize| ways.get(chosen[index]).and_then(|way| way.3);
            let strongest = (0..keys.len()).filter_map(claim).max();
            assert_eq!(owner(&applied).map(claim), strongest.map(Some), "{chosen:?}");
            assert_eq!(owner(&full_sync(plans(&keys))).map(claim), strongest.map(Some), "{chosen:?}");
            if strongest.is_some() && before.and_then(claim) == strongest {
                assert_eq!(owner(&applied), before, "an equal claim takes nothing");
            }
        }
    }

    #[test]
    fn a_change_of_endpoints_needs_no_rule_and_equals_a_full_sync() {
        let key = Key::new("x", "web");
        let loaded = |endpoints: &[u8]| {
            let mut applied = full_sync([(key.clone(), service(json!({}), endpoints))].into());
            applied.rules(&[Family::V4], &TableSettings::default());
            applied
        };
        let mut applied = loaded(&[1]);
        let mut kernel: BTreeSet<Element> = applied.elements().collect();
        for endpoints in [&[1, 11][..], &[1, 11, 12], &[1], &[], &[2, 11]] {
            let transaction = change(&mut applied, "web", service(json!({}), endpoints)).transaction;
            assert!(transaction.commands.is_empty(), "{transaction:?}");
            assert!(transaction.removed.iter().all(|element| kernel.remove(element)));
            assert!(transaction.added.into_iter().all(|element| kernel.insert(element)));
            assert_eq!(kernel, loaded(endpoints).elements().collect());
        }
    }

    #[test]
    fn sessions_end_with_their_endpoint() {
        let sticky =
            json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}}});
        let mut applied = AppliedServices::default();
        let first = change(&mut applied, "web", service(sticky.clone(), &[11, 12])).transaction.text(TABLE);
        assert!(first.contains("services { 10.96.0.1 . tcp . 80 : goto sticky-tcp-up-to-16"), "{first}");
        assert!(first.contains("remembered { 10.96.0.1 . tcp . 80 : jump remember-60"), "{first}");
        assert!(change(&mut applied, "web", service(sticky.clone(), &[11, 12, 13])).stale_sessions.is_empty());
        let update = change(&mut applied, "web", service(sticky, &[11, 13]));
        let left: Vec<_> = update.stale_sessions.values().next().unwrap().iter().map(SocketAddr::to_string).collect();
        assert_eq!(left, ["10.1.0.11:8080", "10.1.0.13:8080"]);
    }

    #[test]
    fn no_flow_or_session_stays_stale_after_any_changes() {
        let mut random = StdRng::seed_from_u64(1);
        let mut applied = AppliedServices::default();
        // The kernel's entries: a frontend and the responder. An untranslated flow has the frontend as its responder.
        let mut flows = BTreeSet::<(Frontend, SocketAddr)>::new();
        let mut sessions = BTreeSet::new();
        let frontends = [("10.96.0.1", 80), ("192.168.0.1", 30080), ("192.0.2.1", 80), ("192.0.2.2", 80)]
            .map(|(address, port)| Frontend { address: address.parse().unwrap(), protocol: Protocol::Udp, port });
        let mut has = [false; 6];
        for _ in 0..1000 {
            has[random.random_range(0..has.len())] ^= true;
            let [node_port, balancer, external_ip, affinity, first, second] = has;
            let spec = json!({
                "clusterIPs": ["10.96.0.1"],
                "ports": [{"port": 80, "protocol": "UDP", "nodePort": if node_port { 30080 } else { 0 }}],
                "externalIPs": Vec::from_iter(external_ip.then_some("192.0.2.2")),
                "sessionAffinity": if affinity { "ClientIP" } else { "None" },
            });
            let ingress = Vec::from_iter(balancer.then(|| json!({"ip": "192.0.2.1"})));
            let endpoints = [first.then_some("10.1.0.1"), second.then_some("10.1.0.2")];
            let endpoints: Vec<Json> = endpoints.iter().flatten().map(|ip| json!({"addresses": [ip]})).collect();
            let slice = json!({"ports": [{"name": "", "port": 8080, "protocol": "UDP"}], "endpoints": endpoints});
            let service = json!({"spec": spec, "status": {"loadBalancer": {"ingress": ingress}}});
            let planned = ports(&fixture(service), &[fixture(slice)], &node());
            let port = planned[0].clone();
            let update = change(&mut applied, "web", planned.clone());
            assert_eq!(port.serving_endpoints.len(), endpoints.len());
            assert_eq!(change(&mut applied, "web", planned), Update::default(), "a repetition cleans nothing");

            for (entries, stale, is_used) in
                [(&mut flows, update.stale_flows, true), (&mut sessions, update.stale_sessions, affinity)]
            {
                entries.retain(|(frontend, to)| stale.get(frontend).is_none_or(|valid| valid.contains(to)));
                if is_used {
                    let mut served = entries.iter().filter(|(frontend, _)| port.frontends().any(|it| it == frontend));
                    assert!(served.all(|(_, to)| port.serving_endpoints.contains(to)), "{has:?}: {entries:?}");
                    for frontend in port.frontends() {
                        entries.extend(port.serving_endpoints.iter().map(|to| (*frontend, *to)));
                    }
                }
            }
            let unserved = frontends.iter().filter(|frontend| port.frontends().all(|it| it != *frontend));
            flows.extend(unserved.map(|frontend| (*frontend, SocketAddr::new(frontend.address, frontend.port))));
        }
    }

    #[test]
    fn sessions_with_other_nodes_end_when_a_policy_becomes_local() {
        for (policy, port) in [("internalTrafficPolicy", 80), ("externalTrafficPolicy", 30080)] {
            let mut applied = AppliedServices::default();
            let with = |value: &str| service(json!({"sessionAffinity": "ClientIP", policy: value}), &[1, 11]);
            change(&mut applied, "web", with("Cluster"));
            let stale = change(&mut applied, "web", with("Local")).stale_sessions;
            let kept: Vec<_> = stale.into_iter().map(|(frontend, kept)| (frontend.port, kept)).collect();
            assert_eq!(kept, [(port, BTreeSet::from([SocketAddr::from(([10, 1, 0, 1], 8080))]))]);
        }
    }
}
