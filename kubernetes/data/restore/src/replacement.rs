//! Replaces a cluster, for `rudder restore` and `rudder backup promote`: reads the earlier statements, chooses the
//! branches and the epoch, checks that the backups no longer grow, and writes the new [`Statement`].

use std::time::Duration;

use anyhow::Context as _;
use backup::replacement::Statement;
use cluster_config::options::backup::StorageOptions;
use lifecycle::plan::{self, Activity, Purpose, Stated, Succession};
use offline::backup::Time;
use target::{Target, place::Place, source::SourceOptions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::activity::Watch;

/// How long a place that does not answer delays a command.
const PLACE_TIMEOUT: Duration = Duration::from_secs(30);

/// A place with its earlier statements.
pub type Reading = (Place, anyhow::Result<Vec<Stated>>);

/// `cluster` is the id that its series have.
pub async fn read(places: Vec<Place>, flags: &StorageOptions, cluster: &str, succession: &Succession) -> Vec<Reading> {
    let mut readings = Vec::new();
    for place in places {
        let statements = async {
            let mut stated = read_branches(&place, flags, cluster, succession.predecessors()).await?;
            let promoted = stated.iter().filter_map(|earlier| earlier.trial.as_deref()).map(Some).collect();
            stated.extend(read_branches(&place, flags, cluster, promoted).await?);
            anyhow::Ok(stated)
        };
        let stated = timeout(PLACE_TIMEOUT, statements).await.context("it does not answer").flatten();
        let stated = stated.with_context(|| format!("the replacement needs {place}"));
        readings.push((place, stated));
    }
    readings
}

async fn read_branches(
    place: &Place,
    flags: &StorageOptions,
    cluster: &str,
    branches: Vec<Option<&str>>,
) -> anyhow::Result<Vec<Stated>> {
    let mut stated = Vec::new();
    for branch in branches {
        let target = Target::in_place(place, flags, branch);
        let read = Statement::read(&target, cluster).await.with_context(|| target.place.to_string())?;
        let Some(Statement { epoch, trial, .. }) = read else { continue };
        // An id becomes part of a path.
        let trial = trial.filter(|id| id.chars().all(|c| c.is_ascii_hexdigit() || c == '-'));
        stated.push(Stated { branch: branch.map(str::to_owned), epoch, trial });
    }
    Ok(stated)
}

/// Where and how a succession is stated. That of a trial or of a restore in place has no places.
pub struct Replacement {
    pub succession: Succession,
    pub places: Vec<Place>,
    /// Lines about the places that are left out.
    pub warnings: String,
    pub epoch: i64,
    stated: Vec<Stated>,
}

impl Replacement {
    /// It does no I/O.
    pub fn plan(succession: Succession, readings: Vec<Reading>, now_ms: i64) -> anyhow::Result<Self> {
        let mut places = Vec::new();
        let mut stated = Vec::new();
        let mut warnings = String::new();
        for (place, read) in readings {
            match read {
                Ok(earlier) => {
                    places.push(place);
                    stated.extend(earlier);
                }
                Err(error) => {
                    plan::replace(&succession, &Activity::Unreadable(format!("{error:#}")))?;
                    warnings += &untold(&format!("{error:#}"));
                }
            }
        }
        // An earlier statement with a later epoch would stop the successor.
        let above_earlier = stated.iter().map(|earlier| earlier.epoch.saturating_add(1));
        let epoch = above_earlier.fold(now_ms.max(succession.lineage.epoch), i64::max);
        Ok(Self { succession, places, warnings, epoch, stated })
    }

    pub(crate) fn describe_places(&self) -> String {
        let places: Vec<String> = self.places.iter().map(Place::to_string).collect();
        format!(" Its servers stop for good if they back up to where that is recorded: {}.", places.join(", "))
    }

    /// Refuses to replace a cluster whose backups still grow.
    pub(crate) async fn check_activity(&mut self, watch: Watch<'_>, stop: &CancellationToken) -> anyhow::Result<()> {
        if self.succession.is_forced {
            return Ok(());
        }
        let seen = watch.all(&self.places, stop).await?;
        for (place, activity) in std::mem::take(&mut self.places).into_iter().zip(seen) {
            if plan::replace(&self.succession, &activity)? {
                self.places.push(place);
            } else if let Activity::Unreadable(error) = activity {
                print!("{}", untold(&error));
            }
        }
        Ok(())
    }

    /// Call it last, so that no cluster is stopped for a command that fails. One place's error skips no other place.
    pub async fn record(&self, source: &SourceOptions, cluster: &str) -> anyhow::Result<()> {
        let Succession { purpose, lineage, is_own, .. } = &self.succession;
        let server = source.data_dir().node_name(None)?;
        let trial = lineage.branch().filter(|_| *purpose == Purpose::Promotion).map(str::to_owned);
        let statement = Statement { epoch: self.epoch, server, time: Time::now().to_string(), trial };
        let mut result = Ok(());
        for place in &self.places {
            let written = async {
                for branch in plan::replaced_branches(&self.succession, &self.stated) {
                    statement.write(&Target::in_place(place, &source.storage, branch), cluster).await?;
                }
                anyhow::Ok(())
            };
            let Err(error) = written.await else { continue };
            if *is_own {
                print!("{}", untold(&format!("{place}: {error:#}")));
            } else {
                let advice =
                    format!("the former servers are not told through {place}: keep them off, or repeat the command");
                result = result.and(Err(error.context(advice)));
            }
        }
        result
    }
}

fn untold(error: &str) -> String {
    format!("WARNING: {error}\nThe restore goes on without it. Keep Rudder off on the former servers.\n")
}
