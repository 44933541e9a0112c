//! A pod's sandboxes and containers as the runtime reports them (upstream's `kubecontainer.PodStatus`).

use std::path::PathBuf;

use crate::time::Time;

#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Newest first.
    pub sandboxes: Vec<Sandbox>,
    /// Newest first.
    pub containers: Vec<RuntimeContainer>,
}

#[derive(Clone, Debug, Default)]
pub struct Sandbox {
    pub id: String,
    pub attempt: u32,
    pub ready: bool,
    pub created: Time,
    /// Empty for a sandbox on the host network.
    pub addresses: Vec<String>,
    pub host_network: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RuntimeState {
    Created,
    Running,
    Exited,
    #[default]
    Unknown,
}

#[derive(Clone, Debug, Default)]
pub struct RuntimeContainer {
    pub id: String,
    /// `<runtime>://<id>`, the `containerID` of the API.
    pub reference: String,
    pub sandbox: String,
    pub name: String,
    pub restarts: u32,
    /// The hash of the spec from which the container was created.
    pub hash: String,
    /// The exit time that began the round of `RestartAllContainers` in which the container was created.
    pub round: Option<Time>,
    pub state: RuntimeState,
    pub created: Time,
    pub started: Time,
    pub finished: Time,
    pub exit_code: i32,
    pub reason: String,
    pub message: String,
    pub image: String,
    pub image_ref: String,
    pub log_path: String,
    /// Where the termination message is on the node. It may be in a volume.
    pub message_file: Option<PathBuf>,
    /// Paths in the container whose submounts are read-only too.
    pub recursive_read_only: Vec<String>,
    /// The uid, gid and supplemental groups, if the runtime reports them.
    pub user: Option<(i64, i64, Vec<i64>)>,
}

impl RuntimeContainer {
    pub fn may_run(&self) -> bool {
        matches!(self.state, RuntimeState::Running | RuntimeState::Unknown)
    }
}

impl Observed {
    /// The newest container of this name.
    pub fn latest(&self, name: &str) -> Option<&RuntimeContainer> {
        self.containers.iter().find(|container| container.name == name)
    }

    /// The second newest container of this name.
    pub fn previous(&self, name: &str) -> Option<&RuntimeContainer> {
        self.containers.iter().filter(|container| container.name == name).nth(1)
    }

    /// The newest sandbox if containers can run in it.
    pub fn usable_sandbox(&self, host_network: bool) -> Option<&Sandbox> {
        let newest = self.sandboxes.first()?;
        let alone = self.sandboxes.iter().filter(|sandbox| sandbox.ready).count() == 1;
        let connected = newest.host_network == host_network && (host_network || !newest.addresses.is_empty());
        (newest.ready && alone && connected).then_some(newest)
    }

    /// The primary address of the newest sandbox.
    pub fn pod_address(&self) -> Option<&str> {
        self.sandboxes.first()?.addresses.first().map(String::as_str)
    }

    /// Whether nothing of the pod has been created yet.
    pub fn is_new(&self) -> bool {
        self.sandboxes.is_empty() && self.containers.is_empty()
    }

    /// Whether anything of the pod still runs or may run.
    pub fn is_alive(&self) -> bool {
        self.sandboxes.iter().any(|sandbox| sandbox.ready) || self.containers.iter().any(RuntimeContainer::may_run)
    }
}
