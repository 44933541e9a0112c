use std::{net::UdpSocket, time::Duration};

use api_types::{Json, core::Pod, networking::NetworkPolicy};
use network::policies::{self, PodSource};
use schema::ObjectExt;
use serde_json::{Value, json};
use testkit::poll_blocking;

use crate::{
    dns::expect_dns,
    world::{World, datagram, expect, pod, request, serve},
};

/// Does what the kubelet does before it starts a container of this pod.
fn pass_gate(world: &World, pod: &Value, address: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let pod = Pod::from_json(pod).unwrap();
    let passed =
        async { tokio::time::timeout(Duration::from_secs(60), world.gate.wait_for_pod(&pod, &[address.into()])).await };
    runtime.block_on(passed).expect("the gate opens");
}

fn deny_all(app: &str) -> Value {
    json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": ["Ingress", "Egress"]})
}

#[test]
fn policies_allow_only_the_traffic_that_they_select() {
    let world = World::new();
    world.pods();
    world.proxy();
    world.policies();
    world.service(json!({"clusterIPs": ["10.96.0.1"], "ports": [{"port": 80}]}), &["10.1.0.2"]);
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");

    world.policy("none", json!({"podSelector": {"matchLabels": {"app": "first"}}, "policyTypes": ["Ingress"]}));
    expect(&world.second, "10.1.0.2:8080", "nothing");
    assert_eq!(request(&world.second, "10.96.0.1:80"), "nothing");
    assert_eq!(request(&world.second, "[fd00:1::2]:8080"), "nothing");
    assert!(request(&world.node, "10.1.0.2:8080").starts_with("first"), "the node reaches its pods");
    assert!(request(&world.first, "10.1.0.3:8080").starts_with("second"), "egress is another direction");

    let from = json!([{"podSelector": {"matchLabels": {"app": "second"}}}]);
    let rule =
        json!({"from": from, "ports": [{"port": "http"}, {"port": 7000, "endPort": 7009}, {"protocol": "SCTP"}]});
    world.policy("some", json!({"podSelector": {}, "ingress": [rule]}));
    expect(&world.second, "10.96.0.1:80", "first 10.1.0.3");
    expect(&world.second, "[fd00:1::2]:8080", "first fd00:1::3");

    let block = json!({"ipBlock": {"cidr": "10.1.0.0/24", "except": ["10.1.0.2/32"]}});
    world.policy("out", json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": [block]}]}));
    expect(&world.second, "10.1.0.2:8080", "nothing");
    world.api.delete("networkpolicies", "out");
    expect(&world.second, "10.1.0.2:8080", "first 10.1.0.3");
    world.api.delete("networkpolicies", "some");
    expect(&world.second, "10.1.0.2:8080", "nothing");
    world.api.delete("networkpolicies", "none");
    expect(&world.second, "10.1.0.2:8080", "first 10.1.0.3");
}

#[test]
fn a_long_block_list_blocks_only_its_addresses() {
    let world = World::new();
    world.pods();
    world.policies();
    let v4 = (0..10_000).map(|number| format!("198.18.{}.{}/32", number / 100, number % 100 * 2));
    let v4: Vec<String> = v4.chain(["10.1.0.2/32".to_owned()]).collect();
    let v6: Vec<String> = (0..10_000).map(|number| format!("2001:db8:{number}::1/128")).collect();
    let to = json!([{"ipBlock": {"cidr": "0.0.0.0/0", "except": v4}}, {"ipBlock": {"cidr": "::/0", "except": v6}}]);
    world.policy("out", json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": to}]}));
    expect(&world.second, "10.1.0.2:8080", "nothing");
    expect(&world.first, "10.1.0.3:8080", "second 10.1.0.2");
    expect(&world.second, "[fd00:1::2]:8080", "first fd00:1::3");
}

#[test]
fn a_policy_holds_when_the_gate_opens_even_if_the_api_shows_another_pod_at_the_address() {
    let world = World::new();
    world.pods();
    world.policy("closed", deny_all("new"));
    // As after a reboot, bridged packets are not filtered yet, and the kubelet waits before any rule is written.
    world.node.sh("echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables");
    let early = world.gate.wait_for_pod(&Pod::from_json(&pod("early", &[])).unwrap(), &[]);
    world.policies();
    futures::executor::block_on(early);
    expect(&world.first, "10.1.0.3:8080", "second 10.1.0.2");
    let flow = world.first.run(|| UdpSocket::bind("0.0.0.0:0").unwrap());
    let exchange = |seconds| {
        flow.set_read_timeout(Some(Duration::from_secs(seconds))).unwrap();
        flow.send_to(b"?", "10.1.0.3:8080").and_then(|_| datagram(&flow)).is_ok()
    };
    assert!(exchange(60));

    pass_gate(&world, &pod("new", &[]), "10.1.0.2");
    assert_eq!(request(&world.first, "10.1.0.3:8080"), "nothing");
    assert_eq!(request(&world.second, "10.1.0.2:8080"), "nothing");
    assert!(!exchange(1), "the earlier pod's flow is not inherited");

    pass_gate(&world, &pod("open", &[]), "10.1.0.2");
    assert!(exchange(60), "a pod without a policy loses no packet");
}

#[test]
fn a_policy_holds_when_the_gate_opens_even_if_its_updates_were_merged() {
    for source in [PodSource::PodNetworks, PodSource::Pods] {
        let world = World::new();
        world.pods();
        world.policy("closed", deny_all("other"));
        let (send_revision, revision) = tokio::sync::oneshot::channel::<String>();
        let (send_opened, opened) = std::sync::mpsc::channel();
        let gate = world.gate.clone();
        world.spawn_component(move |client, stop| async move {
            let informer = client.informer::<NetworkPolicy>();
            let enforce = policies::run(client, policies::Options::new("node"), gate.clone(), source, stop);
            let kubelet = async {
                informer.reached(&revision.await.unwrap()).await;
                gate.wait_for_pod(&Pod::from_json(&pod("new", &[])).unwrap(), &["10.1.0.2".into()]).await;
                send_opened.send(()).unwrap();
            };
            tokio::join!(enforce, kubelet).0
        });
        pass_gate(&world, &pod("second", &[]), "10.1.0.3");
        expect(&world.first, "10.1.0.3:8080", "second 10.1.0.2");

        // The updates arrive within the loop's debounce time, and only the last one selects the new pod.
        for number in 0..100 {
            world.policy("closed", deny_all(&format!("other-{number}")));
        }
        world.policy("closed", deny_all("new"));
        let stored = world.api.list("networkpolicies");
        send_revision.send(stored[0].resource_version().to_owned()).unwrap();
        opened.recv_timeout(Duration::from_secs(60)).expect("the gate opens");
        assert_eq!(request(&world.first, "10.1.0.3:8080"), "nothing", "{source:?}");
        assert_eq!(request(&world.second, "10.1.0.2:8080"), "nothing", "{source:?}");
    }
}

#[test]
fn addresses_of_no_known_pod_are_dropped() {
    let world = World::new();
    world.pods();
    serve(&world.node, "node");
    world.first.sh("ip addr add fe80::2/64 dev eth0 nodad");
    world.second.sh("ip addr add fe80::3/64 dev eth0 nodad");
    let index = world.first.sh("ip -o link show eth0 | cut -d: -f1");
    let link_local = format!("[fe80::3%{}]:8080", index.trim());
    poll_blocking(|| request(&world.first, &link_local).strip_prefix("second").map(drop).ok_or("no link".into()));

    world.policy("closed", deny_all("first"));
    world.policies();
    expect(&world.first, "10.1.0.3:8080", "nothing");
    assert_eq!(request(&world.first, &link_local), "nothing");

    // The pod is deleted by force while its containers still run.
    world.api.delete("pods", "first");
    world.node.eventually("! nft list map ip rudder-policies egress | grep 10.1.0.2");
    assert_eq!(request(&world.first, "10.1.0.3:8080"), "nothing");
    assert_eq!(request(&world.first, "10.1.0.1:8080"), "nothing");
    assert_eq!(request(&world.second, "10.1.0.2:8080"), "nothing");
    expect(&world.second, "10.1.0.1:8080", "node 10.1.0.3");
}

#[test]
fn an_ipv4_cluster_filters_ipv6_only_on_its_own_bridge() {
    const SYSCTL: &str = "/proc/sys/net/bridge/bridge-nf-call-ip6tables";
    let world = World::new();
    world.pods();
    world.api.merge("nodes", "node", json!({"spec": {"podCIDRs": ["10.1.0.0/24"]}}));
    world.node.sh(&format!("echo 0 >{SYSCTL}; ip link delete cni0"));
    world.policy("closed", deny_all("new"));
    world.network();
    world.policies();
    world.node.eventually("nft list table ip rudder-pods; nft list table ip6 rudder-policies");

    // The CNI plugin creates the bridge like this for the first pod.
    world.node.sh("ip link add cni0 up type bridge; ip link set pod1 master cni0; ip link set pod2 master cni0");
    world.first.sh("ip addr add fe80::2/64 dev eth0 nodad");
    world.second.sh("ip addr add fe80::3/64 dev eth0 nodad");
    let index = world.first.sh("ip -o link show eth0 | cut -d: -f1");
    let link_local = format!("[fe80::3%{}]:8080", index.trim());

    pass_gate(&world, &pod("new", &[]), "10.1.0.2");
    assert_eq!(request(&world.first, &link_local), "nothing");
    assert_eq!(world.node.sh(&format!("cat {SYSCTL}")), "0\n");

    // Only the bridge's option drops the packets. This cannot be shown first, because any sync may set the option.
    poll_blocking(|| {
        world.node.sh("ip link set cni0 type bridge nf_call_ip6tables 0");
        request(&world.first, &link_local).strip_prefix("second").map(drop).ok_or("no link".into())
    });
}

#[test]
fn an_isolated_pod_reaches_dns_only_by_a_rule() {
    let world = World::new();
    world.pods();
    serve(&world.node, "node");
    world.dns();
    world.policies();
    expect_dns(&world.first, true);
    world.policy("closed", deny_all("first"));
    expect_dns(&world.first, false);

    let system = json!({"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}});
    let dns = json!({"namespaceSelector": system, "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}}});
    let allow =
        |rule: Value| world.policy("dns", json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]}));
    let others = [
        json!({"to": [{"podSelector": {}}], "ports": [{"port": 53, "protocol": "UDP"}]}),
        json!({"to": [dns], "ports": [{"port": 53, "protocol": "TCP"}]}),
    ];
    let allowing = [
        json!({"to": [dns], "ports": [{"port": 53, "protocol": "UDP"}]}),
        json!({"to": [{"namespaceSelector": {}}], "ports": [{"port": "dns", "protocol": "UDP"}]}),
    ];
    for (allowing, other) in allowing.into_iter().zip(others) {
        allow(allowing);
        expect_dns(&world.first, true);
        allow(other);
        expect_dns(&world.first, false);
    }
    let block = |cidr: &str| json!({"ipBlock": {"cidr": cidr}});
    for peer in [json!({"namespaceSelector": system}), block("10.96.0.10/32"), block("10.96.0.0/16")] {
        allow(json!({"to": [peer]}));
        expect_dns(&world.first, true);
        assert_eq!(request(&world.first, "10.96.0.10:8080"), "nothing", "{peer} opens another program of the node");
        allow(json!({"to": [block("192.0.2.0/24")]}));
        expect_dns(&world.first, false);
    }
}

#[test]
fn peers_follow_the_labels_of_pods_and_namespaces_and_a_block_may_be_everything() {
    let world = World::new();
    world.pods();
    world.policies();
    let allow = |peers: Value| {
        world.policy("some", json!({"podSelector": {"matchLabels": {"app": "first"}}, "ingress": [{"from": peers}]}));
    };
    let expect_both = |is_allowed: bool| {
        expect(&world.second, "10.1.0.2:8080", if is_allowed { "first 10.1.0.3" } else { "nothing" });
        expect(&world.second, "[fd00:1::2]:8080", if is_allowed { "first fd00:1::3" } else { "nothing" });
    };
    let friends = json!({"matchLabels": {"friend": "yes"}});
    allow(json!([{"podSelector": friends}, {"namespaceSelector": friends}]));
    expect_both(false);
    let mut second = pod("second", &["10.1.0.3", "fd00:1::3"]);
    for (label, is_allowed) in [("yes", true), ("no", false)] {
        second["metadata"]["labels"]["friend"] = label.into();
        world.api.put("pods", second.clone());
        expect_both(is_allowed);
    }
    for (label, is_allowed) in [("yes", true), ("no", false)] {
        world.api.put("namespaces", json!({"metadata": {"name": "default", "labels": {"friend": label}}}));
        expect_both(is_allowed);
    }
    allow(json!([{"ipBlock": {"cidr": "0.0.0.0/0"}}, {"ipBlock": {"cidr": "::/0"}}]));
    world.node.eventually("nft list table ip rudder-policies | grep -E 'saddr.* 0.0.0.0(/0|-255.255.255.255)'");
    expect_both(true);
}

#[test]
fn the_sets_of_an_edited_policy_do_not_pile_up() {
    let world = World::new();
    world.pods();
    world.policies();
    for (port, sets) in [(7001, 600), (7002, 1200), (7003, 600)] {
        let peer = |n: usize| json!({"podSelector": {"matchLabels": {"n": format!("{port}-{n}")}}});
        let from: Vec<_> = (0..600).map(peer).collect();
        world.policy("many", json!({"podSelector": {}, "ingress": [{"from": from}, {"ports": [{"port": port}]}]}));
        let table = "nft list table ip rudder-policies";
        world.node.eventually(&format!("{table} | grep 'dport.*{port}'"));
        world.node.eventually(&format!("test $({table} | grep -c 'set peers/') = {sets}"));
    }
}

#[test]
fn a_policy_that_admits_kube_system_admits_another_nodes_proxy_but_nothing_that_it_forwards() {
    let world = World::new();
    world.pods();
    world.policies();
    world.outside.sh("ip route add 10.1.0.0/24 via 192.168.7.1; ip route add fd00:1::/64 via fd00:7::1");
    let send_with = |ttl: u32| {
        world.outside.sh(&format!(
            "echo {ttl} >/proc/sys/net/ipv4/ip_default_ttl; echo {ttl} >/proc/sys/net/ipv6/conf/eth0/hop_limit"
        ));
    };
    let label_node = |value: &str| {
        let addresses = ["192.168.7.9", "fd00:7::9"].map(|address| json!({"type": "InternalIP", "address": address}));
        let metadata = json!({"name": "edge", "labels": {"node-role.kubernetes.io/ingress": value}});
        world.api.put("nodes", json!({"metadata": metadata, "status": {"addresses": addresses}}));
    };
    let expect_both = |is_allowed: bool| {
        expect(&world.outside, "10.1.0.2:8080", if is_allowed { "first 192.168.7.9" } else { "nothing" });
        expect(&world.outside, "[fd00:1::2]:8080", if is_allowed { "first fd00:7::9" } else { "nothing" });
    };
    send_with(policies::INGRESS_PROXY_TTL);
    label_node("");
    world.policy("some", json!({"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]}));
    expect_both(false);
    let system = json!({"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}}});
    world.policy("proxy", json!({"podSelector": {}, "ingress": [{"from": [system], "ports": [{"port": "http"}]}]}));
    expect_both(true);
    send_with(policies::INGRESS_PROXY_TTL - 1);
    expect_both(false);
    send_with(policies::INGRESS_PROXY_TTL);
    expect_both(true);
    label_node("false");
    expect_both(false);
}
