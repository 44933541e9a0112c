//! Devices, huge pages and cpusets as real containers see them.

#[allow(dead_code, reason = "the unit tests use the rest")]
#[path = "device_plugin.rs"]
mod device_plugin;

#[allow(clippy::all, reason = "generated")]
mod api {
    tonic::include_proto!("v1beta1");
}
#[allow(clippy::all, reason = "generated")]
mod pod_resources {
    tonic::include_proto!("v1");
}

use std::{fs, path::Path, process::Command};

use kubelet::Options;
use schema::{Object, ObjectExt};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::{Api, FIRST, ROOT, TIMEOUT, create, ctr, in_runtime, outcome, pod, resources::machine_memory, until};
use device_plugin::{Behavior, FakePlugin};
use pod_resources::pod_resources_lister_client::PodResourcesListerClient;

pub const GPU: &str = "example.com/gpu";
const PLUGINS: &str = "/var/lib/kubelet/device-plugins";
const HUGE_PAGES: &str = "/sys/kernel/mm/hugepages";
const GPUS: [(&str, Option<i64>); 2] = [("g0", None), ("g1", None)];

/// Starts kubelets of its own, with an API server that has none of the other cases' pods.
pub async fn run(mut options: Options) {
    let api = &Api::start();
    // A machine with one CPU, or without the cpuset controller, cannot have the static managers.
    let cpuset = ["/sys/fs/cgroup/cpuset.cpus.effective", "/sys/fs/cgroup/cpuset/cpuset.effective_cpus"];
    let can_pin = cpuset.iter().any(|file| fs::read_to_string(file).is_ok_and(|list| list.contains([',', '-'])));
    if can_pin {
        options.reserved.cpu = 1000;
        options.document["cpuManagerPolicy"] = "static".into();
        options.document["memoryManagerPolicy"] = "Static".into();
        options.document["reservedMemory"] = "0:memory=100Mi".into();
    } else {
        testkit::skip("CPU pinning", "it needs the cpuset controller and two CPUs");
    }
    let start = || {
        let stop = CancellationToken::new();
        (tokio::spawn(kubelet::run(api.client(), options.clone(), kubelet::Embedding::default(), stop.clone())), stop)
    };
    let has_huge_pages = pretend_huge_pages();
    let (running, stop) = start();
    let plugin = a_pod_gets_its_device(api).await;
    if has_huge_pages {
        a_pod_gets_a_volume_of_huge_pages(api).await;
    }
    stop.cancel();
    running.await.unwrap().unwrap();

    let (running, stop) = start();
    until("the kubelet removes the plugin's socket", async || !plugin.socket.exists()).await;
    a_pod_that_waits_for_its_plugin_is_preempted(api).await;
    let plugin = a_running_pod_keeps_its_device(api).await;
    a_pod_gets_what_force_deleted_pods_had(api).await;
    drop(plugin);
    if can_pin {
        a_guaranteed_pod_has_its_cpu_alone(api).await;
    }
    stop.cancel();
    running.await.unwrap().unwrap();

    // The containers ignore the stop signal, so the orphans hold their devices when the successor is admitted.
    ["gpu", "successor"].into_iter().for_each(|name| api.delete("pods", name));
    create_with(api, "heir", json!({GPU: "2"}));
    let (running, stop) = start();
    until("the pod waits for the plugin", async || api.has_event("heir", "AdmissionPostponed")).await;
    let _plugin = FakePlugin::start(Path::new(PLUGINS), GPU, &GPUS).await;
    assert_eq!(outcome(api, "heir").await, "Running");
    stop.cancel();
    running.await.unwrap().unwrap();
}

/// Reserving pages would change the host, so only this test machine's view of sysfs has some.
fn pretend_huge_pages() -> bool {
    let pool = Path::new(HUGE_PAGES).join("hugepages-2048kB");
    if !pool.exists() {
        testkit::skip("huge pages", "the kernel has no pages of 2 MiB");
        return false;
    }
    assert!(Command::new("mount").args(["-t", "tmpfs", "tmpfs", HUGE_PAGES]).status().unwrap().success());
    fs::create_dir(&pool).unwrap();
    fs::write(pool.join("nr_hugepages"), "4\n").unwrap();
    true
}

fn create_with(api: &Api, name: &str, limits: Object) {
    create(
        api,
        name,
        json!({"restartPolicy": "Never", "containers": [{"name": "c", "resources": {"limits": limits}}]}),
    );
}

/// `ctr tasks ls` would show the pid 0 if the shim is busy for 2 s, as it may be while it sets a cpuset.
fn process(name: &str) -> String {
    let id = in_runtime(name, "container").remove(0);
    fs::read_to_string(format!("/run/containerd/io.containerd.runtime.v2.task/k8s.io/{id}/init.pid")).unwrap()
}

/// A file in the `/proc` directory of the pod's process.
fn read(name: &str, file: &str) -> String {
    fs::read_to_string(format!("/proc/{}/{file}", process(name))).unwrap()
}

async fn node_has(api: &Api, resource: &str, amount: &str) {
    let has = || api.get("nodes", "test").unwrap_or_default()["status"]["allocatable"][resource] == amount;
    until(&format!("the node has {amount} of {resource}"), async || has()).await;
}

