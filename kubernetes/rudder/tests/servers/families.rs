//! Clusters with both IP families, and with IPv6 alone.

use std::process::Command;

use api_client::{
    Client, Patch,
    resource::{CONFIG_MAPS, NETWORK_POLICIES, NODES, SERVICES},
};
use schema::{Object, ObjectExt as _};
use serde_json::{Value, json};
use testkit::{Lab, Machine, eventually, until, workloads};

/// Serves the client's address at `/cgi-bin/client`.
const WEB: &str = r#"mkdir -p /www/cgi-bin; cd /www
    printf '#!/bin/sh\necho; echo "$REMOTE_ADDR"' >cgi-bin/client; chmod +x cgi-bin/client; exec httpd -f"#;

/// Gives machine N the address fd00:88::N and no IPv6 default route, and the test fd00:88::fe.
fn machines<const N: usize>(lab: &Lab) -> [Machine; N] {
    let added = Command::new("ip").args(["address", "add", "fd00:88::fe/64", "dev", "br0", "nodad"]).status();
    assert!(added.unwrap().success());
    let machines = lab.machines();
    for machine in &machines {
        machine.must(&format!("ip address add fd00:88::{}/64 dev eth0 nodad", machine.address().octets()[3]));
    }
    machines
}

fn texts(object: &Object, list: &str, field: &str) -> Vec<String> {
    object.items(list).iter().map(|item| item.text(field).to_owned()).collect()
}

fn fetch(host: &str, port: i64) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("timeout 3 busybox wget -qO- http://{host}:{port}/cgi-bin/client")
}

/// Waits until the server sees a request as coming from `client`.
async fn is_seen_as(client: &str, request: impl Fn() -> (bool, String)) {
    let is_client = |seen: String| seen.trim_matches(['[', ']']).trim_start_matches("::ffff:") == client;
    until(&format!("a request arrives from {client}"), async || is_client(request().1)).await;
}

async fn create_service(client: &Client, spec: Value) -> Object {
    let mut service = workloads::service("web");
    spec.as_object().unwrap().iter().for_each(|(field, value)| service["spec"][field] = value.clone());
    client.create(&SERVICES, &service).await.unwrap()
}

pub async fn pods_and_services_have_both_families(lab: Lab) {
    let [server, worker] = machines(&lab);
    server.must("echo 1 >/proc/sys/net/ipv6/bindv6only");
    server
        .start("--node-ip fd00:88::1 --cluster-cidr 10.244.0.0/16,fd00:1::/56 --service-cidr fd00:2::/112,10.96.0.0/16")
        .await;
    server.must("echo 0 >/proc/sys/net/ipv6/bindv6only");
    // A machine in a cloud uses VXLAN without a flag.
    worker.must(
        "mkdir -p /run/class/dmi/id; cp -a /sys/class/net /run/class; mkdir -p /run/class/net/ens5/device
         echo Amazon EC2 >/run/class/dmi/id/sys_vendor; mount --bind /run/class /sys/class",
    );
    worker.join_worker(&server, "").await;
    let client = server.client();
    let node = client.get(&NODES, "", "m2").await.unwrap();
    assert_eq!(texts(&node, "/status/addresses", "/address"), ["fd00:88::2", "10.88.0.2", "m2"]);
    assert_eq!(node["spec"]["podCIDRs"], json!(["10.244.1.0/24", "fd00:1:0:1::/64"]));

    let (web, visitor) = tokio::join!(worker.run_pod(&client, "web", WEB), server.run_pod(&client, "visitor", WEB));
    assert_eq!(texts(&web, "/status/hostIPs", "/ip"), ["fd00:88::2", "10.88.0.2"]);
    let [web, visitor] = [web, visitor].map(|pod| texts(&pod, "/status/podIPs", "/ip"));
    assert!(web[0].starts_with("fd00:1:0:1::") && web[1].starts_with("10.244.1."), "{web:?}");
    let service = create_service(&client, json!({"type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack"})).await;
    let cluster_ips = texts(&service, "/spec/clusterIPs", "");
    let node_port = service.int("/spec/ports/0/nodePort").unwrap();
    let families =
        [("fd00:88::1", "fd00:88::2", "fd00:1::", "fd00:2::a"), ("10.88.0.1", "10.88.0.2", "10.244.0.0", "10.96.0.10")];
    for (index, (own, other, tunnel, dns)) in families.into_iter().enumerate() {
        for host in [&web[index], &cluster_ips[index]] {
            is_seen_as(&visitor[index], || server.exec("visitor", &fetch(host, 80))).await;
        }
        // The node itself is a client of the cluster IP, the node port and the load balancer.
        for (host, port) in [(cluster_ips[index].as_str(), 80), (own, node_port), (own, 80)] {
            is_seen_as(tunnel, || server.run(&fetch(host, port))).await;
        }
        let look_up = format!("nslookup web.default.svc.cluster.local {dns}; nslookup {} {dns}", cluster_ips[index]);
        until(&format!("{dns} has both addresses and the name of the Service"), async || {
            let names = server.exec("visitor", &look_up).1;
            cluster_ips.iter().all(|address| names.contains(address)) && names.contains("name = web.default.")
        })
        .await;
        let health = fetch(other, 10256).replace("cgi-bin/client", "healthz");
        until("a pod reaches the other node's health check", async || server.exec("visitor", &health).0).await;
    }
    let kubelet = "/api/v1/nodes/m2/proxy/pods";
    eventually("the API server reaches the kubelet", async || client.ask(http::Method::GET, kubelet, None).await.ok())
        .await;

    let policy = json!({"metadata": {"namespace": "default", "name": "closed"}, "spec": {"podSelector": {}}});
    client.create(&NETWORK_POLICIES, &policy).await.unwrap();
    // One request alone may time out on a busy machine before the policy holds.
    let is_ipv4_closed = || !server.exec("visitor", &fetch(&web[1], 80).replace("timeout 3", "timeout 1")).0;
    until("the policy holds", async || !server.exec("visitor", &fetch(&web[0], 80)).0 && is_ipv4_closed()).await;
    let open = json!({"spec": {"ingress": [{"from": [{"ipBlock": {"cidr": "fd00:1::/64"}}]}]}});
    client.patch(&NETWORK_POLICIES, "default", "closed", &Patch::Merge(open)).await.unwrap();
    is_seen_as(&visitor[0], || server.exec("visitor", &fetch(&web[0], 80))).await;
    assert!(is_ipv4_closed());

    switch_wireguard(&server, &worker, &web[0]).await;
    server.stop().await;
    if network::check_wireguard().is_err() {
        server.refused("rudder --wireguard", "--wireguard: this kernel has no WireGuard");
    }
}

