//! A node whose peer dies: the outside host is the machine `far`, and the second pod's host the machine `near`.

use std::{
    io::{ErrorKind, Read as _},
    net::{IpAddr, TcpListener, TcpStream},
    time::Duration,
};

use network::{reachability::Reachability, services::Options};
use serde_json::json;
use testkit::poll_blocking;
use tokio::sync::watch;

use crate::{
    host::Host,
    world::{World, expect, request, serve, start},
};

/// The addresses of one IP family.
struct Addresses {
    family: &'static str,
    node: &'static str,
    far: &'static str,
    near: &'static str,
    /// The cluster IPs begin with it.
    services: &'static str,
}

impl Addresses {
    fn cluster_ip(&self, port: u16) -> String {
        format!("{}{}", self.services, port % 100)
    }

    fn service(&self, port: u16) -> String {
        at(&self.cluster_ip(port), port)
    }
}

const V4: Addresses =
    Addresses { family: "ip", node: "192.168.7.1", far: "192.168.7.9", near: "10.1.0.3", services: "10.96.0." };
const V6: Addresses =
    Addresses { family: "ip6", node: "fd00:7::1", far: "fd00:7::9", near: "fd00:1::3", services: "fd00:96::" };

fn at(address: &str, port: u16) -> String {
    std::net::SocketAddr::new(address.parse().unwrap(), port).to_string()
}

/// Starts the probes of all three machines, and the node's proxy. Returns once the node watches the other two.
fn start_cluster(world: &World, addresses: &Addresses) -> Reachability {
    let Addresses { family, node, far, near, .. } = *addresses;
    let icmp = if family == "ip" { "icmp" } else { "icmpv6" };
    let counters = [far, near].map(|peer| {
        ["request", "reply"].map(|kind| format!("{family} saddr {peer} {icmp} type echo-{kind} counter")).join("; ")
    });
    let counters = counters.join("; ");
    world
        .node
        .sh(&format!("nft 'table inet seen {{ chain c {{ type filter hook input priority 0; {counters}; }}; }}'"));
    let own = Reachability::default();
    for (host, name, address) in
        [(&world.node, "node", node), (&world.outside, "far", far), (&world.second, "near", near)]
    {
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        let metadata = json!({"name": name, "annotations": {"rudder.io/version": "0"}});
        let mut node = json!({"metadata": metadata, "status": status});
        if name == "far" {
            node["metadata"]["annotations"]["rudder.io/direct-networks"] = "".into();
            node["spec"] = json!({"podCIDRs": ["10.1.9.0/24"]});
        }
        world.api.put("nodes", node);
        let reachability = if name == "node" { own.clone() } else { Reachability::default() };
        start(host, &world.api, world.stop.clone(), move |client, stop| async move {
            let running = reachability.run(&client, (name, address.parse().unwrap()), watch::channel(true).1);
            stop.run_until_cancelled(running).await.transpose().map(drop)
        });
    }
    let options = Options { avoided: own.avoided(), ..Options::new("node") };
    world.spawn_component(move |client, stop| network::services::run(client, options, stop));
    world.node.eventually("! nft list table inet seen | grep 'packets [0-3] '");
    own
}

/// Creates a Service on a port that is its endpoints' too.
fn service(world: &World, addresses: &Addresses, port: u16, endpoints: &[(&str, &str, bool)]) {
    let name = format!("port-{port}");
    let metadata = json!({"namespace": "default", "name": name, "labels": {"kubernetes.io/service-name": name}});
    let ports = [json!({"name": "", "port": port, "protocol": "TCP"})];
    let endpoints = Vec::from_iter(endpoints.iter().map(|(node, address, is_ready)| {
        json!({"addresses": [address], "nodeName": node, "conditions": {"ready": is_ready, "serving": is_ready}})
    }));
    world.api.put("endpointslices", json!({"metadata": metadata, "ports": ports, "endpoints": endpoints}));
    let address = addresses.cluster_ip(port);
    world.api.put("services", json!({"metadata": metadata, "spec": {"clusterIPs": [address], "ports": ports}}));
}

