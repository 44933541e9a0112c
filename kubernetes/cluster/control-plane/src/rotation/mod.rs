//! Rotations of the cluster's keys, without downtime. The crate `credentials` has what each phase changes in the files.
//!
//! ```text
//! rudder rotate ──> store: keys sealed for each server ──> servers ──> cluster-info ──> nodes
//!       ^─────────────── acknowledgements ────────────────────┴───── Node annotation ─────┘
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`steps`] | the command's steps |
//! | [`installer`] | what a server does at a change; a node's part is in `node_agent::keys` |
//! | [`records`], [`sealing`] | the keys on their way through the store |

pub mod installer;
mod records;
mod sealing;
pub mod steps;
