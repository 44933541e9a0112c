//! Users of two namespaces create, change and delete Services at random, and some of the controller's writes fail.
//! The rules that judge the results are written from MetalLB's, without the allocator's code.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_types::{ApiObject as _, core::Service};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::json;

use crate::{
    balancer::{Options, Plan, ingress, plan, pool::Pool},
    objects::fixture,
};

const DEFAULT: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const LAN: [&str; 2] = ["10.0.0.3", "10.0.0.4"];
const PORTS: [(u16, &str); 4] = [(53, "TCP"), (53, "UDP"), (80, "TCP"), (443, "TCP")];

/// What a user writes. An empty text stands for a missing value.
#[derive(Clone, Debug, Default)]
struct Manifest {
    prefix: &'static str,
    key: &'static str,
    address: &'static str,
    pool: &'static str,
    /// The selector of a Service with the traffic policy `Local`.
    local: &'static str,
    ports: Vec<(u16, &'static str)>,
}

impl Manifest {
    fn change(&mut self, field: usize, random: &mut StdRng) {
        let mut pick = |values: &[&'static str]| *values.choose(random).unwrap();
        match field {
            0 => self.prefix = pick(&["metallb.io", "metallb.universe.tf"]),
            1 => self.key = pick(&["", "a", "a", "a", "a", "b"]),
            2 => self.address = pick(&["", "", "", "10.0.0.1", "10.0.0.1", "10.0.0.3", "10.0.0.4", "10.0.9.9"]),
            3 => self.pool = pick(&["", "", "", "", "", "default", "lan", "unknown"]),
            4 => self.local = pick(&["", "", "", "", "one", "one", "two"]),
            _ => {
                let count = random.random_range(1..=2);
                self.ports = PORTS.choose_multiple(random, count).copied().collect();
            }
        }
    }

    /// A Service is older than those with higher numbers.
    fn service(&self, number: usize) -> Service {
        let annotations =
            [("allow-shared-ip", self.key), ("loadBalancerIPs", self.address), ("address-pool", self.pool)];
        let annotations = BTreeMap::from(annotations.map(|(name, value)| (format!("{}/{name}", self.prefix), value)));
        let ports = self.ports.iter().map(|(port, protocol)| json!({"port": port, "protocol": protocol}));
        Arc::unwrap_or_clone(fixture(json!({
            "metadata": {
                "namespace": format!("team-{}", number % 2),
                "name": number.to_string(),
                "creationTimestamp": format!("2026-01-01T00:00:0{number}Z"),
                "annotations": annotations,
            },
            "spec": {
                "type": "LoadBalancer",
                "clusterIPs": ["10.96.0.1"],
                "externalTrafficPolicy": if self.local.is_empty() { "Cluster" } else { "Local" },
                "selector": {"app": if self.local.is_empty() { number.to_string() } else { self.local.to_owned() }},
                "ports": Vec::from_iter(ports),
            },
        })))
    }

    fn may_share_with(&self, other: &Self) -> bool {
        !self.key.is_empty()
            && self.key == other.key
            && self.local == other.local
            && !self.ports.iter().any(|port| other.ports.contains(port))
    }

    /// The addresses that meet the request. Only those of the default pool are given without any request.
    fn acceptable(&self, is_held: bool) -> Vec<IpAddr> {
        let pool = match self.pool {
            "" if is_held || !self.address.is_empty() => [&DEFAULT[..], &LAN].concat(),
            "" | "default" => DEFAULT.to_vec(),
            "lan" => LAN.to_vec(),
            _ => Vec::new(),
        };
        let requested = pool.into_iter().filter(|address| self.address.is_empty() || self.address == *address);
        requested.map(|address| address.parse().unwrap()).collect()
    }
}

#[derive(Default)]
struct Cluster {
    manifests: BTreeMap<usize, Manifest>,
    services: BTreeMap<usize, Arc<Service>>,
}

impl Cluster {
    fn address(&self, number: usize) -> Option<IpAddr> {
        ingress(&self.services[&number]).next()
    }

    fn is_satisfied(&self, number: usize) -> bool {
        self.address(number).is_some_and(|address| self.manifests[&number].acceptable(true).contains(&address))
    }

