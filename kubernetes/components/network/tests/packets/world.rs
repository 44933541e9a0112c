//! A node with two pods, and a client outside.
//!
//! ```text
//! outside 192.168.7.9 ── eth0 192.168.7.1 node cni0 10.1.0.1 ─┬─ first 10.1.0.2
//!                                                            └─ second 10.1.0.3
//! ```
//! Each has the same with IPv6: `fd00:7::`, `fd00:1::`.

use std::{
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use api_client::Client;
use network::{
    NodeNetwork,
    dns::Resolvers,
    policies::{Gate, PodSource},
    services::Options,
};
use serde_json::{Value, json};
use testkit::poll_blocking;
use testkit_api::Api;
use tokio_util::sync::CancellationToken;

use crate::host::Host;

pub struct World {
    pub api: Api,
    pub node: Host,
    pub first: Host,
    pub second: Host,
    pub outside: Host,
    pub gate: Gate,
    /// Holds `net.d` and empty files with the names of the CNI plugins.
    pub files: tempfile::TempDir,
    pub stop: CancellationToken,
}

impl World {
    pub fn new() -> Self {
        // A failed test shows the node's log.
        let _ = tracing_subscriber::fmt().with_test_writer().try_init();
        let node = Host::node();
        let first = Host::new();
        let second = Host::new();
        let outside = Host::new();
        node.sh("echo 1 >/proc/sys/net/ipv4/ip_forward; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
             echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
             echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables; echo 1 >/proc/sys/net/bridge/bridge-nf-call-ip6tables
             ip link add cni0 type bridge; ip link set cni0 up
             ip addr add 10.1.0.1/24 dev cni0; ip addr add fd00:1::1/64 dev cni0 nodad");
        for (host, end, number) in [(&first, "pod1", 2), (&second, "pod2", 3)] {
            node.connect(end, host, "eth0");
            node.sh(&format!("ip link set {end} master cni0; bridge link set dev {end} hairpin on"));
            host.sh(&format!(
                "ip addr add 10.1.0.{number}/24 dev eth0; ip addr add fd00:1::{number}/64 dev eth0 nodad
                 ip route add default via 10.1.0.1; ip route add default via fd00:1::1"
            ));
        }
        node.connect("eth0", &outside, "eth0");
        node.sh("ip addr add 192.168.7.1/24 dev eth0; ip addr add fd00:7::1/64 dev eth0 nodad
             ip route add 10.96.0.0/16 dev eth0; ip route add fd00:96::/64 dev eth0");
        outside.sh("ip addr add 192.168.7.9/24 dev eth0; ip addr add fd00:7::9/64 dev eth0 nodad
             ip route add 10.96.0.0/16 via 192.168.7.1");
        let api = Api::start();
        let addresses = ["192.168.7.1", "fd00:7::1"].map(|address| json!({"type": "InternalIP", "address": address}));
        let spec = json!({"podCIDRs": ["10.1.0.0/24", "fd00:1::/64"]});
        api.put("nodes", json!({"metadata": {"name": "node"}, "spec": spec, "status": {"addresses": addresses}}));
        let gate = Gate::default();
        let files = tempfile::tempdir().unwrap();
        let stop = CancellationToken::new();
        Self { api, node, first, second, outside, gate, files, stop }
    }

    /// Runs the pod network on the node.
    pub fn network(&self) {
        let options = node_options("node", self.files.path());
        self.spawn_component(move |client, stop| network::run_node_network(client, options, None, stop));
    }

    /// Creates the pods `first` and `second`, which serve on port 8080. The first has the host port 81.
    pub fn pods(&self) {
        serve(&self.first, "first");
        serve(&self.second, "second");
        let mut first = pod("first", &["10.1.0.2", "fd00:1::2"]);
        first["spec"]["containers"][0]["ports"][0]["hostPort"] = 81.into();
        self.api.put("pods", first);
        self.api.put("pods", pod("second", &["10.1.0.3", "fd00:1::3"]));
    }

    pub fn policy(&self, name: &str, spec: Value) {
        let policy = json!({"metadata": {"namespace": "default", "name": name}, "spec": spec});
        self.api.put("networkpolicies", policy);
    }

    /// Runs the proxy on the node.
    pub fn proxy(&self) {
        let mut options = Options::new("node");
        options.pod_ranges = vec!["10.1.0.0/16".parse().unwrap(), "fd00:1::/64".parse().unwrap()];
        options.service_ranges = vec!["10.96.0.0/16".parse().unwrap()];
        options.has_balancer = tokio::sync::watch::channel(true).1;
        options.reserves_ports = true;
        self.spawn_component(move |client, stop| network::services::run(client, options, stop));
    }

    /// Runs the DNS server on the node, with the outside host as its upstream resolver.
    pub fn dns(&self) {
        let mut options = network::dns::Options::new("10.96.0.10".parse().unwrap());
        options.resolvers = Resolvers::These(vec!["192.168.7.9:53".parse().unwrap()]);
        self.spawn_component(move |client, stop| network::dns::run(client, options, stop));
    }

    pub fn policies(&self) {
        let options = network::policies::Options { node: "node".into(), dns: vec!["10.96.0.10".parse().unwrap()] };
        let gate = self.gate.clone();
        self.spawn_component(move |client, stop| {
            network::policies::run(client, options, gate, PodSource::PodNetworks, stop)
        });
    }

    pub fn spawn_component<F>(&self, component: impl FnOnce(Client, CancellationToken) -> F + Send + 'static)
    where
        F: Future<Output = Result<(), network::Error>>,
    {
        start(&self.node, &self.api, self.stop.clone(), component);
    }

    /// Creates the Service `web` with this `spec`, and with these addresses as its endpoints on port 8080.
    pub fn service(&self, spec: Value, pods: &[&str]) {
        let meta = json!({"namespace": "default", "name": "web"});
        self.api.put("services", json!({"metadata": meta, "spec": spec}));
        self.endpoints(pods);
    }

    pub fn endpoints(&self, pods: &[&str]) {
        for (family, v6) in [("v4", false), ("v6", true)] {
            let pods = pods.iter().filter(|pod| pod.contains(':') == v6);
            let endpoints: Vec<Value> = pods.map(|pod| json!({"addresses": [pod], "nodeName": "node"})).collect();
            self.api.put(
                "endpointslices",
                json!({
                    "metadata": {
                        "namespace": "default", "name": format!("web-{family}"),
                        "labels": {"kubernetes.io/service-name": "web"},
                    },
                    "ports": [
                        {"name": "", "port": 8080, "protocol": "TCP"},
                        {"name": "udp", "port": 8080, "protocol": "UDP"},
                    ],
                    "endpoints": endpoints,
                }),
            );
        }
    }
}

pub fn pod(name: &str, addresses: &[&str]) -> Value {
    let addresses: Vec<Value> = addresses.iter().map(|address| json!({"ip": address})).collect();
    json!({
        "metadata": {
            "namespace": "default", "name": name, "uid": name, "resourceVersion": "1", "labels": {"app": name},
        },
        "spec": {"nodeName": "node", "containers": [{"ports": [{"name": "http", "containerPort": 8080}]}]},
        "status": {"podIPs": addresses, "phase": "Running"},
    })
}

/// Options with a CNI directory below `files`. The plugins are never called.
pub fn node_options(name: &str, files: &std::path::Path) -> NodeNetwork {
    for plugin in ["bridge", "host-local", "portmap", "loopback"] {
        std::fs::write(files.join(plugin), "").unwrap();
    }
    NodeNetwork {
        cluster_ranges: vec!["10.1.0.0/16".parse().unwrap(), "fd00:1::/48".parse().unwrap()],
        service_ranges: vec!["10.96.0.0/16".parse().unwrap()],
        conf_dir: files.join("net.d"),
        plugin_dirs: vec![files.into()],
        ..NodeNetwork::new(name)
    }
}

/// Runs a network component on this host.
pub fn start<F>(
    host: &Host,
    api: &Api,
    stop: CancellationToken,
    component: impl FnOnce(Client, CancellationToken) -> F + Send + 'static,
) where
    F: Future<Output = Result<(), network::Error>>,
{
    let client = api.client();
    host.spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { component(client, stop).await }).unwrap();
    });
}

impl Drop for World {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Responds on TCP and UDP port 8080 with the pod's name and the client's source address.
pub fn serve(host: &Host, name: &'static str) {
    host.run(move || {
        let listener = TcpListener::bind("[::]:8080").unwrap();
        let socket = UdpSocket::bind("[::]:8080").unwrap();
        let seen = |address: SocketAddr| address.ip().to_canonical();
        thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let address = seen(client.peer_addr().unwrap());
                let _ = write!(client, "{name} {address}");
            }
        });
        thread::spawn(move || {
            let mut buffer = [0; 64];
            while let Ok((_, address)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(format!("{name} {}", seen(address)).as_bytes(), address);
            }
        });
    });
}

