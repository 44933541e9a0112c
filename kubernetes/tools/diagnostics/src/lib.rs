//! Finds what is wrong with a machine or a cluster. It changes nothing.
//!
//! | module | job |
//! |---|---|
//! | [`doctor`] | `rudder doctor`: a machine, before or after the start |
//! | [`status`] | `rudder status`: the cluster as this machine sees it. Notifications run the same checks |
//! | [`config_check`] | `rudder check-config`, and the same checks before a start |
//! | `failures` | what this node keeps retrying, for both |
//! | [`findings`] | a problem with its cure |

pub mod config_check;
pub mod doctor;
mod failures;
pub mod findings;
mod full_disks;
pub mod status;