    fn may_have(&self, number: usize, address: IpAddr) -> bool {
        let is_sharer = |other: &&usize| **other != number && self.address(**other) == Some(address);
        let mut sharers = self.services.keys().filter(is_sharer);
        sharers.all(|other| self.manifests[&number].may_share_with(&self.manifests[other]))
    }

    /// Creates, changes or deletes a Service.
    fn edit(&mut self, number: usize, random: &mut StdRng) {
        let earlier = self.services.remove(&number);
        let mut manifest = self.manifests.remove(&number).unwrap_or_default();
        match earlier {
            None => (0..6).for_each(|field| manifest.change(field, random)),
            Some(_) if random.random_bool(0.15) => return,
            Some(_) => manifest.change(random.random_range(0..8), random),
        }
        let mut service = manifest.service(number);
        service.status = earlier.map(|earlier| earlier.status.clone()).unwrap_or_default();
        self.manifests.insert(number, manifest);
        self.services.insert(number, service.into());
    }

    /// Runs the controller until it changes nothing, and returns its last plan.
    fn settle(&mut self, pool: &Pool, random: &mut StdRng) -> Plan {
        for round in 0..12 {
            let services = Vec::from_iter(self.services.values().cloned());
            let plan = plan(&services, &[], |_| Vec::new(), &Options::default(), (pool, &[]));
            if plan.changes.is_empty() {
                return plan;
            }
            for (old, new) in plan.changes.into_iter().filter(|_| round > 2 || random.random_bool(0.7)) {
                let number = new.name().parse().unwrap();
                if let Some(address) = ingress(&new).find(|address| !ingress(&old).any(|held| held == *address)) {
                    assert!(plan.grants_more, "an address is given by what a cache says");
                    assert!(self.may_have(number, address), "{number} gets {address}: {:?}", self.manifests);
                    assert!(self.manifests[&number].acceptable(false).contains(&address), "{:?}", self.manifests);
                }
                self.services.insert(number, new.into());
            }
        }
        panic!("the addresses keep changing: {:?}", self.manifests);
    }
}

#[test]
fn addresses_are_given_and_shared_by_metallbs_rules() {
    let pool = Pool::of(&format!("{}; addresses.lan={}", DEFAULT.join(" "), LAN.join(" ")));
    let mut sharing = 0;
    let mut lost = 0;
    for seed in 0..40 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::default();
        for _ in 0..50 {
            let edited = random.random_range(0..7);
            let before = BTreeMap::from_iter(cluster.services.keys().map(|number| (*number, cluster.address(*number))));
            cluster.edit(edited, &mut random);
            let must_stay = |number: &usize| {
                let is_innocent = |address| *number != edited || cluster.may_have(edited, address);
                cluster.is_satisfied(*number) && cluster.address(*number).is_some_and(is_innocent)
            };
            let staying = Vec::from_iter(cluster.services.keys().copied().filter(must_stay));
            let was_in_conflict = cluster.services.contains_key(&edited)
                && cluster.address(edited).is_some_and(|address| !cluster.may_have(edited, address));
            lost += usize::from(was_in_conflict);

            let plan = cluster.settle(&pool, &mut random);
            let context = format!("seed {seed}, after a change of {edited}: {:?}", cluster.manifests);
            for number in staying {
                assert_eq!(cluster.address(number), before[&number], "{number} has lost its address; {context}");
            }
            for (&number, manifest) in &cluster.manifests {
                if let Some(address) = cluster.address(number) {
                    assert!(cluster.may_have(number, address), "{number} must not share {address}; {context}");
                    let holders = cluster.services.keys().filter(|other| cluster.address(**other) == Some(address));
                    sharing += usize::from(holders.count() > 1);
                }
                let has_event = plan.refused.iter().any(|(service, ..)| service.name() == number.to_string());
                assert_eq!(has_event, !cluster.is_satisfied(number), "the event of {number}; {context}");
                let is_available = manifest.acceptable(false).into_iter().any(|it| cluster.may_have(number, it));
                assert!(!(has_event && is_available), "{number} is refused without a reason; {context}");
            }
        }
    }
    assert!(sharing > 500, "only {sharing} Services have shared an address");
    assert!(lost > 20, "only {lost} changes have led to a conflict");
}
