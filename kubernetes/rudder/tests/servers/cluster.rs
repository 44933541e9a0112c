//! A whole cluster on a test machine: a Deployment serves HTTP, also after the cluster is killed and restarted.

use std::{collections::BTreeSet, fs, process::Command};

use api_client::{
    Client, DeleteOptions, Selection,
    resource::{DEPLOYMENTS, JOBS, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, SERVICES},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{
    Machine, image,
    workloads::{deployment, gone, job, logs, pod, service, until},
};

use crate::start_rudder;

pub async fn a_deployment_serves_through_an_update_and_a_kill() {
    #[cfg(not(feature = "embedded-store"))]
    let _store = testkit::etcd::start();
    let mut rudder = start_rudder();
    image::import(&[image::NAME]).expect("containerd runs");
    let client = rudder.client();
    assert_eq!(client.list(&NODES, &Selection::all()).await.unwrap().items.len(), 1);

    // A pod reaches a Deployment through the DNS name of its Service.
    client.create(&DEPLOYMENTS, &deployment("web", "one")).await.unwrap();
    client.create(&SERVICES, &service("web")).await.unwrap();
    until(&client, &DEPLOYMENTS, "web", |web| web.int("/status/availableReplicas") == Some(2)).await;
    client.create(&JOBS, &job("ask", "wget -qO- http://web.default.svc.cluster.local")).await.unwrap();
    until(&client, &JOBS, "ask", |job| job.is_condition_true("Complete")).await;
    assert_eq!(logs(&client, "job-name=ask").await, "one\n");

    // The server runs before the runtime and the containers, unless this test was started with a nice value.
    let own = nice_values("self")[0];
    let raised = if own == 0 { -10 } else { own };
    for (program, nice) in [("rudder", raised), ("rudder-dns", raised), ("containerd", own), ("httpd", own)] {
        assert_eq!(nice_values_of(program), [nice].into(), "{program}");
    }

    // A rolling update replaces the pods.
    client.update(&DEPLOYMENTS, &with_page(&client, "web", "two").await).await.unwrap();
    until(&client, &DEPLOYMENTS, "web", |web| {
        web.int("/status/observedGeneration") == web.int("/metadata/generation")
            && web.int("/status/updatedReplicas") == Some(2)
            && web.int("/status/replicas") == Some(2)
            && web.int("/status/availableReplicas") == Some(2)
    })
    .await;

    // After SIGKILL, the cluster continues with the same containers, also if their objects cannot be decoded.
    let before = containers(&client).await;
    let spec = json!({"schedulingGates": [{"name": "a"}], "containers": [{"name": "c", "image": image::NAME}]});
    client.create(&PODS, &json!({"metadata": {"namespace": "default", "name": "gated"}, "spec": spec})).await.unwrap();
    damage("pods/default/gated", r#""schedulingGates":[{"name":"a"}]"#, r#""schedulingGates":5"#).await;
    damage("deployments/default/web", r#""spec":{"replicas":2"#, r#""spec":{"replicas":"2""#).await;
    // With another command, the kubelet would restart the container.
    damage("pods/default/web-", r#""command":["busybox""#, r#""command":[5"#).await;
    rudder.kill();
    rudder = start_rudder();
    let client = rudder.client();
    client.create(&JOBS, &job("again", "wget -qO- http://web.default.svc.cluster.local")).await.unwrap();
    until(&client, &JOBS, "again", |job| job.is_condition_true("Complete")).await;
    assert_eq!(logs(&client, "job-name=again").await, "two\n");
    assert_eq!(containers(&client).await, before);
    assert_eq!(client.get(&PODS, "default", "gated").await.unwrap().text("/spec/nodeName"), "");
    client.delete(&PODS, "default", "gated", &DeleteOptions::default()).await.unwrap();

    // The containerd of the killed server is restarted like the present server's own. The rest of the test needs it.
    let orphans = processes_named("containerd");
    assert_eq!(orphans.len(), 1);
    assert!(Command::new("sh").args(["-c", &format!("kill -KILL {}", orphans[0])]).status().unwrap().success());
    let is_replaced = async || processes_named("containerd").iter().any(|pid| !orphans.contains(pid));
    testkit::until("containerd is restarted", is_replaced).await;

    // Deleting a Deployment deletes its pods.
    client.delete(&DEPLOYMENTS, "default", "web", &DeleteOptions::default()).await.unwrap();
    let selection = Selection::all().namespace("default").labels("app=web");
    gone(&client, &PODS, &selection).await;

    // A claim gets a volume, which goes with the claim. Its data is in the trash then.
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim("data")).await.unwrap();
    let mut keep = job("keep", "echo kept >/data/file; chmod 700 /data; cat /data/file");
    let spec = &mut keep["spec"]["template"]["spec"];
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    spec["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    client.create(&JOBS, &keep).await.unwrap();
    until(&client, &JOBS, "keep", |job| job.is_condition_true("Complete")).await;
    assert_eq!(logs(&client, "job-name=keep").await, "kept\n");
    let with_pods = DeleteOptions { propagation: Some("Background"), ..Default::default() };
    client.delete(&JOBS, "default", "keep", &with_pods).await.unwrap();
    client.delete(&PERSISTENT_VOLUME_CLAIMS, "default", "data", &DeleteOptions::default()).await.unwrap();
    gone(&client, &PERSISTENT_VOLUMES, &Selection::all()).await;
    let left = fs::read_dir("/var/lib/rudder/volumes").unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(left.collect::<BTreeSet<_>>(), [".trash".into(), "generations".into()].into());
    let entry = fs::read_dir("/var/lib/rudder/volumes/.trash").unwrap().next().unwrap().unwrap();
    assert_eq!(fs::read_to_string(entry.path().join("file")).unwrap(), "kept\n");
    rudder.stop();
}

fn processes_named(program: &str) -> Vec<String> {
    let processes = fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let is_named =
        |pid: &String| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == program);
    processes.filter(is_named).collect()
}

/// The nice values of the threads of all processes with this name.
fn nice_values_of(program: &str) -> BTreeSet<i32> {
    processes_named(program).iter().flat_map(|pid| nice_values(pid)).collect()
}

fn nice_values(pid: &str) -> Vec<i32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    // The 19th field, and the 17th after the name.
    stats.map(|stat| stat.rsplit(')').next().unwrap().split_whitespace().nth(16).unwrap().parse().unwrap()).collect()
}

async fn with_page(client: &Client, name: &str, page: &str) -> Object {
    let mut object = client.get(&DEPLOYMENTS, "default", name).await.unwrap();
    object["spec"]["template"]["spec"]["containers"][0]["command"] =
        deployment(name, page)["spec"]["template"]["spec"]["containers"][0]["command"].clone();
    object
}

/// Replaces a text in the stored values whose keys start with `prefix`.
async fn damage(prefix: &str, from: &str, to: &str) {
    #[cfg(feature = "embedded-store")]
    let url = "unix:///var/lib/rudder/store.sock";
    #[cfg(not(feature = "embedded-store"))]
    let url = testkit::etcd::URL;
    let store = client::Client::connect([url]).unwrap();
    let found = store.get(client::Get::prefix(format!("/registry/{prefix}"))).await.unwrap().kvs;
    assert!(!found.is_empty(), "{prefix}");
    for kv in found {
        let value = String::from_utf8(kv.value.into()).unwrap();
        assert!(value.contains(from), "{value}");
        // The pods of the old ReplicaSet may still be terminating.
        if !value.contains("\"deletionTimestamp\"") {
            store.put(client::Put::new(kv.key, value.replace(from, to))).await.unwrap();
        }
    }
}

pub fn claim(name: &str) -> Object {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": "default"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    })
}

/// Creates a claim on this server, and returns the path of its one file, which says `kept`. No pod is left.
pub async fn fill_volume(server: &Machine, name: &str) -> String {
    let client = server.client();
    client.create(&PERSISTENT_VOLUME_CLAIMS, &claim(name)).await.unwrap();
    let mut pod = pod("writer", "echo kept >/data/file");
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": server.name()});
    pod["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    testkit::until("the default service account exists", async || client.create(&PODS, &pod).await.is_ok()).await;
    until(&client, &PODS, "writer", |pod| pod.text("/status/phase") == "Succeeded").await;
    client.delete(&PODS, "default", "writer", &DeleteOptions::default()).await.unwrap();
    gone(&client, &PODS, &Selection::all().namespace("default")).await;
    let bound = client.get(&PERSISTENT_VOLUME_CLAIMS, "default", name).await.unwrap();
    format!("/var/lib/rudder/volumes/{}/file", bound.text("/spec/volumeName"))
}

/// Returns the IDs of the web containers whose pods are not terminating.
async fn containers(client: &Client) -> Vec<String> {
    let pods = client.list(&PODS, &Selection::all().namespace("default").labels("app=web")).await.unwrap().items;
    let staying = pods.iter().filter(|pod| !pod.is_deleted());
    let mut ids: Vec<String> =
        staying.map(|pod| pod.text("/status/containerStatuses/0/containerID").to_owned()).collect();
    ids.sort();
    ids
}
