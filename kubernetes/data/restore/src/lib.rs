//! The commands that read the backups of a cluster, and bring back all of it or single objects.
//!
//! | module | job |
//! |---|---|
//! | [`restore`], [`inspect`] | `rudder restore`; `rudder backup list` and `verify` |
//! | [`promotion`] | `rudder backup promote` |
//! | [`replacement`] | the step of both that stops the former servers |
//! | [`activity`] | whether the original's backups still grow |
//! | [`history`] | the past of objects: `rudder history` and `rudder undelete` |
//! | [`export`] | all objects of one moment, for `rudder dev --from-backup` |
//! | [`on_disk`] | the backups on this machine, for `rudder status` and `rudder reset` |

mod activity;
pub mod export;
pub mod history;
pub mod inspect;
pub mod on_disk;
mod promotion;
mod replacement;
pub mod restore;
