//! A warning or a failed request is quoted, and a rollout that progresses is no problem.

use api_client::{
    Client, DeleteOptions, Patch,
    resource::{CONFIG_MAPS, CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, EVENTS, NAMESPACES, NODES, PODS, SECRETS, SERVICES},
};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Machine, workloads};

use super::expect;

pub async fn no_verdict_hides_a_warning(server: &Machine, client: &Client) {
    for (resource, namespace, name) in [
        (PODS, "shop", "client"),
        (SERVICES, "default", "web"),
        (SECRETS, "default", "opaque"),
        (DAEMON_SETS, "default", "nowhere"),
        (CRON_JOBS, "default", "nightly"),
        (CONFIG_MAPS, "kube-system", "rudder-dns"),
        (NODES, "", "m1"),
        (NAMESPACES, "", "shop"),
    ] {
        let object = client.get(&resource, namespace, name).await.unwrap();
        let about = json!({"kind": resource.kind, "namespace": namespace, "name": name, "uid": object.uid()});
        let home = if namespace.is_empty() { "default" } else { namespace };
        let event = json!({
            "metadata": {"namespace": home, "name": "odd"}, "involvedObject": about, "type": "Warning",
            "reason": "Odd", "message": "something is odd", "lastTimestamp": schema::time::format(schema::time::now()),
        });
        client.create(&EVENTS, &event).await.unwrap();
        let mut questions = vec![format!("{}/{name}", resource.plural)];
        questions.extend((namespace == "shop").then(String::new));
        for question in questions {
            let parts = ["current warning", "something is odd"];
            let printed = expect(server, &format!("rudder why -n {home} {question}"), 0, &parts).await;
            assert!(!printed.contains("no problem"), "{printed}");
        }
        client.delete(&EVENTS, home, "odd", &DeleteOptions::default()).await.unwrap();
    }
}

pub async fn the_closed_port_behind_a_502_is_named(server: &Machine) {
    let parts = ["PortClosed: Ingress shy > Service shy > Pod shy", "port 8080", "| 502 Bad Gateway: "];
    expect(server, "rudder why ing/shy --url http://shy.test/", 1, &parts).await;
}

pub async fn a_rollout_is_no_problem_until_it_stalls(server: &Machine, client: &Client) {
    let mut slow = workloads::deployment("slow", "page");
    slow["spec"]["replicas"] = 1.into();
    let probe = json!({"tcpSocket": {"port": 81}, "initialDelaySeconds": 600});
    slow["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] = probe;
    client.create(&DEPLOYMENTS, &slow).await.unwrap();
    expect(server, "rudder why deploy/slow", 0, &["is being rolled out: 0 of 1 pod ready", "Hint, Starting:"]).await;
    let deadline = Patch::Merge(json!({"spec": {"progressDeadlineSeconds": 1}}));
    client.patch(&DEPLOYMENTS, "default", "slow", &deadline).await.unwrap();
    expect(server, "rudder why deploy/slow", 1, &["is still starting"]).await;
    client.delete(&DEPLOYMENTS, "default", "slow", &DeleteOptions::default()).await.unwrap();
}
