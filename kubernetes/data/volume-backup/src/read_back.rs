//! Reads a part of each repository back every day, and takes damaged files out of use so that the next copy stores
//! their contents again. Every file is named after its hash, so finding damage needs no decryption.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use api_client::Client;
use bytes::Bytes;
use restic::{FileKind, Id, MAX_FILE_BYTES, Repository};
use target::{Target, s3::Listed};
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    retention::DAY,
    server::{Server, change_volume},
    storage::RepositoryFiles,
    worker,
};
use local_volume::{printable, state::Volume};

/// In this many days all packs are read.
const CYCLE_DAYS: u64 = 30;
/// So a small repository is read in full each day.
const DAILY_BYTES_MIN: u64 = 16 << 20;
const CHECK_TIMEOUT: Duration = Duration::from_secs(3600);

/// Reads the repositories whose turn it is, and returns the failures. It must not run beside a prune.
pub async fn run(server: &Server, now: i64) -> Vec<anyhow::Error> {
    let mut failures = Vec::new();
    let volumes: Vec<Volume> = server.volumes.list("").iter().filter_map(|object| Volume::read(object).ok()).collect();
    for Volume { name, .. } in volumes.into_iter().filter(|volume| is_due(volume, now)) {
        if let Err(error) = read_back(server, &name, now).await {
            server.warn(&name, "VolumeReadBackFailed", &format!("the backups cannot be verified: {error:#}"));
            failures.push(error.context(name));
        }
    }
    failures
}

/// Makes the next pass read all of a volume's repository. New copies build on a damaged pack until a pass has read it.
pub async fn request(client: &Client, name: &str, damage: Option<&str>) -> anyhow::Result<()> {
    change_volume(client, name, |volume: &mut Volume| volume.backups.read_back.request(damage)).await.map(drop)
}

/// Records damage that the next copy does not share, and makes that copy due.
pub async fn outdate(client: &Client, name: &str, damage: &str) -> anyhow::Result<()> {
    let record = |volume: &mut Volume| {
        volume.backups.read_back.damage = Some(printable(damage));
        volume.backups.is_outdated = true;
    };
    change_volume(client, name, record).await.map(drop)
}

fn is_due(volume: &Volume, now: i64) -> bool {
    // A restore may be reading the very pack that would be renamed.
    volume.transfer.is_none() && volume.backups.last.is_some() && (now - volume.backups.read_back.tried).abs() >= DAY
}

