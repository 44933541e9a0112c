use std::sync::Arc;

use api_client::Delta;
use api_types::Json;
use serde_json::{Value, json};

use super::*;
use crate::{cache::Cache, framework::fixtures::decode};

/// The node `n`, the class `c` for the driver `d.io`, and what a test adds.
struct Cluster {
    cache: Cache,
    claims: usize,
}

fn added<K: Json + Default>(object: &Value) -> Delta<K> {
    Delta { old: None, new: Some(decode(object)) }
}

impl Cluster {
    fn with(devices: Value) -> Self {
        let mut cluster = Self { cache: Cache::default(), claims: 0 };
        let config = json!([{"opaque": {"driver": "d.io", "parameters": {"from": "class"}}}]);
        let spec = json!({"selectors": selectors("device.driver == 'd.io'"), "config": config});
        cluster.cache.update_device_class(&added(&json!({"metadata": {"name": "c"}, "spec": spec})));
        cluster.publish("a", (1, 1), json!({"nodeName": "n", "devices": devices}));
        cluster
    }

    /// Adds or replaces a slice of the pool `p`, which has this generation and number of slices.
    fn publish(&mut self, name: &str, (generation, count): (i64, i64), mut spec: Value) {
        spec["driver"] = "d.io".into();
        spec["pool"] = json!({"name": "p", "generation": generation, "resourceSliceCount": count});
        self.cache.devices.pools.update(&added(&json!({"metadata": {"name": name}, "spec": spec})));
    }

    /// Allocates a claim with these `spec.devices`, and keeps it.
    fn allocate(&mut self, devices: Value) -> Result<AllocationResult, String> {
        self.claims += 1;
        let metadata = json!({"namespace": "a", "name": self.claims.to_string()});
        let mut claim = ResourceClaim::from_json(&json!({"metadata": metadata, "spec": {"devices": devices}})).unwrap();
        let node = decode::<Node>(&json!({"metadata": {"name": "n", "labels": {"rack": "1"}}}));
        let result = Allocator::new(&self.cache.devices).allocate(&node, &[&claim]);
        let allocation = result.map_err(|error| error.to_string())?.remove(0);
        claim.status.allocation = Some(allocation.clone().into());
        self.cache.devices.update_claim(&Delta { old: None, new: Some(Arc::new(claim)) });
        Ok(allocation)
    }

    /// The names of the allocated devices, or the error.
    fn names(&mut self, devices: Value) -> String {
        let names = |allocation: AllocationResult| {
            allocation.devices.results.iter().map(|result| result.device.as_str()).collect::<Vec<_>>().join(" ")
        };
        self.allocate(devices).map_or_else(|error| error, names)
    }

    fn one(&mut self, fields: Value) -> String {
        self.names(json!({"requests": [exactly("r", fields)]}))
    }
}

const NO_FIT: &str = "cannot allocate all claims";

fn selectors(expression: &str) -> Value {
    json!([{"cel": {"expression": expression}}])
}

fn subrequest(name: &str, mut fields: Value) -> Value {
    fields["name"] = name.into();
    fields["deviceClassName"] = "c".into();
    fields
}

fn exactly(name: &str, fields: Value) -> Value {
    json!({"name": name, "exactly": subrequest(name, fields)})
}

/// Devices with the names 0, 1… and these values of the attribute `numa`.
fn on_numa_nodes(nodes: impl IntoIterator<Item = i64>) -> Value {
    let device = |(name, node): (usize, i64)| json!({"name": name.to_string(), "attributes": {"numa": {"int": node}}});
    nodes.into_iter().enumerate().map(device).collect()
}

#[test]
fn a_device_is_allocated_once_except_for_admin_access() {
    let mut cluster = Cluster::with(on_numa_nodes([0, 0, 0]));
    assert_eq!(cluster.one(json!({"allocationMode": "All", "adminAccess": true})), "0 1 2");
    assert_eq!(cluster.one(json!({"count": 2})), "0 1");
    assert_eq!(cluster.one(json!({"count": 2})), NO_FIT);
    assert_eq!(cluster.one(json!({"allocationMode": "All"})), NO_FIT);
    assert_eq!(cluster.one(json!({"count": 1, "adminAccess": true})), "0");
    assert_eq!(cluster.one(json!({"count": 1})), "2");
    assert!(cluster.one(json!({"count": i64::MAX})).ends_with("exceeds the claim limit of 32"));
}

