use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api_client::{Client, Error, EventRecorder, Kind, resource::NODES};
use schema::{Format, Object, ObjectExt, Quantity};
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tracing::{info, warn};

use super::{
    Health,
    machine::{Machine, disk, memory},
    reference,
};
use crate::{
    Options,
    pod::resources::Amounts,
    pressure::Signal,
    runtime::{Runtime, cri},
    time::Time,
};

/// The kubelet's version that this one keeps to.
const VERSION: &str = "v1.36.2";
const RETRY: Duration = Duration::from_millis(200);
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
const PROVIDED_IP: &str = "alpha.kubernetes.io/provided-node-ip";
const MAX_NAMES: usize = 5;
const CONTROLLED_ATTACH: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// Tells the local-path provisioner an image that is on the node and that no pod has chosen.
const SANDBOX_IMAGE: &str = "rudder.io/sandbox-image";

/// All that the Node object is made of.
pub struct Node {
    pub options: Options,
    pub machine: Machine,
    pub addresses: Vec<String>,
    pub runtime: Runtime,
    pub runtime_version: cri::VersionResponse,
    pub health: watch::Receiver<Health>,
    /// Memory, disk and process numbers that are short, by the condition's name.
    pub pressure: watch::Receiver<Vec<&'static str>>,
    pub shutting_down: watch::Receiver<bool>,
    pub events: EventRecorder,
    /// The port where the server listens.
    pub port: u16,
}

