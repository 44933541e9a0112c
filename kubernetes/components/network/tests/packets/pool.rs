//! Pool addresses among three nodes on one switch.

use schema::ObjectExt as _;
use serde_json::json;
use testkit::poll_blocking;
use testkit_api::Api;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    host::Host,
    world::{expect, serve, start},
};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const ADDRESSES: [&str; 2] = ["192.168.7.200", "fd00:7::200"];

struct Lan {
    switch: Host,
    nodes: [Host; 3],
}

impl Lan {
    fn new() -> Self {
        let _ = tracing_subscriber::fmt().with_test_writer().try_init();
        let switch = Host::new();
        let nodes = NAMES.map(|_| Host::node());
        switch.sh("ip link add br0 type bridge mcast_snooping 0; ip link set br0 up
             ip addr add 192.168.7.9/24 dev br0; ip addr add fd00:7::9/64 dev br0 nodad");
        for (number, node) in (1..).zip(&nodes) {
            node.sh("echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad");
            switch.connect(&format!("n{number}"), node, "eth0");
            switch.sh(&format!("ip link set n{number} master br0"));
            node.sh(&format!("ip addr add 192.168.7.{number}/24 dev eth0; ip addr add fd00:7::{number}/64 dev eth0"));
        }
        Self { switch, nodes }
    }

    fn announce(&self, node: usize, api: &Api) -> DropGuard {
        let stop = CancellationToken::new();
        start(&self.nodes[node], api, stop.clone(), move |client, stop| async move {
            stop.run_until_cancelled(network::balancer::announce(client, NAMES[node].into())).await;
            Ok(())
        });
        stop.drop_guard()
    }

    /// Waits until each address has one holder, which is among `allowed`, and the switch sends its traffic there. The
    /// nodes in `ignored` are not looked at. Returns the holder of the first address.
    fn settled(&self, allowed: &[usize], ignored: &[usize]) -> usize {
        let holder = |address: &str| {
            let holds = |node: &usize| !self.nodes[*node].sh(&format!("ip address show to {address}")).is_empty();
            let holders: Vec<usize> = (0..3).filter(|node| !ignored.contains(node)).filter(holds).collect();
            let [holder] = holders[..] else { return Err(format!("{holders:?} hold {address}")) };
            let mac = self.nodes[holder].sh("ip -brief link show eth0 | awk '{print $3}'");
            let ask = format!("bash -c 'echo >/dev/udp/{address}/9'; ip neighbour show to {address}");
            let known = self.switch.try_sh(&ask).0;
            (allowed.contains(&holder) && known.contains(mac.trim()))
                .then_some(holder)
                .ok_or(format!("{holder}, {known}"))
        };
        poll_blocking(|| holder(ADDRESSES[1]).and_then(|_| holder(ADDRESSES[0])))
    }
}

fn cluster() -> Api {
    let api = Api::start();
    for (number, name) in (1..).zip(NAMES) {
        let addresses = [format!("192.168.7.{number}"), format!("fd00:7::{number}")];
        let addresses = addresses.map(|address| json!({"type": "InternalIP", "address": address}));
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
        api.put("nodes", json!({"metadata": {"name": name}, "status": status}));
    }
    service(&api, "Cluster", &ADDRESSES);
    api
}

fn service(api: &Api, policy: &str, addresses: &[&str]) {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    let conditions = [json!({"type": network::balancer::POOL_CONDITION, "status": "True"})];
    let service = json!({
        "metadata": {"namespace": "default", "name": "web"},
        "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy},
        "status": {"loadBalancer": {"ingress": ingress}, "conditions": conditions},
    });
    api.put("services", service);
}

fn only_endpoint_on(api: &Api, node: usize) {
    let metadata = json!({"namespace": "default", "name": "web", "labels": {"kubernetes.io/service-name": "web"}});
    api.put("endpointslices", json!({"metadata": metadata, "endpoints": [{"nodeName": NAMES[node]}]}));
    service(api, "Local", &ADDRESSES);
}

#[test]
fn an_address_follows_its_endpoint_leaves_a_lost_node_and_has_one_holder_after_a_partition() {
    let lan = Lan::new();
    let api = cluster();
    only_endpoint_on(&api, 2);
    let _running = [0, 1, 2].map(|node| lan.announce(node, &api));
    lan.settled(&[2], &[]);
    only_endpoint_on(&api, 0);
    lan.settled(&[0], &[]);

    serve(&lan.nodes[0], "node");
    expect(&lan.switch, "192.168.7.1:8080", "node 192.168.7.9");
    expect(&lan.switch, "192.168.7.200:8080", "refused");
    expect(&lan.switch, "[fd00:7::200]:8080", "refused");

    service(&api, "Cluster", &ADDRESSES);
    lan.switch.sh("ip link set n1 nomaster");
    lan.settled(&[1, 2], &[0]);
    lan.switch.sh("ip link set n1 master br0");
    lan.settled(&[0, 1, 2], &[]);

    service(&api, "Cluster", &["203.0.113.1"]);
    for node in &lan.nodes {
        node.eventually("! ip address | grep 'metric 179'");
    }
    poll_blocking(|| {
        let events = api.list("events");
        let is_it =
            |event: &schema::Object| event.text("/message").ends_with("203.0.113.1 is in no subnet of this machine");
        events.iter().any(is_it).then_some(()).ok_or(format!("{events:?}"))
    });
}

#[test]
fn a_node_that_has_lost_the_api_server_loses_its_addresses_when_it_is_not_ready() {
    let lan = Lan::new();
    let stale = cluster();
    let current = cluster();
    let _cut_off = lan.announce(0, &stale);
    lan.settled(&[0], &[]);
    current.merge("nodes", "n1", json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}));
    let _other = lan.announce(1, &current);
    lan.settled(&[1], &[]);
}

#[test]
fn an_address_that_another_machine_has_is_taken_only_when_it_is_gone() {
    let lan = Lan::new();
    let api = cluster();
    lan.nodes[2].sh("ip addr add 192.168.7.200/24 dev eth0");
    // The switch's ports start forwarding asynchronously. Until then the address would look free.
    expect(&lan.nodes[0], "192.168.7.200:8080", "refused");
    let _running = lan.announce(0, &api);
    // The free address shows that the node has had the time to take the other.
    lan.nodes[0].eventually("ip address | grep fd00:7::200");
    assert_eq!(lan.settled(&[0, 2], &[]), 2);
    lan.nodes[2].sh("ip addr del 192.168.7.200/24 dev eth0");
    lan.settled(&[0], &[]);
}