#[test]
fn selectors_see_attributes_and_capacity_by_domain() {
    let attributes = json!({"model": {"string": "x"}, "other.io/version": {"version": "1.2.3"}});
    let device = json!({"name": "g", "attributes": attributes, "capacity": {"memory": {"value": "8Gi"}}});
    let select = |expression: &str| Cluster::with(json!([device])).one(json!({"selectors": selectors(expression)}));
    for expression in [
        "device.attributes['d.io'].model == 'x' && !device.allowMultipleAllocations",
        "device.attributes['other.io'].version.isGreaterThan(semver('1.0.0'))",
        "device.capacity['d.io'].memory.compareTo(quantity('4Gi')) > 0",
        "!has(device.attributes['unknown.io'].model) && !('unknown.io' in device.attributes)",
        "'d.io' in device.attributes && device.attributes.size() == 2",
        "device.attributes.exists(domain, 'version' in device.attributes[domain])",
        "cel.bind(own, device.attributes['d.io'], own.?missing.orValue(1) == 1)",
    ] {
        assert_eq!(select(expression), "g", "{expression}");
    }
    assert_eq!(select("device.attributes['d.io'].model == 'y'"), NO_FIT);
    let error = "claim a/1: selector #0: CEL runtime error: no such key: missing. consider using CEL optional \
                 chaining (.? followed by orValue()) or guarding the check with has() for optional fields";
    assert_eq!(select("device.attributes['d.io'].missing"), error);
}

#[test]
fn a_selector_fails_only_on_a_device_that_the_search_reaches() {
    let mut cluster = Cluster::with(json!([{"name": "good", "attributes": {"ok": {"bool": true}}}, {"name": "bad"}]));
    let request = json!({"selectors": selectors("device.attributes['d.io'].ok")});
    assert_eq!(cluster.one(request.clone()), "good");
    assert!(cluster.one(request).contains("no such key: ok"));
}

#[test]
fn constraints_make_the_search_backtrack() {
    let requests = [exactly("a", json!({"count": 1})), exactly("b", json!({"count": 2}))];
    let claim = |constraint: Value| json!({"requests": requests, "constraints": [constraint]});
    let allocate = |constraint: Value| Cluster::with(on_numa_nodes([0, 0, 1, 1, 1, 2])).names(claim(constraint));
    assert_eq!(allocate(json!({"matchAttribute": "d.io/numa"})), "2 3 4");
    assert_eq!(allocate(json!({"matchAttribute": "d.io/numa", "requests": ["b"]})), "0 2 3");
    assert_eq!(allocate(json!({"distinctAttribute": "d.io/numa"})), "0 2 5");
    assert_eq!(allocate(json!({"matchAttribute": "other.io/numa"})), NO_FIT);
}

#[test]
fn the_first_subrequest_that_fits_is_taken_with_its_configuration() {
    let alternatives = [subrequest("large", json!({"count": 2})), subrequest("small", json!({"count": 1}))];
    let config = |request: &str| json!({"requests": [request], "opaque": {"driver": "d.io", "parameters": {}}});
    let requests = [json!({"name": "r", "firstAvailable": alternatives}), exactly("s", json!({"count": 1}))];
    let claim = json!({"requests": requests, "config": [config("r/large"), config("r/small")]});
    let allocation = Cluster::with(on_numa_nodes([0, 0])).allocate(claim).unwrap().to_json();
    let column = |list: &str, field: &str| -> Value {
        allocation["devices"][list].as_array().unwrap().iter().map(|item| item[field].clone()).collect()
    };
    assert_eq!(column("results", "request"), json!(["r/small", "s"]));
    assert_eq!(column("config", "source"), json!(["FromClass", "FromClaim"]));
    assert_eq!(column("config", "requests"), json!([null, ["r/small"]]));
    assert_eq!(allocation["nodeSelector"]["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!(["n"]));
}

#[test]
fn only_the_newest_complete_and_valid_pool_is_used() {
    let mut cluster = Cluster::with(json!([{"name": "old"}]));
    let rack = |rack: &str| json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "rack", "operator": "In", "values": [rack]}]}]});
    cluster.publish("b", (2, 2), json!({"nodeSelector": rack("1"), "devices": [{"name": "near"}]}));
    assert_eq!(cluster.one(json!({})), NO_FIT);
    assert!(cluster.one(json!({"allocationMode": "All"})).contains("being updated"));
    cluster.publish("c", (2, 2), json!({"nodeSelector": rack("2"), "devices": [{"name": "near"}]}));
    assert_eq!(cluster.one(json!({})), "invalid resource pools were encountered");
    let devices = json!([{"name": "far", "nodeSelector": rack("2")}, {"name": "any", "allNodes": true}]);
    cluster.publish("c", (2, 2), json!({"perDeviceNodeSelection": true, "devices": devices}));
    let allocation = cluster.allocate(json!({"requests": [exactly("r", json!({"allocationMode": "All"}))]})).unwrap();
    assert_eq!((allocation.devices.results.len(), &allocation.to_json()["nodeSelector"]), (2, &rack("1")));
}

#[test]
fn partitions_share_the_counters_of_their_pool() {
    let part = |name: &str, memory: &str| json!({"name": name, "consumesCounters": [{"counterSet": "gpu", "counters": {"memory": {"value": memory}}}]});
    let mut cluster = Cluster::with(json!([]));
    let parts = [part("whole", "8Gi"), part("left", "4Gi"), part("right", "4Gi")];
    cluster.publish("a", (1, 2), json!({"nodeName": "n", "devices": parts}));
    let counters = json!([{"name": "gpu", "counters": {"memory": {"value": "8Gi"}}}]);
    cluster.publish("b", (1, 2), json!({"nodeName": "n", "sharedCounters": counters}));
    assert_eq!(cluster.one(json!({"count": 2})), "left right");
    assert_eq!(cluster.one(json!({"count": 1})), NO_FIT);
}

