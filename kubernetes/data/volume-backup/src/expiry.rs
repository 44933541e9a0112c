//! Removes from the target what [`retention`] gives up, and the temporary repositories of moves.

use std::{
    collections::HashMap,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::Context as _;
use node_agent::volumes::protocol::{GENERATION_TAG, INCONSISTENT_TAG, MOMENT_TAG, SCHEDULED_TAG};
use restic::{FileKind, Id, Repository, Snapshot};
use target::directory::{CLOCK, PARTIAL, PASSWORD};
use tokio::time::timeout;

use crate::{
    repositories::DELETED,
    retention::{self, DAY, Deleted, Stored},
    server::Server,
    storage::RepositoryFiles,
    worker,
};
use local_volume::state::Volume;

/// The file in a repository whose time is that of the last prune.
const PRUNED: &str = "pruned";
const PRUNE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Looks at each of the cluster's repositories once, and returns the failures. Only one server may do that at a time.
pub async fn run(server: &Server, days: u16) -> anyhow::Result<Vec<anyhow::Error>> {
    let target = &server.repositories.target;
    if target.children("").await?.0.is_empty() {
        return Ok(Vec::new());
    }
    target.replace(CLOCK, "\n".into()).await?;
    let (volumes, files) = target.children("").await?;
    let now = files.iter().find(|file| file.name == CLOCK).context("the target has lost a file")?.modified;
    for file in files.iter().filter(|file| file.name.starts_with(PARTIAL) && now - file.modified > DAY) {
        target.remove(&file.name).await?;
    }
    let mut failures = Vec::new();
    for volume in volumes {
        if let Err(error) = expire(server, &volume, now, days).await {
            server.warn(&volume, "VolumeExpiryFailed", &format!("old backups are not removed: {error:#}"));
            failures.push(error.context(format!("{}/{volume}", target.place)));
        }
    }
    Ok(failures)
}

async fn expire(server: &Server, name: &str, now: i64, days: u16) -> anyhow::Result<()> {
    let target = &server.repositories.target;
    let locked = server.repositories.lock(name).await;
    if locked.owner().await?.as_deref() != Some(server.cluster().await?) {
        return Ok(());
    }
    let files = RepositoryFiles::new(target, name);
    let (_, marks) = target.children(&format!("{name}/")).await?;
    let [deleted, pruned, config] = [DELETED, PRUNED, FileKind::Config.name()].map(|file| format!("{name}/{file}"));
    let time = |name: &str| marks.iter().find(|file| file.name == name).map(|file| file.modified);
    let Some(object) = server.current(name).await? else {
        let count = target.read_text(&deleted).await?.and_then(|text| text.parse::<u16>().ok());
        let newest = files.listed(FileKind::Snapshot).await?.iter().map(|(_, file)| file.modified).max();
        return match retention::deleted(count.zip(time(&deleted)), newest, now, days) {
            Deleted::Wait => Ok(()),
            Deleted::Mark(count) => target.replace(&deleted, format!("{count}\n").into()).await,
            Deleted::Remove => {
                tracing::info!(volume = name, "removing the backups of a deleted volume");
                locked.remove().await
            }
        };
    };
    if time(&deleted).is_some() {
        target.remove(&deleted).await?;
    }
    // A prune reads the trees of all snapshots, so it runs once a day.
    if time(&pruned).or(time(&config)).is_none_or(|last| (now - last).abs() < DAY) {
        return Ok(());
    }
    let (volume, Some(opened)) = (Volume::read(&object)?, locked.find().await?) else { return Ok(()) };
    drop(locked);
    let snapshots = files.listed(FileKind::Snapshot).await?;
    let repository = Repository::new(&worker(), files.storage(), opened.key);
    let contents = repository.snapshots().await?;
    let stored: Vec<Stored> =
        snapshots.iter().map(|(id, file)| describe(file.modified, contents.iter().find(|one| one.id == *id))).collect();
    // The user may yet choose any generation that the current one does not supersede.
    let own = volume.pointer().to.generation;
    let is_open = |id: &&str| id.parse().is_ok_and(|id| !own.supersedes(id));
    let last_of_each: HashMap<&str, Id> = contents
        .iter()
        .filter_map(|one| {
            Some((one.tags.iter().find_map(|tag| tag.strip_prefix(GENERATION_TAG)).filter(is_open)?, one.id))
        })
        .collect();
    let is_separate = volume.backups.last.as_ref().is_some_and(|last| last.is_separate);
    let mut old: Vec<Id> =
        retention::unwanted(&stored, now, days, is_separate).into_iter().map(|index| snapshots[index].0).collect();
    old.retain(|id| {
        !last_of_each.values().any(|last| last == id)
            && volume.pinned_snapshots().all(|pinned| pinned != id.to_string())
    });
    // A prune that hangs gives no event, and would keep all other repositories from theirs.
    timeout(PRUNE_TIMEOUT, repository.forget_and_prune(&old)).await.context("the prune takes too long")??;
    let packs = files.listed(FileKind::Pack).await?;
    repository
        .remove_unindexed(packs.iter().filter(|(_, file)| now - file.modified > DAY).map(|(id, _)| *id).collect())
        .await?;
    target.replace(&pruned, "\n".into()).await
}

fn describe(stored: i64, snapshot: Option<&Snapshot>) -> Stored {
    let Some(snapshot) = snapshot else { return Stored { stored, ..Stored::default() } };
    let has = |name: &str| snapshot.tags.iter().any(|tag| tag.starts_with(name));
    Stored {
        stored,
        // A clock that is far ahead of the target's says nothing about the time between copies.
        captured: (snapshot.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64).min(stored + DAY),
        is_scheduled: has(SCHEDULED_TAG),
        is_consistent: !has(INCONSISTENT_TAG),
        is_of_set: has(MOMENT_TAG),
    }
}

/// Removes what the backup `request` has uploaded, if the volume has no copy yet.
pub async fn discard_first_upload(server: &Server, name: &str, node: &str, request: &str) -> anyhow::Result<()> {
    let target = &server.repositories.target;
    let _locked = server.repositories.lock(name).await;
    let is_first =
        |volume: Volume| volume.backups.last.is_none() && volume.due(node, 0).is_some_and(|due| due.request == request);
    let files = RepositoryFiles::new(target, name);
    if server.current_state(name).await?.is_some_and(is_first) && files.listed(FileKind::Snapshot).await?.is_empty() {
        for kind in [FileKind::Index, FileKind::Pack] {
            for (_, file) in files.listed(kind).await? {
                target.remove(&file.name).await?;
            }
        }
    }
    Ok(())
}

/// In a cluster without a target: removes the repositories that no move needs any more.
pub async fn remove_temporary(server: &Server) -> anyhow::Result<()> {
    let target = &server.repositories.target;
    let (volumes, files) = target.children("").await?;
    let mut is_in_use = false;
    for name in volumes {
        let locked = server.repositories.lock(&name).await;
        let release = |volume: &mut Volume| {
            if volume.transfer.is_none() {
                volume.set_repository(None);
            }
            volume.transfer.is_some()
        };
        if server.change(&name, release).await? == Some(true) {
            is_in_use = true;
        } else {
            locked.remove().await?;
        }
    }
    // A move that begins now needs no password, since this server caches its key.
    if !is_in_use && files.iter().any(|file| file.name == PASSWORD) {
        target.remove(PASSWORD).await?;
    }
    Ok(())
}

/// Removes this server's keys of the repositories that another server has removed.
pub async fn forget_removed(server: &Server) -> anyhow::Result<()> {
    for name in server.repositories.cached().await {
        if server.volumes.get("", &name).is_none() {
            let locked = server.repositories.lock(&name).await;
            if locked.owner().await?.is_none() && server.current(&name).await?.is_none() {
                locked.forget().await;
            }
        }
    }
    Ok(())
}
