use api_client::Delta;
use api_types::Json;
use serde_json::{Value, json};

use super::*;
use crate::{
    framework::{
        Profile,
        fixtures::{decode, pod_info},
    },
    plugins::{EquivalenceCache, Filters},
};

fn added<K: Json + Default>(object: Value) -> Delta<K> {
    Delta { old: None, new: Some(decode(&object)) }
}

fn cluster() -> Cache {
    let mut cache = Cache::default();
    for name in ["a", "b"] {
        let metadata = json!({"name": name, "labels": {"kubernetes.io/hostname": name}});
        cache.set_node(decode(&json!({"metadata": metadata, "status": {"allocatable": {"pods": "110"}}})));
    }
    for (name, provisioner) in [("local", "kubernetes.io/no-provisioner"), ("dynamic", "example.com/disk")] {
        cache.storage.update_class(&added(json!({
            "metadata": {"name": name},
            "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer",
        })));
    }
    cache
}

fn pod(name: &str) -> Arc<PodInfo> {
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    pod_info(&json!({"metadata": {"name": name, "namespace": "n", "uid": name}, "spec": {"volumes": volumes}}))
}

fn claim(class: &str, mode: &str) -> Delta<PersistentVolumeClaim> {
    added(json!({
        "metadata": {"name": "data", "namespace": "n", "uid": "1"},
        "spec": {"storageClassName": class, "accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}},
    }))
}

/// The reason for all nodes, or one for each node, which is empty if the node is feasible.
fn reasons(cache: &Cache, pod: &PodInfo) -> Vec<String> {
    if let Err(error) = PodVolumeClaims::new(pod, cache) {
        return vec![error.to_string()];
    }
    let profile = &Profile::default();
    EquivalenceCache::default().with_class((0, profile), &pod.signature, cache, |class| {
        let filters = Filters::new(Cycle { profile, pod, cache, class, claims: None });
        let reason =
            |node| filters.filter_without(node, &[]).map_or(String::new(), |rejection| rejection.reasons.concat());
        (0..2).map(reason).collect()
    })
}

fn bindings(cache: &Cache, pod: &PodInfo, node: NodeIndex) -> VolumeBindings {
    find_volume_bindings(pod, cache.nodes()[node].object.as_ref().unwrap(), cache)
}

#[test]
fn an_unbound_claim_gets_a_volume_that_the_node_reaches() {
    let mut cache = cluster();
    let pod = pod("p");
    assert_eq!(reasons(&cache, &pod), ["persistentvolumeclaim \"data\" not found"]);
    cache.update_claim(&claim("local", "ReadWriteOnce"));
    let none = "node(s) didn't find available persistent volumes to bind";
    assert_eq!(reasons(&cache, &pod), [none, none]);

    let on_b = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]});
    cache.storage.volumes.update(&added(json!({
        "metadata": {"name": "disk"},
        "spec": {
            "storageClassName": "local",
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "5Gi"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_b]}]}},
        },
        "status": {"phase": "Available"},
    })));
    assert_eq!(reasons(&cache, &pod), [none, ""]);
    let mut bindings = bindings(&cache, &pod, 1);
    let claim_ref = bindings.static_bindings[0].spec.claim_ref.as_mut().unwrap();
    assert_eq!(claim_ref.name, "data");
    // The volume is assumed for another pod's claim first.
    claim_ref.uid = "other".into();
    cache.storage.assume(&bindings, &"b".into());
    assert_eq!(reasons(&cache, &pod), [none, none]);
}

#[test]
fn an_exclusive_claim_is_provisioned_on_any_node_but_used_by_one_pod() {
    let mut cache = cluster();
    let other = pod("other");
    let pod = pod("p");
    cache.update_claim(&claim("dynamic", "ReadWriteOncePod"));
    assert_eq!(reasons(&cache, &pod), ["", ""]);
    let bindings = bindings(&cache, &pod, 0);
    cache.storage.assume(&bindings, &"a".into());
    assert_eq!(cache.storage.selected_node(&bindings.dynamic_provisions[0]), Some("a"));
    cache.storage.forget(&bindings);

    cache.set_pod(other, &"a".into());
    assert!(reasons(&cache, &pod)[1].contains("ReadWriteOncePod"));
    cache.update_claim(&claim("", "ReadWriteOnce"));
    assert_eq!(reasons(&cache, &pod), ["pod has unbound immediate PersistentVolumeClaims"]);
}

#[test]
fn the_pods_of_a_replicated_claim_share_a_node() {
    let mut cache = cluster();
    cache.storage.volumes.update(&added(json!({
        "metadata": {"name": "pvc-1", "annotations": {"pv.kubernetes.io/provisioned-by": "rudder.io/replicated"}},
    })));
    cache.update_claim(&added(json!({
        "metadata": {"name": "data", "namespace": "n", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"volumeName": "pvc-1", "accessModes": ["ReadWriteOnce"]},
        "status": {"phase": "Bound"},
    })));
    assert_eq!(reasons(&cache, &pod("second")), ["", ""]);
    cache.set_pod(pod("first"), &"b".into());
    assert_eq!(reasons(&cache, &pod("second")), [Conflict::InUseElsewhere.reason(), ""]);
}

#[test]
fn an_image_waits_for_the_room_of_the_nodes() {
    let mut cache = cluster();
    cache.storage.update_class(&added(json!({
        "metadata": {"name": "disk"}, "provisioner": "rudder.io/disk", "volumeBindingMode": "WaitForFirstConsumer",
    })));
    cache.update_claim(&claim("disk", "ReadWriteOnce"));
    assert_eq!(reasons(&cache, &pod("p")), [Conflict::NoRoomReported.reason(); 2]);
    cache.storage.update_capacity(&added(json!({
        "metadata": {"name": "b"}, "storageClassName": "disk", "capacity": "2Gi",
        "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": "b"}},
    })));
    assert_eq!(reasons(&cache, &pod("p")), [Conflict::NotEnoughSpace.reason(), ""]);
}