async fn a_pod_gets_its_device(api: &Api) -> FakePlugin {
    let edits = json!({"env": ["FROM_CDI=yes"]});
    let spec = json!({"cdiVersion": "0.5.0", "kind": GPU, "devices": [{"name": "any", "containerEdits": edits}]});
    fs::create_dir_all("/var/run/cdi").unwrap();
    fs::write("/var/run/cdi/gpu.json", spec.to_string()).unwrap();
    let plugin = FakePlugin::start(Path::new(PLUGINS), GPU, &GPUS).await;
    plugin.set(Behavior::Cdi("example.com/gpu=any"));
    node_has(api, GPU, "2").await;

    create_with(api, "gpu", json!({GPU: "1"}));
    assert_eq!(outcome(api, "gpu").await, "Running");
    // Until the runtime has executed the command, the process has the runtime's environment.
    until("the container has its variables", async || read("gpu", "environ").contains("GPUS=g0\0")).await;
    assert!(read("gpu", "environ").contains("FROM_CDI=yes\0"));
    assert!(Path::new(&format!("/proc/{}/root/dev/g0", process("gpu"))).exists());

    plugin.set_health("g0", "Unhealthy");
    pod(api, "gpu", |pod| pod.text(&format!("{FIRST}/allocatedResourcesStatus/0/resources/0/health")) == "Unhealthy")
        .await;
    node_has(api, GPU, "1").await;
    plugin
}

async fn a_pod_gets_a_volume_of_huge_pages(api: &Api) {
    node_has(api, "hugepages-2Mi", "8Mi").await;
    let resources = json!({"limits": {"memory": "50Mi", "hugepages-2Mi": "4Mi"}});
    let container = json!({"name": "c", "resources": resources, "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let volumes = json!([{"name": "v", "emptyDir": {"medium": "HugePages"}}]);
    create(api, "huge", json!({"containers": [container], "volumes": volumes}));
    assert_eq!(outcome(api, "huge").await, "Running");
    let mounts = read("huge", "mounts");
    assert!(mounts.lines().any(|line| line.contains(" /v hugetlbfs ") && line.contains("pagesize=2M")), "{mounts}");
}

async fn a_pod_that_waits_for_its_plugin_is_preempted(api: &Api) {
    let requests = json!({"memory": (machine_memory() / 100 * 55).to_string()});
    let resources = json!({"requests": requests, "limits": {GPU: "1"}});
    create(api, "waiting", json!({"containers": [{"name": "c", "resources": resources}]}));
    until("the pod waits for the plugin", async || api.has_event("waiting", "AdmissionPostponed")).await;
    let containers = json!([{"name": "c", "resources": {"requests": requests}}]);
    create(api, "urgent", json!({"containers": containers, "priority": 2_000_000_000}));
    assert_eq!([outcome(api, "waiting").await, outcome(api, "urgent").await], ["Preempting", "Running"]);
}

async fn a_running_pod_keeps_its_device(api: &Api) -> FakePlugin {
    let before = in_runtime("gpu", "container");
    create_with(api, "second-gpu", json!({GPU: "1"}));
    let plugin = FakePlugin::start(Path::new(PLUGINS), GPU, &GPUS).await;
    assert_eq!(outcome(api, "second-gpu").await, "Running");
    create_with(api, "third-gpu", json!({GPU: "1"}));
    assert_eq!(outcome(api, "third-gpu").await, "UnexpectedAdmissionError");
    pod(api, "gpu", |pod| pod.text(&format!("{FIRST}/allocatedResourcesStatus/0/resources/0/health")) == "Healthy")
        .await;
    assert_eq!(in_runtime("gpu", "container"), before);

    let socket = format!("unix://{ROOT}/kubelet/pod-resources/kubelet.sock");
    let mut client = PodResourcesListerClient::connect(socket).await.unwrap();
    let listed = client.list(pod_resources::ListPodResourcesRequest {}).await.unwrap().into_inner().pod_resources;
    for (name, id) in [("gpu", "g0"), ("second-gpu", "g1")] {
        let request = pod_resources::GetPodResourcesRequest { pod_name: name.into(), pod_namespace: "default".into() };
        let found = client.get(request).await.unwrap().into_inner().pod_resources.unwrap();
        assert_eq!(found.containers[0].devices[0].device_ids, [id]);
        assert!(listed.contains(&found));
    }
    let allocatable = client.get_allocatable_resources(pod_resources::AllocatableResourcesRequest {}).await.unwrap();
    assert_eq!(allocatable.into_inner().devices.len(), 2);
    plugin
}

/// The scheduler reuses a pod's resources as soon as its object is gone, while its containers are still stopping.
async fn a_pod_gets_what_force_deleted_pods_had(api: &Api) {
    api.delete("pods", "urgent");
    api.delete("pods", "second-gpu");
    create_with(api, "successor", json!({GPU: "1", "memory": (machine_memory() / 100 * 55).to_string()}));
    assert_eq!(outcome(api, "successor").await, "Running");
}

async fn a_guaranteed_pod_has_its_cpu_alone(api: &Api) {
    let cpus = |name| {
        let status = read(name, "status");
        status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap().trim().to_owned()
    };
    let all = cpus("gpu");
    create_with(api, "pinned", json!({"cpu": "1", "memory": "50Mi"}));
    assert_eq!(outcome(api, "pinned").await, "Running");
    assert!(cpus("pinned").parse::<u32>().is_ok(), "{}", cpus("pinned"));
    until("the shared CPUs shrink", async || cpus("gpu") != all).await;
    assert_ne!(cpus("gpu"), cpus("pinned"));
    ctr(&["tasks", "kill", "-s", "KILL", &in_runtime("pinned", "container")[0]]);
    until("the shared CPUs grow", async || cpus("gpu") == all).await;
}
