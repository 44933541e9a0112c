//! Shows how far transfers are, and waits for their end.

use std::{collections::BTreeSet, time::Duration};

use anyhow::ensure;
use api_client::Client;
use terminal::progress::Step;
use tokio::time::timeout;

use super::{generations::Unused, poll};
use crate::survey::{Facts, Question};
use local_volume::state::{Phase, Source, Volume};

/// How long a command waits for the former generation to be retired. Its node may be down.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(15);

/// What the volume's transfer does now, if it has one.
pub fn describe(volume: &Volume) -> Option<String> {
    let transfer = volume.transfer.as_ref()?;
    let home = &volume.home.node;
    let to = &transfer.to.node;
    let is_move = transfer.source == Source::Home;
    let goal = match transfer.source {
        _ if transfer.is_automatic => "recovering".into(),
        Source::Home => format!("moving to {to}"),
        Source::Backup(_) => format!("restoring on {to}"),
        Source::Existing(_) | Source::Empty => format!("switching on {to}"),
    };
    let step = match transfer.phase {
        Phase::Preparing if is_move && volume.backups.is_queued => {
            "waiting until no other replica is being backed up".into()
        }
        Phase::Preparing if is_move => format!("copying on {home} while the pods run"),
        Phase::Preparing => format!("downloading on {to}"),
        Phase::Prepared => "ready to stop the pods".into(),
        Phase::Stopping { .. } => "stopping the pods".into(),
        Phase::Sealing if is_move => format!("copying the last changes on {home}"),
        Phase::Sealing => format!("sealing the former data on {home}"),
        Phase::Installing => format!("writing the data on {to}"),
        Phase::Installed => format!("node {to} has the data"),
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

/// Like [`follow`], but fails if a transfer was abandoned, and says where the former generations are.
pub async fn finish(client: &Client, volumes: Vec<Volume>, done: &str) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    let before = volumes.clone();
    for (mut volume, before) in follow(client, volumes).await?.into_iter().zip(before) {
        if let Some(reason) = &volume.failure {
            failures.push(format!("{} was not {done}, and stays on node {}: {reason}", volume.claim, volume.home.node));
            continue;
        }
        // A rollback drops a transfer without a word.
        let asked = before.transfer.map(|transfer| transfer.generation.id);
        let current = volume.pointer().to.generation;
        if asked.is_some_and(|id| id != current.id && !current.continues.contains(&id)) {
            failures.push(format!(
                "{} was not {done}: something else has changed it. See `rudder volume list`",
                volume.claim
            ));
            continue;
        }
        println!("{} is {done}, and on node {} now.", volume.claim, volume.home.node);
        failures.extend(volume.backups.incomplete.as_ref().map(|files| {
            format!(
                "the backup of {} is damaged, so these files are incomplete: {files}. The node's log names each; --to \
                 takes another backup",
                volume.claim
            )
        }));
        let retired = async {
            while !volume.generations.leftovers.is_empty() {
                volume = poll(client, &volume.name).await?;
            }
            anyhow::Ok(())
        };
        timeout(RETIRE_TIMEOUT, retired).await.unwrap_or(Ok(()))?;
        for leftover in &volume.generations.leftovers {
            println!("Generation {} stays on node {}, which has not answered yet.", leftover.generation, leftover.node);
        }
        let nodes = BTreeSet::from([before.home.node, volume.home.node.clone()]).into_iter();
        let nodes = nodes.filter(|node| volume.generations.leftovers.iter().all(|leftover| leftover.node != *node));
        let reports = Question::new([&volume], ["former"]).ask_all(client, nodes.collect()).await;
        let others = Facts::of(&volume, &reports).resolve(&volume).others;
        for held in others.into_iter().filter(|held| !volume.replicas.has(held)) {
            let claim = Some((volume.namespace.clone(), volume.claim.clone()));
            println!("Kept: {}", Unused { held, volume: volume.name.clone(), claim, is_needed: false });
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
