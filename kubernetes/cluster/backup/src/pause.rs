//! What a server reports while it may be a clone.

pub const PAUSED: &str = "backups are paused: this server has new hardware, and may be a clone";
pub const PAUSED_CURE: &str = "if the former machine stays off, stop rudder, run `rudder adopt`, and start it again";
