//! Block devices that are made of files.
//!
//! ```text
//! image file ── loop device ──┬────────────── ext4, or a raw device
//!                             └── DRBD ──┬─── ext4, or a raw device
//! metadata ──── loop device ─────────────┘
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`image`] | preallocates a file, and finds its written parts |
//! | [`loop_device`] | makes a device of a file |
//! | [`ext4`] | formats, checks and mounts |
//! | [`drbd`] | the kernel's replication of one device to another machine |
//!
//! The kernel holds all state, so a device outlives the process that has set it up. Every call blocks, and may do so for
//! as long as a disk hangs.

pub mod drbd;
pub mod ext4;
pub mod image;
pub mod loop_device;
mod program;

pub use program::system_command;
