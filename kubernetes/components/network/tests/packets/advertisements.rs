use std::net::{Ipv6Addr, SocketAddrV6};

use socket2::{Domain, Protocol, Socket, Type};
use testkit::poll_blocking;

use crate::{host::Host, world::World};

/// Advertises the router on its `eth0` until the node has a default route through `interface`.
fn advertise(router: &Host, node: &Host, interface: &str) {
    /// A router advertisement (RFC 4861, 4.2) with a lifetime of 1800 s.
    const ADVERTISEMENT: [u8; 16] = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    let index = router.sh("ip -o link show eth0 | cut -d: -f1").trim().parse().unwrap();
    let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, index);
    let socket = router.run(|| Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6)).unwrap());
    socket.set_multicast_hops_v6(255).unwrap();
    poll_blocking(|| {
        socket.send_to(&ADVERTISEMENT, &all_nodes.into()).map_err(|error| error.to_string())?;
        has_default_route(node, interface).then_some(()).ok_or(format!("no default route through {interface}"))
    });
}

fn has_default_route(node: &Host, interface: &str) -> bool {
    !node.sh(&format!("ip -6 route show default dev {interface}")).is_empty()
}

#[test]
fn forwarding_does_not_cost_a_machine_its_advertised_routes() {
    let world = World::new();
    world.node.sh("echo 0 >/proc/sys/net/ipv6/conf/all/forwarding");
    advertise(&world.outside, &world.node, "eth0");
    world.network();
    world.node.eventually("grep -x 1 /proc/sys/net/ipv6/conf/all/forwarding");
    assert!(has_default_route(&world.node, "eth0"));

    let plugged_in_later = Host::new();
    world.node.connect("eth1", &plugged_in_later, "eth0");
    advertise(&plugged_in_later, &world.node, "eth1");
}

#[test]
fn a_machine_that_was_a_router_goes_on_ignoring_advertisements() {
    let world = World::new();
    world.node.run(network::keep_router_advertisements).unwrap();
    assert_eq!(world.node.sh("cat /proc/sys/net/ipv6/conf/eth0/accept_ra"), "1\n");
}
