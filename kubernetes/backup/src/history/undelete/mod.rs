//! `rudder undelete`: creates deleted objects again through the API. [`plan`] chooses and cleans them, [`apply`] creates
//! them, and [`claims`] reconnects claims to their volumes.

mod apply;
mod claims;
mod plan;

use anyhow::{Context as _, bail, ensure};
use api_client::Client;
use clap::Args;
use offline::backup::catalog::Goal;
use schema::{Object, ObjectExt as _};
use tokio_util::sync::CancellationToken;

use super::{
    kinds::{self, Selection, Target},
    past::{self, Past},
};
use crate::moment;

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    selection: Selection,

    /// Takes the objects of this moment: '10 minutes ago', 2026-11-21T18:00:00Z, or a revision. [default: just before
    /// the last deletion]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Goal>,

    /// Prints what would be done, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    past: past::Options,
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let admin = options.past.source.data_dir().admin_conf();
    let client =
        Client::from_kubeconfig(&admin).context("this runs as root on a server")?.with_user_agent("rudder-undelete");
    let past = Past::open(&options.past, stop).await?;
    let target = options.selection.resolve(&past).await?;
    let at = match options.at {
        Some(at) => at,
        None => Goal::Revision(before_deletion(&past, &target).await?),
    };
    // Only objects in the same namespace can belong to a namespace or to an object in it.
    let scope = target
        .namespace
        .as_deref()
        .or(target.key.strip_prefix("/registry/namespaces/"))
        .map(|name| format!("/{name}/"));
    let is_related =
        |key: &str| !key.starts_with("/registry/events/") && scope.as_ref().is_none_or(|scope| key.contains(scope));
    let (mut root, mut others, mut unreadable) = (None, Vec::new(), 0);
    for (key, value) in past.state(at, "/registry/", |key| key == target.key || is_related(key)).await? {
        match past.decode(&key, &value).await {
            decoded if key == target.key => root = Some(decoded?),
            Ok(object) => others.push(object),
            Err(error) if scope.is_some() => {
                println!("{:12} {error:#}", "failed");
                unreadable += 1;
            }
            // The API server keeps records of its own among the objects.
            Err(_) => {}
        }
    }
    let root = root.with_context(|| format!("{} did not exist at that moment; --at chooses another", target.shown))?;
    let mut definitions: Vec<Object> = past.definitions().await?;
    definitions.extend(target.key.starts_with(kinds::DEFINITIONS).then(|| root.clone()));
    let steps = plan::steps(root, others)?;
    let failed = unreadable + apply::run(&client, &steps, &definitions, options.dry_run).await?;
    ensure!(failed == 0, "{failed} objects could not be brought back; the same command tries them again");
    Ok(())
}

/// The revision just before the last deletion of the object began.
async fn before_deletion(past: &Past, target: &Target) -> anyhow::Result<i64> {
    let versions = past.versions(&target.key).await?;
    let last =
        versions.last().with_context(|| format!("no version of {} is known; {}", target.shown, past.extent()))?;
    if last.value.is_some() && past.state(Goal::Newest, &target.key, |key| key == target.key).await?.is_empty() {
        // A restore has taken the cluster back to before the object was created.
        return Ok(last.covered_until.max(last.revision));
    }
    let Some(mut first) = versions.iter().rposition(|version| version.value.is_none()) else {
        bail!("{} exists, and no deletion of it is known; {}", target.shown, past.extent());
    };
    // Finalizers keep an object for a while, and its dependents are deleted meanwhile.
    while first > 1
        && let Some(value) = &versions[first - 1].value
        && past.decode(&target.key, value).await?.is_deleted()
    {
        first -= 1;
    }
    Ok(versions[first].revision - 1)
}
