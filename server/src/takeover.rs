//! A member that is started on etcd's data directory goes on with it: [`offline::import::take_over`] makes Pintle's of it.

use host::systemd;
use offline::import::{self, ImportError, Place, Progress};

use crate::config::Config;

/// The configuration with the directories that Pintle uses, which are made first where there is only etcd's data. Blocks.
pub fn take_over(config: Config, progress: &Progress) -> Result<Config, ImportError> {
    let place = Place { name: config.name.clone(), data_dir: config.data_dir.clone(), wal_dir: config.wal_dir.clone() };
    let begins = || systemd::notify(systemd::STARTS_FOR_LONG);
    let taken = import::take_over(&place, config.tuning.v2_data, begins, progress)?;
    let Some(Place { data_dir, wal_dir, .. }) = taken else { return Ok(config) };
    Ok(Config { data_dir, wal_dir, ..config })
}
