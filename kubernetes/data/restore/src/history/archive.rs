//! The backups as a source of versions for the console.

use schema::Object;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::{
    kinds::Selection,
    past::{self, Past},
    versions,
};

pub struct Version {
    pub revision: i64,
    /// When it was written, in RFC 3339.
    pub time: Option<String>,
    pub object: Object,
}

pub struct Backups {
    options: past::Options,
    stop: CancellationToken,
    /// A read unpacks a full backup into the data directory, and goes on if the page is left. Only one runs at a time.
    reading: Mutex<()>,
}

impl Backups {
    /// Fails if the caller cannot read the backups.
    pub async fn open(options: past::Options, stop: CancellationToken) -> anyhow::Result<Self> {
        Past::open(&options, &stop).await?;
        Ok(Self { options, stop, reading: Mutex::new(()) })
    }

    /// At most `limit` versions of the object, the newest first. `resource` is `PLURAL` or `PLURAL.GROUP`.
    pub async fn versions(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
        limit: usize,
    ) -> anyhow::Result<Vec<Version>> {
        let selection = Selection::new(resource, namespace, name);
        let _reading = self.reading.lock().await;
        // The backups grow and are pruned while the console runs.
        let past = Past::open(&self.options, &self.stop).await?;
        let key = selection.resolve(&past).await?.key;
        let mut versions = Vec::new();
        for versions::Version { revision, time, value, .. } in past.versions(&key).await?.into_iter().rev().take(limit)
        {
            let Some(value) = value else { continue };
            let object = past.decode(&key, &value).await?;
            versions.push(Version { revision, time: time.map(|time| time.to_string()), object });
        }
        Ok(versions)
    }
}