/// What is left for pods: not what is kept for others, nor what has to stay free.
pub fn allocatable(options: &Options, machine: &Machine) -> Amounts {
    let storage = disk(&options.root_dir).map_or(0, |disk| disk.capacity);
    let (reserved, pressure) = (options.reserved, &options.pressure);
    Amounts {
        cpu: (machine.cpus * 1000 - reserved.cpu).max(0),
        memory: (machine.memory - reserved.memory - pressure.hard(Signal::Memory, machine.memory)).max(0),
        storage: (storage - reserved.storage - pressure.hard(Signal::NodeDisk, storage)).max(0),
    }
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The labels that the kubelet keeps on its node.
pub fn own_labels(options: &Options) -> Vec<(&'static str, &str)> {
    let arch = architecture();
    vec![
        ("beta.kubernetes.io/arch", arch),
        ("beta.kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", arch),
        ("kubernetes.io/hostname", &options.node_name),
        ("kubernetes.io/os", "linux"),
    ]
}

impl Node {
    /// As the kubelet registers it.
    async fn object(&self) -> Object {
        let mut labels: Map<String, Value> =
            self.options.node_labels.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect();
        labels.extend(own_labels(&self.options).into_iter().map(|(key, value)| (key.to_owned(), value.into())));
        let mut node = json!({
            "kind": "Node",
            "apiVersion": "v1",
            "metadata": {"name": self.options.node_name, "labels": labels, "annotations": {CONTROLLED_ATTACH: "true"}},
            "spec": {},
        });
        let mut taints = self.options.node_taints.clone();
        if self.options.external_cloud {
            taints.push(json!({"key": UNINITIALIZED, "value": "true", "effect": "NoSchedule"}));
            if super::address::is_fixed(&self.options) {
                node["metadata"]["annotations"][PROVIDED_IP] = self.addresses.join(",").into();
            }
        }
        if !taints.is_empty() {
            node["spec"]["taints"] = taints.into();
        }
        if !self.options.provider_id.is_empty() {
            node["spec"]["providerID"] = self.options.provider_id.as_str().into();
        }
        node["status"] = self.status(&node).await;
        node
    }

    /// The old status with our part of it made anew.
    async fn status(&self, node: &Object) -> Value {
        let mut status = if node["status"].is_object() { node["status"].clone() } else { json!({}) };
        let allocatable = allocatable(&self.options, &self.machine);
        let storage = disk(&self.options.root_dir).map_or(0, |disk| disk.capacity);
        let bytes = |value: i64| Quantity::new(value, Format::Binary).to_string();
        let amounts = |cpu: i64, memory: i64, storage: String| {
            json!({
                "cpu": Quantity::milli(cpu).to_string(),
                "ephemeral-storage": storage,
                "hugepages-1Gi": "0",
                "hugepages-2Mi": "0",
                "memory": bytes(memory),
                "pods": self.options.max_pods.to_string(),
            })
        };
        // Extended resources are others' word.
        merge(&mut status["capacity"], amounts(self.machine.cpus * 1000, self.machine.memory, bytes(storage)));
        merge(
            &mut status["allocatable"],
            amounts(allocatable.cpu, allocatable.memory, allocatable.storage.to_string()),
        );
        let mut addresses: Vec<Value> =
            self.addresses.iter().map(|address| json!({"type": "InternalIP", "address": address})).collect();
        addresses.push(json!({"type": "Hostname", "address": self.options.node_name}));
        if !self.options.external_cloud || status.items("/addresses").is_empty() {
            status["addresses"] = addresses.into();
        }
        if self.port != 0 {
            status["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": self.port}});
        }
        status["declaredFeatures"] = json!(super::DECLARED_FEATURES);
        let machine = &self.machine;
        // The runtime may have been upgraded since the start.
        let runtime = self.runtime.version().await.unwrap_or_else(|_| self.runtime_version.clone());
        status["nodeInfo"] = json!({
            "architecture": architecture(),
            "bootID": machine.boot_id,
            "containerRuntimeVersion": format!("{}://{}", runtime.runtime_name, runtime.runtime_version),
            "kernelVersion": machine.kernel,
            "kubeProxyVersion": "",
            "kubeletVersion": VERSION,
            "machineID": machine.machine_id,
            "operatingSystem": "linux",
            "osImage": machine.os_image,
            "systemUUID": machine.system_uuid,
        });
        if let Ok(swap) = memory("SwapTotal")
            && swap > 0
        {
            status["nodeInfo"]["swap"] = json!({"capacity": swap});
        }
        if let Ok(images) = self.runtime.images().await {
            status["images"] = shown(images, self.options.status_images);
        }
        if let Ok(runtime) = self.runtime.status().await {
            set_runtime_features(&mut status, runtime);
        }
        let old = status["conditions"].take();
        status["conditions"] = self.conditions(old.as_array().map_or(&[], Vec::as_slice));
        status
    }

    fn conditions(&self, old: &[Value]) -> Value {
        let pressure = self.pressure.borrow().clone();
        let under = |kind| pressure.contains(&kind);
        let health = self.health.borrow().clone();
        // A runtime that is down says nothing of its network.
        let network = health.network.filter(|network| health.runtime.as_ref() != Some(network));
        let ending = self.shutting_down.borrow().then(|| "node is shutting down".to_owned());
        let trouble: Vec<String> = [health.runtime, network, ending].into_iter().flatten().collect();
        let ready = match trouble.as_slice() {
            [] => (true, "KubeletReady", "kubelet is posting ready status".to_owned()),
            [one] => (false, "KubeletNotReady", one.clone()),
            more => (false, "KubeletNotReady", format!("[{}]", more.join(", "))),
        };
        let resource = |kind, short: (&'static str, &str), enough: (&'static str, &str)| {
            let is = under(kind);
            let (reason, message) = if is { short } else { enough };
            (kind, (is, reason, message.to_owned()))
        };
        let ours = [
            resource(
                "MemoryPressure",
                ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
                ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
            ),
            resource(
                "DiskPressure",
                ("KubeletHasDiskPressure", "kubelet has disk pressure"),
                ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
            ),
            resource(
                "PIDPressure",
                ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
                ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
            ),
            ("Ready", ready),
        ];
        let now = Time::now().rfc3339();
        let mut conditions: Vec<Value> =
            old.iter().filter(|old| ours.iter().all(|(kind, _)| old["type"] != *kind)).cloned().collect();
        for (kind, (is, reason, message)) in ours {
            let status = if is { "True" } else { "False" };
            let before = old.iter().find(|old| old["type"] == kind && old["status"] == status);
            let since = before.map_or_else(|| now.clone().into(), |before| before["lastTransitionTime"].clone());
            if before.is_none() {
                self.announce(kind, is);
            }
            conditions.push(json!({
                "type": kind, "status": status, "reason": reason, "message": message,
                "lastHeartbeatTime": now, "lastTransitionTime": since,
            }));
        }
        conditions.into()
    }

    fn announce(&self, kind: &str, is: bool) {
        let reason = match (kind, is) {
            ("Ready", true) => "NodeReady",
            ("Ready", false) => "NodeNotReady",
            ("MemoryPressure", true) => "NodeHasInsufficientMemory",
            ("MemoryPressure", false) => "NodeHasSufficientMemory",
            ("DiskPressure", true) => "NodeHasDiskPressure",
            ("DiskPressure", false) => "NodeHasNoDiskPressure",
            ("PIDPressure", true) => "NodeHasInsufficientPID",
            _ => "NodeHasSufficientPID",
        };
        let name = &self.options.node_name;
        self.events.event(&reference(name), Kind::Normal, reason, format!("Node {name} status is now: {reason}"));
    }
}

/// Replaces what an earlier runtime reported, also with nothing.
fn set_runtime_features(status: &mut Value, mut runtime: cri::StatusResponse) {
    let Some(status) = status.as_object_mut() else { return };
    status.retain(|key, _| key != "runtimeHandlers" && key != "features");
    // containerd 2.0 lists them in random order, which would look like a change.
    runtime.runtime_handlers.sort_by(|one, other| one.name.cmp(&other.name));
    let handlers = runtime.runtime_handlers.iter().map(|handler| {
        let features = handler.features.unwrap_or_default();
        json!({"name": handler.name, "features": {
            "recursiveReadOnlyMounts": features.recursive_read_only_mounts,
            "userNamespaces": features.user_namespaces,
        }})
    });
    if !runtime.runtime_handlers.is_empty() {
        status.insert("runtimeHandlers".into(), handlers.collect());
    }
    if let Some(features) = runtime.features {
        status.insert("features".into(), json!({"supplementalGroupsPolicy": features.supplemental_groups_policy}));
    }
}

