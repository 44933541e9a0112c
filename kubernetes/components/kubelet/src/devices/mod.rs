//! What containers get for themselves: the devices of device plugins, exclusive CPUs, and memory on certain NUMA nodes.
//!
//! | modules | job |
//! |---|---|
//! | `allocate`, `report` | admission, container start and release; what the node's and the pods' statuses show |
//! | `plugin`, `socket`, `checkpoint` | the device plugin API; gRPC on a Unix socket; the state on disk |
//! | `plan` | chooses everything for one pod, without I/O |
//! | `cpu`, `memory`, `topology` | the static CPU and memory managers, and the topology manager that aligns them |
//! | `state`, `edits`, `cdi` | who holds what; what a container's configuration gets; CDI for runtimes without it |

#![allow(clippy::disallowed_methods, reason = "the node's own files, never a volume")]

mod allocate;
pub mod cdi;
mod checkpoint;
mod cpu;
mod edits;
mod error;
mod memory;
mod plan;
mod plugin;
mod report;
pub mod socket;
mod state;
#[cfg(test)]
mod tests;
mod topology;
mod waker;

#[allow(clippy::all, reason = "generated")]
pub mod podresources {
    tonic::include_proto!("v1");
}

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use api_client::EventRecorder;
use api_types::core::ObjectReference;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub use edits::ContainerEdits;
pub use error::Error;
pub use plugin::SOCKET;
pub use waker::PodWaker;

use crate::{
    Options,
    hardware::{self, Hardware},
    options::{
        eviction::Signal,
        managers::{ManagerOptions, TopologyPolicy},
    },
    runtime::Runtime,
};
use checkpoint::Checkpoints;

/// Plugins have this path built in, so it does not follow `--root-dir`.
pub const PLUGIN_DIRECTORY: &str = "/var/lib/kubelet/device-plugins";
/// The directory of the pod resources socket, in the root directory.
pub const POD_RESOURCES_DIRECTORY: &str = "pod-resources";

/// The least time between two checkpoints that no pod waits for.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The managers that are on, with the parts of the machine that they hand out.
#[derive(Default)]
pub struct Managers {
    cpu: Option<cpu::CpuManager>,
    memory: Option<memory::MemoryMap>,
    topology: topology::TopologyManager,
}

impl Managers {
    /// `memory` is the machine's capacity. The error says which setting does not fit the machine.
    pub(crate) fn of_machine(options: &Options, memory: i64) -> Result<Self, String> {
        let settings = ManagerOptions::of(&options.document).map_err(|error| error.to_string())?;
        if (&settings.cpu, &settings.reserved_memory, settings.topology.policy) == (&None, &None, TopologyPolicy::None)
        {
            return Ok(Self::default());
        }
        let mut hardware =
            Hardware::read(Path::new("/sys/devices/system"), memory).map_err(|error| error.to_string())?;
        if settings.cpu.is_some() || settings.reserved_memory.is_some() {
            let permitted =
                hardware::permitted_cpus().ok_or("the static managers need the cpuset cgroup controller")?;
            hardware.cpus.retain(|id, _| permitted.contains(id));
        }
        let reserved_memory = options.reserved.memory + options.pressure.hard(Signal::MemoryAvailable, memory);
        Self::new(settings, &hardware, options.reserved.cpu, reserved_memory)
    }

    fn new(
        settings: ManagerOptions,
        hardware: &Hardware,
        reserved_cpu: i64,
        reserved_memory: i64,
    ) -> Result<Self, String> {
        let cpu = settings.cpu.map(|options| cpu::CpuManager::new(options, hardware.cpus.clone(), reserved_cpu));
        let memory = settings.reserved_memory.map(|list| memory::MemoryMap::new(&list, hardware, reserved_memory));
        let topology = topology::TopologyManager::new(settings.topology, hardware)?;
        Ok(Self { cpu: cpu.transpose()?, memory: memory.transpose()?, topology })
    }

