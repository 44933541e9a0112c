//! The pod network between two nodes, neither of which is the server that is asked.

use api_client::resource::{PODS, SERVICES};
use schema::ObjectExt as _;
use testkit::{
    Machine, eventually,
    workloads::{pod, service},
};

use super::expect;
use crate::{
    doctor::{WARNING, finds, is_healthy},
    status::status_until,
};

/// The machines are m1, m2 and m3.
pub async fn a_broken_link_is_found(server: &Machine, near: &Machine, far: &Machine) {
    let client = server.client();
    for (name, node) in [("near", near), ("far", far)] {
        let mut wanted = pod(name, "exec httpd -f -h /");
        wanted["spec"]["nodeName"] = node.name().into();
        eventually("the pod is created", async || client.create(&PODS, &wanted).await.ok()).await;
    }
    client.create(&SERVICES, &service("far")).await.unwrap();
    let connection = "rudder why --from near --to far";
    let tried = "connections from 1 node to pods of other nodes";
    expect(server, connection, 0, &[tried]).await;
    status_until(server, 0, &["connections from 3 nodes to pods of other nodes"]).await;
    assert!(near.must("rudder doctor").contains("pods on 1 of 2 other nodes answer"));

    let address = client.get(&PODS, "default", "far").await.unwrap().text("/status/podIP").to_owned();
    let chain = format!("chain early {{ type filter hook prerouting priority -300; ip saddr {address} drop; }}");
    near.must(&format!("nft 'table ip cut {{ {chain}; }}'"));
    let cause = "The node m2 does not reach pods on m3";
    status_until(server, WARNING, &[cause]).await;
    expect(server, connection, 1, &["a real connection has failed", cause]).await;
    finds(near, "rudder doctor", WARNING, "pod-network", "pods on m3 do not answer");
    near.must("nft delete table ip cut");
    is_healthy(near, "rudder doctor");

    server.must(&format!("nft 'table ip cut {{ {chain}; }}'"));
    status_until(server, WARNING, &["Node m3: Pods on the node m3 do not answer the API server", "--vxlan"]).await;
    server.must("nft delete table ip cut");
}
