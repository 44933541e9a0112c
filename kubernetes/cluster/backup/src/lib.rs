//! Backups of a cluster: the store's continuous backup and the keys, in a directory and optionally in S3.
//!
//! ```text
//! the store ─────> <backup-dir>/<series>/<cluster>/<member>/   ─┐
//! pki/ ─> keeper ─> <backup-dir>/<series>/keys-<time>.json      ─┴─> s3::mirror ─> s3://bucket/prefix/<series>/
//! ```
//!
//! This crate is internal to Rudder: what it exports may change in any release.
//!
//! | module | job |
//! |---|---|
//! | [`restore`], [`inspect`] | `rudder restore`; `rudder backup list` and `verify` |
//! | [`replacement`], [`promotion`] | the statement that a restored cluster has replaced its original; `rudder backup promote` |
//! | [`place`], [`activity`] | where that is stated; whether the original's backups there still grow |
//! | [`on_disk`] | the backups on this machine, for `rudder status` and `rudder reset` |
//! | [`keeper`], [`pause`] | what a running server does besides its store; the messages of a possible clone |
//! | [`read_back`] | its daily check for damage |
//! | [`destination`] | which series it writes to, while a disk comes and goes |
//! | [`exposure`], [`exposure_check`] | which places get no keys without a passphrase |
//! | [`history`] | the past of objects: `rudder history` and `rudder undelete` |
//! | [`export`] | all objects of one moment, for `rudder dev --from-backup` |
//! | [`volumes`] | backups of the contents of volumes, their restore, and moves between nodes |
//! | [`collection`], [`source`], [`moment`] | the backups that a command reads, and which of them has a moment |
//! | [`cluster_target`] | the target that the cluster records, for servers that name none |
//! | [`recorded_target`] | the backup settings that this machine's server uses |
//! | [`original_target`] | the places that a trial only reads |
//! | [`volume_service`] | runs a server's part of [`volumes`] with its current settings |
//! | [`s3`] | the copy of a series in a bucket: its upload, its expiry and its download |
//! | [`series`], [`keys`] | the backups of one store on one server; the saved `pki` directory |
//! | [`settings_file`] | reads the passphrase and the credentials, whose disk may hang |
//! | [`scratch`] | temporary directories |

mod activity;
pub mod cluster_target;
mod collection;
mod destination;
pub mod export;
pub mod exposure;
pub mod exposure_check;
pub mod history;
pub mod inspect;
pub mod keeper;
pub mod keys;
#[cfg(test)]
mod model;
mod moment;
pub mod on_disk;
pub mod original_target;
pub mod pause;
mod place;
mod promotion;
mod read_back;
mod recorded_target;
pub mod replacement;
pub mod restore;
mod s3;
mod scratch;
mod series;
mod settings_file;
pub mod source;
pub mod volume_service;
pub mod volumes;
