//! The statement that a cluster is replaced. `rudder restore --replace` puts it into the cluster's branch of the backup
//! target, which is all that a former server and its successor have in common.

use std::time::Duration;

use anyhow::Context as _;
use client::{Client, Get};
use cluster_config::{data_dir::DataDir, options::ClusterOptions};
use control_plane::halt::Removed;
use futures::{StreamExt as _, stream::FuturesUnordered};
use lifecycle::lineage::Lineage;
use serde::{Deserialize, Serialize};
use target::{Target, directory::STATEMENT_PREFIX};
use tokio::time::{sleep, timeout};

use crate::stored;

/// How long a target that does not answer delays a start.
const START_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub struct Statement {
    /// The successor's.
    pub epoch: i64,
    /// The successor's name, and the time of the restore. Both are only shown.
    pub server: String,
    pub time: String,
    /// The successor's branch, if it is a promoted trial. It looks for a statement only there.
    pub trial: Option<String>,
}

impl Statement {
    /// `cluster` is the id that its series have.
    pub async fn read(target: &Target, cluster: &str) -> anyhow::Result<Option<Self>> {
        let text = target.read_text(&name(cluster)).await?;
        let parsed = text.map(|text| serde_json::from_str(&text)).transpose();
        parsed.with_context(|| format!("the file {} is damaged; delete it", name(cluster)))
    }

    pub async fn write(&self, target: &Target, cluster: &str) -> anyhow::Result<()> {
        target.create().await?;
        target.replace(&name(cluster), serde_json::to_vec(self)?.into()).await
    }
}

fn name(cluster: &str) -> String {
    format!("{STATEMENT_PREFIX}{cluster}")
}

/// A server's lookout for the statement. A target that cannot be read stops nothing.
pub struct Lookout {
    targets: Vec<Target>,
    store: Client,
    lineage: Lineage,
    interval: Duration,
}

impl Lookout {
    pub fn new(options: &ClusterOptions, store: &Client, lineage: &Lineage) -> Self {
        let flags = &options.backup.storage;
        let branch = lineage.branch();
        let directory = Target::in_directory(&flags.dir(&DataDir::at(&options.node.data.data_dir)), branch);
        let bucket = flags.backup_s3.as_ref().map(|location| Target::in_bucket(location, flags, branch));
        let targets = bucket.into_iter().chain([directory]).filter(|_| options.store.is_embedded()).collect();
        Self { targets, store: store.clone(), lineage: lineage.clone(), interval: options.backup.backup_s3_interval }
    }

    /// Call it before the API server starts: workers that reach a former server end the pods that it does not know.
    pub async fn check_at_start(&self) -> Result<(), Removed> {
        let looks = self.targets.iter().map(|target| self.look(target)).collect();
        // A target that hangs gives no event.
        timeout(START_TIMEOUT, first(looks)).await.ok().flatten().map_or(Ok(()), Err)
    }

    /// Returns once the cluster is replaced. Each target has its own loop, so one that hangs delays no other.
    pub async fn wait(&self) -> Removed {
        let watches = self.targets.iter().map(|target| self.watch(target)).collect();
        match first(watches).await {
            Some(removed) => removed,
            None => std::future::pending().await,
        }
    }

    async fn watch(&self, target: &Target) -> Option<Removed> {
        loop {
            // Poll, because a bucket has no event for a new object.
            sleep(self.interval).await;
            if let Some(removed) = self.look(target).await {
                return Some(removed);
            }
        }
    }

    async fn look(&self, target: &Target) -> Option<Removed> {
        self.find(target).await.unwrap_or_else(|error| {
            // The backups to the same place report the failure.
            tracing::debug!("cannot tell whether this cluster is replaced: {error:#}");
            None
        })
    }

    async fn find(&self, target: &Target) -> anyhow::Result<Option<Removed>> {
        let found = self.store.get(Get::key(stored::CLUSTER_KEY).serializable()).await?;
        let Some(cluster) = found.kvs.first().and_then(|pair| stored::uid(&pair.value)) else { return Ok(None) };
        let statement = Statement::read(target, &cluster).await.with_context(|| target.place.to_string())?;
        Ok(statement.filter(|found| self.lineage.is_replaced_by(found.epoch)).map(
            |Statement { server, time, .. }| {
                Removed(format!(
                    "this cluster was replaced by a restore on {server} at {time} (if that one is given up, \
                 `rudder restore --replace --from-server NAME` with this server's name brings the cluster back here)"
                ))
            },
        ))
    }
}

/// The first finding, without waiting for the other searches.
async fn first<F: Future<Output = Option<Removed>>>(mut searches: FuturesUnordered<F>) -> Option<Removed> {
    while let Some(found) = searches.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}
