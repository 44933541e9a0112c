//! Backups of a cluster: the store's continuous backup and the keys, in a directory and optionally in S3.
//!
//! ```text
//! the store ─────> <backup-dir>/<series>/<cluster>/<member>/   ─┐
//! pki/ ─> keeper ─> <backup-dir>/<series>/keys-<time>.json      ─┴─> s3::mirror ─> s3://bucket/prefix/<series>/
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`keeper`] | what a running server does besides its store |
//! | [`read_back`] | its daily check for damage |
//! | [`destination`] | which series it writes to, while a disk comes and goes |
//! | [`cluster_target`] | the target that the cluster records, for servers that name none |
//! | [`s3`] | the copy of a series in a bucket: its upload, its expiry and its download |
//! | [`replacement`] | the statement that a restored cluster has replaced its original |
//! | [`collection`] | the backups that a command reads, and which of them has a moment |
//! | [`stored`] | decodes the objects in the store |
//! | [`scratch`] | temporary directories |

pub mod cluster_target;
pub mod collection;
mod destination;
pub mod keeper;
mod read_back;
pub mod replacement;
mod s3;
pub mod scratch;
pub mod stored;
