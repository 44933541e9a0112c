//! The controllers of kube-controller-manager. A controller computes a plan of writes from the informer caches, and one
//! runner executes the plans of all.
//!
//! ```text
//! informers ──> event handlers ──> work queue ──> plan(key, view, now) ──> writes ──> API server
//!     ^                                                                                   │
//!     └───────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Imports point down this table.
//!
//! | directory | contents |
//! |---|---|
//! | `controller_manager/` | [`Options`], [`run`], the list of controllers, their service accounts, leader election |
//! | `workloads/` | ReplicaSet, Deployment, DaemonSet, StatefulSet, Job, CronJob, PodGroup, HorizontalPodAutoscaler |
//! | `network/` | Endpoints, EndpointSlice, ServiceCIDR |
//! | `volumes/` | binding, attach and detach, expansion, protection finalizers, the local-path provisioner |
//! | `devices/` | ResourceClaims, device taint eviction |
//! | `nodes/` | node lifecycle, taint eviction, IPAM, pod garbage collection |
//! | `auth/` | certificate signing, tokens, service accounts, ClusterRole aggregation, the root CA publisher |
//! | `policy/` | ResourceQuota, PodDisruptionBudget, ValidatingAdmissionPolicy |
//! | `deletion/` | the garbage collector and the namespace controller |
//! | `migration/` | StorageVersionMigration |
//! | `objects/` | shared rules: the ControllerRef manager, pods, selectors, discovery |
//! | `runner/` | the `Controller` trait, work queues, expectations, slow-start batches |
//! | `tuning.rs` | [`Tuning`]: periods, rates and thresholds |
//!
//! Invariants:
//! - `Controller::plan` is a pure function. It requests live reads through its `View`, and the runner performs them.
//! - A plan's size is bounded whatever an object asks for. It runs off the runtime's threads.
//! - The process may end between any two writes: the next plan continues from the stored objects.
//! - A key is synced again only when the informers show its last writes, so nothing is created twice.
//!
//! `kubernetes/README.md` describes how to add a controller.

mod auth;
mod controller_manager;
mod deletion;
mod devices;
mod migration;
mod network;
mod nodes;
mod objects;
mod policy;
mod runner;
mod tuning;
mod volumes;
mod workloads;

pub use auth::{certificates::CertificateOptions, tokens::KeyError};
pub use controller_manager::{Error, Options, account_client, known_controllers, run};
pub use nodes::{CidrError, NodeOptions, report_silent_machines};
pub use runner::{Counter, leads};
pub use tuning::Tuning;
pub use volumes::{VolumeOptions, class_of_claim, kind_for, provision_volume, storage_class, volume_root};
