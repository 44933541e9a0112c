//! The Ingress proxy at the addresses that move between nodes.

use api_client::{
    Client, Patch,
    resource::{INGRESSES, NODES, SERVICES},
};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{Machine, eventually, until};

use super::addresses::{holds, pool_address_in};

/// Waits until the test, which is a machine on the nodes' link, gets the proxy's health check.
async fn proxy_answers(address: &str) {
    let script = format!("timeout 1 busybox wget -Y off -qO- http://{address}/healthz");
    let get = || std::process::Command::new("sh").args(["-c", &script]).output().unwrap().status;
    until(&format!("the proxy answers at {address}"), async || get().success()).await;
}

async fn label(client: &Client, server: &Machine, value: Value) {
    let patch = Patch::Merge(json!({"metadata": {"labels": {"node-role.kubernetes.io/ingress": value}}}));
    client.patch(&NODES, "", server.name(), &patch).await.unwrap();
}

async fn reports(client: &Client, server: &Machine, state: Option<&str>) {
    until(&format!("{} reports {state:?}", server.name()), async || {
        client.get(&NODES, "", server.name()).await.unwrap().annotation("rudder.io/ingress") == state
    })
    .await;
}

/// `candidates` are the servers that may hold the address.
pub async fn the_virtual_ip_follows_the_proxy(client: &Client, address: &str, candidates: [&Machine; 2]) {
    let spec = json!({"ingressClassName": "rudder", "rules": [{"host": "web.test"}]});
    let ingress = json!({"metadata": {"namespace": "default", "name": "web"}, "spec": spec});
    client.create(&INGRESSES, &ingress).await.unwrap();
    proxy_answers(address).await;
    let holder = async || candidates.iter().position(|server| holds(server, address));
    let index = eventually("a server holds the virtual IP", holder).await;
    let former = candidates[index];
    let successor = candidates[1 - index];

    label(client, former, "false".into()).await;
    until("the server with a proxy has the address", async || holds(successor, address)).await;
    proxy_answers(address).await;

    // Without any proxy, the address is still the API's.
    label(client, successor, "false".into()).await;
    reports(client, successor, None).await;
    let other = successor.background("other", "mkdir /run/empty; exec busybox httpd -f -p 80 -h /run/empty");
    until("the other program listens", async || !successor.must("ss -Htln sport = :80").is_empty()).await;
    label(client, successor, Value::Null).await;
    reports(client, successor, Some("another program listens on port 80")).await;
    until("a server holds the virtual IP", async || holder().await.is_some()).await;

    label(client, former, Value::Null).await;
    until("the address has left the proxy without a port", async || holds(former, address)).await;
    proxy_answers(address).await;
    other.signal(libc::SIGKILL);
}

pub async fn a_pool_address_shows_the_proxy_its_clients(client: &Client) {
    let set_type = async |kind: &str| {
        let patch = Patch::Merge(json!({"spec": {"type": kind}}));
        client.patch(&SERVICES, "kube-system", "rudder-ingress", &patch).await.unwrap();
    };
    set_type("LoadBalancer").await;
    until("no node masquerades the clients", async || {
        let service = client.get(&SERVICES, "kube-system", "rudder-ingress").await.unwrap();
        service.text("/spec/externalTrafficPolicy") == "Local"
    })
    .await;
    proxy_answers(&pool_address_in(client, "kube-system", "rudder-ingress").await).await;
    set_type("ClusterIP").await;
}
