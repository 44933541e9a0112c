//! The CPU, memory and topology managers together.

use super::*;
use crate::hardware::NumaSet;

/// Two threads in each core and 8 GiB of allocatable memory on NUMA node 0, and 9 GiB on each other. CPU 0 is reserved.
fn managers(sockets: u32, nodes: u32, cores: u32, topology: Value) -> Managers {
    let mut document = Options::default().document;
    document["cpuManagerPolicy"] = "static".into();
    document["memoryManagerPolicy"] = "Static".into();
    document["reservedMemory"] = "0:memory=1Gi".into();
    for (field, value) in topology.as_object().unwrap() {
        document[format!("topologyManager{field}")] = value.clone();
    }
    let hardware = Hardware::described(sockets, nodes, nodes, cores, 2);
    Managers::new(ManagerOptions::of(&document).unwrap(), &hardware, 1000, 1 << 30).unwrap()
}

/// Node 0 has the CPUs 0-3 and 8-11, and node 1 has 4-7 and 12-15.
fn two_nodes(policy: &str, scope: &str) -> Managers {
    managers(2, 2, 8, json!({"Policy": policy, "Scope": scope}))
}

fn limits(cpus: &str, gib: u32) -> Value {
    json!({"cpu": cpus, "memory": format!("{gib}Gi")})
}

fn with_gpus(cpus: &str, gpus: u32) -> Value {
    json!({"cpu": cpus, "memory": "1Gi", GPU: gpus.to_string()})
}

const MISALIGNED: &str = "TopologyAffinityError: Resources cannot be allocated with Topology locality";

#[tokio::test]
async fn only_guaranteed_pods_with_whole_cpus_get_their_own() {
    let node = TestNode::new(two_nodes("none", "container"));
    let mixed = pod("a", &[("whole", limits("2", 1)), ("part", limits("1500m", 1))]);
    assert_eq!(node.admit(&mixed).await, "cpus=1,9 mems=0; mems=0");
    assert_eq!(node.admit(&pod("b", &[("c", json!({"cpu": "2"}))])).await, "");
    assert_eq!(node.devices.pinning("b", "c").cpus, "0,2-8,10-15");
    let larger = pod("a", &[("whole", limits("3", 1)), ("part", limits("1500m", 1))]);
    assert!(node.devices.refuses_resize(&mixed, &larger).unwrap().contains("CPU Manager"));
    node.devices.release("a");
    assert_eq!(node.devices.pinning("b", "c").cpus, "0-15");
}

#[tokio::test]
async fn what_an_init_container_had_is_reused_but_not_what_a_sidecar_has() {
    let node = TestNode::new(two_nodes("single-numa-node", "pod"));
    let containers = [("init", limits("6", 8)), ("sidecar", limits("2", 2)), ("c", limits("4", 6))];
    let expected = "cpus=1-3,9-11 mems=0; cpus=1,9 mems=0; cpus=2-3,10-11 mems=0";
    assert_eq!(node.admit(&pod("a", &containers)).await, expected);
    assert_eq!(node.admit(&pod("b", &[("c", limits("1", 1))])).await, "cpus=4 mems=1");
}

#[tokio::test]
async fn each_policy_decides_about_a_request_that_spans_nodes() {
    for (policy, wide, fragmented) in [
        ("best-effort", "cpus=1,4-7,9,12-15 mems=0-1", "cpus=3,7-8,11 mems=0"),
        ("restricted", "cpus=1,4-7,9,12-15 mems=0-1", MISALIGNED),
        ("single-numa-node", MISALIGNED, MISALIGNED),
    ] {
        let node = TestNode::new(two_nodes(policy, "container"));
        assert_eq!(node.admit(&pod("wide", &[("c", limits("10", 12))])).await, wide, "{policy}");
        node.devices.release("wide");
        let filler = pod("filler", &[("a", limits("4", 1)), ("b", limits("6", 1))]);
        assert_eq!(node.admit(&filler).await, "cpus=1-2,9-10 mems=0; cpus=4-6,12-14 mems=1");
        assert_eq!(node.admit(&pod("fragmented", &[("c", limits("4", 1))])).await, fragmented, "{policy}");
    }
}

#[tokio::test]
async fn cpus_and_memory_follow_the_devices() {
    let both = pod("a", &[("a", with_gpus("2", 1)), ("b", with_gpus("2", 2))]);
    for (scope, expected) in [("container", "g0 cpus=1,9 mems=0; g1 g2 cpus=4,12 mems=1"), ("pod", MISALIGNED)] {
        let node = TestNode::new(two_nodes("single-numa-node", scope));
        let _plugin = node.plugin(GPU, &[("g0", Some(0)), ("g1", Some(1)), ("g2", Some(1))]).await;
        assert_eq!(node.admit(&both).await, expected);
    }
    let node = TestNode::new(two_nodes("restricted", "pod"));
    let _plugin = node.plugin(GPU, &[("g0", Some(1)), ("g1", Some(-7))]).await;
    let one = pod("a", &[("plain", limits("2", 1)), ("gpu", with_gpus("2", 1))]);
    assert_eq!(node.admit(&one).await, "cpus=4,12 mems=1; g0 cpus=5,13 mems=1");
}