/// The next datagram. A socket with a timeout reports `EINTR` whenever a child process of any test ends.
pub fn datagram(socket: &UdpSocket) -> std::io::Result<Vec<u8>> {
    let mut buffer = vec![0; 65535];
    loop {
        match socket.recv(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            received => return received.map(|length| buffer[..length].to_vec()),
        }
    }
}

/// Connects from this host over TCP, and returns the response or the kind of failure.
pub fn request(host: &Host, address: &str) -> String {
    let address: SocketAddr = address.parse().unwrap();
    host.run(move || {
        let result = TcpStream::connect_timeout(&address, Duration::from_millis(700)).and_then(|mut stream| {
            let mut text = String::new();
            // The kernel has made the connection, but the response needs a thread, which may be held up.
            stream.set_read_timeout(Some(Duration::from_secs(15)))?;
            stream.read_to_string(&mut text)?;
            Ok(text)
        });
        result.unwrap_or_else(|error| match error.kind() {
            ErrorKind::ConnectionRefused => "refused".into(),
            ErrorKind::TimedOut | ErrorKind::WouldBlock => "nothing".into(),
            _ => error.to_string(),
        })
    })
}

/// Retries until the response is as expected, since the node applies changes asynchronously.
pub fn expect(host: &Host, address: &str, expected: &str) {
    poll_blocking(|| match request(host, address) {
        got if got == expected => Ok(()),
        got => Err(format!("{address} responds {got:?}, not {expected:?}")),
    });
}
