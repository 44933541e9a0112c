//! The pods of this node: one [`worker`] each, which repeats *observe, decide, do one step*.
//!
//! | file | |
//! |---|---|
//! | `plan` | the state machine, a pure function |
//! | `observed`, `memory` | its arguments: what the runtime has, what only the worker knows |
//! | `roster` | which pods there are |
//! | `manifest`, `mirror`, `left_behind` | those that do not come from the API |
//! | `admission` | which of them may begin |
//! | `support` | the fields that are refused |
//! | `worker` | does the steps |
//! | `start`, `stop`, `hooks`, `image`, `storage` | the longer steps |
//! | `config`, `environment`, `fields`, `dns`, `hosts`, `security`, `resources` | from a pod's spec to the runtime's words |
//! | `credentials`, `pull_records` | who may pull and use an image |
//! | `garbage`, `cni_state` | remove dead containers, old sandboxes, logs, and what a power cut left |
//! | `monitor`, `status`, `lost`, `conditions`, `report` | from what there is to the API |

pub mod admission;
mod cni_state;
mod conditions;
pub mod config;
mod credentials;
mod dns;
mod env_file;
pub mod environment;
pub mod expansion;
pub mod fields;
pub mod garbage;
mod hooks;
mod hosts;
mod http;
pub mod image;
mod left_behind;
mod lost;
mod manifest;
mod memory;
mod mirror;
mod monitor;
pub mod observed;
mod plan;
mod probe;
pub mod pull_records;
mod report;
mod resize;
pub mod resources;
mod restart_all;
mod roster;
mod security;
mod shown;
pub mod spec;
mod start;
mod status;
mod stop;
mod storage;
mod support;
mod tokens;
#[cfg(test)]
mod upgrade;
mod users;
mod worker;

pub use memory::Verdict;
pub use roster::{Order, run};
pub use shown::Shown;
pub use storage::ExclusiveVolumes;

use schema::{Object, ObjectExt};

use crate::time::Time;

/// The pod as if somebody had just deleted it.
fn deleted(mut pod: Object) -> Object {
    if !pod.is_deleted() {
        pod["metadata"]["deletionTimestamp"] = Time::now().rfc3339().into();
        let grace = stop::pod_grace(&pod);
        pod["metadata"]["deletionGracePeriodSeconds"] = grace.into();
    }
    pod
}
