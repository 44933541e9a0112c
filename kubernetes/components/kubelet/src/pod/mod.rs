//! Runs the pods of this node. The pod manager starts one worker per pod, which repeats: observe, plan, take one step.
//!
//! | module | job | upstream's `pkg/kubelet/` |
//! |---|---|---|
//! | `manager`, `orphans` | which pods there are | `pod/`, `kubelet_pods.go` |
//! | `source` | static pods and their mirror pods | `config/`, `pod/mirror_client.go` |
//! | `admission`, `support` | which pods may start, and which fields are refused | `lifecycle/predicate.go` |
//! | `preemption` | evicts pods for a critical one | `preemption/` |
//! | `allocation` | the resources that a pod has during a resize | `allocation/` |
//! | `lifecycle` | the worker, its state machine and its steps | `pod_workers.go`, `kuberuntime/` |
//! | `state`, `restart_all` | what a worker knows beyond the runtime's state | `reason_cache.go` |
//! | `cri_config` | from a pod's spec to CRI requests | `kuberuntime/` |
//! | `image` | pulls and credentials | `images/` |
//! | `volumes` | mounts a pod's volumes with `crate::volume` | `volumemanager/` |
//! | `probe` | startup, liveness and readiness probes | `prober/` |
//! | `status` | computes the status and writes it | `status/` |
//! | `gc`, `log_links` | removes dead containers, sandboxes and logs | `kuberuntime/kuberuntime_gc.go` |

mod admission;
mod allocation;
mod cri_config;
pub mod gc;
pub mod image;
mod lifecycle;
mod log_links;
mod manager;
mod orphans;
mod preemption;
mod probe;
mod restart_all;
pub mod source;
mod state;
mod status;
mod support;
#[cfg(test)]
mod upgrade;
mod volumes;

pub use manager::run;