/// A connection on which the client only waits.
fn connect(host: &Host, address: &str) -> TcpStream {
    let address = address.parse().unwrap();
    let stream = poll_blocking(|| {
        host.run(|| TcpStream::connect_timeout(&address, Duration::from_secs(1))).map_err(|error| error.to_string())
    });
    stream.set_nonblocking(true).unwrap();
    stream
}

fn state(mut stream: &TcpStream) -> ErrorKind {
    stream.read(&mut [0]).unwrap_err().kind()
}

fn is_reset(stream: &TcpStream) {
    poll_blocking(|| match state(stream) {
        ErrorKind::ConnectionReset => Ok(()),
        other => Err(format!("{stream:?}: {other}")),
    });
}

fn drop_packets(host: &Host, matching: &str) {
    let chain = |hook| format!("chain {hook} {{ type filter hook {hook} priority 0; {matching} drop; }}");
    host.sh(&format!("nft 'table inet fault {{ {}; {}; }}'", chain("input"), chain("output")));
}

fn avoids(reachability: &Reachability, machines: &[&str]) {
    poll_blocking(|| {
        let avoided = reachability.avoided().borrow().clone();
        avoided.iter().eq(machines).then_some(()).ok_or(format!("{avoided:?}"))
    });
}

fn world() -> World {
    let world = World::new();
    world.outside.sh("ip route add 10.1.0.0/24 via 192.168.7.1; ip route add fd00:1::/64 via fd00:7::1");
    world.outside.sh("ip address add 10.1.9.1/32 dev lo");
    world.node.sh("ip route add 10.1.9.0/24 via 192.168.7.9");
    world
}

#[test]
fn a_dead_machine_loses_its_traffic_and_its_silent_clients_are_reset() {
    for addresses in [V4, V6] {
        let Addresses { far, near, .. } = addresses;
        let world = world();
        let reachability = start_cluster(&world, &addresses);
        serve(&world.outside, "far");
        serve(&world.second, "near");
        let far_ip: IpAddr = far.parse().unwrap();
        let _silent = [8081, 8082].map(|port| world.outside.run(|| TcpListener::bind((far_ip, port)).unwrap()));
        service(&world, &addresses, 8080, &[("far", far, true), ("near", near, true)]);
        service(&world, &addresses, 8081, &[("far", far, true)]);
        service(&world, &addresses, 8082, &[("far", far, true)]);
        let mut waiting = Vec::new();
        for client in [&world.first, &world.node] {
            waiting.extend([connect(client, &addresses.service(8081)), connect(client, &at(far, 8081))]);
        }
        let to_last_endpoint = connect(&world.first, &addresses.service(8082));
        service(&world, &addresses, 8081, &[("far", far, true), ("near", near, true)]);

        drop_packets(&world.outside, "");
        waiting.iter().for_each(is_reset);
        let client = if far_ip.is_ipv4() { "10.1.0.2" } else { "fd00:1::2" };
        let web = addresses.service(8080);
        poll_blocking(|| {
            let answers = Vec::from_iter((0..20).map(|_| request(&world.first, &web)));
            answers.iter().all(|answer| answer.starts_with("near")).then_some(()).ok_or(format!("{answers:?}"))
        });
        assert_eq!(state(&to_last_endpoint), ErrorKind::WouldBlock);
        service(&world, &addresses, 8082, &[("far", far, false)]);
        is_reset(&to_last_endpoint);

        world.outside.sh("nft delete table inet fault");
        avoids(&reachability, &[]);
        service(&world, &addresses, 8080, &[("far", far, true)]);
        poll_blocking(|| request(&world.first, &web).starts_with("far").then_some(()).ok_or("not served".to_owned()));
        expect(&world.first, &at(far, 8080), &format!("far {client}"));
        world.node.eventually("! nft list tables | grep rudder-resets");
    }
}

#[test]
fn a_firewall_that_begins_to_drop_pings_or_all_but_pod_traffic_is_no_death() {
    for dropped in ["meta l4proto icmp", "ip saddr != 10.1.9.1 ip daddr != 10.1.9.1"] {
        let world = world();
        let reachability = start_cluster(&world, &V4);
        drop_packets(&world.outside, dropped);
        // The other machine's death shows that the node has had the time to lose both.
        drop_packets(&world.second, "");
        avoids(&reachability, &["near"]);
        world.second.sh("nft delete table inet fault");
        avoids(&reachability, &[]);
    }
}
