//! What nodes do while `rudder` or a server is away: DNS, Services, the workers' choice of server, the virtual IP.

pub mod addresses;
pub mod load;
pub mod machine_loss;
mod sites;

use std::{collections::BTreeSet, net::Ipv4Addr};

use api_client::{Client, Resource};
use api_types::{core::Service, discovery::EndpointSlice};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, eventually, until};

use self::load::Load;

const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 100);

pub async fn pods_do_not_notice_that_rudder_is_away(lab: Lab) {
    let [server, worker] = lab.machines();
    server.start(&format!("--virtual-ip {VIRTUAL_IP}")).await;
    let client = server.client();
    load::serve(&client, &server).await;
    let load = Load::start(&client, &server).await;

    server.stop().await;
    load.goes_on("after a stop").await;
    // Another machine answers at the virtual IP, as the original does when a copy of a cluster starts.
    worker.must(&format!("ip address add {VIRTUAL_IP}/32 dev lo"));
    server.restart().await;
    follows_changes(&client, &load, "after-stop").await;
    let admin_conf = || server.must("grep server /var/lib/rudder/admin.conf");
    assert!(!has_virtual_ip(&server) && admin_conf().contains(&server.url()), "{}", admin_conf());
    server.freeze();
    load.goes_on("while frozen").await;
    server.kill().await;
    load.goes_on("after a kill").await;
    server.start("--virtual-ip 10.88.0.101").await;
    assert!(admin_conf().contains("10.88.0.101"), "{}", admin_conf());

    // The worker joins at the virtual IP, which is removed later. Another program has its port 53.
    worker.must("mkdir /run/empty && busybox httpd -p 53 -h /run/empty >/dev/null 2>&1");
    until("the server holds the new virtual IP", async || server.must("ip address").contains("10.88.0.101")).await;
    worker.join_worker(&server, "").await;
    let remote = Load::start(&client, &worker).await;
    assert!(worker.log().contains("redirecting cluster DNS"));
    server.kill().await;
    worker.kill().await;
    worker.respawn();
    until("the worker has missed the API", async || worker.log().contains("cannot list and watch")).await;
    remote.goes_on("after a start without the API").await;
    server.start("--virtual-ip none").await;
    assert!(admin_conf().contains(&server.url()), "{}", admin_conf());
    follows_changes(&client, &remote, "after-outage").await;
    for node in [&server, &worker] {
        until("one DNS process is left", async || dns_processes(node).len() == 1).await;
    }
    load.goes_on("at the end").await;
    remote.goes_on("at the end").await;

    worker.must(&format!("kill -KILL {}", dns_processes(&worker)[0]));
    follows_changes(&client, &remote, "after-dns-kill").await;

    // The server comes back at an address that the worker has never seen, as after a restore on another machine.
    server.stop().await;
    server.must(&format!(
        "link=$(ip -o address show to {old} | cut -d' ' -f2); ip address delete {old}/24 dev $link
         ip address add 10.88.0.50/24 dev $link",
        old = server.address()
    ));
    server.restart().await;
    let client = Client::from_kubeconfig(&server.path("/var/lib/rudder/admin.conf")).unwrap();
    follows_changes(&client, &remote, "after-move").await;

    dns_is_confined_and_follows_the_node(&worker).await;

    worker.stop().await;
    worker.must("rudder reset --yes");
    assert_eq!(dns_processes(&worker), [""; 0]);
    assert!(!worker.path("/var/lib/rudder/servers.json").exists());
}

pub async fn workers_pods_and_the_virtual_ip_leave_a_lost_server(lab: Lab) {
    let [first, second, third, worker] = lab.machines();
    for (address, cause) in [
        ("10.88.0.100/24", "without a prefix length"),
        ("10.88.0.1", "this machine's own address"),
        ("10.88.0.255", "not a host address"),
        ("10.89.0.1", "in no subnet"),
        ("10.96.0.5", "in the cluster's range"),
        ("fd00::1", "another IP family"),
        ("10.88.0.2", "another machine has the address"),
    ] {
        first.refused(&format!("timeout 100 rudder --virtual-ip {address}"), cause);
    }
    first.start(&format!("--virtual-ip {VIRTUAL_IP}")).await;
    let join = first.join_arguments("");
    assert!(join.contains(&format!("https://{VIRTUAL_IP}:6443")), "{join}");
    // The worker is given only the first server's own address.
    worker.start(&join.replace(&VIRTUAL_IP.to_string(), &first.address().to_string())).await;
    load::serve(&first.client(), &worker).await;
    let load = Load::start(&first.client(), &worker).await;
    second.join_server(&first, "").await;
    third.join_server(&first, "").await;
    let servers = [first, second, third];
    let list = worker.path("/var/lib/rudder/servers.json");
    until("the worker knows all servers", async || {
        std::fs::read_to_string(&list).is_ok_and(|list| list.contains("10.88.0.2:") && list.contains("10.88.0.3:"))
    })
    .await;

    servers[0].kill().await;
    worker.restart().await;
    carries_on(&servers, &servers[0], &load, "killed").await;
    servers[0].restart().await;

    let mut victims = vec![holder(&servers).await, server_of(&worker, &servers).await];
    victims.dedup_by_key(|server| server.address());
    for frozen in victims {
        frozen.freeze();
        carries_on(&servers, frozen, &load, &format!("frozen-{}", frozen.name())).await;
        frozen.thaw();
    }

    // This server still accepts the worker's connections, but its member has no majority.
    let isolated = server_of(&worker, &servers).await;
    servers.iter().filter(|other| other.name() != isolated.name()).for_each(|other| {
        isolated.block(other);
        other.block(isolated);
    });
    carries_on(&servers, isolated, &load, "isolated").await;
    isolated.heal();

    let last = holder(&servers).await;
    last.stop().await;
    assert!(!has_virtual_ip(last));
}

