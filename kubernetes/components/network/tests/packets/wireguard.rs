//! What crosses the wire between two nodes with WireGuard. On a kernel without it, nothing of the pods may.

use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, UdpSocket},
    sync::{Arc, Mutex},
};

use network::WireGuardKey;
use serde_json::json;
use socket2::{Domain, Socket, Type};
use testkit::poll_blocking;
use testkit_api::Api;
use tokio_util::sync::CancellationToken;

use crate::{
    host::Host,
    world::{datagram, expect, node_options, request, serve, start},
};

/// Node N is 10.0.1.N and fd00:7::N. Its one pod is 10.1.N.2 and fd00:1:0:N::2.
struct Node {
    name: &'static str,
    host: Host,
    pod: Host,
    files: tempfile::TempDir,
    api: Api,
    force_vxlan: bool,
    /// Stops the running network, and reports its end.
    running: Option<(CancellationToken, std::sync::mpsc::Receiver<()>)>,
}

impl Node {
    /// The default routes lead to the other node, so a packet without a better route would arrive in plain text.
    fn new(api: &Api, switch: &Host, name: &'static str, number: u8) -> Self {
        let host = Host::node();
        let pod = Host::new();
        let other = 3 - number;
        host.sh("echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad");
        switch.connect(name, &host, "eth0");
        switch.sh(&format!("ip link set {name} master switch"));
        host.connect("pod", &pod, "eth0");
        host.name_network("cni-pod", &pod);
        host.sh(&format!(
            "ip addr add 10.0.1.{number}/24 dev eth0; ip addr add fd00:7::{number}/64 dev eth0 nodad
             ip route add default via 10.0.1.{other}; ip route add default via fd00:7::{other}
             ip link add cni0 type bridge; ip link set pod master cni0"
        ));
        pod.sh(&format!(
            "ip addr add 10.1.{number}.2/24 dev eth0; ip addr add fd00:1:0:{number}::2/64 dev eth0 nodad
             ip route add default via 10.1.{number}.1; ip route add default via fd00:1:0:{number}::1"
        ));
        serve(&pod, name);
        let addresses = [format!("10.0.1.{number}"), format!("fd00:7::{number}")];
        let mut addresses = addresses.map(|address| json!({"type": "InternalIP", "address": address}));
        // The nodes prefer different families for the tunnel.
        addresses.rotate_left(usize::from(number - 1));
        let spec = json!({"podCIDRs": [format!("10.1.{number}.0/24"), format!("fd00:1:0:{number}::/64")]});
        api.put("nodes", json!({"metadata": {"name": name}, "spec": spec, "status": {"addresses": addresses}}));
        Self {
            name,
            host,
            pod,
            files: tempfile::tempdir().unwrap(),
            api: api.clone(),
            force_vxlan: false,
            running: None,
        }
    }

    fn stop(&mut self) {
        if let Some((stop, ended)) = self.running.take() {
            stop.cancel();
            let _ = ended.recv();
        }
    }

    fn run(&mut self, key: Option<WireGuardKey>) {
        self.stop();
        let options = node_options(self.name, self.files.path());
        let stop = CancellationToken::new();
        let options = network::NodeNetwork { force_vxlan: self.force_vxlan, ..options };
        let (guard, ended) = std::sync::mpsc::channel();
        start(&self.host, &self.api, stop.clone(), move |client, stop| async move {
            let _guard = guard;
            network::run_node_network(client, options, key, stop).await
        });
        self.running = Some((stop, ended));
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.running.iter().for_each(|(stop, _)| stop.cancel());
    }
}

/// Every frame that passes the switch.
struct Capture(Arc<Mutex<Vec<Vec<u8>>>>);

impl Capture {
    fn start(switch: &Host) -> Self {
        let all = i32::from((libc::ETH_P_ALL as u16).to_be());
        let socket = switch.run(move || Socket::new(Domain::PACKET, Type::RAW, Some(all.into())).unwrap());
        let frames = Arc::new(Mutex::new(Vec::new()));
        let captured = frames.clone();
        std::thread::spawn(move || {
            let mut buffer = vec![0; 65536];
            loop {
                let length = (&socket).read(&mut buffer).unwrap_or(0);
                captured.lock().unwrap().push(buffer[..length].to_vec());
            }
        });
        Self(frames)
    }

    fn has(&self, text: &str) -> bool {
        self.0.lock().unwrap().iter().any(|frame| frame.windows(text.len()).any(|part| part == text.as_bytes()))
    }

    /// Sends the text from the first node's pod to the second's in both families. Returns whether it was on the wire.
    fn shows(&self, first: &Node, text: &'static str) -> bool {
        let end = format!("end {}", rand::random::<u64>());
        let send = |host: &Host, text: &str, to: &'static str| {
            let text = text.to_owned();
            host.run(move || drop(UdpSocket::bind("[::]:0").unwrap().send_to(text.as_bytes(), to)));
        };
        send(&first.pod, text, "10.1.2.2:8080");
        send(&first.pod, text, "[fd00:1:0:2::2]:8080");
        poll_blocking(|| {
            send(&first.host, &end, "10.0.1.2:9");
            send(&first.host, &end, "[fd00:7::2]:9");
            self.has(&end).then_some(()).ok_or("the capture is behind".into())
        });
        self.has(text)
    }
}

