//! Upgrades and reboots of a cluster's machines.
//!
//! A command writes the one [`Maintenance`](object::Maintenance) object. The leading server moves each machine through
//! its phases there, and names the phase in an annotation of the machine's Node. The machine then reads the object, does
//! its step, and answers in another annotation. Only the object is believed, since many may annotate a Node.
//!
//! | module | job |
//! |---|---|
//! | [`object`], [`report`] | the object, and what a machine says of itself |
//! | [`request`], [`downtime`] | what a command asks for, and the workloads that a reboot interrupts |
//! | [`package`], [`transfer`] | a release's files, and their way to the machines |
//! | [`controller`] | decides which machine goes next; cordons and drains |
//! | [`node`] | a machine's steps, with the trial of a new program |

pub mod controller;
pub mod downtime;
pub mod node;
pub mod object;
pub mod package;
pub mod report;
pub mod request;
pub mod transfer;
