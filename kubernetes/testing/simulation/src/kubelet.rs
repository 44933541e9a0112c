//! Simulated nodes. A kubelet registers its node, renews its Lease, watches its pods and reports their status.
//!
//! A pod's containers start and stop within seconds. They never become ready if the image is `unready`. With a
//! `restartPolicy` other than `Always` they exit after the annotation `simulation/seconds` (default 2), with the
//! annotation `simulation/exit-code` (default 0). `simulation/stop-seconds` delays their stop. A node's annotations are
//! the defaults for its pods.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api_client::{
    Cache, Client, DeleteOptions, Error, Patch, Selection,
    resource::{LEASES, NODES as NODE_RESOURCE, PODS},
};
use schema::{Object, ObjectExt, time};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    disturbances::WatchEnd,
    host, link,
    machine::{Machine, State},
    objects::{is_terminal, volumes_of},
    witness,
    world::{World, tell},
};

pub const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
const LEASE_PERIOD: Duration = Duration::from_secs(15);
/// A write is repeated after this time if it has failed or the cache still does not show it.
const RETRY_PERIOD: Duration = Duration::from_secs(4);
/// The exit code of containers that the kubelet has stopped.
const KILLED: i64 = 137;

pub fn set_state(world: &'static World, name: &str, state: State) {
    tell(format_args!("{name} is {state:?}"));
    let mut machines = world.machines.lock();
    let machine = machines.entry(name.to_owned()).or_default();
    if state == State::PoweredOff {
        machine.powered_off.cancel();
        machine.running.clear();
        world.history.lock().powered_off.insert(name.to_owned());
    } else if machine.state == State::PoweredOff {
        machine.powered_off = CancellationToken::new();
        let kubelet = run(world, name.to_owned(), machine.powered_off.clone());
        tokio::spawn(machine.powered_off.clone().run_until_cancelled_owned(kubelet));
    }
    machine.state = state;
    let mut disturbances = world.disturbances.lock();
    if matches!(state, State::Running | State::Firewalled) {
        disturbances.cut_off.remove(name);
    } else {
        world.history.lock().had_outage = true;
        disturbances.cut_off.insert(name.to_owned());
        disturbances.end_watches(WatchEnd::Break, |host, _| host == name);
    }
}

fn now() -> String {
    time::format(time::now())
}

async fn run(world: &'static World, name: String, powered_off: CancellationToken) {
    let client = link::client(world, &name, &name, &powered_off);
    let number = NODES.iter().position(|node| *node == name).expect("a known node") + 1;
    let resources = json!({"cpu": "2", "memory": "4Gi", "pods": "20"});
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}},
        "status": {
            "capacity": resources, "allocatable": resources, "conditions": node_conditions(),
            "addresses": [{"type": "InternalIP", "address": format!("192.0.2.{number}")}],
        },
    });
    while client.create(&NODE_RESOURCE, &node).await.is_err_and(|error| !error.is_already_exists()) {
        sleep(RETRY_PERIOD).await;
    }
    let selected = |resource, field: &str| {
        Cache::start(client.clone(), resource, Selection::all().fields(format!("{field}={name}")))
    };
    let nodes = selected(NODE_RESOURCE, "metadata.name");
    let pods = selected(PODS, "spec.nodeName");
    let mut node_changes = nodes.subscribe();
    let mut pod_changes = pods.subscribe();
    let mut kubelet = Kubelet {
        world,
        client: client.clone(),
        name: name.clone(),
        number,
        pods: BTreeMap::new(),
        sent: BTreeMap::new(),
    };
    let sync = async {
        pods.synced().await;
        loop {
            let is_busy = kubelet.sync(&nodes, &pods).await;
            tokio::select! {
                _ = node_changes.recv() => {}
                _ = pod_changes.recv() => {}
                () = sleep(Duration::from_millis(500)), if is_busy => {}
            }
        }
    };
    tokio::join!(sync, renew_lease(&client, &name), witness::run(world, &name));
}

fn node_conditions() -> Vec<Object> {
    let all = [("Ready", "True"), ("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False")];
    let condition = |(kind, status)| {
        json!({
            "type": kind, "status": status, "reason": "Kubelet",
            "lastHeartbeatTime": now(), "lastTransitionTime": now(),
        })
    };
    all.map(condition).into()
}

async fn renew_lease(client: &Client, name: &str) {
    loop {
        let spec = json!({"holderIdentity": name, "leaseDurationSeconds": 4 * LEASE_PERIOD.as_secs(), "renewTime": time::format_micro(time::now())});
        let mut renewed = client.patch(&LEASES, "kube-node-lease", name, &Patch::Merge(json!({"spec": spec}))).await;
        if renewed.as_ref().is_err_and(Error::is_not_found) {
            let lease = json!({"metadata": {"namespace": "kube-node-lease", "name": name}, "spec": spec});
            renewed = client.create(&LEASES, &lease).await;
        }
        sleep(if renewed.is_ok() { LEASE_PERIOD } else { RETRY_PERIOD }).await;
    }
}

