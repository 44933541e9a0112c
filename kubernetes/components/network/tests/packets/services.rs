use std::{collections::BTreeSet, net::UdpSocket, time::Duration};

use serde_json::json;
use testkit::poll_blocking;

use crate::world::{World, datagram, expect, request, serve};

#[test]
fn services_are_reached_from_pods_the_node_and_outside() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    world.proxy();
    let ports = json!([{"port": 80, "nodePort": 30080}]);
    let addresses = json!(["10.96.0.1", "fd00:96::1"]);
    let spec = json!({"clusterIPs": addresses, "externalIPs": ["192.168.7.1"], "ports": ports});
    world.service(spec.clone(), &["10.1.0.2", "fd00:1::2"]);

    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    assert_eq!(request(&world.second, "[fd00:96::1]:80"), "first fd00:1::3");
    assert_eq!(request(&world.first, "10.96.0.1:80"), "first 10.1.0.1", "hairpin traffic is masqueraded");
    assert!(request(&world.node, "10.96.0.1:80").starts_with("first "));
    assert!(request(&world.node, "192.168.7.1:30080").starts_with("first "));
    assert_eq!(request(&world.outside, "192.168.7.1:30080"), "first 10.1.0.1");
    assert_eq!(request(&world.outside, "192.168.7.1:80"), "first 10.1.0.1", "an external address");
    assert_eq!(request(&world.outside, "[fd00:7::1]:30080"), "first fd00:1::1");
    assert_eq!(request(&world.outside, "10.96.0.1:80"), "first 10.1.0.1", "a cluster address routed to the node");
    assert_eq!(request(&world.second, "10.96.0.1:81"), "refused", "a port that the service lacks");
    assert_eq!(request(&world.second, "10.96.0.2:80"), "nothing", "an address that no service has");

    world.endpoints(&["10.1.0.2", "10.1.0.3"]);
    expect(&world.node, "10.96.0.1:80", "second 10.1.0.1");
    let answers: BTreeSet<String> = (0..40).map(|_| request(&world.outside, "192.168.7.1:30080")).collect();
    assert_eq!(answers.len(), 2, "{answers:?}");

    world.endpoints(&[]);
    expect(&world.second, "10.96.0.1:80", "refused");
    assert_eq!(request(&world.outside, "192.168.7.1:30080"), "refused");

    world.endpoints(&["10.1.0.2"]);
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    world.api.delete("services", "web");
    expect(&world.second, "10.96.0.1:80", "nothing");
}

#[test]
fn an_external_ip_does_not_take_the_address_of_the_dns_server() {
    let world = World::new();
    world.node.sh("ip addr add 10.96.0.10/32 dev lo");
    serve(&world.node, "node");
    serve(&world.first, "first");
    world.proxy();
    let external = ["10.96.0.10", "192.168.7.1"];
    let spec = json!({"clusterIPs": ["10.96.0.1"], "externalIPs": external, "ports": [{"port": 8080}]});
    world.service(spec, &["10.1.0.2"]);
    expect(&world.outside, "192.168.7.1:8080", "first 10.1.0.1");
    assert_eq!(request(&world.second, "10.96.0.10:8080"), "node 10.1.0.3");
}

#[test]
fn a_service_loses_the_endpoints_of_a_slice_that_moves_away_or_is_headless() {
    let world = World::new();
    serve(&world.first, "first");
    world.proxy();
    for (label, value) in [("kubernetes.io/service-name", "other"), ("service.kubernetes.io/headless", "")] {
        world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}), &["10.1.0.2"]);
        expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");

        let mut slice = world.api.list("endpointslices").remove(0);
        slice["metadata"]["labels"][label] = value.into();
        world.api.put("endpointslices", slice);
        expect(&world.second, "10.96.0.1:80", "refused");
    }
}

#[test]
fn the_external_policy_local_keeps_source_addresses_and_does_not_apply_to_pods() {
    let world = World::new();
    serve(&world.first, "first");
    world.proxy();
    let spec = json!({
        "type": "LoadBalancer", "externalTrafficPolicy": "Local", "clusterIPs": ["10.96.0.1"],
        "ports": [{"port": 80, "nodePort": 30080}],
    });
    world.service(spec, &["10.1.0.2"]);
    expect(&world.outside, "192.168.7.1:30080", "first 192.168.7.9");
    assert_eq!(request(&world.second, "192.168.7.1:30080"), "first 10.1.0.3");

    let elsewhere = json!({
        "metadata": {"namespace": "default", "name": "web-v4", "labels": {"kubernetes.io/service-name": "web"}},
        "ports": [{"name": "", "port": 8080}],
        "endpoints": [{"addresses": ["10.1.0.2"], "nodeName": "another"}],
    });
    world.api.put("endpointslices", elsewhere);
    expect(&world.outside, "192.168.7.1:30080", "nothing");
    assert_eq!(request(&world.second, "192.168.7.1:30080"), "first 10.1.0.3");
}

