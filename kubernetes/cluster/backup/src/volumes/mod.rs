//! Backups of the contents of volumes: one restic repository for each, which nodes read and append to through a server.
//!
//! ```text
//! node ── tasks, reports, files ──> endpoint ──> <target>/volumes/<volume>/
//!                                      └───────> the annotations of the PersistentVolume
//! ```
//!
//! The annotation `rudder.io/node`, and never a label, says which node a volume is on, because a node can change its
//! own labels. A server records the id of the repository in the volume before it hands out a task that needs one.
//!
//! | module | job |
//! |---|---|
//! | [`settings`] | what the flags say about volumes |
//! | [`copies`] | a volume's copies, for the commands |
//! | [`target`], [`directory`] | the directory or bucket with the repositories |
//! | [`storage`] | the files of one repository |
//! | [`repositories`], [`key_cache`] | creates and opens repositories, and keeps their passwords current |
//! | [`endpoint`] | what nodes may ask of a server |
//! | [`expiry`], [`retention`] | removes old snapshots, and the repositories of deleted volumes |
//! | [`read_back`] | finds damage in the repositories |
//! | [`health`], [`metrics`] | whether a claim is "ok"; which claims have no recent copy |
//! | [`on_nodes`] | what the nodes' disks hold, for the commands |
//! | [`service`], [`server`] | starts the parts of a server; what they share |
//! | [`state`] | a volume's annotations, and a node's task, access and report |
//! | [`controller`], [`plan`], [`placement`] | schedules backups, and takes moves and restores from step to step |
//! | [`sets`] | copies the volumes of one pod at one moment |
//! | [`commands`], [`choice`] | `rudder volume`; which copy is restored |

pub(crate) mod choice;
pub mod commands;
mod controller;
pub(crate) mod copies;
mod directory;
mod endpoint;
mod expiry;
pub(crate) mod health;
mod key_cache;
mod metrics;
pub(crate) mod on_nodes;
pub(crate) mod placement;
pub(crate) mod plan;
pub(crate) mod read_back;
mod repositories;
mod retention;
mod server;
pub mod service;
mod sets;
pub mod settings;
pub(crate) mod state;
mod storage;
pub(crate) mod target;
#[cfg(test)]
mod tests;

#[cfg(not(test))]
use node_agent::volumes::worker::command as worker;

pub(crate) use self::directory::{STATEMENT_PREFIX, own_entries};
#[cfg(test)]
use self::tests::worker;
