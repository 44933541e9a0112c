//! A second machine that joins.

use std::fs;

use api_client::{
    Client,
    resource::{DEPLOYMENTS, JOBS, NODES, SERVICES},
};
use http::Method;
use schema::ObjectExt as _;
use testkit::{
    image,
    second::{self, Machine},
    until,
    workloads::{self, deployment, job, logs, service},
};

use super::commands::must;
use crate::PROGRAM;

const LOG: &str = "/run/rudder.log";

pub struct Worker(Machine);

impl Drop for Worker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the worker's log:\n{}", self.log());
        }
    }
}

impl Worker {
    pub fn new() -> Self {
        Self(second::start())
    }

    fn must(&self, script: &str) -> String {
        self.0.must(script)
    }

    fn refused(&self, arguments: &str, cause: &str) {
        let (succeeded, printed) = self.0.run(&format!("timeout 60 {PROGRAM} {arguments}"));
        assert!(!succeeded && printed.contains(cause), "{arguments}: {printed}");
    }

    fn log(&self) -> String {
        fs::read_to_string(self.0.path(LOG)).unwrap_or_default()
    }

    /// Starts `rudder join` with these arguments.
    pub fn spawn(&mut self, arguments: &str) {
        self.must(&format!(": >{LOG}; {PROGRAM} join {arguments} >>{LOG} 2>&1 & echo $! >/run/rudder.pid"));
    }

    pub async fn await_ready(&self) {
        until("the worker is Ready", async || self.log().contains("is a node of the cluster")).await;
    }

    pub async fn start(&mut self, arguments: &str) {
        self.spawn(arguments);
        self.await_ready().await;
    }

    pub async fn stop(&mut self) {
        self.must("kill $(cat /run/rudder.pid)");
        until("the worker has ended", async || !self.0.run("readlink /proc/$(cat /run/rudder.pid)/exe").0).await;
    }

    pub async fn joins(&mut self, client: &Client) {
        let command = must("$RUDDER token --ttl 0");
        let arguments = command.trim_start_matches("rudder join ");
        self.refused(&format!("join {arguments} --node-name machine"), "has a Ready node named machine");
        self.start(arguments).await;
        assert!(self.log().contains("Contacting https://10.88.0.1:6443\n"));
        assert!(self.log().contains("Requesting the node's certificate\n"));
        assert!(client.get(&NODES, "", "second").await.unwrap().is_condition_true("Ready"));

        let secret = arguments.split('.').nth_back(1).expect("a token has three parts");
        assert!(!self.must("cat /proc/$(cat /run/rudder.pid)/cmdline").contains(secret));
        assert!(!self.0.run(&format!("grep -r {secret} /var/lib/rudder")).0);
        self.refused("", "this machine is a worker");
        self.refused("join https://10.88.0.1:6443 --node-name third", "--node-name third");
    }

    /// A pod on the first machine reaches pods on the worker through a Service.
    pub async fn serves_pods(&mut self, client: &Client) {
        image::import(&[image::NAME]).expect("containerd runs");
        must(&format!("ctr -n k8s.io images export /run/image.tar {}", image::NAME));
        fs::copy("/run/image.tar", self.0.path("/run/image.tar")).unwrap();
        self.must("ctr -n k8s.io images import /run/image.tar");

        let mut web = deployment("web", "second");
        web["spec"]["template"]["spec"]["nodeName"] = "second".into();
        client.create(&DEPLOYMENTS, &web).await.unwrap();
        client.create(&SERVICES, &service("web")).await.unwrap();
        workloads::until(client, &DEPLOYMENTS, "web", |web| web.int("/status/availableReplicas") == Some(2)).await;
        fetch_page(client, "at-first").await;
        self.accepts_the_api_server(client).await;
    }

    /// The API server trusts the kubelet's certificate, and the kubelet admits the API server.
    pub async fn accepts_the_api_server(&self, client: &Client) {
        until("the kubelet responds", async || {
            client.ask(Method::GET, "/api/v1/nodes/second/proxy/pods", None).await.is_ok()
        })
        .await;
    }

    pub async fn changes_its_address(&mut self, client: &Client) {
        self.must(
            "ip address flush dev eth0; ip address add 10.88.0.30/24 dev eth0; ip route replace default dev eth0",
        );
        until("the node has its new address", async || {
            client.get(&NODES, "", "second").await.unwrap().text("/status/addresses/0/address") == "10.88.0.30"
        })
        .await;
        self.accepts_the_api_server(client).await;
        fetch_page(client, "after-the-worker-moved").await;
    }

    pub async fn follows_the_server(&mut self, client: &Client, server: &str) {
        self.refused("join https://10.88.0.20:1", "this node stays with https://10.88.0.1:6443");
        self.stop().await;
        self.start(server).await;
        fetch_page(client, "after-the-server-moved").await;
    }

    pub async fn resets(&mut self) {
        self.stop().await;
        let printed = self.must(&format!("{PROGRAM} reset 2>&1"));
        assert!(!printed.contains("INFO"), "{printed}");
        assert_eq!(self.must("ls /var/lib/rudder"), "");
        assert_eq!(self.must("grep -ls httpd /proc/[0-9]*/comm || true; ip -o link show type bridge"), "");
    }
}

async fn fetch_page(client: &Client, name: &str) {
    let mut fetch = job(name, "busybox timeout 10 wget -qO- http://web.default.svc.cluster.local");
    fetch["spec"]["template"]["spec"]["nodeName"] = "machine".into();
    client.create(&JOBS, &fetch).await.unwrap();
    workloads::until(client, &JOBS, name, |job| job.is_condition_true("Complete")).await;
    assert_eq!(logs(client, &format!("job-name={name}")).await, "second\n");
}
