use std::{net::IpAddr, time::Duration};

use network::floating::{self, FloatingAddress};

use crate::{
    host::Host,
    world::{World, expect, serve},
};

fn is_in_use(host: &Host, address: IpAddr, known: &[IpAddr]) -> bool {
    host.run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(FloatingAddress::new(address).unwrap().is_in_use(known)).unwrap()
    })
}

#[test]
fn a_floating_address_moves_with_its_announcement_and_expires() {
    let world = World::new();
    serve(&world.first, "first");
    serve(&world.second, "second");
    for (address, node) in [("10.1.0.100", "10.1.0.1"), ("fd00:1::100", "fd00:1::1")] {
        let address: IpAddr = address.parse().unwrap();
        let at = std::net::SocketAddr::new(address, 8080).to_string();
        let [first, second] =
            [&world.first, &world.second].map(|host| host.run(move || FloatingAddress::new(address).unwrap()));
        assert!(!is_in_use(&world.second, address, &[]));
        let holder = first.clone();
        world.first.run(move || holder.hold(Duration::from_secs(600)).unwrap());
        expect(&world.node, &at, &format!("first {node}"));
        assert!(is_in_use(&world.second, address, &[node.parse().unwrap()]));
        assert!(!is_in_use(&world.second, address, &["10.1.0.2".parse().unwrap()]));
        assert_eq!(world.first.run(floating::held), [address]);
        let route = world.first.sh(&format!("ip route get {node}"));
        assert!(!route.contains(&address.to_string()), "the address is used as a source: {route}");

        // The node sends nothing meanwhile, so only the announcement can change its neighbour entry.
        world.first.run(move || first.release().unwrap());
        assert!(world.first.run(floating::held).is_empty());
        let holder = second.clone();
        world.second.run(move || holder.hold(Duration::from_secs(600)).and_then(|()| holder.announce()).unwrap());
        let mac = world.second.sh("ip -brief link show eth0 | awk '{print $3}'");
        world.node.eventually(&format!("ip neighbour show to {address} | grep {}", mac.trim()));
        expect(&world.node, &at, &format!("second {node}"));

        world.second.run(move || second.hold(Duration::from_secs(3)).unwrap());
        world.second.eventually(&format!("test -z \"$(ip address show to {address})\""));
    }
}