fn connected(first: &Node, second: &Node) {
    expect(&first.pod, "10.1.2.2:8080", "second 10.1.1.2");
    expect(&first.pod, "[fd00:1:0:2::2]:8080", "second fd00:1:0:1::2");
    expect(&second.pod, "10.1.1.2:8080", "first 10.1.2.2");
    expect(&second.pod, "[fd00:1:0:1::2]:8080", "first fd00:1:0:2::2");
}

/// The second node serves, with a virtual IP, an ExternalIP, the proxy's Service and a Gateway's.
fn publish_proxy(api: &Api) {
    let annotations = json!({
        "rudder.io/ingress": "serving",
        "rudder.io/ingress-ports": "80,443,30443",
        "rudder.io/ingress-virtual-ip": "10.0.1.100",
    });
    let metadata = json!({"labels": {"node-role.kubernetes.io/ingress": ""}, "annotations": annotations});
    let addresses = [("InternalIP", "fd00:7::2"), ("InternalIP", "10.0.1.2"), ("ExternalIP", "192.0.2.2")];
    let addresses = addresses.map(|(type_, address)| json!({"type": type_, "address": address}));
    let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
    let of = |name| json!({"namespace": "kube-system", "name": name, "labels": {"app.kubernetes.io/managed-by": name}});
    let spec = json!({"clusterIPs": ["10.96.0.7"], "ports": [{"port": 443}]});
    api.put("services", json!({"metadata": of("rudder-ingress"), "spec": spec}));
    let spec = json!({"clusterIPs": ["10.96.0.8", "fd00:96::8"], "ports": [{"port": 8443, "nodePort": 30443}]});
    let balanced = json!({"loadBalancer": {"ingress": [{"ip": "10.0.1.200"}]}});
    api.put("services", json!({"metadata": of("rudder-gateway"), "spec": spec, "status": balanced}));
    api.merge("nodes", "second", json!({"metadata": metadata, "status": status}));
}

#[test]
fn another_nodes_ingress_proxy_sees_a_pods_address_with_every_kind_of_route() {
    for route in ["direct", "vxlan", "wireguard"] {
        let api = Api::start();
        let switch = Host::new();
        if route == "wireguard"
            && let Err(error) = switch.run(network::check_wireguard)
        {
            testkit::skip("the WireGuard tunnel", error);
            continue;
        }
        switch.sh("ip link add switch type bridge; ip link set switch up");
        let mut first = Node::new(&api, &switch, "first", 1);
        let mut second = Node::new(&api, &switch, "second", 2);
        for node in [&mut first, &mut second] {
            node.host.sh("echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
            node.force_vxlan = route == "vxlan";
            node.run((route == "wireguard").then(WireGuardKey::generate));
        }
        serve(&second.host, "other");
        for port in [443, 30443] {
            let proxy = second.host.run(move || TcpListener::bind(("::", port)).unwrap());
            std::thread::spawn(move || {
                while let Ok((mut client, address)) = proxy.accept() {
                    // Like the real one, it serves a Gateway only at the InternalIPs.
                    let local = client.local_addr().unwrap().ip().to_canonical().to_string();
                    if port == 443 || ["10.0.1.2", "fd00:7::2"].contains(&&*local) {
                        let _ = write!(client, "proxy {}", address.ip().to_canonical());
                    }
                }
            });
        }
        second.host.sh("ip addr add 10.0.1.100/32 dev eth0; ip addr add 192.0.2.2/32 dev eth0");
        expect(&first.pod, "10.0.1.2:443", "proxy 10.0.1.1");

        publish_proxy(&api);
        let of_node = ["10.0.1.2:443", "10.0.1.100:443", "192.0.2.2:443", "10.0.1.2:30443"];
        for address in of_node.into_iter().chain(["10.96.0.7:443", "10.96.0.8:8443", "10.0.1.200:8443"]) {
            expect(&first.pod, address, "proxy 10.1.1.2");
            expect(&second.pod, address, "proxy 10.1.2.2");
        }
        expect(&first.pod, "10.0.1.1:30443", "proxy 10.1.1.2");
        for address in ["[fd00:7::2]:443", "[fd00:96::8]:8443"] {
            expect(&first.pod, address, "proxy fd00:1:0:1::2");
        }
        expect(&first.host, "10.0.1.2:443", "proxy 10.0.1.1");
        expect(&first.pod, "10.0.1.2:8080", "other 10.0.1.1");
    }
}

#[test]
fn with_wireguard_no_pod_traffic_is_sent_or_accepted_in_plain_text() {
    let _ = tracing_subscriber::fmt().with_test_writer().try_init();
    let api = Api::start();
    let switch = Host::new();
    switch.sh("ip link add switch type bridge; ip link set switch up");
    let wire = Capture::start(&switch);
    let mut first = Node::new(&api, &switch, "first", 1);
    let mut second = Node::new(&api, &switch, "second", 2);
    first.run(None);
    second.run(None);
    connected(&first, &second);
    assert!(wire.shows(&first, "before the switch"));

    // The second node has published no key.
    first.run(Some(WireGuardKey::generate()));
    let is_routed = "ip route show proto 177 | grep 10.1.0.0/16; ip -6 route show proto 177 | grep fd00:1::/48";
    first.host.eventually(&format!("{is_routed}; ! {{ ip route; ip -6 route; }} | grep -E '10.1.2.0|fd00:1:0:2::'"));
    first.pod.eventually("ip link show eth0 | grep 'mtu 1420'");
    assert!(!wire.shows(&first, "without a key"));
    let inbox = first.pod.run(|| UdpSocket::bind("[::]:9000").unwrap());
    for (host, text) in [(&second.pod, "from the wire"), (&first.host, "from the node")] {
        for to in ["10.1.1.2:9000", "[fd00:1:0:1::2]:9000"] {
            host.run(move || UdpSocket::bind("[::]:0").unwrap().send_to(text.as_bytes(), to).unwrap());
        }
    }
    assert_eq!([datagram(&inbox).unwrap(), datagram(&inbox).unwrap()], [b"from the node"; 2]);

    match first.host.run(network::check_wireguard) {
        Ok(()) => through_the_tunnel(&api, &wire, &mut first, &mut second),
        Err(error) => {
            assert!(error.to_string().starts_with("this kernel has no WireGuard"), "{error}");
            testkit::skip("the WireGuard tunnel", error);
        }
    }

    // The rules hold without the routes, and while nothing runs that would restore them.
    first.stop();
    first.host.sh("ip route flush proto 177; ip -6 route flush proto 177");
    assert!(!wire.shows(&first, "without a route"));

    first.run(None);
    second.run(None);
    first.host.eventually("! ip link show rudder-wg && ! nft list table ip rudder-tunnel");
    connected(&first, &second);
    first.pod.eventually("ip link show eth0 | grep 'mtu 1500'");
    poll_blocking(|| match json!(api.list("nodes")).to_string() {
        nodes if nodes.contains("wireguard") => Err(nodes),
        _ => Ok(()),
    });

    first.run(Some(WireGuardKey::generate()));
    first.host.eventually(is_routed);
    first.stop();
    let conf_dir = first.files.path().join("net.d");
    first.host.run(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(network::remove_all(&conf_dir)).unwrap();
    });
    let left = "ip route show proto 177; ip -6 route show proto 177; nft list tables; ip -o link | grep rudder || :";
    assert_eq!(first.host.sh(left), "");
}

