//! The controllers that create and scale pods. `history.rs` and `template/` hold the revisions and template hashes that
//! several of them share.

pub mod autoscaler;
pub mod cron_job;
pub mod daemon_set;
pub mod deployment;
mod history;
pub mod job;
pub mod pod_group;
pub mod replica_set;
pub mod stateful_set;
mod template;
pub mod ttl_after_finished;

#[cfg(test)]
mod large;
