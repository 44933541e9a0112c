//! A directory or a bucket in which a replacement is stated.

use std::{
    fmt,
    path::{PathBuf, absolute},
};

use anyhow::anyhow;
use cluster_config::options::{backup::StorageOptions, s3_location::Location};

use crate::{series, source::SourceOptions, volumes::target::Target};

pub enum Place {
    Directory(PathBuf),
    Bucket(Location),
}

impl Place {
    /// `--backup-s3`, `--backup-dir` and each `--from`, without repeats.
    pub fn all(source: &SourceOptions) -> anyhow::Result<Vec<Self>> {
        let flags = &source.storage;
        let mut places: Vec<Self> = flags.backup_s3.clone().map(Self::Bucket).into_iter().collect();
        places.extend(flags.backup_dir.clone().map(Self::Directory));
        for named in source.from.iter().map(|named| series::place_of(named)) {
            let place = if named.starts_with("s3://") {
                Self::Bucket(named.parse().map_err(|why| anyhow!("--from: {why}"))?)
            } else {
                Self::Directory(absolute(named)?)
            };
            if places.iter().all(|known| known.to_string() != place.to_string()) {
                places.push(place);
            }
        }
        Ok(places)
    }

    pub fn target(&self, flags: &StorageOptions, branch: Option<&str>) -> Target {
        match self {
            Self::Directory(dir) => Target::in_directory(dir, branch),
            Self::Bucket(location) => Target::in_bucket(location, flags, branch),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(dir) => dir.display().fmt(out),
            Self::Bucket(location) => location.fmt(out),
        }
    }
}

/// A branch in each of the places.
pub fn targets(places: &[Place], flags: &StorageOptions, branch: Option<&str>) -> Vec<Target> {
    places.iter().map(|place| place.target(flags, branch)).collect()
}