/// Both nodes follow the cluster's setting. Without WireGuard in the kernel, their pods are cut off while it is on.
async fn switch_wireguard(server: &Machine, worker: &Machine, web: &str) {
    let client = server.client();
    for is_on in [true, false] {
        let setting = Patch::Merge(json!({"data": {"wireguard": is_on.to_string()}}));
        client.patch(&CONFIG_MAPS, "kube-public", "cluster-info", &setting).await.unwrap();
        let has_switched = |machine: &Machine| {
            let key = machine.run("stat -c %a /var/lib/rudder/wireguard.key").1 == "600";
            key == is_on && machine.must("ip -6 route show proto 177").contains("fd00:1::/56") == is_on
        };
        until("the nodes have switched", async || has_switched(server) && has_switched(worker)).await;
        let is_reachable = !is_on || network::check_wireguard().is_ok();
        until("the pods follow", async || server.exec("visitor", &fetch(web, 80)).0 == is_reachable).await;
    }
}

pub async fn servers_and_a_worker_need_no_ipv4(lab: Lab) {
    let machines = machines(&lab);
    for machine in &machines {
        machine.must("ip -4 address flush dev eth0");
    }
    let [first, second, worker] = machines;
    first.refused("rudder", "no network interface has an IPv4 address");
    first.start("--node-ip fd00:88::1 --virtual-ip fd00:88::100").await;
    assert_eq!(first.must("cat /proc/sys/net/ipv6/conf/eth0/accept_ra"), "2");
    assert!(first.must("cat /var/lib/rudder/admin.conf").contains("https://[fd00:88::100]:6443"));
    let client = Client::from_kubeconfig(&first.path("/var/lib/rudder/admin.conf")).unwrap();
    // A ready server may not hold the virtual IP yet, and a busy one may lose it to the second.
    let answers = async || client.get(&NODES, "", first.name()).await.is_ok();
    until("the virtual IP answers", answers).await;
    tokio::join!(second.join_server(&first, ""), worker.join_worker(&first, ""));
    assert!(first.must("rudder member list").contains("fd00:88::2"));
    until("the virtual IP answers after the joins", answers).await;

    let (_, visitor) = tokio::join!(worker.run_pod(&client, "web", WEB), second.run_pod(&client, "visitor", WEB));
    let service = create_service(&client, json!({})).await;
    assert!(service.text("/spec/clusterIP").starts_with("fd00:10:96::"), "{service}");
    let by_name = fetch("web.default.svc.cluster.local", 80);
    is_seen_as(visitor.text("/status/podIP"), || second.exec("visitor", &by_name)).await;
    is_seen_as("fd00:88::1", || first.run(&fetch(service.text("/spec/clusterIP"), 80))).await;
    let api = "timeout 3 nc $KUBERNETES_SERVICE_HOST 443 -e true";
    until("a pod reaches the API", async || worker.exec("web", api).0).await;
    let metrics = "/apis/metrics.k8s.io/v1beta1/nodes/m3";
    eventually("the worker has metrics", async || client.ask(http::Method::GET, metrics, None).await.ok()).await;
}
