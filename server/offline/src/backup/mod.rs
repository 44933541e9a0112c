//! Backups of a member in a directory: full ones, and the log in between, so that any revision can be had back.
//!
//! ```text
//! a member ─> archive.rs: the log: one write, one sync
//!          ─> base.rs: checkpoint ─> a copy, manifest; retention.rs: removes what age.rs finds too old
//!          ─> room.rs: the size limit; burst.rs: what goes first when the log grows fast
//! pintlectl ─> catalog.rs: what is there ─> choose.rs ─> unpack.rs ─> restore.rs, history.rs; verify.rs ─> file.rs, segment.rs
//! ```
//!
//! [`segment`] and [`manifest`] say what stands in the files; `docs/development/format.md` says both, `docs/pintle/backups.md` how to use it.
//!
//! Invariants:
//! - What is missing in the archive is never skipped: a *chain* is the log without a gap, and after a gap begins another,
//!   with the reason in it and a full backup of its own.
//! - A full backup is there when its manifest is, and that is written last.
//! - A full backup shares no blocks with the store, nor with another full backup.

pub mod age;
pub mod archive;
pub mod base;
pub mod burst;
pub mod catalog;
pub mod choose;
mod error;
mod file;
pub mod history;
pub mod manifest;
pub mod restore;
pub mod retention;
pub mod room;
pub mod segment;
#[cfg(test)]
mod tests;
mod time;
pub mod unpack;
pub mod unshare;
pub mod verify;
mod writes;

pub use self::{
    base::Owner,
    error::{At, BackupError},
    time::Time,
};
