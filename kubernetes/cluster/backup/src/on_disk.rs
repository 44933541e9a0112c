//! The backups on this machine, for commands that do not read them.

use std::{path::PathBuf, time::SystemTime};

use cluster_config::data_dir::DataDir;

use crate::{restore, s3, scratch, series, volumes};

/// When the store last added to this server's series. `dir` is `--backup-dir`.
pub fn last_write(data_dir: &DataDir, dir: Option<PathBuf>) -> Option<SystemTime> {
    let name = std::fs::read_to_string(data_dir.backup_series()).ok().filter(|name| series::is_name(name))?;
    series::last_write(&dir.unwrap_or_else(|| data_dir.backups()).join(name))
}

/// The backups in the data directory, and the stores that restores have set aside. They hold the cluster's keys.
pub fn kept_in(data_dir: &DataDir) -> Vec<PathBuf> {
    let mut kept = restore::set_aside(data_dir);
    kept.extend(Some(data_dir.backups()).filter(|dir| dir.exists()));
    kept
}

/// For `rudder reset`: removes temporary directories, and deletes the backups in the data directory or says that they stay.
pub fn reset(data_dir: &DataDir, delete: bool) -> anyhow::Result<()> {
    scratch::remove_abandoned(data_dir.path());
    scratch::remove_abandoned(&data_dir.store());
    for dir in kept_in(data_dir) {
        if !delete {
            println!(
                "kept {}, with the cluster's objects and keys; `rudder reset --backups` deletes it",
                dir.display()
            );
        } else if dir == data_dir.backups() {
            // It may be a disk of its own, or a link to one, with other files.
            let is_series = |path: &&PathBuf| series::is_name(series::name(path)) && path.is_dir();
            series::entries(&dir)?.iter().filter(is_series).try_for_each(|series| series::remove(series))?;
            for repositories in [s3::VOLUMES, volumes::target::MOVES] {
                kubelet::remove_tree(&dir.join(repositories))?;
            }
            let _ = std::fs::remove_dir(&dir);
        } else {
            kubelet::remove_tree(&dir)?;
        }
    }
    Ok(())
}
