//! What users do, and what the controllers make of it, on an API server in memory and a clock that runs as fast as
//! there is nothing to do. [`stage::play`] plays a scene once undisturbed and then again and again, with the controllers
//! killed right after one of its writes: the end must be the same each time.

mod api;
mod kubelet;
mod patch;
mod rights;
mod served;
mod stage;

mod attachments;
mod autoscaler;
mod cron_job;
mod daemon_set;
mod deployment;
mod disruption;
mod garbage;
mod job;
mod leader;
mod local_path;
mod namespace;
mod nodes;
mod policy_status;
mod replica_set;
mod runner;
mod services;
mod stateful_set;
mod tokens;
mod volumes;
