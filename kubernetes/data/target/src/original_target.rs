//! The directories and buckets of a trial's original. Until it is promoted, a trial only reads them.
//!
//! `rudder restore` lists them in a file, because a server chooses where to back up before its store starts. The server
//! removes that file once the trial is promoted.

use std::{
    path::{PathBuf, absolute},
    time::Duration,
};

use client::Client;
use cluster_config::{
    data_dir::DataDir,
    options::backup::{Options, StorageOptions},
};
use control_plane::membership::identity;
use host::files;
use tokio::time::timeout;

use crate::{place::Place, source::SourceOptions};

/// The label `target` under which the metrics show that a trial's backups are withheld.
pub const METRIC_LABEL: &str = "original";

/// How long a place that does not answer delays a restore.
const PLACE_TIMEOUT: Duration = Duration::from_secs(30);

/// Those places of a restore that have backups of the cluster, or cannot be read.
pub async fn find(source: &SourceOptions, cluster: &str) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for place in Place::all(source)? {
        let has_backups = timeout(PLACE_TIMEOUT, place.has_backups_of(&source.storage, cluster)).await;
        if !matches!(has_backups, Ok(Ok(false))) {
            names.push(name(&place));
        }
    }
    Ok(names)
}

/// The same for any spelling of a directory's path. Links are not followed, because the disk may hang.
pub fn name(place: &Place) -> String {
    let Place::Directory(dir) = place else { return place.to_string() };
    let dir = absolute(dir).unwrap_or_else(|_| dir.clone());
    dir.components().collect::<PathBuf>().display().to_string()
}

/// Without `names` it removes the list.
pub fn save(data_dir: &DataDir, names: &[String]) -> anyhow::Result<()> {
    if names.is_empty() {
        files::remove(&data_dir.original_target())?;
    } else {
        files::write(&data_dir.original_target(), &serde_json::to_string(names)?, 0o600)?;
    }
    Ok(())
}

pub fn load(data_dir: &DataDir) -> anyhow::Result<Vec<String>> {
    let text = files::read_if_exists(&data_dir.original_target())?;
    Ok(text.map(|text| serde_json::from_str(&text)).transpose()?.unwrap_or_default())
}

/// Whether this machine is a server of a trial that has not been promoted.
pub fn is_trial(data_dir: &DataDir) -> bool {
    data_dir.original_target().exists()
}

/// While the list cannot be read, any place may be the original's.
fn is_originals(place: Option<Place>, data_dir: &DataDir) -> bool {
    place.is_some_and(|place| load(data_dir).map_or(true, |names| names.contains(&name(&place))))
}

fn has_originals_bucket(flags: &StorageOptions, data_dir: &DataDir) -> bool {
    is_originals(flags.backup_s3.clone().map(Place::Bucket), data_dir)
}

fn has_originals_directory(flags: &StorageOptions, data_dir: &DataDir) -> bool {
    is_originals(flags.backup_dir.clone().map(Place::Directory), data_dir)
}

/// The settings for the backups of the store, which go to the data directory instead of the original's places.
pub fn for_store(mut options: Options, data_dir: &DataDir) -> Options {
    if has_originals_bucket(&options.storage, data_dir) {
        options.storage.backup_s3 = None;
        options.is_withheld = true;
    }
    if has_originals_directory(&options.storage, data_dir) {
        options.storage.backup_dir = None;
        options.is_withheld = true;
    }
    options
}

/// The settings for volumes, which are restored from the original's target and not backed up.
pub fn for_volumes(mut options: Options, data_dir: &DataDir) -> Options {
    // Volumes use the bucket if there is one.
    let is_originals = match options.storage.backup_s3 {
        Some(_) => has_originals_bucket(&options.storage, data_dir),
        None => has_originals_directory(&options.storage, data_dir),
    };
    if is_originals {
        options.backup = false;
        options.is_withheld = true;
    }
    options
}

/// Waits until the cluster is no unpromoted trial, and removes the list. Returns whether there was one.
pub async fn release(store: &Client, data_dir: &DataDir) -> anyhow::Result<bool> {
    if !data_dir.original_target().try_exists()? {
        return Ok(false);
    }
    identity::until_promoted(store).await;
    save(data_dir, &[]).map(|()| true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;
    use crate::{
        series::{self, Info},
        testing::server_flags,
    };

    #[test]
    fn a_trial_writes_to_its_own_places_and_to_none_of_the_originals() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(root.path());
        let bucket = Place::Bucket("s3://bucket/live".parse().unwrap());
        save(&data_dir, &[name(&bucket), name(&Place::Directory("/live/".into()))]).unwrap();
        // Whether the store writes to the directory, the store writes to the bucket, and volumes are backed up.
        let writes = |flags: &str| {
            let store = for_store(server_flags(flags), &data_dir).storage;
            let volumes = for_volumes(server_flags(flags), &data_dir);
            [store.backup_dir.is_some(), store.backup_s3.is_some(), volumes.backup]
        };
        assert_eq!(writes("--backup-dir=/live"), [false, false, false]);
        assert_eq!(writes("--backup-dir=/own"), [true, false, true]);
        assert_eq!(writes("--backup-dir=/own --backup-s3=s3://bucket/live/"), [true, false, false]);
        assert_eq!(writes("--backup-dir=//live --backup-s3=s3://bucket/own"), [false, true, true]);

        fs::write(data_dir.original_target(), "[").unwrap();
        assert_eq!(writes("--backup-dir=/own"), [false, false, false]);
        save(&data_dir, &[]).unwrap();
        assert_eq!(writes("--backup-dir=/live"), [true, false, true]);
    }

    #[tokio::test]
    async fn a_place_without_the_clusters_backups_is_the_trials_own() {
        let root = tempfile::tempdir().unwrap();
        let live = root.path().join("live");
        let series = live.join(series::new_name("a"));
        Info::new("ours".into(), "a".into()).write(&series).unwrap();
        let arguments = [
            "test".to_owned(),
            format!("--from={}", series.display()),
            format!("--backup-dir={}", root.path().join("own").display()),
        ];
        let matches = SourceOptions::augment_args(Command::new("test")).get_matches_from(arguments);
        let source = SourceOptions::from_arg_matches(&matches).unwrap();
        assert_eq!(find(&source, "ours").await.unwrap(), [live.display().to_string()]);
    }
}
