//! `rudder volume restore`.

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use cluster_config::options::backup::StorageOptions;
use offline::backup::catalog::Goal;
use schema::time::{self, human_duration};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use super::{Scope, connect, ensure_idle, find, progress, read_cluster, relocate::ensure_unpinned, short_id, update};
use crate::{
    moment,
    source::SourceOptions,
    volumes::{
        choice::{self, Chosen},
        copies::Copies,
        state::{Kind, Transfer, Volume, token},
    },
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The name of a PersistentVolumeClaim.
    claim: String,

    /// Takes the newest copy at this moment: '10 minutes ago' or 2026-11-21T18:00:00Z.
    #[arg(long, value_name = "TIME", default_value = "newest", value_parser = moment::parse)]
    to: Goal,

    /// Restores on this node, as when the claim's own is lost.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    scope: Scope,

    #[command(flatten)]
    storage: StorageOptions,
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = connect(&options.scope.data)?;
    let found = find(&client, &options.scope.namespace, &options.claim).await?;
    let (claim, node) = (&found.claim, options.node.as_deref().unwrap_or(&found.home.node));
    let copy = choose(options, &found).await?;
    let is_repeated = |transfer: &Transfer| {
        transfer.kind == Kind::Restore && transfer.to.node == node && transfer.snapshot.as_ref() == Some(&copy.snapshot)
    };
    if found.transfer.as_ref().is_some_and(is_repeated) {
        return progress::finish(&client, vec![found.clone()], "restored").await;
    }
    ensure_free(&found)?;
    let cluster = read_cluster(&client, &found.namespace).await?;
    let to = if node == found.home.node {
        cluster.working_node(node).context("--node restores the claim on another node")?;
        found.home.clone()
    } else {
        for pod in cluster.users(&found) {
            ensure_unpinned(&client, pod).await?;
        }
        // The claims of a lost node are restored one after the other.
        cluster.check_target(&found, node, |other| cluster.working_node(&other.home.node).is_err())?
    };
    cluster.check_controllers(&found)?;

    let age = human_duration(time::now().unix_timestamp().saturating_sub(copy.time));
    println!("The copy of {claim} is {age} old: snapshot {}.", short_id(&copy.snapshot));
    if !options.yes {
        confirm::ask("Its pods are stopped, and its present data goes to the trash.", stop).await?;
    }
    let transfer = Transfer::new(token(), Kind::Restore, to, Some(copy.snapshot.clone()));
    let begin = |volume: &mut Volume| {
        ensure_free(volume)?;
        ensure!(volume.home == found.home, "{claim} was moved meanwhile");
        volume.set_repository(Some(copy.repository.clone()));
        volume.begin(transfer.clone());
        Ok(())
    };
    let begun = update(&client, &found.name, begin).await?;
    progress::finish(&client, vec![begun], "restored").await
}

/// A restore takes the place of the recovery after `rudder restore`.
fn ensure_free(volume: &Volume) -> anyhow::Result<()> {
    if volume.transfer.as_ref().is_some_and(Transfer::is_recovery) { Ok(()) } else { ensure_idle(volume) }
}

async fn choose(options: &Options, volume: &Volume) -> anyhow::Result<Chosen> {
    let (data, storage) = (options.scope.data.clone(), options.storage.clone());
    let copies = Copies::open(&SourceOptions { data, storage, from: Vec::new(), from_server: None })?;
    let moment = match options.to {
        Goal::Newest => i64::MAX,
        Goal::Time(time) => time.unix_ms.div_euclid(1000),
        Goal::Revision(_) => bail!("--to takes a time, not a revision"),
    };
    let claim = &volume.claim;
    if !copies.has_target() {
        let recorded = choice::recorded(volume).filter(|copy| copy.time <= moment);
        return recorded.with_context(|| format!("no such copy of {claim} is known: give --backup-dir or --backup-s3"));
    }
    let all = copies.of(&volume.name).await?;
    choice::choose(&all, choice::recorded(volume), moment).with_context(|| match all.first() {
        Some(oldest) => format!("{claim} has no copy at that moment; its oldest is of {}", time::format(oldest.time)),
        None => format!("{claim} has no copy"),
    })
}
