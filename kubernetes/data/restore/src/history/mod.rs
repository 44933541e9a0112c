//! The past of objects: `rudder history` and `rudder undelete`.
//!
//! | module | job |
//! |---|---|
//! | [`show`], [`undelete`] | the commands |
//! | [`archive`] | the same versions for `rudder console --backups` |
//! | [`kinds`] | from `KIND/NAME` to a key of the store |
//! | [`past`] | versions and former states, from the store and the backups |
//! | [`versions`] | one list of a key's versions across series and restores |
//! | [`volumes`] | the trash and the removers of volumes, also for `rudder restore` |

pub mod archive;
pub(crate) mod kinds;
pub mod past;
pub mod show;
pub mod undelete;
mod versions;
pub(crate) mod volumes;
