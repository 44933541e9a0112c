//! What a server reports while it only reads its target: as a possible clone, or as a trial.

pub const PAUSED: &str = "backups are paused: this server has new hardware, and may be a clone";
pub const PAUSED_CURE: &str = "if the former machine stays off, stop rudder, run `rudder adopt`, and start it again";

pub const WITHHELD: &str = "this cluster is a test restore, so it writes no backups to its original's target";
pub const WITHHELD_FIX: &str =
    "if it is to replace the original, run `rudder backup promote`; otherwise give it a target of its own";
