//! Whether the restored cluster is a trial or replaces its original, and what the command says and records about that.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::Context as _;
use backup::{
    collection::{Series, each_key},
    replacement::Statement,
};
use control_plane::membership::{
    identity::{self, CLUSTER_KEY, LINEAGE_KEY},
    servers::{self, Server},
    state::State,
    survey,
};
use lifecycle::{
    disk::Disk,
    lineage::Lineage,
    machine::Owner,
    plan::{self, Activity, Intent, Purpose},
};
use node_agent::machine;
use offline::backup::Time;
use storage::Store;
use target::{Target, original_target, place::Place, source::SourceOptions};
use tokio::{runtime::Handle, time::timeout};
use tokio_util::sync::CancellationToken;
use volume_backup::copies;

use crate::activity::{self, Watch};

/// How long a place that does not answer delays a restore.
const PLACE_TIMEOUT: Duration = Duration::from_secs(30);

/// What is known before the store is built.
pub struct Request<'a> {
    pub source: &'a SourceOptions,
    intent: Intent,
    disk: Disk,
    /// The URLs of the other servers in this machine's record.
    others: Vec<String>,
    /// The id that the cluster's series have.
    series_cluster: String,
}

pub struct Succession {
    pub plan: plan::Succession,
    /// The id in the restored store.
    pub cluster: Option<String>,
    /// The lineage of the backup.
    pub former: Lineage,
    /// The other servers of this machine's cluster that were not found stopped, and that may go on.
    spared: Vec<String>,
    /// For the replacement of a trial, the places that belong to its original.
    pub original_target: Vec<String>,
    /// Where a replacement is stated.
    places: Vec<Place>,
    /// The promoted trials that it replaces too.
    promoted: BTreeSet<String>,
}

impl<'a> Request<'a> {
    pub async fn new(source: &'a SourceOptions, intent: Intent, series_cluster: String) -> Self {
        let data_dir = source.data_dir();
        // A machine whose record is damaged is not known to be the original.
        let mut disk = identity::observe(&data_dir).await.unwrap_or_default();
        // A restore in place would end the pause of a clone's backups, and give it the original's.
        if machine::may_be_clone(&data_dir) {
            disk.owner = Owner::Another(vec!["hardware id", "MAC address"]);
        }
        let others = State::read(&data_dir).ok().flatten().unwrap_or_default().others;
        Self { source, intent, disk, others, series_cluster }
    }

    /// `store` is restored from `series`. It blocks.
    pub fn decide(&self, store: &Store, series: &Series) -> anyhow::Result<Succession> {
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
        let known = self.known_servers(store)?;
        let find_stopped = || Handle::current().block_on(survey::find_stopped(known));
        let backup = (cluster.as_deref(), &former);
        let plan = plan::succession(&self.disk, self.intent, backup, copies::new_trial(), find_stopped)?;
        let spared = self.others.iter().filter(|url| !plan.lineage.has_found_stopped(url)).cloned().collect();
        let mut succession = Succession {
            plan,
            cluster,
            former,
            spared,
            original_target: Vec::new(),
            places: Vec::new(),
            promoted: BTreeSet::new(),
        };
        if succession.plan.purpose == Purpose::Replacement {
            succession.original_target = Handle::current().block_on(self.original_target(&succession.plan, series))?;
            Handle::current().block_on(self.read_places(&mut succession))?;
        }
        Ok(succession)
    }

    /// The places that the replaced cluster only reads, because it is a trial. The one with its series is its own.
    async fn original_target(&self, succession: &plan::Succession, series: &Series) -> anyhow::Result<Vec<String>> {
        if !succession.is_trial(series.info.as_ref().is_some_and(|info| info.is_trial)) {
            return Ok(Vec::new());
        }
        if succession.is_own {
            return original_target::load(&self.source.data_dir());
        }
        let mut names = original_target::find(self.source, &self.series_cluster).await?;
        names.retain(|name| !Path::new(&series.place).starts_with(name));
        Ok(names)
    }

    /// The URLs of the backup's servers, of the others of this machine, and of those that its last restore has replaced.
    fn known_servers(&self, store: &Store) -> anyhow::Result<BTreeSet<String>> {
        let replaced = self.disk.record().and_then(|record| record.lineage.found_stopped.as_ref());
        let mut urls: BTreeSet<String> = self.others.iter().chain(replaced.into_iter().flatten()).cloned().collect();
        each_key(store, servers::PREFIX, |_, value| {
            urls.extend(serde_json::from_slice::<Server>(value).map(|server| server.url));
            Ok(())
        })?;
        Ok(urls)
    }

