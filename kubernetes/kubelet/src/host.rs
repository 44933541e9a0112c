//! What all pods of this node share.

use std::{fs, os::unix::fs::symlink, path::Path, sync::Arc, time::Instant};

use api_client::{Cache, Client, EventRecorder, resource::RUNTIME_CLASSES};
use schema::{Object, ObjectExt};
use serde_json::json;
use tokio::sync::{Semaphore, mpsc, watch};
use tracing::debug;

use crate::{
    Options,
    cgroup::Cgroups,
    node::{
        machine::{Disk, Machine, disk, memory},
        own_labels,
    },
    pod::{
        Order, Shown,
        admission::Admitted,
        fields::Facts,
        resources::{self, Amounts, Qos},
        spec,
    },
    runtime::{Runtime, cri},
    stats::{Meter, Metrics},
    time::Time,
};

pub struct Host {
    pub options: Options,
    pub client: Client,
    pub events: EventRecorder,
    pub runtime: Runtime,
    /// As container ids begin.
    pub runtime_name: String,
    pub cgroups: Cgroups,
    pub admitted: Admitted,
    pub meter: Meter,
    pub metrics: Metrics,
    /// The pods as they are.
    pub shown: Shown,
    pub started: Instant,
    pub began: Time,
    pub machine: Machine,
    pub allocatable: Amounts,
    pub node_addresses: Vec<String>,
    pub services: Arc<Cache>,
    pub objects: crate::objects::ObjectCache,
    pub exclusive_volumes: crate::pod::ExclusiveVolumes,
    pub pulls: Semaphore,
    /// Once it is registered.
    pub node: watch::Receiver<Option<Object>>,
    /// The node's conditions that say what is short.
    pub pressure: watch::Receiver<Vec<&'static str>>,
    pub shutting_down: watch::Receiver<bool>,
    /// To those who run the pods.
    pub orders: mpsc::Sender<Order>,
    /// What keeps pods from getting a network.
    pub network: watch::Receiver<Option<String>>,
}

impl Host {
    pub fn facts(&self, pod_addresses: Vec<String>) -> Facts {
        Facts { node_addresses: self.node_addresses.clone(), pod_addresses, allocatable: self.allocatable }
    }

    /// The runtime's own name for the pod's RuntimeClass.
    pub async fn runtime_handler(&self, pod: &Object) -> Result<String, String> {
        let class = pod.text("/spec/runtimeClassName");
        if class.is_empty() {
            return Ok(String::new());
        }
        let found = self.client.get(&RUNTIME_CLASSES, "", class).await;
        let found = found.map_err(|error| format!("failed to get RuntimeClass {class}: {error}"))?;
        Ok(found.text("/handler").to_owned())
    }

    /// What the runtime supports for pods with this handler. A runtime that does not say supports nothing.
    pub async fn handler_features(&self, handler: &str) -> Result<cri::RuntimeHandlerFeatures, String> {
        let status = self.runtime.status().await.map_err(|status| status.message().to_owned())?;
        let known = status.runtime_handlers.into_iter().find(|known| known.name == handler);
        Ok(known.and_then(|known| known.features).unwrap_or_default())
    }

    /// Whether the runtime can give a pod users of its own.
    pub async fn check_own_users(&self, handler: &str) -> Result<(), String> {
        match (self.handler_features(handler).await?.user_namespaces, handler) {
            (true, _) => Ok(()),
            (false, "") => Err("can't set `spec.hostUsers: false`, runtime does not support user namespaces".into()),
            (false, name) => Err(format!(
                "can't set `spec.hostUsers: false`, RuntimeClass handler \"{name}\" does not support user namespaces"
            )),
        }
    }

    /// The node as the API has it, or as it will be there.
    pub fn node_now(&self) -> Object {
        let allocatable = self.allocatable;
        self.node.borrow().clone().unwrap_or_else(|| {
            let mut labels = self.options.node_labels.clone();
            labels.extend(own_labels(&self.options).into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())));
            json!({"metadata": {"name": self.options.node_name, "labels": labels}, "status": {"allocatable": {
                "cpu": format!("{}m", allocatable.cpu),
                "memory": allocatable.memory.to_string(),
                "ephemeral-storage": allocatable.storage.to_string(),
                "pods": self.options.max_pods.to_string(),
            }}})
        })
    }

    /// What the runtime sets for a container on this node.
    pub fn container_limits(&self, pod: &Object, container: &Object) -> cri::LinuxContainerResources {
        let mut limits = resources::of_container(pod, container, self.machine.memory);
        limits.unified = resources::memory_controls(&Path::new("/sys/fs/cgroup").join(self.cgroups.of_pod(pod)));
        let swap = || resources::swap_share(pod, container, self.machine.memory, memory("SwapTotal").unwrap_or(0));
        resources::apply_options(&mut limits, &self.options, swap);
        limits
    }

    /// Gives the burstable pods together what they ask for.
    pub fn share_processors(&self) {
        let pods = self.shown.list();
        let burstable = pods.iter().filter(|pod| !spec::is_finished(pod) && Qos::of(pod) == Qos::Burstable);
        let wanted = burstable.map(|pod| resources::total(pod, "requests", "cpu")).sum();
        if let Err(error) = self.cgroups.share(wanted) {
            debug!(%error, "processors are not shared out");
        }
    }

    /// The disk where the runtime keeps images and what containers write.
    pub async fn image_disk(&self) -> Disk {
        let places = self.runtime.image_filesystems().await.unwrap_or_default();
        let place = places.into_iter().find_map(|place| disk(Path::new(&place.fs_id?.mountpoint)).ok());
        place.or_else(|| disk(&self.options.root_dir).ok()).unwrap_or_default()
    }

    /// Where log collectors look: a link from one folder for all containers.
    pub fn link_log(&self, pod: &Object, container: &str, id: &str, log: &Path) {
        let name = format!("{}_{}_{container}-{id}.log", pod.name(), pod.namespace());
        let linked = fs::create_dir_all(&self.options.container_logs_dir)
            .and_then(|()| symlink(log, self.options.container_logs_dir.join(name)));
        if let Err(error) = linked {
            debug!(%error, container, "log not linked");
        }
    }

    pub fn unlink_log(&self, id: &str) {
        let end = format!("-{id}.log");
        for link in fs::read_dir(&self.options.container_logs_dir).into_iter().flatten().flatten() {
            if link.file_name().to_string_lossy().ends_with(&end) {
                let _ = fs::remove_file(link.path());
            }
        }
    }
}
