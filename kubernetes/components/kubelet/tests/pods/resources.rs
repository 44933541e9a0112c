//! Resize of pod-level resources, preemption, and eviction for memory.

use std::fs;

use kubelet::Options;
use procfs::{Current, Meminfo};
use schema::{Object, ObjectExt};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{Api, FIRST, create, outcome, pod, uid, until};

pub fn machine_memory() -> i64 {
    Meminfo::current().unwrap().mem_total.try_into().unwrap()
}

/// The memory limits of the pod's cgroup and of its first container's.
fn memory_limits(pod: &Object) -> [String; 2] {
    let id = pod.text(&format!("{FIRST}/containerID")).trim_start_matches("containerd://");
    let cgroup = format!("kubepods/burstable/pod{}", uid(pod.name()));
    [cgroup.clone(), format!("{cgroup}/{id}")].map(|path| {
        let limit = fs::read_to_string(format!("/sys/fs/cgroup/{path}/memory.max"))
            .or_else(|_| fs::read_to_string(format!("/sys/fs/cgroup/memory/{path}/memory.limit_in_bytes")));
        format!("{}Mi", limit.unwrap().trim().parse::<u64>().unwrap() >> 20)
    })
}

pub async fn a_pod_is_resized_as_a_whole(api: &Api) {
    let memory = |amount: &str| json!({"requests": {"memory": "4Ki"}, "limits": {"memory": amount}});
    let restarting =
        json!({"name": "d", "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]});
    create(api, "resized", json!({"resources": memory("64Mi"), "containers": [{"name": "c"}, restarting]}));
    pod(api, "resized", |pod| pod.is_condition_true("Ready")).await;
    let resize = |amount: &str| api.change("pods", "resized", |pod| pod["spec"]["resources"] = memory(amount));
    let restarts =
        |pod: &Object| [0, 1].map(|index| pod.int(&format!("/status/containerStatuses/{index}/restartCount")));

    resize("96Mi");
    let is_done = |pod: &Object| pod["status"]["resources"] == memory("96Mi") && pod.is_condition_true("Ready");
    let resized = pod(api, "resized", is_done).await;
    assert_eq!(memory_limits(&resized), ["96Mi", "96Mi"]);
    assert_eq!(restarts(&resized), [Some(0), Some(1)]);

    resize("4Ki");
    let refused = pod(api, "resized", |pod| pod.condition("PodResizeInProgress").is_some()).await;
    assert!(refused.condition("PodResizeInProgress").unwrap().text("/message").contains("below current usage"));
    assert!(is_done(&refused));
    assert_eq!(memory_limits(&refused), ["96Mi", "96Mi"]);
}

/// The pod asks for all memory, of which the pod `resized` has a little.
pub async fn a_resize_is_deferred(api: &Api) {
    create(api, "deferred", json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Mi"}}}]}));
    assert_eq!(outcome(api, "deferred").await, "Running");
    let all = api.get("nodes", "test").unwrap()["status"]["allocatable"]["memory"].clone();
    api.change("pods", "deferred", |pod| pod["spec"]["containers"][0]["resources"]["requests"]["memory"] = all);
    pod(api, "deferred", is_deferred).await;
}

fn is_deferred(pod: &Object) -> bool {
    pod.condition("PodResizePending").is_some_and(|condition| condition["reason"] == "Deferred")
}

/// The kubelet has restarted since [`a_resize_is_deferred`].
pub async fn the_resize_is_still_deferred(api: &Api) {
    create(api, "modest", json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Mi"}}}]}));
    assert_eq!(outcome(api, "modest").await, "Running");
    pod(api, "deferred", is_deferred).await;
}

pub async fn a_critical_pod_evicts_another(api: &Api) {
    until("the node registers", async || api.get("nodes", "test").is_some()).await;
    let cpus = api.get("nodes", "test").unwrap()["status"]["allocatable"]["cpu"].clone();
    let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpus}}}]);
    create(api, "large", json!({"containers": containers}));
    assert_eq!(outcome(api, "large").await, "Running");

    let critical = |selector| json!({"containers": containers, "priority": 2_000_000_000, "nodeSelector": selector});
    create(api, "critical-elsewhere", critical(json!({"zone": "other"})));
    assert_eq!(outcome(api, "critical-elsewhere").await, "NodeAffinity");
    assert_eq!(outcome(api, "large").await, "Running");

    create(api, "critical", critical(json!({})));
    assert_eq!(outcome(api, "critical").await, "Running");
    let victim = pod(api, "large", |pod| pod["status"]["phase"] == "Failed").await;
    assert!(victim["status"]["reason"] == "Preempting" && victim.is_condition_true("DisruptionTarget"));
}

/// All pods together may use 400 MiB, and the default threshold is 100 MiB. The machine itself has enough memory.
pub async fn a_pod_is_evicted_for_allocatable_memory(mut options: Options) {
    let api = &Api::start();
    let stop = CancellationToken::new();
    options.reserved.memory = machine_memory() - (400 << 20);
    let running = tokio::spawn(kubelet::run(api.client(), options, kubelet::Embedding::default(), stop.clone()));
    // One volume cannot be larger than the allocatable 300 MiB. Unlike a process's memory, files outlast an OOM kill.
    let script = "for v in a b; do dd if=/dev/zero of=/$v/file bs=1M count=160; done; sleep 1000";
    let mounts = ["a", "b"].map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let volumes = ["a", "b"].map(|name| json!({"name": name, "emptyDir": {"medium": "Memory"}}));
    let container = json!({"name": "c", "command": ["sh", "-c", script], "volumeMounts": mounts});
    create(api, "hungry", json!({"containers": [container], "volumes": volumes}));

    let evicted = pod(api, "hungry", |pod| pod["status"]["phase"] == "Failed").await;
    let message = evicted.text("/status/message");
    assert!(message.starts_with("The node was low on resource: memory. Threshold quantity: 100Mi,"), "{message}");
    assert!(evicted["status"]["reason"] == "Evicted" && evicted.is_condition_true("DisruptionTarget"));
    let has_pressure = async || api.get("nodes", "test").is_some_and(|node| node.is_condition_true("MemoryPressure"));
    until("the node reports memory pressure", has_pressure).await;
    stop.cancel();
    running.await.unwrap().unwrap();
}
