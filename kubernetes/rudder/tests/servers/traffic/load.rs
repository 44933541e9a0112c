//! Continuous DNS queries and requests to a Service, from a pod.

use api_client::{Client, Resource};
use api_types::{core::Service, networking::NetworkPolicy};
use schema::ObjectExt as _;
use serde_json::json;
use testkit::{Machine, eventually, until, workloads::pod};

const NODE_PORT: u16 = 30080;
const SERVICE_PORT: u16 = 8080;

/// A pod that prints `ok` for each round of requests, and `FAILED` for each one that fails.
pub struct Load {
    node: Machine,
    pod: String,
}

/// Starts the LoadBalancer Service `web` with one pod on this node. A policy opens the pod's port 80, but not 81.
pub async fn serve(client: &Client, node: &Machine) {
    let mut web = pod("web", "echo page >/index.html; httpd -p 81 -h /; exec httpd -f -h /");
    web["spec"]["nodeName"] = node.name().into();
    web["spec"]["containers"][0]["readinessProbe"] =
        json!({"httpGet": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 10});
    let metadata = json!({"name": "web", "namespace": "default"});
    let policy = json!({"metadata": metadata, "spec": {
        "podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"ports": [{"port": 80}]}],
    }});
    let service = json!({"metadata": metadata, "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [
        {"name": "open", "port": SERVICE_PORT, "targetPort": 80, "nodePort": NODE_PORT},
        {"name": "closed", "port": 81},
    ]}});
    client.create(&Resource::of::<NetworkPolicy>(), &policy).await.unwrap();
    client.create(&Resource::of::<Service>(), &service).await.unwrap();
    client.create(&api_client::resource::PODS, &web).await.unwrap();
    until("the load balancer has an address", async || {
        let service = client.get(&Resource::of::<Service>(), "default", "web").await.unwrap();
        !service.items("/status/loadBalancer/ingress").is_empty()
    })
    .await;
}

impl Load {
    /// Each round resolves the Service's name, and asks its cluster IP, the node port and the load balancer's port. A
    /// lookup must succeed within the 5 s after which a resolver would try again.
    pub async fn start(client: &Client, node: &Machine) -> Self {
        let lookup = "busybox timeout 5 nslookup -type=a web.default.svc.cluster.local";
        Self::start_with(client, node, "web", lookup).await
    }

    /// The same requests, with the Service's address from the pod's environment.
    pub async fn start_without_dns(client: &Client, node: &Machine) -> Self {
        Self::start_with(client, node, "$WEB_SERVICE_HOST", "true").await
    }

    async fn start_with(client: &Client, node: &Machine, web: &str, lookup: &str) -> Self {
        let pod = format!("load-{}", node.name());
        let address = node.address();
        let script = format!(
            r#"get() {{ busybox timeout $1 wget -qO /dev/null http://$2; }}
            until get 5 {web}:{SERVICE_PORT} && get 5 {address}:{SERVICE_PORT}; do sleep 0.2; done 2>/dev/null
            while true; do get 1 {web}:81 2>/dev/null && echo FAILED policy; sleep 0.1; done &
            while true; do
                out=$({lookup} 2>&1) || echo FAILED $out
                for to in {web}:{SERVICE_PORT} {address}:{NODE_PORT} {address}:{SERVICE_PORT}; do
                    get 30 $to || echo FAILED $to
                done
                echo ok; sleep 0.2
            done"#
        );
        node.run_pod(client, &pod, &script).await;
        let load = Self { node: node.clone(), pod };
        load.goes_on("at the start").await;
        load
    }

    /// Waits for some more rounds, and checks that no request has ever failed.
    pub async fn goes_on(&self, when: &str) {
        let rounds = || {
            let log = self.node.must(&format!("cat /var/log/pods/default_{}_*/main/0.log", self.pod));
            let failures: Vec<&str> = log.lines().filter(|line| line.contains("FAILED")).collect();
            assert!(failures.is_empty(), "{} {when}: {failures:#?}", self.pod);
            log.lines().filter(|line| line.ends_with(" ok")).count()
        };
        let before = rounds();
        eventually(&format!("{} goes on {when}", self.pod), async || (rounds() >= before + 5).then_some(())).await;
    }

    /// Runs a script in the pod.
    pub fn run(&self, script: &str) -> (bool, String) {
        self.node.exec(&self.pod, script)
    }
}