fn through_the_tunnel(api: &Api, wire: &Capture, first: &mut Node, second: &mut Node) {
    second.host.sh("iptables-nft -P INPUT DROP; iptables-nft -P FORWARD DROP");
    let key = WireGuardKey::generate();
    second.run(Some(key.clone()));
    second.pod.eventually("ip link show eth0 | grep 'mtu 1420'");
    connected(first, second);
    expect(&first.host, "10.1.2.2:8080", "second 10.1.1.0");
    expect(&first.host, "[fd00:1:0:2::2]:8080", "second fd00:1:0:1::");
    assert!(!wire.shows(first, "through the tunnel"));
    assert!(!json!(api.list("nodes")).to_string().contains(&key.to_base64()));

    // A datagram of several full packets arrives, and so does one from the node's own address.
    let inbox = second.pod.run(|| UdpSocket::bind("[::]:9000").unwrap());
    let large = "confidential".repeat(400);
    for (host, from, to) in [
        (&first.pod, "0.0.0.0:0", "10.1.2.2:9000"),
        (&first.pod, "[::]:0", "[fd00:1:0:2::2]:9000"),
        (&first.host, "10.0.1.1:0", "10.1.2.2:9000"),
        (&first.host, "[fd00:7::1]:0", "[fd00:1:0:2::2]:9000"),
    ] {
        let text = large.clone();
        host.run(move || UdpSocket::bind(from).unwrap().send_to(text.as_bytes(), to).unwrap());
        inbox.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        assert!(datagram(&inbox).unwrap() == large.as_bytes(), "from {from}");
    }
    assert!(!wire.shows(first, "confidential"));

    for damage in ["ip link set rudder-wg down", "ip link delete rudder-wg", "ip route flush proto 177"] {
        first.host.sh(damage);
        assert!(!wire.shows(first, "while it is damaged"));
        connected(first, second);
    }
    second.run(Some(WireGuardKey::generate()));
    connected(first, second);

    // A node that has left the cluster is no peer any more.
    let nodes = api.list("nodes");
    second.stop();
    api.delete("nodes", "second");
    poll_blocking(|| (request(&second.pod, "10.1.1.2:8080") == "nothing").then_some(()).ok_or("it is a peer".into()));
    api.put("nodes", nodes.into_iter().find(|node| node["metadata"]["name"] == "second").unwrap());
}