#[test]
fn a_shareable_device_is_allocated_until_its_capacity_is_consumed() {
    let policy = json!({"default": "1Gi", "validRange": {"min": "1Gi", "step": "1Gi", "max": "4Gi"}});
    let capacity = json!({"memory": {"value": "6Gi", "requestPolicy": policy}});
    let mut cluster = Cluster::with(json!([{"name": "g", "allowMultipleAllocations": true, "capacity": capacity}]));
    let mut take = |requests: Value| {
        let claim = json!({"requests": [exactly("r", json!({"capacity": {"requests": requests}}))]});
        let result = cluster.allocate(claim).ok()?.devices.results[0].clone();
        assert!(result.share_id.is_some());
        Some(result.consumed_capacity.amount("memory").value() >> 30)
    };
    assert_eq!([take(json!({"memory": "5Gi"})), take(json!({"cores": "1"}))], [None, None]);
    assert_eq!([take(json!({"memory": "3500Mi"})), take(json!({}))], [Some(4), Some(1)]);
    assert_eq!([take(json!({"memory": "2Gi"})), take(json!({"memory": "1"})), take(json!({}))], [None, Some(1), None]);
}

#[test]
fn a_negative_or_capped_amount_is_not_allocated() {
    let in_steps = json!({"default": "1", "validRange": {"min": "0", "step": "1"}});
    for (policy, amount, expected) in [(&Value::Null, "-1", NO_FIT), (&in_steps, "20E", NO_FIT), (&in_steps, "2E", "g")]
    {
        let capacity = json!({"memory": {"value": "100E", "requestPolicy": policy}});
        let mut cluster = Cluster::with(json!([{"name": "g", "allowMultipleAllocations": true, "capacity": capacity}]));
        assert_eq!(cluster.one(json!({"capacity": {"requests": {"memory": amount}}})), expected, "{amount}");
    }
}

#[test]
fn a_request_for_all_devices_fails_if_one_has_too_little_capacity_left() {
    let device = |name| json!({"name": name, "allowMultipleAllocations": true, "capacity": {"memory": {"value": "3"}}});
    let mut cluster = Cluster::with(json!([device("a"), device("b")]));
    let capacity = json!({"requests": {"memory": "2"}});
    assert_eq!(cluster.one(json!({"capacity": capacity})), "a");
    assert_eq!(cluster.one(json!({"capacity": capacity, "allocationMode": "All"})), NO_FIT);
}

#[test]
fn a_tainted_device_needs_a_toleration() {
    let tainted = |effect: &str| json!({"name": effect, "taints": [{"key": "k", "effect": effect}]});
    let mut cluster = Cluster::with(json!([tainted("NoSchedule"), tainted("NoExecute"), tainted("None")]));
    assert_eq!([cluster.one(json!({})), cluster.one(json!({}))], ["None", NO_FIT]);
    assert_eq!(cluster.one(json!({"tolerations": [{"operator": "Exists", "effect": "NoExecute"}]})), "NoExecute");
}

#[test]
fn hopeless_searches_end() {
    let singles: Vec<_> = (0..32).map(|name| exactly(&name.to_string(), json!({"count": 1}))).collect();
    assert_eq!(Cluster::with(on_numa_nodes(0..31)).names(json!({"requests": singles})), NO_FIT);
    let claim = json!({"requests": singles, "constraints": [{"matchAttribute": "d.io/numa"}]});
    let mut cluster = Cluster::with(on_numa_nodes((0..62).map(|device| device % 2)));
    assert_eq!(cluster.names(claim), "timed out trying to allocate devices");
}

#[test]
fn constraints_and_long_selectors_count_as_steps() {
    const TOO_COSTLY: &str = "timed out trying to allocate devices";
    // No device has the last request's attribute, which the search learns anew for each choice of the others.
    let search = |constraints: usize| {
        let mut all = vec![json!({"requests": vec!["z"; 32], "matchAttribute": "d.io/numa"}); constraints];
        all.insert(0, json!({"requests": ["c"], "matchAttribute": "d.io/missing"}));
        let requests = ["a", "b", "c"].map(|name| exactly(name, json!({"count": 1})));
        Cluster::with(on_numa_nodes([0; 32])).names(json!({"requests": requests, "constraints": all}))
    };
    assert_eq!([search(0), search(31)], [NO_FIT, TOO_COSTLY]);

    let select = |padding: usize| {
        let selector = json!({"cel": {"expression": format!("false{}", " ".repeat(padding))}});
        let request = |name: usize| exactly(&name.to_string(), json!({"count": 1, "selectors": vec![&selector; 32]}));
        Cluster::with(on_numa_nodes([0; 300])).names(json!({"requests": (0..32).map(request).collect::<Vec<_>>()}))
    };
    assert_eq!([select(0), select(10_000)], [NO_FIT, TOO_COSTLY]);
}
