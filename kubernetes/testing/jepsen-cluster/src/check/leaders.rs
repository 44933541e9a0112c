//! Controllers and scheduler write only while their server holds their Lease.
//!
//! They use the API server of their own process, so its audit log tells on which server a write was made. The store's
//! revisions then put the write before or after a change of the Lease, without any clock.

use std::collections::{BTreeMap, HashMap};

use jepsen::check::verdict::Verdict;
use schema::{Object, ObjectExt as _};
use serde_json::json;

use crate::{
    cluster::USER_AGENT,
    witness::Change,
    workload::{NAMESPACE, objects::revision},
};

pub const CONTROLLERS: &str = "/registry/leases/kube-system/kube-controller-manager";
pub const SCHEDULER: &str = "/registry/leases/kube-system/kube-scheduler";

/// Logs the writes that only controllers, scheduler and the test make.
pub fn audit_policy() -> Object {
    let rule = |verb: &str, group: &str, resources: &[&str]| {
        json!({
            "level": "RequestResponse", "namespaces": [NAMESPACE], "verbs": [verb],
            "resources": [{"group": group, "resources": resources}],
        })
    };
    json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "omitManagedFields": true,
        "rules": [
            rule("create", "", &["pods", "pods/binding"]),
            rule("create", "apps", &["*"]),
            rule("update", "apps", &["*"]),
        ],
    })
}

/// The node in a Lease's identity, which is `NODE` or `NODE_SUFFIX`.
pub fn holder(lease: &Change) -> &str {
    let identity = lease.object.as_ref().map_or("", |lease| lease.text("/spec/holderIdentity"));
    identity.split('_').next().unwrap_or_default()
}

/// `logs` has the name and the audit log of each server.
pub fn check(changes: &[Change], logs: &[(&str, String)]) -> Verdict {
    let holders = |key: &str| -> BTreeMap<i64, &str> {
        changes.iter().filter(|change| change.key == key).map(|change| (change.revision, holder(change))).collect()
    };
    let controllers = holders(CONTROLLERS);
    let scheduler = holders(SCHEDULER);
    let mut bound: HashMap<&str, i64> = HashMap::new();
    for change in changes {
        if let Some(pod) = change.object.as_ref().filter(|pod| !pod.text("/spec/nodeName").is_empty()) {
            bound.entry(pod.uid()).or_insert(change.revision);
        }
    }
    let mut verdict = Verdict::default();
    for (server, log) in logs {
        // A server that is killed may leave half a line.
        for event in log.lines().filter_map(|line| serde_json::from_str::<Object>(line).ok()).filter(is_write) {
            let (what, holders, written) = if event.text("/objectRef/subresource") == "binding" {
                ("bindings", &scheduler, bound.get(event.text("/requestObject/metadata/uid")).copied())
            } else {
                ("writes of controllers", &controllers, Some(revision(event["responseObject"].resource_version())))
            };
            // The witness does not know the Lease from before it began.
            let Some((written, (_, holder))) = written.and_then(|at| Some((at, holders.range(..at).next_back()?)))
            else {
                continue;
            };
            verdict.count(what, 1);
            if holder != server {
                let request = format!("{} {}", event.text("/verb"), event.text("/requestURI"));
                verdict.found(
                    "two leaders",
                    [],
                    format!("{server} made {request} at revision {written}, when {holder:?} led"),
                );
            }
        }
    }
    verdict
}

/// Whether a component's request changed the store. An update that changes nothing keeps the resource version.
fn is_write(event: &Object) -> bool {
    let [before, after] = ["requestObject", "responseObject"].map(|part| event[part].resource_version());
    let is_change = event.text("/verb") == "create" || (!before.is_empty() && before != after);
    is_change && event.text("/userAgent") != USER_AGENT && matches!(event.int("/responseStatus/code"), Some(200 | 201))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_after_the_lease_has_moved_is_found() {
        let lease =
            |at, identity: &str| Change::of(at, CONTROLLERS, Some(json!({"spec": {"holderIdentity": identity}})));
        let changes = [lease(10, "m1_a"), lease(20, "m2_b")];
        let update = |before: &str, after: &str| {
            let [before, after] = [before, after].map(|version| json!({"metadata": {"resourceVersion": version}}));
            json!({"verb": "update", "responseStatus": {"code": 200}, "requestObject": before, "responseObject": after})
                .to_string()
        };
        assert!(
            check(&changes, &[("m1", update("5", "19")), ("m2", update("19", "19")), ("m2", update("19", "21"))])
                .passes()
        );
        assert_eq!(check(&changes, &[("m1", update("19", "21"))]).names(), ["two leaders"]);
        assert_eq!(check(&changes, &[("m2", update("5", "19"))]).names(), ["two leaders"]);
    }
}
