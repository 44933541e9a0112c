//! Scores by storage capacity, and CSI drivers that must be installed.

use super::*;

const DRIVER: &str = "disk.example.com";
/// The size of each node's storage. Without scores, the first node wins.
const SIZES: [(&str, &str); 3] = [("a", "5Gi"), ("b", "2Gi"), ("c", "10Gi")];

/// Options, with the node that they select.
fn shapes() -> [(Options, &'static str); 3] {
    let packing = json!({"shape": [{"utilization": 0, "score": 0}, {"utilization": 100, "score": 10}]});
    [
        (Options::default(), "c"),
        (with_arguments("VolumeBinding", &packing), "b"),
        (with_gate("StorageCapacityScoring=false"), "a"),
    ]
}

#[tokio::test(start_paused = true)]
async fn the_shape_chooses_among_reported_capacities() {
    for (options, expected) in shapes() {
        let api = cluster(&["a", "b", "c"], DRIVER).await;
        api.merge("csidrivers", DRIVER, json!({"spec": {"storageCapacity": true}}));
        for (node, size) in SIZES {
            let topology = json!({"matchLabels": {HOST: node}});
            let capacity = json!({"storageClassName": "c", "nodeTopology": topology, "capacity": size});
            api.merge("csistoragecapacities", node, capacity);
        }
        add_user(&api, "p");
        start(&api, options);
        settle().await;
        assert_eq!(selected(&api), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_shape_chooses_among_existing_volumes() {
    for (options, expected) in shapes() {
        let api = cluster(&["a", "b", "c"], "kubernetes.io/no-provisioner").await;
        for (node, size) in SIZES {
            add_volume(&api, node, node, Value::Null);
            api.merge(VOLUMES, node, json!({"spec": {"capacity": {"storage": size}}}));
        }
        add_user(&api, "p");
        start(&api, options);
        settle().await;
        assert_eq!(get(&api, VOLUMES, expected)["spec"]["claimRef"]["name"], "data");
    }
}

async fn without_driver(prevents_scheduling: bool, options: Options) -> Api {
    let api = cluster(&["a", "b"], DRIVER).await;
    api.merge("csidrivers", DRIVER, json!({"spec": {"preventPodSchedulingIfMissing": prevents_scheduling}}));
    api.merge("csinodes", "a", json!({"spec": {"drivers": [{"name": "other", "nodeID": "a"}]}}));
    add_user(&api, "p");
    start(&api, options);
    settle().await;
    api
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_for_a_driver_that_asks_for_it() {
    let api = without_driver(true, Options::default()).await;
    assert_pending(&api, "p", "2 disk.example.com CSI driver is not installed on the node");
    api.merge("csinodes", "b", json!({"spec": {"drivers": [{"name": DRIVER, "nodeID": "b"}]}}));
    settle().await;
    assert_eq!(selected(&api), "b");

    assert_eq!(selected(&without_driver(false, Options::default()).await), "a");
    assert_eq!(selected(&without_driver(true, with_gate("VolumeLimitScaling=false")).await), "a");
}
