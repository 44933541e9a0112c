//! Simulated nodes: one task does for all of them what kubelets do in the API. Nodes that the user creates, and their
//! pods, are left alone.

mod addresses;
mod status;

use std::{collections::BTreeSet, convert::Infallible, net::Ipv4Addr, time::Duration};

use anyhow::Context as _;
use api_client::{
    Cache, Client, DeleteOptions, Error, Key, Patch, Queue, Selection,
    resource::{LEASES, NODES, PODS},
};
use schema::{Object, ObjectExt as _, time};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use self::addresses::Addresses;

const LEASE_NAMESPACE: &str = "kube-node-lease";
const LEASE_PERIOD: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// Makes the nodes in `names` Ready, and adds `count` new ones.
pub async fn register(client: &Client, names: &mut BTreeSet<String>, count: u16) -> anyhow::Result<()> {
    for name in names.iter() {
        let ready = Patch::Strategic(json!({"status": {"conditions": conditions()}}));
        client.patch_status(&NODES, "", name, &ready).await.with_context(|| format!("node {name}"))?;
    }
    let unused = (1..=u16::MAX).map(|number| (number, format!("dev-{number}")));
    let new: Vec<_> = unused.filter(|(_, name)| !names.contains(name)).take(count.into()).collect();
    for (number, name) in new {
        client.create(&NODES, &node(&name, number)).await.with_context(|| format!("node {name}"))?;
        // Admission taints every new node as not ready. The first pod need not wait for a controller to undo that.
        let untainted = Patch::Merge(json!({"spec": {"taints": null}}));
        client.patch(&NODES, "", &name, &untainted).await.with_context(|| format!("node {name}"))?;
        names.insert(name);
    }
    Ok(())
}

fn node(name: &str, number: u16) -> Object {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    // The range is reserved for benchmarks (RFC 2544).
    let address = Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + u32::from(number));
    let addresses =
        json!([{"type": "InternalIP", "address": address.to_string()}, {"type": "Hostname", "address": name}]);
    let pods = Ipv4Addr::from_bits(Ipv4Addr::new(10, 244, 0, 0).to_bits() + (u32::from(number) << 8));
    let pods = format!("{pods}/24");
    let resources = json!({"cpu": "32", "memory": "128Gi", "ephemeral-storage": "1Ti", "pods": "110"});
    let labels =
        json!({"kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "kubernetes.io/arch": architecture});
    let info = json!({
        "operatingSystem": "linux", "architecture": architecture,
        "kubeletVersion": apiserver::VERSION, "containerRuntimeVersion": "simulated://1",
    });
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": labels},
        "spec": {"podCIDR": pods, "podCIDRs": [pods]},
        "status": {
            "capacity": resources, "allocatable": resources, "conditions": conditions(), "nodeInfo": info,
            "addresses": addresses,
        },
    })
}

fn conditions() -> Vec<Object> {
    let now = time::format(time::now());
    let condition = |(kind, status): (&str, &str)| {
        json!({
            "type": kind, "status": status, "reason": "Simulated", "message": "rudder dev simulates this node",
            "lastHeartbeatTime": now, "lastTransitionTime": now,
        })
    };
    [("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False"), ("Ready", "True")]
        .map(condition)
        .into()
}

/// Runs the nodes with these names until `stop`. One that is deleted does not register again.
pub async fn run(client: Client, names: BTreeSet<String>, stop: CancellationToken) -> Result<(), Infallible> {
    if names.is_empty() {
        return Ok(());
    }
    let kubelets = Kubelets {
        nodes: Cache::start(client.clone(), NODES, Selection::all()),
        pods: Cache::start(client.clone(), PODS, Selection::all().fields("spec.nodeName!=")),
        queue: Queue::with_max_backoff(BACKOFF_MAX),
        client,
        names,
    };
    let all = async {
        kubelets.nodes.synced().await;
        kubelets.pods.synced().await;
        tokio::join!(kubelets.renew_leases(), kubelets.queue_changes(), kubelets.sync_pods());
    };
    stop.run_until_cancelled(all).await;
    Ok(())
}

struct Kubelets {
    client: Client,
    names: BTreeSet<String>,
    nodes: Cache,
    pods: Cache,
    queue: Queue<Key>,
}

impl Kubelets {
    async fn renew_leases(&self) {
        loop {
            for name in &self.names {
                if let Some(node) = self.nodes.get("", name)
                    && let Err(error) = self.heartbeat(&node).await
                {
                    tracing::warn!(node = %name, %error, "a heartbeat has failed");
                }
            }
            // Heartbeats are periodic: the node lifecycle controller takes their absence for a failure.
            tokio::time::sleep(LEASE_PERIOD).await;
        }
    }

    async fn heartbeat(&self, node: &Object) -> Result<(), Error> {
        let name = node.name();
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid()});
        let renewed = time::format_micro(time::now());
        let object = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"namespace": LEASE_NAMESPACE, "name": name, "ownerReferences": [owner]},
            "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": renewed},
        });
        let lease = Patch::Apply { object, manager: "kubelet".to_owned(), force: true };
        self.client.patch(&LEASES, LEASE_NAMESPACE, name, &lease).await?;
        // The controller has marked the node if the process was suspended.
        if !node.is_condition_true("Ready") {
            let ready = Patch::Strategic(json!({"status": {"conditions": conditions()}}));
            self.client.patch_status(&NODES, "", name, &ready).await?;
        }
        Ok(())
    }

    async fn queue_changes(&self) {
        let mut changes = self.pods.subscribe();
        while let Some(change) = changes.recv().await {
            self.queue.add(change.key());
        }
    }

    async fn sync_pods(&self) {
        let mut addresses = Addresses::default();
        for pod in self.pods.list("") {
            addresses.adopt(&pod);
        }
        while let Some(key) = self.queue.next().await {
            match self.sync_pod(&key, &mut addresses).await {
                Ok(()) => self.queue.forget(&key),
                // The change that the cache has not shown yet queues the pod again.
                Err(error) if error.is_conflict() || error.is_not_found() => {}
                Err(error) => {
                    tracing::warn!(pod = %key, %error, "the pod's status could not be written");
                    self.queue.retry(key.clone());
                }
            }
            self.queue.done(&key);
        }
    }

    async fn sync_pod(&self, key: &Key, addresses: &mut Addresses) -> Result<(), Error> {
        let Some(pod) = self.pods.by_key(key) else {
            addresses.release(key);
            return Ok(());
        };
        let node_name = pod.text("/spec/nodeName");
        let Some(node) = self.nodes.get("", node_name).filter(|_| self.names.contains(node_name)) else {
            return Ok(());
        };
        if status::is_terminal(&pod) {
            addresses.release(key);
            if pod.int("/metadata/deletionGracePeriodSeconds") > Some(0) {
                let uid = Some(pod.uid().to_owned());
                let options = DeleteOptions { grace_period_seconds: Some(0), uid, ..DeleteOptions::default() };
                self.client.delete(&PODS, &key.namespace, &key.name, &options).await?;
            }
            return Ok(());
        }
        let now = time::now();
        let mut next = Object::clone(&pod);
        next["status"] = status::next(&pod, now);
        addresses.assign(&mut next, &node);
        if let Some(seconds) = status::seconds_left(&pod, now).filter(|seconds| *seconds > 0) {
            // The simulated run time has no event at its end.
            self.queue.add_after(key.clone(), Duration::from_secs(seconds.unsigned_abs()));
        }
        if next["status"] != pod["status"] {
            self.client.update_status(&PODS, &next).await?;
        }
        Ok(())
    }
}
