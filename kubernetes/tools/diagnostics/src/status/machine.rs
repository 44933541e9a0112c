//! This machine's place in its cluster, as its data directory has it, and its `rudder` process.

use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt as _, path::PathBuf};

use api_client::{Client, ClientConfig};
use cluster_config::data_dir::DataDir;
use control_plane::{
    halt::Removed,
    membership::{
        peer,
        protocol::SERVER_NAME,
        state::{Stage, State},
    },
};
use credentials::certificates;
use host::files;
use node_agent::balancer;
use serde::Serialize;

use super::{
    checks::{Check, Checks},
    space,
};
use crate::{findings::Finding, full_disks};

const START_CURE: &str = "`systemctl start rudder`. If it stops again, see `journalctl -u rudder` and `rudder doctor`";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Server,
    Worker,
}

impl Role {
    pub fn name(self) -> &'static str {
        if self == Self::Server { "server" } else { "worker" }
    }
}

pub struct Machine {
    pub data_dir: DataDir,
    pub role: Role,
    /// The node's name.
    pub name: String,
    /// The process that runs the server or the worker.
    pub process: Option<i32>,
    /// On a worker it is the default.
    pub state: State,
}

impl Machine {
    /// `None` if the machine is not part of a cluster.
    pub fn open(data_dir: &DataDir) -> anyhow::Result<Option<Self>> {
        data_dir.check_is_free()?;
        let (role, name) = if data_dir.is_server() {
            (Role::Server, data_dir.node_name(None)?)
        } else if data_dir.is_worker() {
            let certificate = files::read_if_exists(&data_dir.pki().join("kubelet-client-current.pem"))?;
            let user = certificates::subject(&certificate.unwrap_or_default()).map(|subject| subject.common_name);
            (Role::Worker, data_dir.node_name(user.as_deref().and_then(|user| user.strip_prefix("system:node:")))?)
        } else {
            return Ok(None);
        };
        let state = State::read(data_dir)?.unwrap_or_default();
        Ok(Some(Self { data_dir: data_dir.clone(), role, name, process: lock_holder(data_dir), state }))
    }

    fn kubeconfig(&self) -> PathBuf {
        if self.role == Role::Server { self.data_dir.admin_conf() } else { self.data_dir.node_conf() }
    }

    /// On a server its own API server or the virtual IP, and on a worker the address that it has joined.
    fn configured_url(&self) -> Option<String> {
        Some(ClientConfig::from_kubeconfig(&self.kubeconfig()).ok()?.server)
    }

    /// The URL of this server's API server, for when the store cannot be asked.
    pub(crate) fn own_url(&self) -> Option<String> {
        let configured = peer::address(&self.configured_url()?)?;
        let address = self.state.peer.map_or(configured.ip(), |peer| peer.ip());
        Some(peer::url(SocketAddr::new(address, configured.port())))
    }

    /// The other API servers that this machine remembers. On a worker, some may have left the cluster since.
    pub(crate) fn other_urls(&self) -> Vec<String> {
        match self.role {
            Role::Server => self.state.others.clone(),
            Role::Worker => self.configured_url().map_or_else(Vec::new, |url| balancer::urls(&self.data_dir, &url)),
        }
    }

    /// A client of one API server, with the administrator's identity on a server and the node's on a worker.
    pub fn client(&self, url: &str) -> Result<Client, api_client::Error> {
        let mut config = ClientConfig::from_kubeconfig(&self.kubeconfig())?;
        if config.server != url {
            config.server = url.to_owned();
            config.tls_server_name = Some(SERVER_NAME.into());
        }
        config.connect()
    }

    /// The disk of the data directory, and why `rudder` does not run.
    pub(super) fn check(&self, checks: &mut Checks) {
        let full = full_disks::of_data_dir(&self.data_dir);
        let mut stopped = self.why_stopped();
        if let Some(stopped) = stopped.as_mut().filter(|it| full.is_some() && it.cure == START_CURE) {
            stopped.cure = "make room on its disk first".into();
        }
        let filling = space::of_data_dir(&self.data_dir);
        if filling.is_ok() {
            checks.complete(Check::DATA_DISK);
        }
        if let Some(finding) = full.or(filling.ok().flatten()) {
            checks.add(Check::DATA_DISK, "", "", finding);
        }
        checks.findings.extend(stopped);
    }

    fn why_stopped(&self) -> Option<Finding> {
        if self.process.is_some() {
            return None;
        }
        let interrupted =
            |command: &str| Finding::error(format!("`rudder {command}` was interrupted"), "run that command again");
        Some(match &self.state.stage {
            _ if self.data_dir.restore_marker().exists() => interrupted("restore"),
            Stage::Copying | Stage::Joining { .. } => interrupted("join"),
            Stage::Recovering => interrupted("member recover"),
            Stage::Removed { reason } => Finding::error(
                Removed(reason.clone()).to_string(),
                "reset this machine, or let it join the cluster again",
            ),
            Stage::Member => Finding::error(
                "rudder is not running on this machine; its containers keep running, but no new ones start",
                START_CURE,
            ),
        })
    }
}

/// The process that has locked the data directory. Trying to take the lock could keep `rudder` from starting.
pub fn lock_holder(data_dir: &DataDir) -> Option<i32> {
    let identity = |path: PathBuf| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let lock = identity(data_dir.lock_file())?;
    // On btrfs and overlayfs, /proc/locks has other device numbers than `stat`, so the open files are compared.
    let has_lock = |pid: &i32| {
        let mut open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        open.any(|file| {
            fs::read_link(file.path()).is_ok_and(|path| path.file_name() == data_dir.lock_file().file_name())
                && identity(file.path()) == Some(lock)
        })
    };
    procfs::locks().ok()?.into_iter().filter_map(|lock| lock.pid).find(has_lock)
}
