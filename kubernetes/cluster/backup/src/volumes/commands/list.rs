//! `rudder volume list`.

use api_client::Selection;
use api_types::{ApiObject as _, core::PersistentVolume};
use clap::Args;
use cluster_config::options::DataOptions;
use schema::time::{self, human_duration};
use terminal::table;

use super::{connect, progress};
use crate::volumes::state::{Unusable, Volume};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// Lists only the claims of this namespace.
    #[arg(long, short)]
    namespace: Option<String>,

    /// Lists only the claims on this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    #[command(flatten)]
    data: DataOptions,
}

pub async fn run(options: &Options) -> anyhow::Result<()> {
    let client = connect(&options.data)?;
    let now = time::now().unix_timestamp();
    let is_wanted = |volume: &Volume| {
        options.namespace.as_ref().is_none_or(|namespace| *namespace == volume.namespace)
            && options.node.as_ref().is_none_or(|node| *node == volume.home.node)
    };
    let mut rows = Vec::new();
    for stored in client.api::<PersistentVolume>().list(&Selection::all()).await? {
        match Volume::read(&stored) {
            Ok(volume) => rows.extend(is_wanted(&volume).then(|| row(&volume, now))),
            Err(Unusable::Foreign) => {}
            Err(error) => eprintln!("The volume {} is left out: {error}", stored.name()),
        }
    }
    rows.sort();
    table::print(["NAMESPACE", "CLAIM", "VOLUME", "NODE", "LAST COPY", "SIZE", "CONSISTENCY", "STATE"], &rows);
    Ok(())
}

fn row(volume: &Volume, now: i64) -> [String; 8] {
    let last = volume.backups.last.as_ref();
    [
        volume.namespace.clone(),
        volume.claim.clone(),
        volume.name.clone(),
        volume.home.node.clone(),
        last.map_or("none".into(), |last| format!("{} ago", human_duration(now.saturating_sub(last.time)))),
        last.map_or("-".into(), |last| size(last.bytes)),
        last.map_or("-", |last| last.consistency.as_str()).into(),
        state(volume),
    ]
}

fn state(volume: &Volume) -> String {
    if let Some(state) = progress::describe(volume) {
        state
    } else if !volume.is_bound {
        "not bound".into()
    } else if let Some(error) = &volume.backups.error
        && !(volume.backups.is_excluded && volume.backups.is_scheduled)
    {
        format!("the last backup failed: {error}")
    } else if let Some(damage) = &volume.backups.read_back.damage {
        format!("damaged until the next copy: {damage}")
    } else if volume.backups.is_queued {
        "a backup waits until no other replica is being copied".into()
    } else if volume.backups.request.is_some() {
        "a backup is due".into()
    } else if let Some(leftover) = volume.leftovers.first() {
        format!("node {} still has a former directory", leftover.node)
    } else if let Some(failure) = &volume.failure {
        format!("the last move or restore was abandoned: {failure}")
    } else if volume.backups.is_excluded {
        "excluded from scheduled backups".into()
    } else if let Some(doubt) = volume.backups.last.as_ref().and_then(|last| last.doubt.as_ref()) {
        format!("the last copy may be inconsistent: {doubt}")
    } else if let Some(files) = &volume.backups.incomplete {
        format!("the last restore left files incomplete: {files}")
    } else {
        "ok".into()
    }
}

pub fn size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"].into_iter().zip([10, 20, 30, 40]);
    let unit = units.rev().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or(format!("{bytes} B"), |(name, shift)| format!("{:.1} {name}", bytes as f64 / (1u64 << shift) as f64))
}
