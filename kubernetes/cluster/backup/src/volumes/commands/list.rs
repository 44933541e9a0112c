//! `rudder volume list`.

use std::{sync::Arc, time::Duration};

use anyhow::Context as _;
use api_client::{Client, Selection};
use api_types::{
    ApiObject as _,
    core::{Node, PersistentVolume},
};
use clap::Args;
use cluster_config::options::DataOptions;
use http::Method;
use schema::time::{self, human_duration};
use terminal::table;

use super::{connect, progress};
use crate::volumes::{
    health, metrics,
    placement::Cluster,
    state::{Unusable, Volume},
};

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
    let interval = read_interval(&client).await.context("cannot ask the server for its interval of backups")?;
    let nodes = client.api::<Node>().list(&Selection::all()).await?;
    let cluster = Cluster::new(&[], nodes.into_iter().map(Arc::new).collect());
    let mut volumes = Vec::new();
    for stored in client.api::<PersistentVolume>().list(&Selection::all()).await? {
        match Volume::read(&stored) {
            Ok(volume) => volumes.extend(is_wanted(&volume).then_some(volume)),
            Err(Unusable::Foreign) => {}
            Err(error) => eprintln!("The volume {} is left out: {error}", stored.name()),
        }
    }
    let mut rows: Vec<_> = volumes.iter().map(|volume| row(volume, &cluster, interval, now)).collect();
    rows.sort();
    table::print(["NAMESPACE", "CLAIM", "VOLUME", "NODE", "LAST COPY", "SIZE", "CONSISTENCY", "STATE"], &rows);
    for volume in &volumes {
        if let Some(set_aside) = &volume.backups.set_aside {
            eprintln!("{}/{}: {set_aside}.", volume.namespace, volume.claim);
        }
    }
    Ok(())
}

/// `None` if the server schedules no backups.
async fn read_interval(client: &Client) -> anyhow::Result<Option<Duration>> {
    let text = client.request_bytes(Method::GET, "/metrics", None).await?;
    let text = String::from_utf8_lossy(&text);
    let seconds = text.lines().find_map(|line| line.strip_prefix(metrics::INTERVAL)?.trim().parse().ok());
    Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
}

fn row(volume: &Volume, cluster: &Cluster, interval: Option<Duration>, now: i64) -> [String; 8] {
    let state = match health::check(volume, cluster, interval, now) {
        Ok(_) => "ok".into(),
        Err(concern) => progress::describe(volume).unwrap_or_else(|| concern.to_string()),
    };
    let last = volume.backups.last.as_ref();
    [
        volume.namespace.clone(),
        volume.claim.clone(),
        volume.name.clone(),
        volume.home.node.clone(),
        last.map_or("none".into(), |last| format!("{} ago", human_duration(now.saturating_sub(last.time)))),
        last.map_or("-".into(), |last| size(last.bytes)),
        last.map_or("-", |last| last.consistency.as_str()).into(),
        state,
    ]
}

pub fn size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"].into_iter().zip([10, 20, 30, 40]);
    let unit = units.rev().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or(format!("{bytes} B"), |(name, shift)| format!("{:.1} {name}", bytes as f64 / (1u64 << shift) as f64))
}
