use serde_json::json;

use crate::{
    dns::expect_dns,
    world::{World, expect, request, serve},
};

#[test]
fn cluster_traffic_passes_a_drop_policy_of_iptables_nft() {
    cluster_traffic_passes("nft");
}

#[test]
fn cluster_traffic_passes_a_drop_policy_of_iptables_legacy() {
    cluster_traffic_passes("legacy");
}

fn cluster_traffic_passes(backend: &str) {
    let world = World::new();
    world.pods();
    serve(&world.node, "node");
    serve(&world.outside, "outside");
    world.outside.sh("ip route add 10.1.0.0/24 via 192.168.7.1");
    world.network();
    world.proxy();
    world.dns();
    world.policies();
    let ports = json!([{"port": 80, "nodePort": 30080}]);
    let spec = json!({"clusterIPs": ["10.96.0.1"], "externalIPs": ["192.168.7.1"], "ports": ports});
    world.service(spec, &["10.1.0.2"]);
    expect(&world.outside, "192.168.7.1:81", "first 192.168.7.9");

    // The firewall starts after the node, and then starts again.
    let iptables = format!("iptables-{backend} -w");
    let ip6tables = format!("ip6tables-{backend} -w");
    for _ in 0..2 {
        world.node.sh(&format!(
            "{iptables} -F; {iptables} -P FORWARD DROP; {iptables} -P INPUT DROP; {ip6tables} -P FORWARD DROP"
        ));
        expect(&world.second, "10.1.0.2:8080", "first 10.1.0.3");
        expect_dns(&world.first, true);
    }
    expect(&world.second, "[fd00:1::2]:8080", "first fd00:1::3");
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    expect(&world.second, "192.168.7.9:8080", "outside 192.168.7.1");
    expect(&world.node, "192.168.7.1:80", "first 10.1.0.1");
    expect(&world.node, "10.1.0.2:8080", "first 10.1.0.1");
    expect(&world.outside, "192.168.7.1:30080", "first 10.1.0.1");
    expect(&world.outside, "192.168.7.1:81", "first 192.168.7.9");
    assert_eq!(request(&world.outside, "10.1.0.2:8080"), "nothing", "a neighbour is not part of the cluster");
    assert_eq!(request(&world.outside, "192.168.7.1:8080"), "nothing");
    assert_eq!(request(&world.second, "192.168.7.1:8080"), "nothing");

    // An endpoint on the node itself, as the API server is.
    world.endpoints(&["192.168.7.1"]);
    expect(&world.second, "10.96.0.1:80", "node 10.1.0.3");

    world.policy("closed", json!({"podSelector": {"matchLabels": {"app": "first"}}, "policyTypes": ["Ingress"]}));
    expect(&world.second, "10.1.0.2:8080", "nothing");
    world.node.sh(&format!("{iptables} -A FORWARD -d 192.168.7.9 -j DROP"));
    expect(&world.second, "192.168.7.9:8080", "nothing");
}

#[test]
fn cluster_traffic_passes_a_last_chain_that_drops() {
    let world = World::new();
    world.pods();
    world.node.sh("iptables-nft -N REST; iptables-nft -A REST -j DROP; iptables-nft -A FORWARD -j REST");
    assert_eq!(request(&world.second, "10.1.0.2:8080"), "nothing");
    world.network();
    expect(&world.second, "10.1.0.2:8080", "first 10.1.0.3");
}

#[test]
fn only_kube_proxys_rules_are_removed() {
    let world = World::new();
    world.node.sh("nft add table ip kube-proxy
         for iptables in iptables-nft iptables-legacy; do
           for chain in KUBE-SERVICES KUBE-SVC-A KUBE-KUBELET-CANARY DOCKER; do $iptables -t nat -N $chain; done
           $iptables -t nat -A KUBE-SERVICES -j KUBE-SVC-A
           $iptables -t nat -A OUTPUT -m comment --comment 'service portals' -j KUBE-SERVICES
           $iptables -t nat -A OUTPUT -j DOCKER
         done");
    let options = network::services::Options { replaces_kube_proxy: true, ..network::services::Options::new("node") };
    world.spawn_component(move |client, stop| network::services::run(client, options, stop));
    for iptables in ["iptables-nft", "iptables-legacy"] {
        let rest = "-N DOCKER -N KUBE-KUBELET-CANARY -A OUTPUT -j DOCKER";
        world.node.eventually(&format!("set -x; [ \"$(echo $({iptables} -w -t nat -S | grep -v ^-P))\" = '{rest}' ]"));
    }
    assert!(!world.node.sh("nft list tables").contains("kube-proxy"));
}
