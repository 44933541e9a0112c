//! NetworkPolicies hold against a pod that forges packets, and while the host's firewall is reloaded.

use std::net::{IpAddr, UdpSocket};

use serde_json::json;

use crate::{
    host::Host,
    world::{World, datagram, expect, request, serve},
};

const FRIEND: [&str; 2] = ["10.1.0.4", "fd00:1::4"];

/// The pod `first` admits only the pod `friend`. Returns the friend's host.
fn protected(world: &World) -> Host {
    world.pods();
    let friend = Host::new();
    world.node.connect("pod3", &friend, "eth0");
    world.node.sh("ip link set pod3 master cni0; mkdir -p /var/lib/cni/results");
    friend.sh("ip addr add 10.1.0.4/24 dev eth0; ip addr add fd00:1::4/64 dev eth0 nodad");
    world.api.put("pods", crate::world::pod("friend", &FRIEND));
    for (host, port, number) in [(&world.first, "pod1", 2), (&world.second, "pod2", 3), (&friend, "pod3", 4)] {
        let interfaces = json!([{"name": "cni0"}, {"name": port}, {"name": "eth0", "mac": mac(host)}]);
        let ips = json!([{"address": format!("10.1.0.{number}/24")}, {"address": format!("fd00:1::{number}/64")}]);
        let cached = json!({"networkName": "rudder", "result": {"interfaces": interfaces, "ips": ips}});
        world.node.sh(&format!("echo '{cached}' >/var/lib/cni/results/rudder-{port}-eth0"));
    }
    let from = json!([{"podSelector": {"matchLabels": {"app": "friend"}}}]);
    world.policy("some", json!({"podSelector": {"matchLabels": {"app": "first"}}, "ingress": [{"from": from}]}));
    world.policies();
    expect(&world.second, "10.1.0.2:8080", "nothing");
    world.node.eventually("nft list table bridge rudder-sources");
    expect(&friend, "10.1.0.2:8080", "first 10.1.0.4");
    expect(&friend, "[fd00:1::2]:8080", "first fd00:1::4");
    friend
}

fn mac(host: &Host) -> String {
    host.sh("ip -o link show eth0 | grep -o 'ether [^ ]*' | cut -d' ' -f2").trim().to_owned()
}

/// Sends a datagram to port 9000 of the pod `first`.
fn send(host: &Host, source: &str, text: &'static str) {
    let source: IpAddr = source.parse().unwrap();
    let target = if source.is_ipv4() { "10.1.0.2:9000" } else { "[fd00:1::2]:9000" };
    host.run(move || UdpSocket::bind((source, 0)).unwrap().send_to(text.as_bytes(), target).unwrap());
}

/// Checks that the pod `first` has received nothing before the friend's next datagram.
fn assert_only_the_friend_is_heard(socket: &UdpSocket, friend: &Host) {
    send(friend, FRIEND[0], "friend");
    assert_eq!(String::from_utf8(datagram(socket).unwrap()).unwrap(), "friend");
}

fn listen(world: &World) -> UdpSocket {
    let socket = world.first.run(|| UdpSocket::bind("[::]:9000").unwrap());
    socket.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
    socket
}

#[test]
fn a_pod_cannot_send_with_the_address_of_another() {
    let world = World::new();
    let friend = protected(&world);
    let socket = listen(&world);
    let target = mac(&world.first);
    world.second.sh(&format!(
        "ip addr add 10.1.0.4/32 dev lo; ip addr add fd00:1::4/128 dev lo
         for address in 10.1.0.2 fd00:1::2; do ip neighbour replace $address lladdr {target} dev eth0; done"
    ));
    for source in FRIEND {
        send(&world.second, source, "forged");
        assert_only_the_friend_is_heard(&socket, &friend);
    }
}

