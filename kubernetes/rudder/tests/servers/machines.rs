//! The faults that other scenarios rely on have their effect, and a worker returns after each.

use std::{fs, net::Ipv4Addr, time::Duration};

use schema::ObjectExt as _;
use testkit::{Lab, Machine, lan::SHARED, until};

pub async fn a_worker_returns_after_each_fault(lab: Lab) {
    let [server, worker] = lab.machines();
    server.start("").await;
    worker.join_worker(&server, "").await;
    let client = server.client();
    let pod = worker.run_pod(&client, "web", "echo page >/index.html; exec httpd -f -h /").await;
    assert_eq!(worker.exec("web", "hostname"), (true, "web".to_owned()));
    let fetch = format!("busybox wget -qO- http://{}", pod.text("/status/podIP"));
    until("the server reaches the pod", async || server.run(&format!("timeout 5 {fetch}")).1 == "page").await;
    worker.must(&format!("hostname >{SHARED}/name"));
    assert_eq!(server.must(&format!("cat {SHARED}/name")), "m2");

    worker.cut_off();
    assert!(!reaches(&server, &worker));
    worker.heal();
    server.block(&worker);
    assert!(!reaches(&server, &worker));
    worker.heal();
    until("the network is healed", async || reaches(&server, &worker)).await;

    server.freeze();
    let version = || client.ask(http::Method::GET, "/version", None);
    assert!(tokio::time::timeout(Duration::from_millis(500), version()).await.is_err());
    server.thaw();
    version().await.unwrap();

    let containers = worker.containers();
    assert_eq!(containers.len(), 1);
    worker.kill().await;
    worker.restart().await;
    assert_eq!(worker.containers(), containers);

    worker.freeze();
    worker.power_off();
    worker.power_on();
    assert_eq!(worker.containers(), []);
    worker.restart().await;
    until("the pod runs again", async || worker.containers().len() == 1).await;

    worker.wipe();
    assert_eq!(fs::read_dir(worker.path("/var/lib/rudder")).unwrap().count(), 0);
}

fn reaches(from: &Machine, to: &Machine) -> bool {
    from.run(&format!("busybox ping -c 1 -W 1 {}", to.address())).0
}

/// Starts a server before its router, when the machine has only the address of a tunnel.
pub async fn boot_without_lease(server: &Machine) {
    let tunnel = Ipv4Addr::new(10, 77, 0, server.address().octets()[3]);
    server.must(&format!(
        "ip address flush dev eth0; ip link add wg0 up type veth peer name far; ip link set far up
         ip address add {tunnel}/24 dev wg0"
    ));
    server.spawn("");
    until("it has settled on the tunnel", async || {
        server.says_ready() || server.must("ss -Hltn").contains(&format!("{tunnel}:2380"))
    })
    .await;
}

pub fn give_lease(server: &Machine, address: Ipv4Addr) {
    server.must(&format!("ip address add {address}/24 dev eth0; ip route replace default dev eth0"));
}