    /// Adds the places that can be read, and raises the epoch above their statements.
    async fn read_places(&self, succession: &mut Succession) -> anyhow::Result<()> {
        let mut epoch = Time::now().unix_ms.max(succession.plan.lineage.epoch);
        let mut places = Place::all(self.source)?;
        places.retain(|place| !succession.original_target.contains(&original_target::name(place)));
        for place in places {
            let read = timeout(PLACE_TIMEOUT, self.read_statements(&place, &succession.plan.lineage)).await;
            match read.with_context(|| format!("the replacement needs {place}, which does not answer")).flatten() {
                Ok((next, promoted)) => {
                    epoch = epoch.max(next);
                    succession.promoted.extend(promoted);
                    succession.places.push(place);
                }
                Err(error) => _ = self.uses(&succession.plan, &Activity::Unreadable(format!("{error:#}")))?,
            }
        }
        succession.plan.lineage.epoch = epoch;
        Ok(())
    }

    /// The epoch for a new statement in this place, and the trials that were promoted there.
    async fn read_statements(&self, place: &Place, lineage: &Lineage) -> anyhow::Result<(i64, BTreeSet<String>)> {
        let flags = &self.source.storage;
        let mut targets = vec![Target::in_place(place, flags, lineage.branch())];
        let promoted = Statement::promoted(&targets, &self.series_cluster, lineage).await?;
        targets.extend(promoted.iter().map(|trial| Target::in_place(place, flags, Some(trial))));
        Ok((Statement::next_epoch(&targets, &self.series_cluster).await?, promoted))
    }

    /// Refuses to replace a cluster whose backups still grow.
    pub async fn check_activity(
        &self,
        succession: &mut Succession,
        options: &activity::Options,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        if self.intent.is_forced {
            return Ok(());
        }
        let watch = Watch { options, flags: &self.source.storage, cluster: &self.series_cluster, own_store: None };
        let seen = watch.all(&succession.places, stop).await?;
        for (place, activity) in std::mem::take(&mut succession.places).into_iter().zip(seen) {
            if self.uses(&succession.plan, &activity)? {
                succession.places.push(place);
            }
        }
        Ok(())
    }

    /// Whether the replacement is stated in a place that has shown this activity. It warns if not.
    fn uses(&self, succession: &plan::Succession, activity: &Activity) -> anyhow::Result<bool> {
        let is_used = plan::replace(succession, activity, self.intent.is_forced)?;
        if let Activity::Unreadable(error) = activity {
            warn_untold(error);
        }
        Ok(is_used)
    }

    /// Call it last, so that no cluster is stopped for a restore that fails.
    pub async fn record(&self, succession: &Succession) -> anyhow::Result<()> {
        let lineage = &succession.plan.lineage;
        let server = self.source.data_dir().node_name(None)?;
        let statement = Statement { epoch: lineage.epoch, server, time: Time::now().to_string(), trial: None };
        // The promoted trials come first, because the new statement overwrites the one that names them.
        let branches = succession.promoted.iter().map(|trial| Some(trial.as_str())).chain([lineage.branch()]);
        let targets: Vec<_> =
            branches.flat_map(|branch| Target::in_places(&succession.places, &self.source.storage, branch)).collect();
        let mut result = Ok(());
        for target in targets {
            let Err(error) = statement.write(&target, &self.series_cluster).await else { continue };
            if succession.plan.is_own {
                warn_untold(&format!("{}: {error:#}", target.place));
            } else {
                result = result.and(Err(error.context(format!(
                    "the cluster is restored and can be started, but its former servers are not told through {}: keep \
                     them off, or repeat the command",
                    target.place
                ))));
            }
        }
        result
    }
}

fn warn_untold(error: &str) {
    println!("WARNING: {error}\nThe restore goes on without it. Keep Rudder off on the former servers.");
}

impl Succession {
    pub fn describe(&self) -> String {
        let name = |lineage: &Lineage| {
            lineage.branch().map_or_else(|| "the original cluster".to_owned(), |id| format!("the trial {id}"))
        };
        let replaced = name(&self.plan.lineage);
        match self.plan.purpose {
            Purpose::InPlace => "This restore REPLACES the cluster of this machine, which is its only server.".into(),
            Purpose::Replacement => format!("This restore REPLACES {replaced}.{}", self.describe_former_servers()),
            Purpose::Trial => format!(
                "This restore is a TRIAL: it does not stop {}, and only reads its backups.\n\
                 If that cluster is lost or given up, restore with --replace instead: its servers then cannot come back \
                 as a second cluster, and its backups are continued and expire.",
                name(&self.former)
            ),
        }
    }

    fn describe_former_servers(&self) -> String {
        let places: Vec<String> = self.places.iter().map(Place::to_string).collect();
        let told = if !places.is_empty() {
            format!(" Its servers stop for good if they back up to where that is recorded: {}.", places.join(", "))
        } else if self.plan.is_own {
            String::new()
        } else if !self.original_target.is_empty() {
            " Its servers are not told, since a trial writes nothing to its original's target.".into()
        } else {
            " Without --backup-s3 or --backup-dir its servers are not told.".into()
        };
        if !self.plan.is_own {
            told
        } else if self.spared.is_empty() {
            format!("{told} Its other servers stop for good when they reach this one.")
        } else {
            format!(
                "{told}\nThese servers still run or cannot be reached: {}. If they keep a majority, they may go on as a \
                 second cluster. With --replace and --force they stop for good when they reach this one.",
                self.spared.join(", ")
            )
        }
    }
}
