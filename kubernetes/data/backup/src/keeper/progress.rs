//! When the store last added to its series, by this machine's clock. The files of a share are dated by the share's.

use std::{path::Path, time::SystemTime};

use parking_lot::Mutex;
use target::series;

#[derive(Default)]
pub struct Progress(Mutex<Option<Write>>);

#[derive(Clone, Copy)]
struct Write {
    modified: SystemTime,
    seen: SystemTime,
}

impl Progress {
    /// None unless the series' current chain has a full backup. It blocks.
    pub fn last_write(&self, series: &Path) -> Option<SystemTime> {
        let modified = series::last_write(series)?;
        let now = SystemTime::now();
        let mut last = self.0.lock();
        let seen = match *last {
            Some(last) if last.modified == modified => last.seen,
            Some(_) => now,
            // The write may be from before this process.
            None => modified.min(now),
        };
        *last = Some(Write { modified, seen });
        Some(seen)
    }
}
