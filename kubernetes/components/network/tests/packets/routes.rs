use serde_json::json;
use testkit::poll_blocking;
use testkit_api::Api;
use tokio_util::sync::CancellationToken;

use crate::{
    host::Host,
    world::{datagram, expect, node_options, serve, start},
};

/// Two nodes on one link, and a third one behind a router. Each has a pod's address on its loopback interface.
#[test]
fn pods_of_other_nodes_are_reached_on_the_link_and_through_a_router() {
    let api = Api::start();
    let stop = CancellationToken::new();
    let router = Host::new();
    router.sh("echo 1 >/proc/sys/net/ipv4/ip_forward; ip link add link1 type bridge; ip link set link1 up
         ip addr add 10.0.1.254/24 dev link1");
    let nodes = [("first", "10.0.1.1", 1), ("near", "10.0.1.2", 2), ("far", "10.0.2.1", 3)];
    let nodes = nodes.map(|(name, address, number)| {
        let node = Host::node();
        router.connect(name, &node, "eth0");
        let gateway = if name == "far" { "10.0.2.254" } else { "10.0.1.254" };
        node.sh(&format!(
            "ip addr add {address}/24 dev eth0; ip route add default via {gateway}
             ip addr add 10.1.{number}.5/32 dev lo"
        ));
        router.sh(&if name == "far" {
            format!("ip addr add {gateway}/24 dev {name}")
        } else {
            format!("ip link set {name} master link1")
        });
        api.put(
            "nodes",
            json!({
                "metadata": {"name": name},
                "spec": {"podCIDRs": [format!("10.1.{number}.0/24")]},
                "status": {"addresses": [{"type": "InternalIP", "address": address}]},
            }),
        );
        serve(&node, name);
        node
    });
    let files = [(); 3].map(|()| tempfile::tempdir().unwrap());
    for ((node, name), files) in nodes.iter().zip(["first", "near", "far"]).zip(&files) {
        let options = node_options(name, files.path());
        start(node, &api, stop.clone(), move |client, stop| network::run_node_network(client, options, None, stop));
    }
    expect(&nodes[0], "10.1.2.5:8080", "near 10.0.1.1");
    // The source is the tunnel's address, which shows that the packets did not use the router's routes.
    expect(&nodes[0], "10.1.3.5:8080", "far 10.1.1.0");
    expect(&nodes[2], "10.1.2.5:8080", "near 10.1.3.0");
    stop.cancel();
}

/// Two nodes on a switch that passes only the nodes' own addresses, as clouds do. Only one of them forces VXLAN.
#[test]
fn a_forced_tunnel_is_used_by_both_ends_and_is_restored() {
    let api = Api::start();
    let stop = CancellationToken::new();
    let switch = Host::new();
    switch.sh("ip link add switch type bridge; ip link set switch up
         nft 'add table bridge cloud; add chain bridge cloud check { type filter hook forward priority 0; }
              add rule bridge cloud check ip daddr 10.1.0.0/16 drop
              add rule bridge cloud check ip6 daddr fd00:1::/48 drop'");
    let addresses = |number: u8| {
        let addresses = [format!("10.0.1.{number}"), format!("fd00:7::{number}")];
        json!({"addresses": addresses.map(|address| json!({"type": "InternalIP", "address": address}))})
    };
    let [(first, _files), (second, _more_files)] = [("first", 1), ("second", 2)].map(|(name, number)| {
        let node = Host::node();
        let files = tempfile::tempdir().unwrap();
        switch.connect(name, &node, "eth0");
        switch.sh(&format!("ip link set {name} master switch"));
        node.sh(&format!(
            "ip addr add 10.0.1.{number}/24 dev eth0; ip addr add fd00:7::{number}/64 dev eth0 nodad
             ip addr add 10.1.{number}.5/32 dev lo; ip addr add fd00:1:0:{number}::5/128 dev lo"
        ));
        let spec = json!({"podCIDRs": [format!("10.1.{number}.0/24"), format!("fd00:1:0:{number}::/64")]});
        api.put("nodes", json!({"metadata": {"name": name}, "spec": spec, "status": addresses(number)}));
        serve(&node, name);
        let options = network::NodeNetwork { force_vxlan: number == 1, ..node_options(name, files.path()) };
        start(&node, &api, stop.clone(), move |client, stop| network::run_node_network(client, options, None, stop));
        (node, files)
    });
    let connected = || {
        expect(&first, "10.1.2.5:8080", "second 10.1.1.0");
        expect(&second, "10.1.1.5:8080", "first 10.1.2.0");
        expect(&first, "[fd00:1:0:2::5]:8080", "second fd00:1:0:1::");
    };
    connected();
    first.sh("ip link show flannel.1 | grep 'mtu 1430'");
    let mac = "ip -o link show flannel.1 | grep -o 'ether [^ ]*'";
    let announced = first.sh(mac);
    for damage in [
        "ip route flush proto 177",
        "ip neighbour flush dev flannel.1 nud permanent",
        "bridge fdb delete $(bridge fdb show dev flannel.1 | cut -d' ' -f1) dev flannel.1",
        "ip link set flannel.1 down",
        "ip link delete flannel.1",
    ] {
        first.sh(damage);
        connected();
    }
    assert_eq!(first.sh(mac), announced);

    // Linux rejects a global IPv6 gateway on the tunnel while a route on another device covers that address.
    let route_before_the_tunnel = "ip route replace fd00:1:0:2::/64 via fd00:7::2 proto 177";
    let route_of_the_site = "ip route add fd00::/16 via fd00:7::fe; ip -6 route flush proto 177";
    for covering_route in [route_before_the_tunnel, route_of_the_site] {
        first.sh(covering_route);
        connected();
    }
    first.sh("ip route delete fd00::/16");

    first.sh("ip addr flush dev eth0 scope global; ip addr add 10.0.1.7/24 dev eth0
         ip addr add fd00:7::7/64 dev eth0 nodad");
    api.merge("nodes", "first", json!({"status": addresses(7)}));
    connected();

    // A host that is not a node sends packets into the tunnel.
    let stranger = Host::new();
    switch.connect("stranger", &stranger, "eth0");
    switch.sh("ip link set stranger master switch");
    let socket = first.run(|| std::net::UdpSocket::bind("0.0.0.0:9000").unwrap());
    let send = |text: &'static str| {
        stranger.run(move || {
            std::net::UdpSocket::bind("0.0.0.0:0").unwrap().send_to(text.as_bytes(), "10.1.1.5:9000").unwrap()
        })
    };
    stranger.sh(&format!(
        "ip addr add 10.0.1.9/24 dev eth0; ip link add tunnel type vxlan id 1 dstport 8472 remote 10.0.1.7
         ip addr add 10.1.2.9/16 dev tunnel; ip link set tunnel up; ip neighbour add 10.1.1.5 dev tunnel lladdr {}",
        announced.trim().trim_start_matches("ether ")
    ));
    send("as a stranger");
    stranger.eventually("busybox ping -c 1 -W 1 10.0.1.7");
    api.put("nodes", json!({"metadata": {"name": "third"}, "status": addresses(9)}));
    socket.set_read_timeout(Some(std::time::Duration::from_millis(200))).unwrap();
    let received = poll_blocking(|| {
        send("as a node");
        datagram(&socket).map_err(|error| error.to_string())
    });
    assert_eq!(received, b"as a node");
    stop.cancel();
}
