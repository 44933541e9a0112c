//! A directory or a bucket with backups.

use std::{
    fmt,
    path::{PathBuf, absolute},
};

use anyhow::anyhow;
use cluster_config::options::{backup::StorageOptions, s3_location::Location};
use tokio::task::spawn_blocking;

use crate::{
    s3::{self, Bucket},
    series::{self, Info},
    source::SourceOptions,
};

const INFO_BYTES_MAX: u64 = 64 << 10;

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

    pub async fn has_backups_of(&self, flags: &StorageOptions, cluster: &str) -> anyhow::Result<bool> {
        let dir = match self {
            Self::Bucket(location) => return has_series(&Bucket::new(location, flags)?, cluster).await,
            Self::Directory(dir) => dir.clone(),
        };
        let cluster = cluster.to_owned();
        let is_own = move |series: &PathBuf| Info::read(series).is_ok_and(|info| info.cluster == cluster);
        spawn_blocking(move || Ok(series::list(&dir)?.iter().any(is_own))).await?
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

/// One series of the cluster is enough, so others may be archived or damaged.
async fn has_series(bucket: &Bucket, cluster: &str) -> anyhow::Result<bool> {
    let (names, _) = bucket.children("").await?;
    for name in names.iter().rev().filter(|name| series::is_name(name)) {
        let json = match bucket.read(&format!("{name}/{}", series::INFO_FILE), None, INFO_BYTES_MAX).await {
            Err(error) if s3::is_archived(&error) => continue,
            json => json?,
        };
        if json.is_some_and(|json| Info::parse(&json).is_ok_and(|info| info.cluster == cluster)) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_archived_series_does_not_hide_the_others() {
        let (bucket, server) = s3::tests::serve("s3://bucket/site").await;
        for (second, cluster) in ["ours", "ours", "other", "archived"].into_iter().enumerate() {
            let name = format!("site/20260101T00000{second}Z-a-00000000/{}", series::INFO_FILE);
            let json = serde_json::to_vec(&Info::new(cluster.into(), "a".into())).unwrap();
            server.lock().objects.insert(name.clone(), (json.into(), schema::time::now()));
            server.lock().archived.extend((second % 2 == 1).then_some(name));
        }
        for (cluster, is_found) in [("ours", true), ("archived", false), ("missing", false)] {
            assert_eq!(has_series(&bucket, cluster).await.unwrap(), is_found, "{cluster}");
        }
    }
}