#[test]
fn a_load_balancer_accepts_only_its_source_ranges() {
    let world = World::new();
    serve(&world.first, "first");
    world.proxy();
    let service = |range: &str| {
        json!({
            "metadata": {"namespace": "default", "name": "web"},
            "spec": {
                "clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}],
                "loadBalancerSourceRanges": [range, "10.1.0.3/32"],
            },
            "status": {"loadBalancer": {"ingress": [{"ip": "10.96.9.9"}]}},
        })
    };
    world.endpoints(&["10.1.0.2"]);
    world.api.put("services", service("192.168.7.0/24"));
    expect(&world.outside, "10.96.9.9:80", "first 10.1.0.1");
    world.api.put("services", service("192.168.8.0/24"));
    expect(&world.outside, "10.96.9.9:80", "nothing");
    assert_eq!(request(&world.second, "10.96.9.9:80"), "first 10.1.0.1");
}

#[test]
fn source_ranges_hold_at_the_node_port_and_the_external_ips() {
    let world = World::new();
    serve(&world.first, "first");
    world.proxy();
    for (range, response) in [("192.168.7.9/32", "first 10.1.0.1"), ("192.168.8.0/24", "nothing")] {
        let spec = json!({
            "type": "LoadBalancer", "clusterIPs": ["10.96.0.1"], "externalIPs": ["192.168.7.1"],
            "ports": [{"port": 80, "nodePort": 30080}], "loadBalancerSourceRanges": [range],
        });
        world.service(spec, &["10.1.0.2"]);
        expect(&world.outside, "192.168.7.1:30080", response);
        assert_eq!(request(&world.outside, "192.168.7.1:80"), response);
        assert_eq!(request(&world.second, "10.96.0.1:80"), "first 10.1.0.3");
    }
}

#[test]
fn an_external_ip_does_not_take_the_ports_of_the_nodes() {
    let world = World::new();
    serve(&world.first, "first");
    world.node.sh("ip address add 192.168.7.2/24 dev eth0");
    world.proxy();
    let ports = [22, 80, 6443].map(|port| json!({"port": port}));
    let external = ["192.168.7.1", "192.168.7.2", "198.51.100.1"];
    world.outside.sh("ip route add 198.51.100.1 via 192.168.7.1");
    world.service(json!({"clusterIPs": ["10.96.0.1"], "externalIPs": external, "ports": ports}), &["10.1.0.2"]);
    expect(&world.outside, "192.168.7.1:80", "first 10.1.0.1");
    assert_eq!(request(&world.outside, "198.51.100.1:22"), "first 10.1.0.1", "the address is no machine's");
    for reserved in ["192.168.7.1:22", "192.168.7.2:22", "192.168.7.1:6443"] {
        assert_eq!(request(&world.outside, reserved), "refused", "{reserved}");
    }
    world.api.merge("nodes", "node", json!({"metadata": {"annotations": {"rudder.io/ingress": "serving"}}}));
    expect(&world.outside, "192.168.7.1:80", "refused");
    let has_event = || world.api.list("events").iter().any(|event| event["reason"] == "PortUnavailable");
    poll_blocking(|| has_event().then_some(()).ok_or("no event".into()));
}

#[test]
fn a_source_range_of_any_length_admits_only_its_addresses() {
    let world = World::new();
    serve(&world.first, "first");
    world.proxy();
    let cases = [
        (
            ["10.96.0.1", "10.96.9.9", "10.1.0.2"],
            "10.1.0.1",
            ["10.1.0.3/32", "10.1.0.2/31", "0.0.0.0/1"],
            "10.1.0.4/30",
        ),
        (
            ["fd00:96::1", "fd00:96::9", "fd00:1::2"],
            "fd00:1::1",
            ["fd00:1::3/128", "fd00::/31", "8000::/1"],
            "fd00:1::4/126",
        ),
    ];
    for ([cluster_ip, balancer, endpoint], gateway, inside, outside) in cases {
        let frontend = std::net::SocketAddr::new(balancer.parse().unwrap(), 80).to_string();
        let allow = |range: &str| {
            let spec =
                json!({"clusterIPs": [cluster_ip], "ports": [{"port": 80}], "loadBalancerSourceRanges": [range]});
            let status = json!({"loadBalancer": {"ingress": [{"ip": balancer}]}});
            let metadata = json!({"namespace": "default", "name": "web"});
            world.api.put("services", json!({"metadata": metadata, "spec": spec, "status": status}));
        };
        world.endpoints(&[endpoint]);
        for range in inside {
            allow(range);
            expect(&world.second, &frontend, &format!("first {gateway}"));
            allow(outside);
            expect(&world.second, &frontend, "nothing");
        }
        allow(inside[0]);
        expect(&world.second, &frontend, &format!("first {gateway}"));
        // A range of only the other family.
        allow(if balancer.contains(':') { "10.0.0.0/8" } else { "fd00::/8" });
        expect(&world.second, &frontend, "nothing");
    }
}

