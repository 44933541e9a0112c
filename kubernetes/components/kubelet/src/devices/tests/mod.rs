//! Pods on described machines, with device plugins that speak gRPC.

#[allow(dead_code, reason = "the tests with containers use the rest")]
#[path = "../../../tests/pods/device_plugin.rs"]
mod device_plugin;
mod managers;
mod plugins;

use api_client::Client;
use api_types::{ApiObject, core::Pod};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;
use tower::util::BoxCloneSyncService;

use super::{plugin::api, *};
use crate::spec::fixture;
use device_plugin::FakePlugin;

const GPU: &str = "example.com/gpu";
const TIMEOUT: Duration = Duration::from_secs(120);

struct TestNode {
    devices: Arc<Devices>,
    directory: Arc<TempDir>,
    _server: AbortOnDropHandle<()>,
}

impl TestNode {
    fn new(managers: Managers) -> Self {
        Self::open(managers, Arc::new(tempfile::tempdir().unwrap()))
    }

    fn open(managers: Managers, directory: Arc<TempDir>) -> Self {
        let client = Client::over(BoxCloneSyncService::new(tower::service_fn(|_| std::future::pending())));
        let events = EventRecorder::new(client, "kubelet", "node");
        let path = directory.path();
        let devices = Devices::open(managers, path, path, PodWaker::default(), events, ObjectReference::default());
        Self { _server: AbortOnDropHandle::new(tokio::spawn(plugin::serve(devices.clone()))), devices, directory }
    }

    async fn restart(self, managers: Managers) -> Self {
        self.devices.save().await.unwrap();
        let directory = self.directory.clone();
        drop(self);
        // The old server closes its socket, and the new one removes those of the plugins.
        let node = Self::open(managers, directory);
        tokio::task::yield_now().await;
        node
    }

    /// Starts a plugin, and waits for its list. `devices` are ids with their NUMA nodes.
    async fn plugin(&self, resource: &str, devices: &[(&str, Option<i64>)]) -> FakePlugin {
        let plugin = FakePlugin::start(self.directory.path(), resource, devices).await;
        self.until(|state| state.available(resource).is_ok()).await;
        plugin
    }

    async fn until(&self, holds: impl Fn(&state::State) -> bool) {
        let mut changed = self.devices.changed.subscribe();
        tokio::time::timeout(TIMEOUT, changed.wait_for(|()| holds(&self.devices.state.lock()))).await.unwrap().unwrap();
    }

    /// What each container got, or the rejection.
    async fn admit(&self, pod: &Pod) -> String {
        match self.devices.admit(pod).await {
            Ok(()) => self.holdings(pod),
            Err(error) => {
                self.devices.release(pod.uid());
                format!("{}: {}", error.rejection().0, error.rejection().1)
            }
        }
    }

    fn holdings(&self, pod: &Pod) -> String {
        let describe = |name: &str| {
            let pinning = self.devices.pinning(pod.uid(), name);
            let held = self.devices.container_resources(pod, name);
            let mut parts: Vec<String> = held.devices.into_iter().flat_map(|entry| entry.device_ids).collect();
            parts.extend(pinning.exclusive.then(|| format!("cpus={}", pinning.cpus)));
            parts.extend((!held.memory.is_empty()).then(|| format!("mems={}", pinning.memory_nodes)));
            parts.join(" ")
        };
        crate::spec::containers(pod).map(|(_, container)| describe(&container.name)).collect::<Vec<_>>().join("; ")
    }
}

/// Each container is given by its name and its limits. Names begin with `init` or `sidecar` for those roles.
fn pod(uid: &str, containers: &[(&str, Value)]) -> Pod {
    let mut init = Vec::new();
    let mut regular = Vec::new();
    for (name, limits) in containers {
        let mut container = json!({"name": name, "resources": {"limits": limits, "requests": limits}});
        if name.starts_with("sidecar") {
            container["restartPolicy"] = "Always".into();
        }
        if name.starts_with("sidecar") || name.starts_with("init") { &mut init } else { &mut regular }.push(container);
    }
    fixture(json!({"metadata": {"uid": uid}, "spec": {"initContainers": init, "containers": regular}}))
}
