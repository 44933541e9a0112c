//! The addresses of simulated pods. Nothing listens on them.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
};

use api_client::Key;
use ipnet::IpNet;
use schema::{Object, ObjectExt as _};
use serde_json::json;

/// The range for a copied node without one of its own, as with Calico, and for a node whose own is used up.
const SPARE_RANGE: &str = "100.64.0.0/10";

#[derive(Default)]
pub struct Addresses {
    /// With the uid of the pod.
    by_pod: HashMap<Key, (String, Vec<IpAddr>)>,
    used: HashSet<IpAddr>,
}

impl Addresses {
    /// Records the addresses that a pod has already.
    pub fn adopt(&mut self, pod: &Object) {
        if !pod.flag("/spec/hostNetwork") && !super::status::is_terminal(pod) {
            let own = pod.items("/status/podIPs").iter().filter_map(|entry| entry.text("/ip").parse::<IpAddr>().ok());
            self.hold(pod, own.collect());
        }
    }

    pub fn release(&mut self, key: &Key) {
        for address in self.by_pod.remove(key).into_iter().flat_map(|(_, addresses)| addresses) {
            self.used.remove(&address);
        }
    }

    fn hold(&mut self, pod: &Object, addresses: Vec<IpAddr>) {
        self.used.extend(addresses.iter().copied());
        self.by_pod.insert(Key::of(pod), (pod.uid().to_owned(), addresses));
    }

    /// Writes the node's and the pod's addresses into a status that lacks them.
    pub fn assign(&mut self, pod: &mut Object, node: &Object) {
        if pod.text("/status/hostIP").is_empty()
            && let Some(host) = node.items("/status/addresses").iter().find(|entry| entry["type"] == "InternalIP")
        {
            pod["status"]["hostIP"] = host["address"].clone();
            pod["status"]["hostIPs"] = json!([{"ip": host["address"]}]);
        }
        if !pod.text("/status/podIP").is_empty() {
            return;
        }
        let own: Vec<IpAddr> = if pod.flag("/spec/hostNetwork") {
            pod.text("/status/hostIP").parse::<IpAddr>().into_iter().collect()
        } else {
            self.allocate(pod, node)
        };
        if let Some(first) = own.first() {
            pod["status"]["podIP"] = first.to_string().into();
            pod["status"]["podIPs"] = own.iter().map(|address| json!({"ip": address.to_string()})).collect();
        }
    }

    /// Returns an address of each of the node's ranges.
    fn allocate(&mut self, pod: &Object, node: &Object) -> Vec<IpAddr> {
        let key = Key::of(pod);
        // The cache may not show the status with these addresses yet.
        if let Some((_, own)) = self.by_pod.get(&key).filter(|(uid, _)| uid == pod.uid()) {
            return own.clone();
        }
        self.release(&key);
        let free = |range: &str| {
            let range: IpNet = range.parse().ok()?;
            // The first address is that of the node's bridge.
            let mut candidates = range.hosts().filter(|address| *address != range.network()).skip(1);
            candidates.find(|address| !self.used.contains(address))
        };
        let mut own: Vec<IpAddr> =
            node.items("/spec/podCIDRs").iter().filter_map(|range| free(range.as_str()?)).collect();
        if own.is_empty() {
            own.extend(free(SPARE_RANGE));
        }
        self.hold(pod, own.clone());
        own
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_is_in_use_twice() {
        let node = json!({"spec": {"podCIDRs": ["10.0.0.0/29", "fd00::/64"]}});
        let mut addresses = Addresses::default();
        addresses.adopt(&json!({"metadata": {"name": "copied"}, "status": {"podIPs": [{"ip": "10.0.0.2"}]}}));
        let assign = |addresses: &mut Addresses, name: &str, node: &Object| {
            let mut pod = json!({"metadata": {"name": name}});
            addresses.assign(&mut pod, node);
            pod["status"]["podIPs"].clone()
        };
        assert_eq!(assign(&mut addresses, "a", &node), json!([{"ip": "10.0.0.3"}, {"ip": "fd00::2"}]));
        assert_eq!(assign(&mut addresses, "b", &node), json!([{"ip": "10.0.0.4"}, {"ip": "fd00::3"}]));
        addresses.release(&Key::new("", "copied"));
        assert_eq!(assign(&mut addresses, "b", &node), json!([{"ip": "10.0.0.4"}, {"ip": "fd00::3"}]));
        assert_eq!(assign(&mut addresses, "c", &node), json!([{"ip": "10.0.0.2"}, {"ip": "fd00::4"}]));
        assert_eq!(assign(&mut addresses, "d", &json!({})), json!([{"ip": "100.64.0.2"}]));
    }
}
