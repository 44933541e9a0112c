//! A site outlives its machines: one by a replaced pod, and the majority by the remaining pod and the virtual IP.

use std::process::Command;

use api_client::{
    Client, Selection,
    resource::{DEPLOYMENTS, INGRESSES, NODES, PODS, SERVICES},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, until, workloads};

use super::{addresses::holds, create};

const VIRTUAL_IP: &str = "10.88.0.100";

pub async fn a_site_heals_after_a_power_cut_and_outlives_the_majority(lab: Lab) {
    let servers = lab.servers::<3>(&format!("--virtual-ip {VIRTUAL_IP}")).await;
    let worker = lab.machine();
    worker.join_worker(&servers[0], "").await;
    let [first, second, third] = &servers;
    let client = third.client();
    publish_site(&client).await;
    first.run_pod(&client, "bare", "exec sleep 9999").await;
    for node in [first, second, third, &worker] {
        until("every node has a replica", async || replicas_on(&client, node).await == 1).await;
    }
    site_answers().await;

    // The worker's heartbeats end before those of the dead machine, but its kernel answers.
    worker.freeze();
    first.power_off();
    until("the lost replica runs elsewhere", async || {
        replicas_on(&client, first).await == 0 && ready_replicas(&client).await.len() == 4
    })
    .await;
    assert!(client.get(&NODES, "", first.name()).await.unwrap().is_condition_true("MachineLost"));
    assert!(!client.get(&NODES, "", worker.name()).await.unwrap().is_condition_true("MachineLost"));
    assert!(!client.get(&PODS, "default", "bare").await.unwrap().is_deleted());
    worker.thaw();
    site_answers().await;

    first.power_on();
    first.restart().await;
    until("the machine is back", async || {
        let node = client.get(&NODES, "", first.name()).await.unwrap();
        node.condition("MachineLost").is_none() && node.items("/spec/taints").is_empty()
    })
    .await;

    // Nothing can be written from here on, so the survivor must decide alone.
    let holder = eventually("a server has the address", async || servers.iter().find(|it| holds(it, VIRTUAL_IP))).await;
    let survivor = [third, second].into_iter().find(|server| server.name() != holder.name()).unwrap();
    let service = client.get(&SERVICES, "default", "web").await.unwrap();
    let pods = ready_replicas(&client).await;
    let is_alive = |pod: &&Object| [survivor.name(), worker.name()].contains(&pod.text("/spec/nodeName"));
    let alive = pods.iter().filter(is_alive).count();
    assert!(alive < pods.len());
    servers.iter().filter(|server| server.name() != survivor.name()).for_each(Machine::power_off);
    site_answers().await;
    for node in [survivor, &worker] {
        let ask = format!("timeout 2 busybox wget -qO- http://{}", service.text("/spec/clusterIP"));
        until("the Service avoids the dead", async || node.run(&format!("for i in $(seq 40); do {ask}; done")).0).await;
        let names = node.must("busybox nslookup -type=a members.default.svc.cluster.local 10.96.0.10");
        assert_eq!(names.matches("Name:").count(), alive, "{names}");
    }

    survivor.stop().await;
    assert!(holds(survivor, VIRTUAL_IP));
    site_answers().await;
}

async fn publish_site(client: &Client) {
    let mut web = workloads::deployment("web", "page");
    web["spec"]["replicas"] = 4.into();
    web["spec"]["template"]["spec"]["topologySpreadConstraints"] = json!([{
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor", "labelSelector": {"matchLabels": {"app": "web"}},
    }]);
    until("all nodes take pods", async || {
        client.list(&NODES, &Selection::all()).await.unwrap().items.iter().all(|it| it.items("/spec/taints").is_empty())
    })
    .await;
    create(client, &DEPLOYMENTS, &web).await;
    let mut service = workloads::service("web");
    create(client, &SERVICES, &service).await;
    (service["metadata"]["name"], service["spec"]["clusterIP"]) = ("members".into(), "None".into());
    create(client, &SERVICES, &service).await;
    let spec = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});
    create(client, &INGRESSES, &json!({"metadata": {"namespace": "default", "name": "web"}, "spec": spec})).await;
}

/// It is empty while the API is away.
async fn ready_replicas(client: &Client) -> Vec<Object> {
    let listed = client.list(&PODS, &Selection::all().labels("app=web")).await;
    listed
        .into_iter()
        .flat_map(|list| list.items)
        .filter(|it| it.is_condition_true("Ready") && !it.is_deleted())
        .collect()
}

async fn replicas_on(client: &Client, node: &Machine) -> usize {
    ready_replicas(client).await.iter().filter(|pod| pod.text("/spec/nodeName") == node.name()).count()
}

/// Waits until many requests in a row are answered sooner than the proxy would give up on a dead endpoint.
async fn site_answers() {
    let script = format!("for i in $(seq 20); do timeout 1.5 busybox wget -Y off -qO- http://{VIRTUAL_IP}; done");
    let get = || Command::new("sh").args(["-ec", &script]).output().unwrap().stdout;
    until("the site answers", async || get() == "page\n".repeat(20).as_bytes()).await;
}
