//! At no revision do two Services have the same cluster IP or node port.

use std::collections::HashMap;

use jepsen::check::verdict::Verdict;
use schema::{Object, ObjectExt as _};

use crate::witness::Change;

pub fn check(changes: &[Change]) -> Verdict {
    let mut verdict = Verdict::default();
    let mut owners: HashMap<(&'static str, String), &str> = HashMap::new();
    for change in changes {
        let Some(name) = change.key.strip_prefix("/registry/services/specs/") else { continue };
        owners.retain(|_, owner| *owner != name);
        for (anomaly, value) in change.object.iter().flat_map(allocations) {
            verdict.count("addresses and node ports", 1);
            if let Some(owner) = owners.insert((anomaly, value.clone()), name).filter(|owner| *owner != name) {
                verdict.found(
                    anomaly,
                    [],
                    format!("{name} got {value} at revision {}, which {owner} had", change.revision),
                );
            }
        }
    }
    verdict
}

/// What a Service has for itself, each with the name of the anomaly if it is shared.
fn allocations(service: &Object) -> Vec<(&'static str, String)> {
    let addresses =
        service.items("/spec/clusterIPs").iter().filter_map(Object::as_str).filter(|address| *address != "None");
    let ports = service.items("/spec/ports").iter().filter_map(|port| port.int("/nodePort"));
    let addresses = addresses.map(|address| ("address given twice", address.to_owned()));
    addresses.chain(ports.map(|port| ("node port given twice", port.to_string()))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn service(name: &str, allocated: Option<(&str, u16)>) -> Change {
        let object =
            allocated.map(|(address, port)| json!({"spec": {"clusterIPs": [address], "ports": [{"nodePort": port}]}}));
        Change::of(1, &format!("/registry/services/specs/default/{name}"), object)
    }

    #[test]
    fn what_was_released_may_be_given_again() {
        let a = service("a", Some(("10.96.0.2", 30_000)));
        let b = service("b", Some(("10.96.0.2", 30_000)));
        assert!(check(&[a.clone(), a.clone(), service("a", None), b.clone()]).passes());
        assert_eq!(check(&[a.clone(), b]).names(), ["address given twice", "node port given twice"]);
        assert_eq!(check(&[a, service("b", Some(("10.96.0.3", 30_000)))]).names(), ["node port given twice"]);
    }
}
