//! Shows how far transfers are, and waits for their end.

use std::time::Duration;

use anyhow::ensure;
use api_client::Client;
use terminal::progress::Step;
use tokio::time::timeout;

use super::poll;
use crate::state::{Kind, Phase, Volume};

/// How long a command waits for a former directory to be moved away. Its node may be down.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(15);

/// What the volume's transfer does now, if it has one.
pub fn describe(volume: &Volume) -> Option<String> {
    let transfer = volume.transfer.as_ref()?;
    let home = &volume.home.node;
    let to = &transfer.to.node;
    let goal = match transfer.kind {
        Kind::Move { .. } => format!("moving to {to}"),
        Kind::Restore => format!("restoring on {to}"),
        Kind::Recovery { .. } => "recovering".into(),
    };
    let step = match transfer.phase {
        Phase::Awaiting | Phase::Returned => format!("node {home} looks for the directory, or restores it"),
        Phase::FirstCopy if volume.backups.is_queued => "waiting until no other replica is being copied".into(),
        Phase::FirstCopy => format!("copying on {home} while the pods run"),
        Phase::Copied => "the first copy is done".into(),
        _ if transfer.is_fetching() => format!("writing the data on {to} while the pods run"),
        Phase::Stopping { pods: None } if transfer.note.is_some() => "waiting while the pods run".into(),
        Phase::Stopping { .. } => "stopping the pods".into(),
        Phase::FinalCopy => format!("copying the last changes on {home}"),
        Phase::Restoring => format!("writing the data on {to}"),
        Phase::Restored => format!("node {to} has the data"),
    };
    let error = transfer.error.as_ref().map(|error| format!("attempt {} failed: {error}", transfer.failures));
    let detail = error.or(transfer.note.clone()).map(|detail| format!(" ({detail})"));
    Some(format!("{goal}: {step}{}", detail.unwrap_or_default()))
}

/// Waits until the transfers of these volumes have ended, and returns the volumes as they are then.
pub async fn follow(client: &Client, volumes: Vec<Volume>) -> anyhow::Result<Vec<Volume>> {
    let mut followed: Vec<(Volume, Option<(String, Step)>)> = volumes.into_iter().map(|one| (one, None)).collect();
    while followed.iter().any(|(volume, _)| volume.transfer.is_some()) {
        for (volume, shown) in followed.iter_mut().filter(|(volume, _)| volume.transfer.is_some()) {
            let text = format!("{}: {}", volume.claim, describe(volume).unwrap_or_default());
            if shown.as_ref().is_none_or(|(known, _)| *known != text) {
                *shown = Some((text.clone(), Step::begin(&text)));
            }
            *volume = poll(client, &volume.name).await?;
        }
    }
    Ok(followed.into_iter().map(|(volume, _)| volume).collect())
}

/// Like [`follow`], but fails if a transfer was abandoned, and waits a little for the former directories to go.
pub async fn finish(client: &Client, volumes: Vec<Volume>, done: &str) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for mut volume in follow(client, volumes).await? {
        if let Some(reason) = &volume.failure {
            failures.push(format!("{} was not {done}, and stays on node {}: {reason}", volume.claim, volume.home.node));
            continue;
        }
        println!("{} is {done}, and on node {} now.", volume.claim, volume.home.node);
        if let Some(set_aside) = &volume.backups.set_aside {
            println!("WARNING: {set_aside}.");
        }
        failures.extend(volume.backups.incomplete.as_ref().map(|files| {
            format!(
                "the copy of {} is damaged, so these files are incomplete: {files}. The node's log names each; --to \
                 takes another copy",
                volume.claim
            )
        }));
        for leftover in volume.leftovers.iter().filter(|leftover| !leftover.is_copied) {
            println!("Its former data stays on node {} until you remove it: see `rudder volume list`.", leftover.node);
        }
        let discarded = async {
            while !volume.leftovers.is_empty() {
                volume = poll(client, &volume.name).await?;
            }
            anyhow::Ok(())
        };
        timeout(DISCARD_TIMEOUT, discarded).await.unwrap_or(Ok(()))?;
        for leftover in volume.leftovers.iter().filter(|leftover| leftover.is_copied) {
            println!("Its former directory on node {} goes to the trash when that node answers.", leftover.node);
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
