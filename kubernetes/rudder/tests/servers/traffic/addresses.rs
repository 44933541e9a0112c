//! The address pool, the settings of cluster DNS and an external cloud provider, as their docs describe them.

use std::{collections::BTreeSet, time::Instant};

use api_client::{
    Client, DeleteOptions, Patch, Selection,
    resource::{CONFIG_MAPS, EVENTS, LEASES, NODES, SERVICES},
};
use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{Lab, Machine, eventually, until, workloads};

use super::{create, sites};

async fn configure(client: &Client, name: &str, data: Value) {
    let map = json!({"metadata": {"namespace": "kube-system", "name": name}, "data": data});
    client.create(&CONFIG_MAPS, &map).await.unwrap();
}

async fn create_balancer(client: &Client, name: &str, requested: &str) {
    let mut service = workloads::service("web");
    service["metadata"]["name"] = name.into();
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["loadBalancerIP"] = requested.into();
    create(client, &SERVICES, &service).await;
}

async fn pool_address(client: &Client, name: &str) -> String {
    pool_address_in(client, "default", name).await
}

pub(super) async fn pool_address_in(client: &Client, namespace: &str, name: &str) -> String {
    eventually(&format!("{name} has an address from the pool"), async || {
        let service = client.get(&SERVICES, namespace, name).await.ok()?;
        let is_from_pool = service.is_condition_true(network::balancer::POOL_CONDITION);
        is_from_pool.then(|| service.text("/status/loadBalancer/ingress/0/ip").to_owned())
    })
    .await
}

async fn event(client: &Client, about: &str, message: &str) {
    let selection = Selection::all().fields(format!("involvedObject.name={about}"));
    until(message, async || {
        let events = client.list(&EVENTS, &selection).await;
        events.is_ok_and(|events| events.items.iter().any(|event| event.text("/message").contains(message)))
    })
    .await;
}

/// Waits until the test, which is a machine on the nodes' link, gets the page.
async fn fetch(address: &str) {
    let script = format!("timeout 0.3 busybox wget -Y off -qO- http://{address}");
    let get = || std::process::Command::new("sh").args(["-c", &script]).output().unwrap().stdout;
    until(&format!("{address} answers"), async || get() == b"page\n").await;
}

pub(super) fn holds(machine: &Machine, address: &str) -> bool {
    !machine.must(&format!("ip -o address show to {address}")).is_empty()
}