#[test]
fn ipv6_clients_keep_their_endpoint_until_it_is_removed_or_the_session_expires() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    world.proxy();
    let spec = |seconds: u32| {
        json!({
            "type": "NodePort", "externalTrafficPolicy": "Local", "clusterIPs": ["fd00:96::1"],
            "ports": [{"port": 80, "nodePort": 30080}],
            "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": seconds}},
        })
    };
    let both = ["fd00:1::2", "fd00:1::3"];
    let cluster_ip = "[fd00:96::1]:80";
    let node_port = "[fd00:7::1]:30080";
    world.service(spec(3600), &both[..1]);
    expect(&world.outside, node_port, "first fd00:7::9");
    expect(&world.node, cluster_ip, "first fd00:1::1");
    world.endpoints(&both);
    world.node.eventually("nft list table ip6 rudder-services | grep -F 'dnat to [fd00:1::3]'");
    for (client, address) in [(&world.outside, node_port), (&world.node, cluster_ip)] {
        assert!((0..20).all(|_| request(client, address).starts_with("first")));
    }

    world.service(spec(1), &both[1..]);
    expect(&world.outside, node_port, "second fd00:7::9");
    world.node.eventually("nft list table ip6 rudder-services | grep 'timeout 1s'");
    world.node.sh("nft flush set ip6 rudder-services sessions");
    expect(&world.outside, node_port, "second fd00:7::9");
    world.node.eventually("! nft list set ip6 rudder-services sessions | grep fd00:7::9");

    // The chains of a Service without affinity go with the next change.
    world.service(json!({"clusterIPs": ["fd00:96::1"], "ports": [{"port": 80}]}), &both[..1]);
    expect(&world.node, cluster_ip, "first fd00:1::1");
    world.endpoints(&both[1..]);
    world.node.eventually("! nft list table ip6 rudder-services | grep sticky");
}

#[test]
fn session_affinity_lasts_until_the_endpoint_is_removed() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    world.proxy();
    let spec = json!({
        "clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}], "sessionAffinity": "ClientIP",
        "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}},
    });
    world.service(spec, &["10.1.0.2"]);
    expect(&world.node, "10.96.0.1:80", "first 10.1.0.1");
    world.endpoints(&["10.1.0.2", "10.1.0.3"]);
    world.node.eventually("nft list table ip rudder-services | grep -F 10.1.0.3");
    // Once a new client reaches the second endpoint, the table has both.
    let fresh = |n: u8| {
        let address = format!("10.1.0.{n}");
        world.node.sh(&format!("ip addr add {address}/32 dev lo"));
        world.node.run(move || {
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
            let from: std::net::SocketAddr = format!("{address}:0").parse().unwrap();
            socket.bind(&from.into()).unwrap();
            socket.connect(&"10.96.0.1:80".parse::<std::net::SocketAddr>().unwrap().into()).unwrap();
            let mut text = String::new();
            std::io::Read::read_to_string(&mut std::net::TcpStream::from(socket), &mut text).unwrap();
            text
        })
    };
    assert!((100..200).any(|n| fresh(n).starts_with("second")), "no client reaches the second endpoint");
    let answers: BTreeSet<String> = (0..20).map(|_| request(&world.node, "10.96.0.1:80")).collect();
    assert_eq!(answers, BTreeSet::from(["first 10.1.0.1".to_owned()]));
    world.endpoints(&["10.1.0.3"]);
    expect(&world.node, "10.96.0.1:80", "second 10.1.0.1");
}

