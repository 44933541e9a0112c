//! What a start checks, remembers and reports.

use std::{fs, os::unix::net::UnixDatagram, process::Command, time::Duration};

use api_client::{
    Client,
    resource::{ENDPOINTS, LEASES, NODES, SERVICES},
};
use schema::ObjectExt as _;
use testkit::{ADMIN_CONF, Rudder, etcd, until};

use super::commands::{must, refused};
use crate::PROGRAM;

pub fn impossible_flags_are_refused() {
    refused("--node-ip 10.88.0.77", "--node-ip 10.88.0.77 is not an address of this machine");
    refused("--service-cidr 10.244.0.0/16", "--service-cidr 10.244.0.0/16 overlap");
    refused("--cluster-cidr 10.88.0.0/16", "--cluster-cidr 10.88.0.0/16 contains 10.88.0.1");
    refused("--port 10250", "--port 10250");
    refused("--mtu 10", "--mtu");
    refused("--kubelet-arg max-pods=many", "--kubelet-arg");
    assert_eq!(must("ls /var/lib/rudder"), "rudder.lock");
}

pub fn systemd_is_notified() -> Rudder {
    let systemd = UnixDatagram::bind("/run/notify").unwrap();
    let mut command = Command::new(PROGRAM);
    command.args(["--service-cidr", "10.90.0.0/16"]).env("NOTIFY_SOCKET", "/run/notify");
    let rudder = Rudder::start(&mut command);
    systemd.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let mut message = [0; 256];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(String::from_utf8_lossy(&message[..length]), "READY=1\nSTATUS=The cluster is ready\n");
    rudder
}

pub async fn a_second_process_is_refused(client: &Client) {
    refused("", "is in use by a running rudder");
    refused("--data-dir /run/other", "--port 6443 is in use");
    refused("reset", "is in use by a running rudder");
    std::os::unix::net::UnixStream::connect("/var/lib/rudder/store.sock").unwrap();
    client.get(&NODES, "", "machine").await.unwrap();
}

/// The leases keep an upstream controller manager or scheduler from acting too, and outlast minutes of overload.
pub async fn controllers_and_scheduler_hold_long_leases(client: &Client) {
    for name in ["kube-controller-manager", "kube-scheduler"] {
        until(name, async || {
            let lease = client.get(&LEASES, "kube-system", name).await.unwrap_or_default();
            lease.text("/spec/holderIdentity") == "machine" && lease.int("/spec/leaseDurationSeconds") == Some(180)
        })
        .await;
    }
}

/// The cluster was started again without `--service-cidr`.
pub async fn the_ranges_are_remembered(client: &Client) {
    assert_eq!(client.get(&SERVICES, "kube-system", "kube-dns").await.unwrap().text("/spec/clusterIP"), "10.90.0.10");
    until("DNS has its address", async || must("ip -o address show dev lo").contains("10.90.0.10")).await;
}

/// Gives the running machine another address, and returns the API server's new URL.
pub async fn a_new_address_is_followed() -> String {
    const NEW: &str = "10.88.0.20";
    must(&format!("ip address flush dev eth0; ip address add {NEW}/24 dev eth0; ip route replace default dev eth0"));
    until("admin.conf has the new address", async || fs::read_to_string(ADMIN_CONF).unwrap().contains(NEW)).await;
    let client = Client::from_kubeconfig(ADMIN_CONF.as_ref()).unwrap();
    until("the node and the Service kubernetes have the new address", async || {
        let node = client.get(&NODES, "", "machine").await.unwrap_or_default();
        let api = client.get(&ENDPOINTS, "default", "kubernetes").await.unwrap_or_default();
        let addresses = api.items("/subsets/0/addresses");
        node.text("/status/addresses/0/address") == NEW && addresses.len() == 1 && addresses[0]["ip"] == NEW
    })
    .await;
    format!("https://{NEW}:6443")
}

pub fn another_authority_on_the_same_store_is_refused() {
    let _etcd = etcd::start();
    let mut command = Command::new(PROGRAM);
    command.args(["--etcd-servers", etcd::URL]);
    Rudder::start(&mut command).stop();
    refused(&format!("--data-dir /run/other --etcd-servers {}", etcd::URL), "another certificate authority");
}