#[tokio::test]
async fn numa_nodes_that_serve_a_container_together_stay_a_group() {
    let node = TestNode::new(managers(2, 4, 8, json!({})));
    let admit = async |uid, gib| node.admit(&pod(uid, &[("c", limits("100m", gib))])).await;
    assert_eq!([admit("a", 1).await, admit("b", 12).await, admit("c", 8).await], ["mems=0", "mems=1-2", "mems=3"]);
    assert_eq!([admit("d", 7).await, admit("e", 5).await], ["mems=0", "mems=1-2"]);
    assert!(admit("f", 2).await.starts_with("UnexpectedAdmissionError: Allocate failed due to [memorymanager]"));
    let huge = |uid| pod(uid, &[("c", json!({"cpu": "100m", "memory": "1Mi", "hugepages-2Mi": "1Gi"}))]);
    assert_eq!([node.admit(&huge("g")).await, node.admit(&huge("h")).await], ["mems=3", "mems=1-2"]);
}

#[tokio::test]
async fn the_closest_nodes_are_preferred_on_request() {
    for (closest, nodes) in [("false", "mems=0-1"), ("true", "mems=0,2")] {
        let options = json!({"Policy": "restricted", "PolicyOptions": {"prefer-closest-numa-nodes": closest}});
        let node = TestNode::new(managers(2, 4, 8, options));
        assert_eq!(node.admit(&pod("a", &[("c", limits("100m", 12))])).await, nodes);
    }
}

#[test]
fn without_a_preferred_hint_the_intersection_is_as_wide_as_needed() {
    let hints = |sets: &[&[u32]]| -> Vec<_> {
        sets.iter().map(|nodes| topology::Hint { nodes: nodes.iter().copied().collect(), preferred: false }).collect()
    };
    let topology = managers(2, 4, 8, json!({"Policy": "best-effort"})).topology;
    let merged = topology.merge(&[hints(&[&[1, 2], &[0, 1, 2]]), hints(&[&[0], &[0, 2], &[0, 1, 2, 3]]), Vec::new()]);
    assert_eq!(merged.unwrap().unwrap().nodes, NumaSet::from_iter([0, 2]));
}

#[test]
fn reserved_memory_must_fit_the_machine_and_the_other_settings() {
    let error = |node, bytes, expected| {
        let reserved = [((node, "memory".to_owned()), bytes)].into();
        memory::MemoryMap::new(&reserved, &Hardware::described(1, 1, 1, 1, 1), expected).unwrap_err()
    };
    assert!(error(0, 5, 6).contains("is 5 bytes"));
    assert!(error(1, 5, 5).contains("no NUMA node 1"));
    assert!(error(0, 10 << 30, 10 << 30).contains("no NUMA node 0 with"));
}

#[tokio::test]
async fn allocations_outlive_the_kubelet() {
    let node = TestNode::new(two_nodes("restricted", "container"));
    let _plugin = node.plugin(GPU, &[("g0", Some(1)), ("g1", None)]).await;
    let first = pod("a", &[("init", limits("2", 2)), ("c", with_gpus("2", 1))]);
    assert_eq!(node.admit(&first).await, MISALIGNED);
    let first = pod("a", &[("init", with_gpus("2", 1)), ("c", with_gpus("4", 1))]);
    let held = node.admit(&first).await;
    assert_eq!(held, "g0 cpus=4,12 mems=1; g0 cpus=4-5,12-13 mems=1");

    // Upstream's kubelet 1.36 accepts the files with these checksums.
    let checksum = |file| {
        serde_json::from_slice::<Value>(&fs::read(node.directory.path().join(file)).unwrap())
            .map(|file| file["checksum"].as_u64().or(file["Checksum"].as_u64()).unwrap())
            .unwrap()
    };
    assert_eq!(
        [checkpoint::DEVICES_FILE, checkpoint::CPU_FILE, checkpoint::MEMORY_FILE].map(checksum),
        [2_556_891_264, 3_698_199_886, 2_621_912_098]
    );

    let node = node.restart(two_nodes("restricted", "container")).await;
    assert_eq!(node.holdings(&first), held);
    // A pod that needs what a deleted pod had waits until that is known.
    let second = pod("b", &[("c", limits("8", 1))]);
    let (admitted, ()) = tokio::join!(biased; node.admit(&second), async {
        node.devices.release_all_except(&["b".to_owned()].into());
    });
    assert_eq!(admitted, "cpus=4-7,12-15 mems=1");

    // The machine has lost a socket, and a file is damaged.
    let directory = node.directory.clone();
    node.devices.save().await.unwrap();
    fs::write(directory.path().join(checkpoint::DEVICES_FILE), "{").unwrap();
    assert_eq!(TestNode::open(managers(1, 1, 4, json!({})), directory).holdings(&second), "");
}
