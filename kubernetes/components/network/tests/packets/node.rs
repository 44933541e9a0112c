use network::policies::{self, Gate, PodSource};
use serde_json::json;

use crate::{
    dns::expect_dns,
    world::{World, expect, request, serve},
};

/// Starts a node with all network components.
fn running() -> World {
    let world = World::new();
    world.pods();
    serve(&world.outside, "outside");
    world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}), &["10.1.0.2"]);
    world.policy("closed", json!({"podSelector": {"matchLabels": {"app": "second"}}, "policyTypes": ["Ingress"]}));
    world.network();
    world.proxy();
    world.dns();
    world.policies();
    works(&world);
    world
}

fn works(world: &World) {
    expect(&world.second, "192.168.7.9:8080", "outside 192.168.7.1");
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    expect(&world.outside, "192.168.7.1:81", "first 192.168.7.9");
    expect(&world.first, "192.168.7.1:81", "first 10.1.0.1");
    expect(&world.first, "10.1.0.3:8080", "nothing");
    expect_dns(&world.first, true);
}

fn conflist(world: &World) -> String {
    world.files.path().join("net.d/10-rudder.conflist").display().to_string()
}

#[test]
fn kernel_state_that_other_programs_remove_is_restored() {
    let world = running();
    world.node.sh("nft flush ruleset");
    works(&world);
    world.node.sh("nft flush chain ip rudder-pods postrouting; nft flush map ip rudder-services services
         nft delete element ip rudder-policies ingress '{ 10.1.0.3 }'; nft flush table ip rudder-host-ports");
    works(&world);
    world.node.sh(&format!(
        "ip address delete 10.96.0.10/32 dev lo; ip address flush dev cni0 scope global; rm {}
         echo 0 >/proc/sys/net/ipv4/ip_forward; echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables
         echo 432000 >/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established; ip route delete 10.96.0.0/16",
        conflist(&world)
    ));
    works(&world);
    world.node.eventually(&format!("grep 10.1.0.0/24 {}", conflist(&world)));
    world.node.eventually("grep -x 86400 /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established");
    expect(&world.node, "10.96.0.1:80", "first 10.1.0.1");

    // An unrelated change must not cause a rewrite, which would give the rules new handles.
    let rules = "nft --handle --terse list ruleset | grep -v unrelated | grep handle";
    let before = world.node.sh(rules);
    world.node.sh(&format!("nft add table inet unrelated; rm {}", conflist(&world)));
    world.node.eventually(&format!("test -e {}", conflist(&world)));
    works(&world);
    assert_eq!(world.node.sh(rules), before);
}

#[test]
fn the_ruleset_can_be_saved_and_loaded_with_nft() {
    let world = running();
    let spec = json!({"clusterIPs": ["fd00:96::1"], "ports": [{"port": 80}], "sessionAffinity": "ClientIP"});
    world.service(spec, &["10.1.0.2", "fd00:1::2"]);
    world.node.eventually("nft list ruleset | grep sessions");
    let saved = world.files.path().join("saved").display().to_string();
    world.node.sh(&format!("nft list ruleset >{saved}"));
    world.outside.sh(&format!("nft -f {saved}; nft list table ip rudder-services"));
}

#[test]
fn host_ports_work_on_loopback_and_pods_cannot_reach_it() {
    let world = running();
    serve(&world.node, "node");
    // The portmap plugin sets this sysctl.
    world.node.sh("echo 1 >/proc/sys/net/ipv4/conf/cni0/route_localnet");
    expect(&world.node, "127.0.0.1:81", "first 10.1.0.1");
    world.first.sh("echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet; ip address flush dev lo");
    assert_eq!(request(&world.first, "127.0.0.1:8080"), "nothing");
}

#[test]
fn the_mtu_and_the_range_follow_the_node() {
    let world = World::new();
    world.node.name_network("cni-first", &world.first);
    world.node.name_network("cni-second", &world.second);
    world.node.sh("ip link set eth0 mtu 1400; echo 0 >/proc/sys/net/ipv6/conf/all/forwarding");
    world.network();
    let has_mtu = |mtu: u32| {
        world.node.eventually(&format!("grep '\"mtu\": {mtu}' {}", conflist(&world)));
        for (host, link) in
            [(&world.first, "eth0"), (&world.second, "eth0"), (&world.node, "pod1"), (&world.node, "cni0")]
        {
            host.eventually(&format!("ip link show {link} | grep 'mtu {mtu}'"));
        }
        world.first.eventually("busybox ping -c 1 -W 1 -s 3000 10.1.0.3");
    };
    has_mtu(1400);
    assert_eq!(
        world.node.sh("cd /proc/sys/net/ipv6/conf; cat eth0/accept_ra cni0/accept_ra all/forwarding"),
        "2\n1\n1\n"
    );

    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.168.8.1"}]});
    let far = json!({"metadata": {"name": "far"}, "spec": {"podCIDRs": ["10.1.1.0/24"]}, "status": status});
    world.api.put("nodes", far);
    has_mtu(1350);
    world.node.eventually("ip link show flannel.1 | grep 'mtu 1350'");
    world.api.delete("nodes", "far");
    has_mtu(1400);
    world.node.eventually("! ip link show flannel.1");

    world.api.merge("nodes", "node", json!({"spec": {"podCIDR": "10.1.5.0/24", "podCIDRs": ["10.1.5.0/24"]}}));
    world.node.eventually(&format!("grep 10.1.5.0/24 {}", conflist(&world)));
    world.node.eventually("nft list table ip rudder-pods | grep 10.1.5.0/24");
    world.node.eventually("ip address show cni0 | grep 10.1.5.1/24; ! ip address show cni0 | grep 10.1.0.1");
}

/// Installs another pod network. Returns its configuration file.
fn install_foreign(world: &World) -> String {
    let files = world.files.path().display();
    let file = format!("{files}/net.d/10-other.conflist");
    world.node.sh(&format!(r#"mkdir -p {files}/net.d; touch {files}/other; echo '{{"type": "other"}}' >{file}"#));
    file
}

fn add_node(world: &World, name: &str, address: &str, range: &str) {
    let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
    let node = json!({"metadata": {"name": name}, "spec": {"podCIDRs": [range]}, "status": status});
    world.api.put("nodes", node);
}

#[test]
fn another_network_keeps_its_routes_while_its_configuration_is_missing() {
    let world = World::new();
    let file = install_foreign(&world);
    world.node.sh("ip route add 10.1.1.0/24 via 192.168.7.9");
    add_node(&world, "near", "192.168.7.2", "10.1.1.0/24");
    add_node(&world, "before", "192.168.7.3", "10.1.2.0/24");
    world.network();
    world.node.eventually("ip route | grep 10.1.2.0/24");

    world.node.sh(&format!("rm {file}"));
    // The second of these routes comes from a pass that began after the removal.
    for number in [3, 4] {
        add_node(&world, &format!("after-{number}"), &format!("192.168.7.1{number}"), &format!("10.1.{number}.0/24"));
        world.node.eventually(&format!("ip route | grep 10.1.{number}.0/24"));
    }
    world.node.sh(&format!("test ! -e {}; ip route | grep '10.1.1.0/24 via 192.168.7.9'", conflist(&world)));
}

#[test]
fn beside_another_network_only_our_own_tunnel_is_guarded() {
    let world = World::new();
    install_foreign(&world);
    add_node(&world, "far", "192.168.8.1", "10.1.1.0/24");
    world.network();
    world.node.eventually("ip link show flannel.1");
    world.node.sh("nft list table ip rudder-tunnel | grep 'saddr != .*192.168.8.1.* drop'");

    // The device stays without a peer.
    world.api.delete("nodes", "far");
    world.node.eventually("nft list table ip rudder-tunnel | grep 'dport 8472' | grep -v 192.168.8.1 | grep -v cni0");

    world.node.sh("ip link delete flannel.1; ip link add flannel.1 type vxlan id 1 dstport 8472 dev eth0");
    add_node(&world, "far", "192.168.8.1", "10.1.1.0/24");
    add_node(&world, "near", "192.168.7.2", "10.1.2.0/24");
    world.node.eventually("ip route | grep 10.1.2.0/24; ! nft list table ip rudder-tunnel");
}

#[test]
fn remove_all_removes_what_is_ours_and_nothing_else() {
    let world = World::new();
    world.node.sh("nft add table inet other; iptables-nft -P FORWARD DROP; iptables-legacy -P FORWARD DROP
         ip address add 10.96.0.11/32 dev lo; ip route delete 10.96.0.0/16; ip route add 10.1.9.0/24 via 192.168.7.9
         ip link add flannel-v6.1 type vxlan id 1 dstport 8472 local fd00:7::1 dev eth0");
    let state =
        "nft list tables | sort; iptables-nft -S FORWARD; iptables-nft -S | grep -c ^-N || :; iptables-legacy -w -S
         ip -o address show lo; ip route | grep -v cni0; ip -o link | cut -d: -f2 | grep -v cni0";
    let before = world.node.sh(state);

    // The components are dropped without cleaning up, as in a crash.
    let (ended, end) = std::sync::mpsc::channel();
    let options = crate::world::node_options("node", world.files.path());
    let crash = world.stop.clone();
    world.pods();
    world.policy("closed", json!({"podSelector": {}}));
    for (name, address, range) in [("near", "192.168.7.2", "10.1.1.0/24"), ("far", "192.168.8.1", "10.1.2.0/24")] {
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        world.api.put("nodes", json!({"metadata": {"name": name}, "spec": {"podCIDRs": [range]}, "status": status}));
    }
    world.spawn_component(move |client, _| async move {
        let never = tokio_util::sync::CancellationToken::new;
        let services = network::services::Options {
            service_ranges: options.service_ranges.clone(),
            ..network::services::Options::new("node")
        };
        let parts = futures::future::try_join4(
            network::run_node_network(client.clone(), options, None, never()),
            network::services::run(client.clone(), services, never()),
            policies::run(
                client.clone(),
                policies::Options::new("node"),
                Gate::default(),
                PodSource::PodNetworks,
                never(),
            ),
            network::dns::run(client, network::dns::Options::new("10.96.0.10".parse().unwrap()), never()),
        );
        crash.run_until_cancelled(parts).await.transpose()?;
        ended.send(()).unwrap();
        Ok(())
    });
    world.node.eventually(
        "for table in pods host-ports services policies tunnel; do nft list table ip rudder-$table; done
         iptables-legacy -w -S RUDDER-FORWARD; ip route | grep 10.1.1.0/24; ip route | grep 10.96.0.0/16
         ip address show lo | grep 10.96.0.10; ip address show flannel.1 | grep UP",
    );
    world.stop.cancel();
    end.recv().unwrap();

    let conf_dir = world.files.path().join("net.d");
    world.node.run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for _ in 0..2 {
            runtime.block_on(network::remove_all(&conf_dir)).unwrap();
        }
    });
    assert_eq!(world.node.sh(state), before);
    world.node.sh(&format!("test ! -e {}; ! ip link show cni0", conflist(&world)));
}
