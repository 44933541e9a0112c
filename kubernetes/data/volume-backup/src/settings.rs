//! What a server's flags say about the backups of volumes.

use std::time::Duration;

use cluster_config::options::backup::Options;
use target::source::has_target;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    /// Whether `--backup-s3` or `--backup-dir` is given. Without a target only a move has a repository, which a server
    /// creates in its data directory and removes afterwards.
    pub has_target: bool,
    /// The time between scheduled backups. `None` without a target, with `--backup=false`, and with an interval of 0.
    pub interval: Option<Duration>,
    /// Whether the target is only read, because this server may be a clone.
    pub is_paused: bool,
    /// Whether the target is only read, because it belongs to the original of this trial.
    pub is_withheld: bool,
}

impl Settings {
    pub fn new(flags: &Options) -> Self {
        let has_target = has_target(&flags.storage);
        let interval = flags.backup_volumes_interval;
        let interval = (has_target && flags.backup && !interval.is_zero()).then_some(interval);
        Self { has_target, interval, is_paused: flags.is_paused, is_withheld: flags.is_withheld }
    }
}
