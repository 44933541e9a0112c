//! The kubelet: it runs the pods of one node in a container runtime, through CRI.
//!
//! ```text
//! API server ──informer──> pod manager ──> one worker per pod: observe ─> plan::next ─> one step ─┐
//!      ^       manifests ──────^               ^   ^                                              │
//!      └── status, events ─────────────────────┘   └──── PLEG events, probes ──── runtime <───────┘
//! ```
//!
//! A module imports only modules from the rows below its own, or from its right:
//!
//! | modules | job |
//! |---|---|
//! | `standalone`, `run`, `reset` | entry points: bootstrap TLS, start all parts, remove all pods |
//! | [`inspect`] | the runtime, disks and resolver as the kubelet would see them, for `rudder doctor` |
//! | `server`, `eviction` | the kubelet's API on port 10250; the eviction manager, claims that fill a disk, and image garbage collection |
//! | `local_volumes` | what the embedding program needs to back up and restore local-path volumes |
//! | `pod` | the pod manager and the pod workers |
//! | `shutdown`, `stats`, `log` | graceful node shutdown, resource usage, container logs |
//! | `host` | the state that all of the above share |
//! | `images` | registry logins, mirrors and imported images that the caller of [`run`] knows |
//! | `credential_provider` | runs image credential provider plugins and caches their responses |
//! | `cgroup`, `node`, `volume` | pod and QoS cgroups; the Node object and its Lease; the volume manager, volume plugins and CSI |
//! | `dra` | dynamic resource allocation: drivers prepare the devices of ResourceClaims |
//! | `devices` | device plugins, CDI, and the CPU, memory and topology managers |
//! | `plugins` | registration of CSI drivers, DRA drivers and device plugins |
//! | `runtime`, `objects`, `on_demand`, `certificate` | the CRI client; the cache of Secrets and ConfigMaps; informers that few pods need; certificate rotation |
//! | `metrics`, `status_cache`, `pod_feed`, `paths`, `options` | metrics, the pods' newest statuses and their changes, directories, flags |
//! | `spec`, `hardware` | pure functions of a pod's spec; CPUs, NUMA nodes and huge pages |
//! | `blocking` | threads for file system calls that may hang |
//! | `disk`, `error`, `manifest`, `network_gate`, `termination`, `time` | small shared types and YAML files |
//!
//! Invariants:
//! - The runtime holds the state. Its labels and annotations have upstream's names, so a restarted kubelet, or
//!   upstream's, takes over the same containers.
//! - A pure function decides a pod's next step (`pod/lifecycle/plan.rs`).
//! - No volume's path is accessed on the async runtime (`volume/manager.rs`). `clippy.toml` lists the calls that
//!   can hang, and a module that makes one says why it may.
//! - The API server may be unavailable for any length of time: containers run, restart and are probed without it.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests may block"))]

mod blocking;
mod certificate;
mod cgroup;
mod credential_provider;
mod devices;
mod disk;
mod dra;
mod error;
mod eviction;
mod hardware;
mod host;
mod images;
pub mod inspect;
mod local_volumes;
mod log;
mod manifest;
mod metrics;
mod network_gate;
mod node;
mod objects;
mod on_demand;
mod options;
mod paths;
mod plugins;
mod pod;
mod pod_feed;
mod reset;
mod run;
mod runtime;
mod server;
mod shutdown;
mod spec;
mod standalone;
mod stats;
mod status_cache;
mod termination;
mod time;
mod volume;

pub use certificate::convert_client_key;
pub use error::Error;
pub use eviction::claims::stop_overfull_claims;
pub use images::Images;
use local_volumes::inventory;
pub use local_volumes::{Barred, Download, LocalVolume, LocalVolumes, Protection, Unused, VolumeError};
pub use network_gate::NetworkGate;
pub use options::{BadOption, FLAG_DECLARATIONS, FLAGS, Options, config_fields};
pub use reset::{kill_users, remove_all, thaw_pods};
pub use run::{Embedding, run};
pub use runtime::{RuntimeSettings, runtime_settings};
pub use server::Extension;
pub use standalone::{connect, renew_certificates, renewed, run_alone};
pub use volume::{image_file::offers::Offer, root::Root, workspace::Scratch};
