//! What the runtime has of a pod.

use crate::time::Time;

#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Newest first.
    pub sandboxes: Vec<Sandbox>,
    /// Newest first.
    pub containers: Vec<Container>,
}

#[derive(Clone, Debug, Default)]
pub struct Sandbox {
    pub id: String,
    pub attempt: u32,
    pub ready: bool,
    pub created: Time,
    /// None for one in the node's network.
    pub addresses: Vec<String>,
    pub host_network: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    Created,
    Running,
    Exited,
    #[default]
    Unknown,
}

#[derive(Clone, Debug, Default)]
pub struct Container {
    pub id: String,
    /// The id with the runtime's name before it, as the API shows it.
    pub reference: String,
    pub sandbox: String,
    pub name: String,
    pub restarts: u32,
    /// Of the definition it was made from.
    pub hash: String,
    pub state: State,
    pub created: Time,
    pub started: Time,
    pub finished: Time,
    pub exit_code: i32,
    pub reason: String,
    pub message: String,
    pub image: String,
    pub image_ref: String,
    pub log_path: String,
    /// Paths in the container whose submounts are read-only too.
    pub recursive_read_only: Vec<String>,
    /// User, group and further groups, where the runtime tells them.
    pub user: Option<(i64, i64, Vec<i64>)>,
}

impl Container {
    pub fn may_run(&self) -> bool {
        matches!(self.state, State::Running | State::Unknown)
    }
}

impl Observed {
    /// The newest container of this name.
    pub fn latest(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|container| container.name == name)
    }

    /// The one before the newest.
    pub fn previous(&self, name: &str) -> Option<&Container> {
        self.containers.iter().filter(|container| container.name == name).nth(1)
    }

    /// The newest sandbox if containers can run in it.
    pub fn usable_sandbox(&self, host_network: bool) -> Option<&Sandbox> {
        let newest = self.sandboxes.first()?;
        let alone = self.sandboxes.iter().filter(|sandbox| sandbox.ready).count() == 1;
        let connected = newest.host_network == host_network && (host_network || !newest.addresses.is_empty());
        (newest.ready && alone && connected).then_some(newest)
    }

    /// Whether nothing of the pod has been made yet.
    pub fn is_new(&self) -> bool {
        self.sandboxes.is_empty() && self.containers.is_empty()
    }

    /// Whether anything of the pod still runs or may run.
    pub fn is_alive(&self) -> bool {
        self.sandboxes.iter().any(|sandbox| sandbox.ready) || self.containers.iter().any(Container::may_run)
    }
}
