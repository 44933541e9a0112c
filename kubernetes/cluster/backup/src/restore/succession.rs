//! Whether the restored cluster is a trial or replaces its original, and what the command says and records about that.

use anyhow::Context as _;
use control_plane::membership::identity::{self, CLUSTER_KEY, LINEAGE_KEY};
use lifecycle::{
    disk::Disk,
    lineage::Lineage,
    plan::{self, Intent, Purpose},
};
use offline::backup::Time;
use storage::Store;
use tokio::runtime::Handle;

use crate::{
    collection::each_key,
    replacement::Statement,
    source::SourceOptions,
    volumes::{copies, target::Target},
};

/// What is known before the store is built.
pub struct Request<'a> {
    pub source: &'a SourceOptions,
    intent: Intent,
    disk: Disk,
    /// The id that the cluster's series have.
    series_cluster: String,
}

pub struct Succession {
    pub purpose: Purpose,
    /// The id in the restored store.
    pub cluster: Option<String>,
    /// That of the backup, and that of the restored cluster.
    pub former: Lineage,
    pub lineage: Lineage,
    /// Where a replacement is stated.
    targets: Vec<Target>,
}

impl<'a> Request<'a> {
    pub async fn new(source: &'a SourceOptions, intent: Intent, series_cluster: String) -> Self {
        // A machine whose record is damaged is not known to be the original.
        let disk = identity::observe(&source.data_dir()).await.unwrap_or_default();
        Self { source, intent, disk, series_cluster }
    }

    /// It blocks.
    pub fn decide(&self, store: &Store) -> anyhow::Result<Succession> {
        let mut cluster = None;
        let mut former = Lineage::default();
        each_key(store, CLUSTER_KEY, |_, value| {
            cluster = Some(String::from_utf8_lossy(value).into_owned());
            Ok(())
        })?;
        each_key(store, LINEAGE_KEY, |_, value| {
            former = serde_json::from_slice(value).context(LINEAGE_KEY)?;
            Ok(())
        })?;
        let mut targets = Vec::new();
        if self.intent.replaces {
            targets = copies::configured(self.source, former.branch());
            targets.extend(copies::named(self.source, former.branch())?);
            // They come first, because the new statement overwrites the one that names them.
            for trial in Handle::current().block_on(Statement::promoted(&targets, &self.series_cluster, &former))? {
                let branch = Some(trial.as_str());
                targets =
                    [copies::configured(self.source, branch), copies::named(self.source, branch)?, targets].concat();
            }
        }
        let epoch = Handle::current().block_on(Statement::next_epoch(&targets, &self.series_cluster))?;
        let (purpose, lineage) =
            plan::succession(&self.disk, self.intent, (cluster.as_deref(), &former), (copies::new_trial(), epoch));
        Ok(Succession { purpose, cluster, former, lineage, targets })
    }

    /// Call it last, so that no cluster is stopped for a restore that fails.
    pub async fn record(&self, succession: &Succession) -> anyhow::Result<()> {
        let server = self.source.data_dir().node_name(None)?;
        let statement =
            Statement { epoch: succession.lineage.epoch, server, time: Time::now().to_string(), trial: None };
        let mut result = Ok(());
        for target in &succession.targets {
            let written = statement.write(target, &self.series_cluster).await.with_context(|| {
                format!(
                    "the cluster is restored and can be started, but its former servers are not told through {}: keep \
                     them off, or repeat the command",
                    target.place
                )
            });
            result = result.and(written);
        }
        result
    }
}

impl Succession {
    pub fn describe(&self) -> String {
        let original = self.former.branch().map_or("the original cluster".into(), |id| format!("the trial {id}"));
        let places: Vec<&str> = self.targets.iter().map(|target| &*target.place).collect();
        match self.purpose {
            Purpose::InPlace => "This restore REPLACES the cluster of this machine, which is its only server.".into(),
            Purpose::Replacement if places.is_empty() => format!(
                "This restore REPLACES {original}. Without --backup-s3 or --backup-dir its servers are not told."
            ),
            Purpose::Replacement => format!(
                "This restore REPLACES {original}. Its servers stop for good if they back up to where that is recorded: {}.",
                places.join(", ")
            ),
            Purpose::Trial => format!(
                "This restore is a TRIAL: it does not stop {original}, only reads its backups, and makes its own.\n\
                 If that cluster is lost or given up, restore with --replace instead: its servers then cannot come back \
                 as a second cluster, and its backups are continued and expire."
            ),
        }
    }
}
