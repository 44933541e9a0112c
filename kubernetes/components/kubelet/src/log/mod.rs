//! Container log files in CRI's format: `<time> stdout|stderr F|P <text>`, where P marks a partial line.

#![allow(clippy::disallowed_methods, reason = "the node's logs, never a volume")]

mod copy;
mod files;
mod line;
mod rotate;

pub use copy::{LogOptions, copy};
pub use line::{Line, Stream};
pub use rotate::{remove, rotate_logs};
