//! `rudder undelete`: creates deleted objects again through the API. [`plan`] chooses and cleans them, [`apply`] creates
//! them, and [`claims`] reconnects claims to their volumes, whose [`data`] may be in a node's trash. [`workloads`] says
//! what must not start without a claim's data.

mod apply;
mod claims;
mod data;
mod plan;
mod workloads;

use anyhow::{Context as _, bail, ensure};
use api_client::Client;
use clap::Args;
use offline::backup::catalog::Goal;
use schema::{Object, ObjectExt as _};
use target::moment;
use tokio_util::sync::CancellationToken;

use super::{
    kinds::{self, Selection, Target},
    past::{self, Past},
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    selection: Selection,

    /// Takes the objects of this moment: '10 minutes ago', 2026-11-21T18:00:00Z, or a revision. [default: just before
    /// the last deletion]
    #[arg(long, value_name = "MOMENT", value_parser = moment::parse)]
    at: Option<Goal>,

    /// Goes on without data that cannot be brought back. A claim whose data is gone gets a new, empty volume, and one
    /// whose name is in use again keeps its present volume.
    #[arg(long)]
    allow_empty: bool,

    /// Prints what would be done, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    past: past::Options,
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let admin = options.past.source.data_dir().admin_conf();
    let client = Client::from_kubeconfig(&admin).context("this runs as root on a server")?;
    let client = client.with_user_agent("rudder-undelete").with_retries();
    let past = Past::open(&options.past, stop).await?;
    ensure!(options.past.cluster.is_none() || past.has_store(), "--cluster must name the cluster that runs here");
    let target = options.selection.resolve(&past).await?;
    let at = match options.at {
        Some(at) => at,
        None => before_deletion(&past, &target).await?,
    };
    // Only objects in the same namespace can belong to a namespace or to an object in it.
    let scope = target
        .namespace
        .as_deref()
        .or(target.key.strip_prefix("/registry/namespaces/"))
        .map(|name| format!("/{name}/"));
    let is_related =
        |key: &str| !key.starts_with("/registry/events/") && scope.as_ref().is_none_or(|scope| key.contains(scope));
    let mut root = None;
    let mut others = Vec::new();
    let mut unreadable = Vec::new();
    for (key, value) in past.state(at, "/registry/", |key| key == target.key || is_related(key)).await? {
        match past.decode(&key, &value).await {
            decoded if key == target.key => root = Some(decoded?),
            Ok(object) => others.push(object),
            Err(error) if scope.is_some() => {
                println!("{:12} {error:#}", "failed");
                unreadable.push(key);
            }
            // The API server keeps records of its own among the objects.
            Err(_) => {}
        }
    }
    let root = root.with_context(|| format!("{} did not exist at that moment; --at chooses another", target.shown))?;
    let mut definitions: Vec<Object> = past.definitions().await?;
    definitions.extend(target.key.starts_with(kinds::DEFINITIONS).then(|| root.clone()));
    let steps = plan::steps(root.clone(), others)?;
    let moment = match at {
        Goal::Newest => "now".to_owned(),
        Goal::Revision(revision) => revision.to_string(),
        Goal::Time(time) => time.to_string(),
    };
    let request = apply::Request {
        root: &root,
        steps: &steps,
        unreadable: &unreadable,
        definitions: &definitions,
        moment,
        allows_empty: options.allow_empty,
        dry_run: options.dry_run,
    };
    let failed = unreadable.len() + apply::run(&client, &past, &request).await?;
    let verb = if options.dry_run { "would" } else { "could" };
    ensure!(failed == 0, "{failed} objects {verb} not be brought back whole; the same command tries them again");
    Ok(())
}

/// The moment just before the last deletion of the object began, which may not have ended yet. A restore to before the
/// object's creation counts as a deletion.
async fn before_deletion(past: &Past, target: &Target) -> anyhow::Result<Goal> {
    let versions = past.versions(&target.key).await?;
    ensure!(!versions.is_empty(), "no version of {} is known; {}", target.shown, past.extent());
    let is_deleting = async |index: usize| match &versions[index].value {
        Some(value) => anyhow::Ok(past.decode(&target.key, value).await?.is_deleted()),
        None => Ok(false),
    };
    let last = versions.len() - 1;
    let mut first = if versions[last].value.is_none() || is_deleting(last).await? {
        last
    } else if is_namespace_deleting(past, target).await? {
        // The deletion has not reached the object yet.
        return Ok(Goal::Newest);
    } else if let Some(deleted) = versions.iter().rposition(|version| version.value.is_none()) {
        deleted
    } else {
        bail!("{} exists, and no deletion of it is known; {}", target.shown, past.extent());
    };
    // Finalizers keep an object for a while, and its dependents are deleted meanwhile.
    loop {
        let version = &versions[first];
        // A deletion that a restore has brought back began where that version was written.
        if version.is_restored && version.value.is_some() {
            first = versions.iter().position(|original| original.value == version.value).unwrap_or(first);
        }
        if first == 0 || !is_deleting(first - 1).await? {
            let before = &versions[first.saturating_sub(1)];
            ensure!(
                !versions[first].follows_gap(before),
                "{} was deleted during a gap in the backups, so its last changes may be missing; --at {} takes the \
                 newest state that is known",
                target.shown,
                before.known_until
            );
            return Ok(Goal::Revision(before.known_until));
        }
        first -= 1;
    }
}

async fn is_namespace_deleting(past: &Past, target: &Target) -> anyhow::Result<bool> {
    let Some(namespace) = target.namespace.as_ref().filter(|_| past.has_store()) else { return Ok(false) };
    let key = format!("/registry/namespaces/{namespace}");
    let Some((_, value)) = past.state(Goal::Newest, &key, |found| found == key).await?.pop() else { return Ok(false) };
    Ok(past.decode(&key, &value).await?.is_deleted())
}