#[test]
fn a_udp_flow_moves_when_its_endpoint_is_removed() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    world.proxy();
    let ports = json!([{"name": "udp", "port": 80, "protocol": "UDP"}]);
    world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": ports}), &["10.1.0.2"]);
    let (sender, receiver) = std::sync::mpsc::channel();
    // The client keeps one socket, so that the kernel sees one flow.
    world.node.spawn(move || {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        let mut buffer = [0; 64];
        loop {
            // Sending fails while the Service has no endpoint.
            let _ = socket.send_to(b"?", "10.96.0.1:80");
            let Ok((length, _)) = socket.recv_from(&mut buffer) else { continue };
            if sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned()).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    let wait_for = |name: &str| {
        let receive = || receiver.recv_timeout(Duration::from_secs(10)).expect("the flow goes on");
        while !receive().starts_with(name) {}
    };
    wait_for("first");
    world.endpoints(&["10.1.0.3"]);
    wait_for("second");
}

#[test]
fn a_udp_flow_follows_an_address_that_comes_and_returns() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    world.proxy();
    let ports = json!([{"port": 80}, {"name": "udp", "port": 80, "protocol": "UDP"}]);
    let spec = |external: &[&str]| json!({"clusterIPs": ["10.96.0.1"], "externalIPs": external, "ports": ports});
    let socket = world.outside.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let send = || socket.send_to(b"?", "192.168.7.1:80").unwrap();
    for (endpoint, name) in [("10.1.0.2", "first"), ("10.1.0.3", "second")] {
        world.service(spec(&[]), &[endpoint]);
        expect(&world.outside, "192.168.7.1:80", "refused");
        expect(&world.outside, "10.96.0.1:80", &format!("{name} 10.1.0.1"));
        send();
        world.service(spec(&["192.168.7.1"]), &[endpoint]);
        poll_blocking(|| {
            send();
            let answer = datagram(&socket).map_err(|error| error.to_string())?;
            if answer.starts_with(name.as_bytes()) { Ok(()) } else { Err(format!("{name} does not answer")) }
        });
        // The address leaves before the endpoint does.
        world.service(spec(&[]), &[endpoint]);
        expect(&world.outside, "192.168.7.1:80", "refused");
    }
}

#[test]
fn a_table_whose_sets_have_other_types_is_replaced() {
    let world = World::new();
    serve(&world.first, "first");
    world.node.sh("nft 'add table ip rudder-services; add set ip rudder-services cluster-ips { type mark; }'");
    world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}), &["10.1.0.2"]);
    world.proxy();
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
}

#[test]
fn a_new_process_takes_over_the_tables_without_breaking_or_refusing_a_connection() {
    let mut world = World::new();
    world.pods();
    let listener = world.first.run(|| std::net::TcpListener::bind("0.0.0.0:9000").unwrap());
    let slice = json!({
        "metadata": {"namespace": "default", "name": "web-9000", "labels": {"kubernetes.io/service-name": "web"}},
        "ports": [{"name": "long", "port": 9000}], "endpoints": [{"addresses": ["10.1.0.2"]}],
    });
    world.api.put("endpointslices", slice);
    let ports = json!([{"port": 80}, {"name": "long", "port": 90}]);
    world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": ports}), &["10.1.0.2"]);
    let from = json!([{"podSelector": {"matchLabels": {"app": "second"}}}]);
    world.policy("some", json!({"podSelector": {}, "ingress": [{"from": from}]}));
    world.proxy();
    world.policies();
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    expect(&world.outside, "10.96.0.1:80", "nothing");
    let mut client = world.second.run(|| std::net::TcpStream::connect("10.96.0.1:90").unwrap());
    let mut server = listener.accept().unwrap().0;

    std::mem::take(&mut world.stop).cancel();
    // The new process has rewritten each table once this pod and this Service are in it.
    let late = json!({"metadata": {"namespace": "default", "name": "late"}, "spec": {"clusterIPs": ["10.96.0.77"], "ports": [{"port": 80}]}});
    world.api.put("services", late);
    world.api.put("pods", crate::world::pod("late", &["10.1.0.77"]));
    world.proxy();
    world.policies();
    poll_blocking(|| {
        (0..20).for_each(|_| assert_eq!(request(&world.second, "10.96.0.1:80"), "first 10.1.0.3"));
        let script =
            "nft list set ip rudder-services cluster-ips | grep 0.77; nft list set ip rudder-policies pods | grep 0.77";
        let (output, is_done) = world.node.try_sh(script);
        if is_done { Ok(()) } else { Err(output) }
    });
    std::io::Write::write_all(&mut client, b"!").unwrap();
    server.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    std::io::Read::read_exact(&mut server, &mut [0]).unwrap();
}