/// The state of a pod's containers. The times are those of [`host::elapsed`].
#[derive(Clone, Copy)]
enum Containers {
    Starting { until: Duration },
    Running { exits_at: Option<(Duration, i64)> },
    Exited { code: i64 },
}

struct Kubelet {
    world: &'static World,
    client: Client,
    name: String,
    number: usize,
    /// By uid.
    pods: BTreeMap<String, Containers>,
    /// For each uid, the resource version that the last write was based on, and its time.
    sent: BTreeMap<String, (String, Duration)>,
}

fn soon() -> Duration {
    host::elapsed() + Duration::from_millis(rand::random_range(0..2000))
}

impl Kubelet {
    /// Returns whether there is more to do even without an event.
    async fn sync(&mut self, nodes: &Cache, pods: &Cache) -> bool {
        let pods = pods.list("");
        let is_wanted = |uid: &String| pods.iter().any(|pod| pod.uid() == uid);
        self.pods.retain(|uid, _| is_wanted(uid));
        self.machine(|machine| machine.running.retain(|uid, _| is_wanted(uid)));
        let Some(node) = nodes.get("", &self.name) else { return false };
        let mut is_busy = false;
        let mut in_use = BTreeSet::new();
        for pod in &pods {
            let volumes = self.csi_volumes(pod);
            let is_mounted = volumes.iter().all(|volume| {
                node.items("/status/volumesInUse").iter().any(|name| name == volume)
                    && node.items("/status/volumesAttached").iter().any(|attached| attached["name"] == *volume)
            });
            let containers = self.advance(pod, &node, is_mounted);
            if !matches!(containers, Containers::Exited { .. }) {
                in_use.extend(volumes);
            }
            is_busy |= matches!(containers, Containers::Starting { .. } | Containers::Running { exits_at: Some(_) });
            is_busy |= self.report(pod, containers).await;
        }
        let in_use: Vec<Object> = in_use.into_iter().map(Object::from).collect();
        if !node.is_condition_true("Ready") || node.items("/status/volumesInUse") != in_use {
            is_busy = true;
            if self.is_due(&node) {
                let status = json!({"status": {"conditions": node_conditions(), "volumesInUse": in_use}});
                drop(self.client.patch_status(&NODE_RESOURCE, "", &self.name, &Patch::Merge(status)).await);
            }
        }
        is_busy
    }

    fn machine<T>(&self, change: impl FnOnce(&mut Machine) -> T) -> T {
        change(self.world.machines.lock().get_mut(&self.name).expect("the kubelet has a machine"))
    }

    /// The names that a node's status has for the pod's CSI volumes.
    fn csi_volumes(&self, pod: &Object) -> Vec<String> {
        let objects = self.world.objects.lock();
        let sources = volumes_of(pod, &objects).into_iter().filter_map(|volume| volume.pointer("/spec/csi"));
        sources.map(|csi| format!("kubernetes.io/csi/{}^{}", csi.text("/driver"), csi.text("/volumeHandle"))).collect()
    }

    /// Starts or stops the pod's containers if that is due.
    fn advance(&mut self, pod: &Object, node: &Object, is_mounted: bool) -> Containers {
        let number = |name, default| {
            pod.annotation(name).or(node.annotation(name)).map_or(default, |text| text.parse().unwrap_or(0))
        };
        let now = host::elapsed();
        let must_stop = pod.is_deleted() || is_terminal(pod);
        let current = self.pods.get(pod.uid()).copied().unwrap_or_else(|| Containers::Starting { until: soon() });
        let next = match current {
            // A restore has undone the pod's deletion.
            Containers::Running { exits_at: Some((_, KILLED)) } | Containers::Exited { code: KILLED } if !must_stop => {
                self.machine(|machine| machine.running.remove(pod.uid()));
                Containers::Starting { until: soon() }
            }
            Containers::Starting { .. } if must_stop => Containers::Exited { code: KILLED },
            Containers::Starting { until } if until <= now && is_mounted => {
                self.check_identity(pod);
                let name = (pod.namespace().to_owned(), pod.name().to_owned());
                self.machine(|machine| machine.running.insert(pod.uid().to_owned(), name));
                let exits_at = now + Duration::from_secs(number("simulation/seconds", 2));
                let exits = pod["spec"]["restartPolicy"] != "Always";
                let exits_at = exits.then(|| (exits_at, number("simulation/exit-code", 0) as i64));
                Containers::Running { exits_at }
            }
            Containers::Running { exits_at: Some((at, code)) } if at <= now => {
                self.machine(|machine| machine.running.remove(pod.uid()));
                Containers::Exited { code }
            }
            Containers::Running { exits_at } if must_stop && exits_at.is_none_or(|(_, code)| code != KILLED) => {
                let delay = Duration::from_secs(number("simulation/stop-seconds", 0));
                Containers::Running { exits_at: Some((soon() + delay, KILLED)) }
            }
            unchanged => unchanged,
        };
        self.pods.insert(pod.uid().to_owned(), next);
        next
    }