    /// The number of CPUs that the static CPU manager has, if it is on. The kubelet itself may be confined to fewer.
    pub(crate) fn cpu_count(&self) -> Option<i64> {
        self.cpu.as_ref()?.count().try_into().ok()
    }
}

pub struct Devices {
    managers: Managers,
    state: Mutex<state::State>,
    /// The lock is held from encoding the state until it is written, so that no older state follows a newer one.
    checkpoints: Mutex<Checkpoints>,
    /// Marked after each change of the state.
    changed: watch::Sender<()>,
    capacity_changed: Notify,
    /// The directory of the plugins' sockets.
    directory: PathBuf,
    /// Cancelled when [`Self::run`] is dropped.
    stopped: CancellationToken,
    waker: PodWaker,
    events: EventRecorder,
    node: ObjectReference,
}

impl Devices {
    /// Restores the state from the checkpoints in the two directories.
    pub fn open(
        managers: Managers,
        plugin_directory: &Path,
        root_directory: &Path,
        waker: PodWaker,
        events: EventRecorder,
        node: ObjectReference,
    ) -> Arc<Self> {
        let (checkpoints, state) = Checkpoints::open(plugin_directory, root_directory, &managers);
        Arc::new(Self {
            managers,
            state: Mutex::new(state),
            checkpoints: Mutex::new(checkpoints),
            changed: watch::Sender::new(()),
            capacity_changed: Notify::new(),
            directory: plugin_directory.to_owned(),
            stopped: CancellationToken::new(),
            waker,
            events,
            node,
        })
    }

    /// Registers plugins, keeps the checkpoints current and sets cpusets, until the caller drops the future.
    pub async fn run(self: &Arc<Self>, runtime: &Runtime, pod_uids: impl Fn() -> Vec<String>) {
        tokio::join!(plugin::serve(self.clone()), self.save_changes(), cpu::reconcile(self, runtime, pod_uids));
    }

    /// Whether the socket at which plugins register exists.
    pub(crate) fn has_socket(&self) -> bool {
        self.directory.join(SOCKET).exists()
    }

    async fn save_changes(self: &Arc<Self>) {
        let mut changed = self.changed.subscribe();
        let mut failing = false;
        let tracker = ::host::failures::Tracker::new("kubelet plugins");
        loop {
            let saved = self.save().await;
            if let Some(error) = saved.as_ref().err().filter(|_| !failing) {
                warn!(%error, "cannot write a checkpoint, retrying");
            }
            match &saved {
                Ok(_) => tracker.succeeded(),
                Err(error) => tracker.failed(format!("the checkpoint of devices is not written: {error}")),
            }
            failing = saved.is_err();
            // The delay limits the rate of writes, and is the backoff after a failed one.
            tokio::time::sleep(SAVE_INTERVAL).await;
            if !failing {
                let _ = changed.changed().await;
            }
        }
    }

    async fn save(self: &Arc<Self>) -> io::Result<()> {
        let this = self.clone();
        let write = move || {
            let mut checkpoints = this.checkpoints.lock();
            let texts = Checkpoints::encode(&this.state.lock(), &this.managers);
            checkpoints.write(texts)
        };
        tokio::task::spawn_blocking(write).await?
    }
}

/// Removes the sockets and the checkpoints, and their directories if no other program has files there.
pub fn remove_files(root_directory: &Path) {
    let plugins = Path::new(PLUGIN_DIRECTORY);
    let pod_resources = root_directory.join(POD_RESOURCES_DIRECTORY);
    let _ = fs::remove_file(plugins.join(checkpoint::DEVICES_FILE));
    for file in [checkpoint::CPU_FILE, checkpoint::MEMORY_FILE] {
        let _ = fs::remove_file(root_directory.join(file));
    }
    for directory in [plugins, &pod_resources] {
        plugin::remove_sockets(directory);
        let _ = fs::remove_dir(directory);
    }
}
