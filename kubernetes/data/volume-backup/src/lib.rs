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
//! | [`storage`] | the files of one repository |
//! | [`repositories`], [`key_cache`] | creates and opens repositories, and keeps their passwords current |
//! | [`endpoint`] | what nodes may ask of a server |
//! | [`expiry`], [`retention`] | removes old snapshots, and the repositories of deleted volumes |
//! | [`read_back`] | finds damage in the repositories |
//! | [`health`], [`metrics`] | whether a claim is "ok"; which claims have no recent copy |
//! | [`survey`], [`markers`], [`observer`] | the generations that nodes hold; those that the target knows; both for the controller |
//! | [`service`], [`server`] | starts the parts of a server; what they share |
//! | [`controller`], [`plan`], [`placement`] | schedules backups, follows the disks, takes transfers from step to step, and fails replicated volumes over |
//! | [`provisioner`], [`rooms`], [`promises`] | provisions and expands the volumes that are images; which nodes have room for them |
//! | [`sets`] | copies the volumes of one pod at one moment |
//! | [`commands`], [`copies::choice`] | `rudder volume`; which copy is restored |
//! | [`volume_service`] | runs [`service`] with the current settings of the server |

pub mod commands;
mod controller;
pub mod copies;
mod endpoint;
mod expiry;
mod health;
mod key_cache;
mod markers;
mod metrics;
#[cfg(test)]
mod model;
mod observer;
pub mod placement;
mod plan;
mod promises;
mod provisioner;
pub mod read_back;
mod repositories;
mod retention;
mod rooms;
mod server;
mod service;
mod sets;
mod settings;
mod storage;
pub mod survey;
#[cfg(test)]
mod tests;
pub mod volume_service;

#[cfg(not(test))]
use node_agent::volumes::worker::command as worker;

#[cfg(test)]
use self::tests::worker;