/// Checks that the virtual IP, the `kubernetes` Service and the worker's watches have all left the lost server.
async fn carries_on(servers: &[Machine], lost: &Machine, load: &Load, fault: &str) {
    until("the virtual IP has left the server", async || !has_virtual_ip(lost)).await;
    assert_ne!(holder(servers).await.name(), lost.name());
    let admin = Client::from_kubeconfig(&lost.path("/var/lib/rudder/admin.conf")).unwrap();
    let others = servers.iter().filter(|server| server.name() != lost.name());
    let others: BTreeSet<String> = others.map(|server| server.address().to_string()).collect();
    until("the Service has the other servers", async || {
        let slice = admin.get(&Resource::of::<EndpointSlice>(), "default", "kubernetes").await.unwrap_or_default();
        slice.items("/endpoints").iter().map(|endpoint| endpoint.text("/addresses/0").to_owned()).eq(others.clone())
    })
    .await;
    follows_changes(&admin, load, fault).await;
    // Only a server that runs answers a plain request on its TLS port, or closes the connection.
    let ask = "echo GET | busybox timeout 10 busybox nc kubernetes 443 >/dev/null";
    let (is_answered, output) = load.run(&format!("for i in 1 2 3 4 5 6 7 8; do {ask} || exit; done"));
    assert!(is_answered, "{fault}: {output}");
    load.goes_on(fault).await;
}

/// The node's DNS server must be behind a redirect.
async fn dns_is_confined_and_follows_the_node(node: &Machine) {
    until("one DNS process is left", async || dns_processes(node).len() == 1).await;
    let process = format!("/proc/{}", dns_processes(node)[0]);
    let status = node.must(&format!("cat {process}/status"));
    for line in
        ["Uid:\t65531\t65531\t65531", "Gid:\t65531\t65531\t65531", "CapPrm:\t0000000000000000", "NoNewPrivs:\t1"]
    {
        assert!(status.contains(line), "{line} is not in {status}");
    }
    assert_eq!(node.must(&format!("cat {process}/environ {process}/oom_score_adj")).trim(), "0");

    node.must("ip address delete 10.96.0.10/32 dev lo && nft delete table ip rudder-dns");
    let ask = |name: &str| node.run(&format!("busybox timeout 5 busybox nslookup -type=a {name} 10.96.0.10")).0;
    until("the DNS address and its redirect are back", async || ask("kubernetes.default.svc.cluster.local")).await;

    // Nothing listens at this address of the node, which the log reports.
    node.must("echo nameserver 127.0.0.77 >/etc/resolv.conf && chmod 644 /etc/resolv.conf");
    until("the new resolver is asked", async || {
        !ask("outside.example") && node.log().contains("the DNS server 127.0.0.77:53 does not respond")
    })
    .await;
}

/// An attempt during a change of the store's leader may fail, with or without effect.
async fn create(client: &Client, resource: &Resource, object: &Object) {
    until(&format!("{} is created", object.name()), async || {
        client.create(resource, object).await.err().is_none_or(|error| error.is_already_exists())
    })
    .await;
}

/// Creates a Service, and waits until the pod's node has learnt of it.
async fn follows_changes(client: &Client, load: &Load, name: &str) {
    let service = json!({
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
    });
    create(client, &Resource::of::<Service>(), &service).await;
    let resolve = format!("nslookup -type=a {name}.default.svc.cluster.local");
    until(&format!("the name {name} resolves"), async || load.run(&resolve).0).await;
}

fn has_virtual_ip(server: &Machine) -> bool {
    !server.must(&format!("ip -o address show to {VIRTUAL_IP}")).is_empty()
}

async fn holder(servers: &[Machine]) -> &Machine {
    eventually("a server holds the virtual IP", async || {
        let holders: Vec<&Machine> = servers.iter().filter(|server| has_virtual_ip(server)).collect();
        // The address may have moved between two looks, but then the first of them no longer has it.
        assert!(holders.len() < 2 || !has_virtual_ip(holders[0]), "two servers hold the virtual IP");
        holders.last().copied()
    })
    .await
}

/// The server that the worker's requests go to.
async fn server_of<'a>(worker: &Machine, servers: &'a [Machine]) -> &'a Machine {
    eventually("the worker is connected to one server", async || {
        let connections = worker.must("ss -Htn state established dport = :6443");
        let mut used = servers.iter().filter(|server| connections.contains(&format!("{}:6443", server.address())));
        used.next().filter(|_| used.next().is_none())
    })
    .await
}

/// The IDs of the DNS processes that have not exited.
fn dns_processes(node: &Machine) -> Vec<String> {
    let found = node.run("grep -hs '(rudder-dns) [^Z]' /proc/[0-9]*/stat").1;
    found.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
}
