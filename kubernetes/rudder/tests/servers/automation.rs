//! One configuration file on all servers, on a network with DHCP and NAT.

use std::{sync::Arc, time::Duration};

use api_client::{
    ClientConfig,
    resource::{CONFIG_MAPS, LEASES, PODS},
};
use http::Method;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use serde_json::json;
use testkit::{ADMIN_CONF, Lab, Machine, until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{
    machines::{boot_without_lease, give_lease},
    membership::{has, members, write},
};

const CONFIG: &str = "
server: https://10.88.0.1:6443
control-plane: true
token-file: /etc/rudder/token
apiserver-arg: [advertise-address=10.66.0.1]
";
const PUBLIC_URL: &str = "https://10.66.0.1:6443";
const ROUTER: &str = "
ip address add 10.66.0.1/24 dev eth0
cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 | tee conf/*/send_redirects
nft 'add table ip router
     add chain ip router in { type nat hook prerouting priority -100; }
     add rule ip router in ip daddr 10.66.0.1 dnat to 10.88.0.1
     add chain ip router out { type nat hook postrouting priority 100; }
     add rule ip router out ip saddr 10.88.0.0/24 snat to 10.66.0.1'";
/// No machine has the gateway's address, so a worker reaches only the public address of the servers.
const OUTSIDE: &str =
    "ip address flush dev eth0; ip address add 10.66.0.2/24 dev eth0; ip route replace default via 10.66.0.254";
/// The servers see another address than the Node's, and get no answer from the kubelet's port.
const BEHIND_NAT: &str = "
ip address add 10.66.0.3/32 dev eth0
nft 'add table ip home
     add chain ip home out { type nat hook postrouting priority 90; }
     add rule ip home out ip saddr 10.66.0.2 tcp dport 6443 snat to 10.66.0.3
     add chain ip home in { type filter hook input priority 0; }
     add rule ip home in iifname eth0 tcp dport 10250 drop'";
const SCRIPT: &str = "echo hello; exec sleep 1000";

pub async fn one_file_makes_a_cluster_that_survives_a_power_cut(lab: Lab) {
    let [a, b, c, router, worker, successor] = lab.machines();
    let servers = [&a, &b, &c];
    let route = format!("ip route replace default via {}", router.address());
    router.must(ROUTER);
    for server in servers {
        server.must(&route);
        server.write("/etc/rudder/config.yaml", CONFIG);
    }
    let (_, report) = a.run("rudder doctor 2>&1");
    assert!(!report.contains("token-file"), "{report}");
    for server in servers {
        server.spawn("");
    }
    a.ready().await;
    for server in [&b, &c] {
        assert!(!server.exited().await.success() && server.log().contains("token-file"));
    }
    distribute_token(&servers);
    worker.must(OUTSIDE);
    let join = a.join_arguments("").replace(&a.url(), PUBLIC_URL);
    tokio::join!(b.start(""), c.start(""), worker.start(&join));
    let client = a.client();
    for node in [&a, &b, &c, &worker] {
        node.run_pod(&client, node.name(), SCRIPT).await;
    }
    let lease = client.get(&LEASES, "kube-system", "kube-controller-manager").await.unwrap();
    assert_eq!(lease["spec"]["leaseDurationSeconds"], 30, "the servers share an address, and none is alone");

    // The next starts have the files of a second run.
    distribute_token(&servers);
    [&a, &b, &c, &router, &worker].into_iter().for_each(Machine::power_off);
    servers.iter().for_each(|server| server.power_on());
    tokio::join!(boot_without_lease(&a), boot_without_lease(&b), boot_without_lease(&c));
    router.power_on();
    router.must(ROUTER);
    for (server, address) in [(&a, a.address()), (&b, c.address()), (&c, b.address())] {
        give_lease(server, address);
        server.must(&route);
    }
    worker.power_on();
    worker.must(OUTSIDE);
    tokio::join!(a.ready(), b.ready(), c.ready(), worker.restart());
    assert_eq!(members(&a), "m1 m2 m3");
    for node in [&a, &b, &c, &worker] {
        has_logs_and_exec(&a, node.name()).await;
    }
    until("a pod reaches the API through NAT", async || worker.exec(worker.name(), "busybox nc -w 3 10.96.0.1 443").0)
        .await;

    worker.power_off();
    successor.must(OUTSIDE);
    successor.start(&join).await;
    successor.run_pod(&a.client(), successor.name(), SCRIPT).await;
    has_logs_and_exec(&a, successor.name()).await;

    successor.stop().await;
    successor.must(BEHIND_NAT);
    successor.start(&format!("{join} --node-ip 10.66.0.2")).await;
    has_logs_and_exec(&a, successor.name()).await;
    // `kubectl top` reads this.
    let summary = format!("/api/v1/nodes/{}/proxy/stats/summary", successor.name());
    until("the node has statistics", async || a.client().ask(Method::GET, &summary, None).await.is_ok()).await;
    a.stop().await;
    a.start("").await;
    has_logs_and_exec(&a, successor.name()).await;
}

pub async fn a_reinstalled_first_server_joins_with_the_same_file(lab: Lab) {
    let [a, b, c] = lab.servers("").await;
    write(&b, "kept").await;
    a.wipe();
    write(&b, "later").await;
    // A virtual machine that is created again has another MAC address, and the others remember the former one.
    a.must("ip link set eth0 address 02:00:00:00:00:99");
    let config = format!("server: {}\ncontrol-plane: true\ntoken-file: /etc/rudder/token", a.url());
    a.write("/etc/rudder/config.yaml", &config);
    let is_refused = || a.refused("timeout 100 rudder", "takes this machine for a member of its cluster");
    is_refused();
    a.must("cd /var/lib/rudder; test ! -e store/member; test ! -e pki/ca.key");
    a.must("rudder reset --yes; test ! -e /var/lib/rudder/server.json");
    a.write("/etc/rudder/config.yaml", &config);
    is_refused();

    distribute_token(&[&b, &a]);
    a.start("").await;
    assert!(has(&a, "kept").await);
    assert_eq!(members(&c), "m1 m2 m3");
}

pub async fn two_servers_swap_addresses_while_the_third_has_the_newest_log(lab: Lab) {
    let [a, b, c] = lab.servers("").await;
    // A leader that stops hands over. With `c` behind, `a` leads in the end, and appends a write that `b` lacks.
    c.stop().await;
    write(&a, "kept").await;
    b.stop().await;
    let object = json!({"metadata": {"name": "uncommitted", "namespace": "default"}});
    let _ = timeout(Duration::from_secs(2), a.client().create(&CONFIG_MAPS, &object)).await;
    a.kill().await;
    for (server, address) in [(&b, c.address()), (&c, b.address())] {
        server.must("ip address flush dev eth0");
        give_lease(server, address);
    }
    a.must("ip neigh flush all");
    tokio::join!(a.start(""), b.start(""), c.start(""));
    assert!(has(&a, "kept").await);
    assert_eq!(members(&a), "m1 m2 m3");
}

fn distribute_token(servers: &[&Machine]) {
    let join = servers[0].join_arguments("--control-plane");
    servers.iter().for_each(|server| server.write("/etc/rudder/token", join.rsplit(' ').next().unwrap()));
}

async fn has_logs_and_exec(server: &Machine, pod: &str) {
    let client = server.client();
    let path = PODS.path("default", pod);
    until(&format!("exec works in {pod}"), async || {
        let output = timeout(Duration::from_secs(20), exec(server, &path, "hostname")).await;
        // The first byte of a message is its stream.
        output.is_ok_and(|output| output.contains(&format!("\x01{pod}\n")))
    })
    .await;
    until(&format!("{pod} has its log"), async || {
        client.request_bytes(Method::GET, &format!("{path}/log"), None).await.is_ok_and(|log| log == "hello\n")
    })
    .await;
}

/// Returns the raw response with its WebSocket frames, up to the status that ends it.
async fn exec(server: &Machine, pod_path: &str, command: &str) -> String {
    let trust = ClientConfig::from_kubeconfig(&server.path(ADMIN_CONF)).unwrap().trust;
    let (certificate, key) = trust.identity.unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&trust.authorities.unwrap()).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(&certificate).unwrap()];
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let config = config.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(&key).unwrap()).unwrap();
    let stream = TcpStream::connect((server.address(), 6443)).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let mut stream = connector.connect("kubernetes".try_into().unwrap(), stream).await.unwrap();
    let request = format!(
        "GET {pod_path}/exec?stdout=true&command={command} HTTP/1.1\r\nHost: kubernetes\r\nConnection: Upgrade\r\n\
         Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         Sec-WebSocket-Protocol: v5.channel.k8s.io\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    loop {
        let is_open = stream.read_buf(&mut response).await.is_ok_and(|count| count > 0);
        let text = String::from_utf8_lossy(&response);
        if !is_open || text.contains("\"status\"") || text.starts_with("HTTP/1.1 4") || text.starts_with("HTTP/1.1 5") {
            return text.into_owned();
        }
    }
}