async fn read_back(server: &Server, name: &str, now: i64) -> anyhow::Result<()> {
    let Some(Volume { backups, .. }) = server.current_state(name).await?.filter(|volume| is_due(volume, now)) else {
        return Ok(());
    };
    let Some((id, last)) = backups.repository.zip(backups.last) else { return Ok(()) };
    let id = id.parse::<Id>()?;
    let target = &server.repositories.target;
    let found = server.repositories.lock(name).await.find().await?;
    let Some(opened) = found.filter(|opened| opened.id == id) else {
        // A trial leaves its original's repositories alone.
        if server.repositories.inherited(name, id).await?.is_none() {
            record_damage(server, name, &format!("{} no longer has the repository", target.place)).await?;
        }
        return Ok(());
    };
    let files = RepositoryFiles::new(target, name);
    let mut wanted = Vec::new();
    for kind in [FileKind::Key, FileKind::Snapshot, FileKind::Index] {
        wanted.extend(files.listed(kind).await?.into_iter().map(|file| (kind, file)));
    }
    let mut packs = files.listed(FileKind::Pack).await?;
    if !backups.read_back.is_requested {
        packs = share(packs, backups.read_back.last_pack.and_then(|id| id.parse().ok()));
    }
    let last_pack = packs.last().map(|(id, _)| id.to_string());
    wanted.extend(packs.into_iter().map(|file| (FileKind::Pack, file)));
    // This comes first, so that failures and restarts neither add to the traffic nor keep later packs unread.
    let begin = |volume: &mut Volume| {
        volume.backups.read_back.tried = now;
        volume.backups.read_back.last_pack.clone_from(&last_pack);
    };
    server.change(name, begin).await?;

    for (kind, (id, file)) in wanted {
        let Some((hash, content)) = read_if_damaged(target, id, &file).await? else { continue };
        // No index names the pack under its true hash, so backups do not use it. A restore that lacks a blob still
        // finds it by its header, and a prune removes it only when no snapshot lacks any.
        let aside = match kind {
            FileKind::Pack => files.name(kind, hash),
            _ => format!("{name}/damaged-{}-{id}", kind.name()),
        };
        target.add_by_hash(&aside, content).await.with_context(|| format!("{} is damaged", file.name))?;
        target.remove(&file.name).await.with_context(|| format!("{} is damaged", file.name))?;
        record_damage(server, name, &format!("{} does not fit its hash", file.name)).await?;
    }
    if backups.read_back.is_requested {
        server.change(name, |volume: &mut Volume| volume.backups.read_back.is_requested = false).await?;
    }
    let repository = Repository::new(&worker(), files.storage(), opened.key);
    // A worker that hangs gives no event.
    let checked = timeout(CHECK_TIMEOUT, repository.check_snapshot(last.snapshot.parse()?)).await;
    match checked.context("the check takes too long")? {
        Err(error @ (restic::Error::Damaged(_) | restic::Error::NoSnapshot(_))) => {
            return record_damage(server, name, &error.to_string()).await;
        }
        checked => checked?,
    }
    let succeed = |volume: &mut Volume| {
        if volume.backups.read_back.damage.is_none() {
            volume.backups.read_back.succeeded = now;
        }
    };
    server.change(name, succeed).await.map(drop)
}

/// One day's packs: those that follow `last` in the order of their ids.
fn share(mut packs: Vec<(Id, Listed)>, last: Option<Id>) -> Vec<(Id, Listed)> {
    let mut left = packs.iter().map(|(_, file)| file.bytes).sum::<u64>().div_ceil(CYCLE_DAYS).max(DAILY_BYTES_MIN);
    packs.sort_by_key(|(id, _)| (Some(*id) <= last, *id));
    packs.retain(|(_, file)| {
        let is_taken = left > 0;
        left = left.saturating_sub(file.bytes);
        is_taken
    });
    packs
}

/// Returns the true hash and the content of a damaged file.
async fn read_if_damaged(target: &Target, id: Id, file: &Listed) -> anyhow::Result<Option<(Id, Bytes)>> {
    let read = || target.read(&file.name, None, MAX_FILE_BYTES as u64);
    let Some(content) = read().await? else { return Ok(None) };
    let (hash, content) = spawn_blocking(move || (Id::of(&content), content)).await?;
    if hash == id {
        return Ok(None);
    }
    // A fault on the way here must not replace a sound file.
    let is_stored = content.len() as u64 == file.bytes && read().await?.as_ref() == Some(&content);
    ensure!(is_stored, "{} arrives with changing contents", file.name);
    Ok(Some((hash, content)))
}

async fn record_damage(server: &Server, name: &str, damage: &str) -> anyhow::Result<()> {
    let damage = printable(damage);
    tracing::error!(volume = name, "a volume's backups are damaged: {damage}");
    server.warn(name, "VolumeBackupDamaged", &damage);
    outdate(&server.client, name, &damage).await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_day_reads_a_thirtieth_and_a_month_all() {
        let pack = |number: u8| (Id::of(&[number]), Listed { name: String::new(), bytes: 8 << 20, modified: 0 });
        let mut read = BTreeSet::new();
        let mut last = Some(pack(7).0);
        for _ in 0..CYCLE_DAYS {
            let today = share((0..150).map(pack).collect(), last);
            assert_eq!(today.len(), 5);
            last = today.last().map(|(id, _)| *id);
            read.extend(today.into_iter().map(|(id, _)| id));
        }
        assert_eq!(read.len(), 150);
    }
}
