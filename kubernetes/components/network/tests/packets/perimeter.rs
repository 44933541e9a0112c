use network::NodeNetwork;
use serde_json::json;
use testkit::poll_blocking;

use crate::{
    dns::expect_dns,
    world::{World, expect, node_options, request, serve},
};

/// Pods, cluster IPs and the node's address on the bridge, of both families.
const PRIVATE: [&str; 6] =
    ["10.1.0.2:8080", "[fd00:1::2]:8080", "10.96.0.1:80", "[fd00:96::1]:80", "10.1.0.1:8080", "10.96.0.10:8080"];

/// A node whose neighbour has routes to the cluster's ranges.
fn with_neighbour(direct_clients: &[&str]) -> World {
    let world = World::new();
    world.pods();
    serve(&world.node, "node");
    serve(&world.outside, "outside");
    world.outside.sh("ip route add 10.1.0.0/16 via 192.168.7.1; ip route add fd00::/16 via fd00:7::1");
    // The IPv6 range is not in the node's options.
    world.api.put("servicecidrs", json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["fd00:96::/112"]}}));
    let spec = json!({"clusterIPs": ["10.96.0.1", "fd00:96::1"], "ports": [{"port": 80, "nodePort": 30080}]});
    world.service(spec, &["10.1.0.2", "fd00:1::2"]);
    let direct_clients = direct_clients.iter().map(|range| range.parse().unwrap()).collect();
    let options = NodeNetwork { direct_clients, ..node_options("node", world.files.path()) };
    world.spawn_component(move |client, stop| network::run_node_network(client, options, None, stop));
    world.proxy();
    world.dns();
    expect(&world.outside, "192.168.7.1:81", "first 192.168.7.9");
    expect(&world.outside, "192.168.7.1:30080", "first 10.1.0.1");
    expect_dns(&world.first, true);
    world
}

fn expect_open(world: &World, is_open: bool) {
    for address in PRIVATE {
        poll_blocking(|| match request(&world.outside, address) {
            response if (response != "nothing") == is_open => Ok(()),
            response => Err(format!("{address} responds {response:?}")),
        });
    }
}

#[test]
fn a_neighbour_reaches_only_what_is_published_until_it_is_a_node() {
    let world = with_neighbour(&[]);
    expect_open(&world, false);
    expect_dns(&world.outside, false);
    assert_eq!(request(&world.outside, "[fd00:7::1]:30080"), "first fd00:1::1");
    assert_eq!(request(&world.outside, "192.168.7.1:8080"), "node 192.168.7.9");
    assert_eq!(request(&world.first, "192.168.7.9:8080"), "outside 192.168.7.1");
    for address in PRIVATE {
        assert_ne!(request(&world.second, address), "nothing", "{address}");
        assert_ne!(request(&world.node, address), "nothing", "{address}");
    }

    // The neighbour joins, but connects from other addresses than those of its Node.
    let annotations = json!({
        "rudder.io/direct-networks": "192.168.7.0/24,fd00:7::/64", "rudder.io/other-addresses": "192.168.7.9,fd00:7::9",
    });
    let addresses = ["192.168.7.8", "fd00:7::8"].map(|address| json!({"type": "InternalIP", "address": address}));
    let node = json!({
        "metadata": {"name": "neighbour", "annotations": annotations},
        "spec": {"podCIDRs": ["10.1.1.0/24", "fd00:1:0:1::/64"]}, "status": {"addresses": addresses},
    });
    world.api.put("nodes", node);
    expect_open(&world, true);
    world.api.delete("nodes", "neighbour");
    expect_open(&world, false);
}

#[test]
fn allowed_clients_reach_pods_and_cluster_ips() {
    expect_open(&with_neighbour(&["192.168.7.0/24", "fd00:7::9/128"]), true);
}

#[test]
fn a_node_publishes_the_other_addresses_of_its_interface() {
    let world = World::new();
    world.network();
    world.node.sh("ip address add 192.168.7.2/24 dev eth0; ip address add fd00:7::2/64 dev eth0 nodad");
    poll_blocking(|| {
        let annotation = &world.api.list("nodes")[0]["metadata"]["annotations"]["rudder.io/other-addresses"];
        (annotation == "192.168.7.2,fd00:7::2").then_some(()).ok_or(annotation.to_string())
    });
}

/// kind's nodes are on Docker's bridge, and have the same default ranges.
#[test]
fn another_bridge_of_the_machine_may_carry_the_clusters_ranges() {
    let world = with_neighbour(&[]);
    world.node.sh("ip link add other up type bridge");
    let [client, server] = [("left", 200), ("right", 201)].map(|(port, number)| {
        let host = crate::host::Host::new();
        world.node.connect(port, &host, "eth0");
        world.node.sh(&format!("ip link set {port} master other"));
        host.sh(&format!("ip address add 10.1.7.{number}/16 dev eth0"));
        host
    });
    server.sh("ip address add 10.1.0.201/16 dev eth0");
    serve(&server, "server");
    expect(&client, "10.1.0.201:8080", "server 10.1.7.200");
}