pub async fn pool_addresses_move_and_dns_settings_reach_workers(lab: Lab) {
    const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
    let [server, worker] = lab.machines();
    server.start("").await;
    worker.join_worker(&server, "").await;
    let client = server.client().with_user_agent("kubectl");
    let exclude_server = async |value: Value| {
        let patch = Patch::Merge(json!({"metadata": {"labels": {EXCLUDED: value}}}));
        client.patch(&NODES, "", server.name(), &patch).await.unwrap();
    };
    exclude_server("".into()).await;
    server.run_pod(&client, "web", "echo page >/index.html; exec httpd -f -h /").await;

    configure(&client, "rudder-dns", json!({"hosts": "10.88.0.77 nas.example\nnas 10.88.0.78"})).await;
    for machine in [&server, &worker] {
        let look_up = "busybox nslookup -type=a nas.example 10.96.0.10";
        until("the host entry resolves", async || machine.run(look_up).1.contains("10.88.0.77")).await;
    }
    event(&client, "rudder-dns", r#"hosts, line 2 ("nas 10.88.0.78"): the line must start with an IP address"#).await;

    // The second address is the worker's own.
    configure(&client, "rudder-load-balancer", json!({"addresses": "10.88.0.200-10.88.0.201\n10.88.0.2\nlan"})).await;
    event(&client, "rudder-load-balancer", "addresses, line 3").await;
    create_balancer(&client, "one", "10.88.0.201").await;
    create_balancer(&client, "two", "").await;
    assert_eq!(
        [pool_address(&client, "one").await, pool_address(&client, "two").await],
        ["10.88.0.201", "10.88.0.200"]
    );
    create_balancer(&client, "three", "").await;
    event(&client, "three", "has no free IPv4 address").await;
    event(&client, "one", &format!("node {} announces 10.88.0.201", worker.name())).await;
    fetch("10.88.0.201").await;

    // A new leader knows the addresses from the statuses alone.
    server.restart().await;
    client.delete(&SERVICES, "default", "two", &DeleteOptions::default()).await.unwrap();
    let addresses = BTreeSet::from([pool_address(&client, "three").await, pool_address(&client, "one").await]);
    assert_eq!(Vec::from_iter(addresses), ["10.88.0.200", "10.88.0.201"]);

    exclude_server(Value::Null).await;
    until("the server is a candidate", async || server.run("nft list table ip rudder-load-balancer").0).await;
    until("the worker holds the address", async || holds(&worker, "10.88.0.201")).await;
    let lost_at = Instant::now();
    worker.power_off();
    fetch("10.88.0.201").await;
    println!("the address moved in {:?}", lost_at.elapsed());
    assert!(holds(&server, "10.88.0.201"));

    server.stop().await;
    server.refused("rudder --cloud-provider external", "--change-disabled");
    server.start("--cloud-provider external --change-disabled").await;
    until("the load balancer is gone", async || {
        let service = client.get(&SERVICES, "default", "one").await.unwrap();
        let is_bare =
            ["/status/conditions", "/status/loadBalancer/ingress"].iter().all(|at| service.items(at).is_empty());
        is_bare && !server.run("nft list table ip rudder-load-balancer").0
    })
    .await;
    until("the Node names its address for the cloud provider", async || {
        let node = client.get(&NODES, "", server.name()).await.unwrap();
        node.annotation("alpha.kubernetes.io/provided-node-ip") == Some("10.88.0.1")
    })
    .await;
}

pub async fn the_pool_skips_the_virtual_ip_and_survives_its_leader(lab: Lab) {
    let servers = lab.machines();
    let [first, second, third] = &servers;
    first.start("").await;
    let client = first.client();
    configure(&client, "rudder-load-balancer", json!({"addresses": "10.88.0.200-10.88.0.209"})).await;
    create_balancer(&client, "a", "").await;
    assert_eq!(pool_address(&client, "a").await, "10.88.0.200");

    // The leader has started before the cluster had a virtual IP.
    second.join_server(first, "--virtual-ip 10.88.0.201").await;
    third.join_server(first, "").await;
    create_balancer(&client, "b", "").await;
    assert_eq!(pool_address(&client, "b").await, "10.88.0.202");

    sites::the_virtual_ip_follows_the_proxy(&client, "10.88.0.201", [second, third]).await;
    sites::a_pool_address_shows_the_proxy_its_clients(&client).await;

    // The leader dies around its writes for the next Services. Its successor must go on from the statuses.
    let lease = client.get(&LEASES, "kube-system", "rudder-controllers").await.unwrap();
    let leader = servers.iter().find(|server| server.name() == lease.text("/spec/holderIdentity")).unwrap_or(first);
    let client = servers.iter().find(|server| server.name() != leader.name()).unwrap().client();
    client.delete(&SERVICES, "default", "a", &DeleteOptions::default()).await.unwrap();
    for name in ["c", "d", "e"] {
        create_balancer(&client, name, "").await;
    }
    leader.kill().await;
    create_balancer(&client, "f", "").await;
    let mut addresses = BTreeSet::new();
    for name in ["f", "e", "d", "c"] {
        addresses.insert(pool_address(&client, name).await);
    }
    assert_eq!(Vec::from_iter(addresses), ["10.88.0.200", "10.88.0.203", "10.88.0.204", "10.88.0.205"]);
    assert_eq!(pool_address(&client, "b").await, "10.88.0.202");
}