    /// The invariant that only the machines can show: the containers of a StatefulSet's pod never run twice.
    fn check_identity(&self, pod: &Object) {
        // A restore forgets pods, and their kubelets need time to notice.
        if pod.controller().is_none_or(|owner| owner["kind"] != "StatefulSet") || self.world.history.lock().was_restored
        {
            return;
        }
        for (node, machine) in self.world.machines.lock().iter() {
            if machine.running.values().any(|(namespace, name)| namespace == pod.namespace() && name == pod.name()) {
                self.world.fail(format_args!("{} starts on {} while it still runs on {node}", pod.name(), self.name));
            }
        }
    }

    fn is_due(&mut self, object: &Object) -> bool {
        let now = host::elapsed();
        let last = self.sent.get(object.uid());
        if last.is_some_and(|(version, at)| version == object.resource_version() && now < *at + RETRY_PERIOD) {
            return false;
        }
        self.sent.insert(object.uid().to_owned(), (object.resource_version().to_owned(), now));
        true
    }

    /// Writes the pod's status, or finishes its deletion. Returns whether the API is behind.
    async fn report(&mut self, pod: &Object, containers: Containers) -> bool {
        let (phase, is_ready) = match containers {
            Containers::Starting { .. } => return false,
            Containers::Running { .. } => ("Running", pod.text("/spec/containers/0/image") != "unready"),
            Containers::Exited { code } => (if code == 0 { "Succeeded" } else { "Failed" }, false),
        };
        if is_terminal(pod) {
            // An immediate deletion is two writes, and its client may crash between them.
            let is_half_deleted = pod.is_deleted() && pod.items("/metadata/finalizers").is_empty();
            let has_grace = pod.int("/metadata/deletionGracePeriodSeconds") > Some(0);
            let is_removable = phase != "Running" && (has_grace || is_half_deleted);
            if is_removable && self.is_due(pod) {
                let [uid, resource_version] = [pod.uid(), pod.resource_version()].map(|text| Some(text.to_owned()));
                let options = DeleteOptions { grace_period_seconds: Some(0), uid, resource_version, propagation: None };
                drop(self.client.delete(&PODS, pod.namespace(), pod.name(), &options).await);
            }
            return is_removable;
        }
        if pod["status"]["phase"] == phase
            && pod.is_condition_true("Ready") == is_ready
            && pod.is_condition_true("PodScheduled")
        {
            return false;
        }
        if self.is_due(pod) {
            let mut patch =
                json!({"metadata": {"uid": pod.uid()}, "status": self.status(pod, containers, phase, is_ready)});
            // After a restore, the cache may show a deletion that the store has forgotten.
            if pod.is_deleted() {
                patch["metadata"]["resourceVersion"] = pod.resource_version().into();
            }
            drop(self.client.patch_status(&PODS, pod.namespace(), pod.name(), &Patch::Strategic(patch)).await);
        }
        true
    }

    fn status(&self, pod: &Object, containers: Containers, phase: &str, is_ready: bool) -> Object {
        let condition = |kind: &str, is_true: bool| {
            let status = if is_true { "True" } else { "False" };
            json!({"type": kind, "status": status, "reason": null, "message": null, "lastTransitionTime": now()})
        };
        // A failure that the scheduler reported before the binding can arrive after it. The kubelet corrects that.
        let mut status =
            json!({"phase": phase, "conditions": [condition("Ready", is_ready), condition("PodScheduled", true)]});
        status["startTime"] = pod.pointer("/status/startTime").cloned().unwrap_or_else(|| now().into());
        let host = u8::from_str_radix(&pod.uid()[..2], 16).unwrap_or_default().clamp(2, 254);
        status["podIP"] = format!("10.244.{}.{host}", self.number).into();
        let state = match containers {
            Containers::Exited { code } => json!({"terminated": {"exitCode": code, "finishedAt": now()}}),
            _ => json!({"running": {"startedAt": now()}}),
        };
        let container = |spec: &Object| json!({"name": spec["name"], "ready": is_ready, "state": state});
        status["containerStatuses"] = pod.items("/spec/containers").iter().map(container).collect();
        status
    }
}