#[test]
fn a_pod_cannot_hide_a_packet_in_a_vlan() {
    let world = World::new();
    let friend = protected(&world);
    let socket = listen(&world);
    let bytes = |mac: String| Vec::from_iter(mac.split(':').map(|byte| u8::from_str_radix(byte, 16).unwrap()));
    // The receiver treats the VLAN 0 as none. The packet is UDP from 10.1.0.3 to 10.1.0.2, with the text "x".
    let vlan = [0x81, 0, 0, 0, 0x08, 0];
    let ip = [0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0x66, 0xca, 10, 1, 0, 3, 10, 1, 0, 2];
    let udp = [0x23, 0x28, 0x23, 0x28, 0, 9, 0, 0, b'x'];
    let frame = [&bytes(mac(&world.first))[..], &bytes(mac(&world.second)), &vlan, &ip, &udp].concat();
    world.second.run(move || {
        let socket = socket2::Socket::new(socket2::Domain::PACKET, socket2::Type::RAW, None).unwrap();
        // SAFETY: the address is plain data, and the pointers are valid for the lengths that are given.
        let sent = unsafe {
            let mut address: libc::sockaddr_ll = std::mem::zeroed();
            address.sll_family = libc::AF_PACKET as u16;
            address.sll_ifindex = libc::if_nametoindex(c"eth0".as_ptr()) as i32;
            let length = size_of_val(&address) as u32;
            let descriptor = std::os::fd::AsRawFd::as_raw_fd(&socket);
            libc::sendto(descriptor, frame.as_ptr().cast(), frame.len(), 0, (&raw const address).cast(), length)
        };
        assert_eq!(sent, frame.len() as isize);
    });
    assert_only_the_friend_is_heard(&socket, &friend);
}

#[test]
fn a_pod_cannot_attract_the_traffic_of_another() {
    let world = World::new();
    let friend = protected(&world);
    let own = mac(&world.second);
    let stolen = mac(&friend);
    // The pod answers for the friend's addresses while the friend is silent.
    friend.sh("ip link set eth0 arp off; ip addr delete fd00:1::4/64 dev eth0");
    world.second.sh("ip addr add 10.1.0.4/32 dev eth0; ip addr add fd00:1::4/128 dev eth0 nodad");
    for address in ["10.1.0.4:8080", "[fd00:1::4]:8080"] {
        assert!(!request(&world.node, address).starts_with("second"));
    }
    assert_eq!(world.node.sh(&format!("ip neighbour | grep -E '[.:]4 ' | grep {own} || :")), "");

    world.second.sh(&format!("ip link set eth0 address {stolen}"));
    request(&world.second, "10.1.0.1:8080");
    assert_eq!(world.node.sh(&format!("bridge fdb show dev pod2 | grep {stolen} || :")), "");
}

#[test]
fn a_pod_with_a_routed_link_cannot_send_with_the_address_of_another() {
    let world = World::new();
    let friend = protected(&world);
    let socket = listen(&world);
    let routed = Host::new();
    world.node.connect("veth1", &routed, "eth0");
    world.node.sh("ip addr add 10.1.0.1/32 dev veth1; ip route add 10.1.0.5/32 dev veth1");
    let gateway = world.node.sh("ip -o link show veth1 | grep -o 'ether [^ ]*' | cut -d' ' -f2");
    routed.sh(&format!(
        "ip addr add 10.1.0.5/32 dev eth0; ip addr add 10.1.0.4/32 dev lo; ip route add default via 10.1.0.1 dev eth0 onlink
         ip neighbour replace 10.1.0.1 dev eth0 lladdr {gateway}"
    ));
    serve(&world.node, "node");
    expect(&routed, "10.1.0.1:8080", "node 10.1.0.5");
    send(&routed, FRIEND[0], "forged");
    assert_only_the_friend_is_heard(&socket, &friend);
}

#[test]
fn a_refused_client_does_not_get_in_while_the_ruleset_is_flushed() {
    let world = World::new();
    let friend = protected(&world);
    let socket = listen(&world);
    for _ in 0..3 {
        world.node.sh("nft flush ruleset");
        send(&world.second, "10.1.0.3", "refused");
        assert_only_the_friend_is_heard(&socket, &friend);
        world.node.eventually("nft list table ip rudder-policies");
    }
}