fn merge(list: &mut Value, ours: Value) {
    match (list.as_object_mut(), ours) {
        (Some(list), Value::Object(ours)) => list.extend(ours),
        (_, ours) => *list = ours,
    }
}

/// The largest images first.
fn shown(mut images: Vec<cri::Image>, most: usize) -> Value {
    images.sort_by_key(|image| std::cmp::Reverse(image.size));
    let shown = images.iter().take(most).map(|image| {
        let names: Vec<&String> = image.repo_digests.iter().chain(&image.repo_tags).take(MAX_NAMES).collect();
        json!({"names": names, "sizeBytes": image.size})
    });
    shown.collect()
}

/// Registers the node and keeps its status true until the caller drops it.
///
/// `registered` has the Node as it was last seen, `present` has it only while it exists. `seen` says that this process
/// has had a Node: one that is deleted after that is meant to be gone.
pub async fn keep(
    client: Client,
    node: Arc<Node>,
    registered: watch::Sender<Option<Object>>,
    present: watch::Sender<Option<Object>>,
    seen: &AtomicBool,
) {
    let mut logged_missing = false;
    let (mut health, mut pressure, mut ending) =
        (node.health.clone(), node.pressure.clone(), node.shutting_down.clone());
    let mut failures = 0_u32;
    let mut told = None;
    loop {
        health.mark_unchanged();
        pressure.mark_unchanged();
        ending.mark_unchanged();
        let may_create = node.options.register && !seen.load(Ordering::Relaxed);
        match tell(&client, &node, told, may_create).await {
            Ok(None) => {
                if !std::mem::replace(&mut logged_missing, true) {
                    let name = &node.options.node_name;
                    if node.options.register {
                        warn!(node = name, "the Node was deleted; it is registered again only by a restart");
                    } else {
                        info!(node = name, "registerNode is false: waiting for the Node to be created");
                    }
                }
                present.send_replace(None);
                tokio::time::sleep(node.options.status_interval).await;
            }
            Ok(Some((object, at))) => {
                seen.store(true, Ordering::Relaxed);
                logged_missing = false;
                present.send_replace(Some(object.clone()));
                if registered.borrow().is_none() {
                    info!(node = object.name(), "the node is registered");
                }
                registered.send_if_modified(|known| {
                    let new = known.as_ref().is_none_or(|known| known.uid() != object.uid());
                    *known = Some(object);
                    new
                });
                told = Some(at);
                failures = 0;
                tokio::select! {
                    _ = health.changed() => {}
                    _ = pressure.changed() => {}
                    _ = ending.changed() => {}
                    () = tokio::time::sleep(node.options.status_interval) => {}
                }
            }
            Err(error) => {
                if failures == 5 {
                    warn!(%error, "the node's status is not written, trying again");
                }
                tokio::time::sleep(RETRY.saturating_mul(1 << failures.min(5))).await;
                failures = failures.saturating_add(1);
            }
        }
    }
}

/// Writes what has changed. Returns the Node, if there is one, and when anything was written last.
async fn tell(
    client: &Client,
    node: &Node,
    told: Option<Time>,
    may_create: bool,
) -> Result<Option<(Object, Time)>, Error> {
    let now = Time::now();
    let mut object = match client.get(&NODES, "", &node.options.node_name).await {
        Ok(object) => object,
        Err(error) if error.is_not_found() && !may_create => return Ok(None),
        Err(error) if error.is_not_found() => {
            return Ok(Some((client.create(&NODES, &node.object().await).await?, now)));
        }
        Err(error) => return Err(error),
    };
    let mut reconciled = object.clone();
    for (key, value) in own_labels(&node.options) {
        reconciled["metadata"]["labels"][key] = value.into();
    }
    reconciled["metadata"]["annotations"][CONTROLLED_ATTACH] = "true".into();
    if let Ok(Some(image)) = node.runtime.sandbox_image().await {
        reconciled["metadata"]["annotations"][SANDBOX_IMAGE] = image.into();
    }
    if reconciled != object {
        object = client.update(&NODES, &reconciled).await?;
    }
    let boot = object.text("/status/nodeInfo/bootID").to_owned();
    let status = node.status(&object).await;
    if let Some(told) = told
        && now.since(told) < node.options.status_report_interval
        && without_heartbeats(&status) == without_heartbeats(&object["status"])
    {
        return Ok(Some((object, told)));
    }
    if !boot.is_empty() && boot != node.machine.boot_id {
        let (name, id) = (&node.options.node_name, &node.machine.boot_id);
        let message = format!("Node {name} has been rebooted, boot id: {id}");
        node.events.event(&reference(name), Kind::Warning, "Rebooted", message);
    }
    object["status"] = status;
    Ok(Some((client.update_status(&NODES, &object).await?, now)))
}

fn without_heartbeats(status: &Value) -> Value {
    let mut status = status.clone();
    for condition in status["conditions"].as_array_mut().into_iter().flatten() {
        condition["lastHeartbeatTime"] = Value::Null;
    }
    status
}
