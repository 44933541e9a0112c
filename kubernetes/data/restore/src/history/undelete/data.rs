//! Finds out whether a local-path volume's data can come back, from the node's trash or from a backup, and waits for
//! the servers to bring it back.

use std::time::Duration;

use anyhow::{bail, ensure};
use api_client::{Client, Informer, Selection, resource::PERSISTENT_VOLUMES};
use local_volume::state::{self, Backup, Check, Grace, Phase, Volume, token};
use schema::{Object, ObjectExt as _, time::Time};
use tokio::time::{Instant, timeout_at};
use volume_backup::{
    commands::{poll, read_nodes, update},
    copies::{
        Copies,
        choice::{self, Chosen},
    },
    placement::{Cluster, has_volumes},
    survey::{Facts, Question, Silence},
};

use super::{apply, claims::Data};
use crate::history::past::Past;

/// How long a remover or the servers' check may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// What becomes of a volume's data.
pub struct Found {
    pub data: Data,
    /// What the servers' check is to be. `None` for a volume that they do not keep.
    check: Option<Check>,
}

impl From<Data> for Found {
    fn from(data: Data) -> Self {
        Self { data, check: None }
    }
}

fn state_of(stored: &Object) -> Option<Volume> {
    state::edit(&mut stored.clone(), |volume| volume.clone())
}

/// Whether pods wait for the data of this volume.
pub fn is_awaited(stored: &Object) -> bool {
    state_of(stored).is_some_and(|volume| volume.generations.check.is_some() || volume.generations.problem.is_some())
}

/// Asks the nodes, and changes nothing. `is_removed` says that the volume was deleted together with its data.
pub async fn find(client: &Client, past: &Past, stored: &Object, is_removed: bool) -> anyhow::Result<Found> {
    let cluster = Cluster::new(&[], read_nodes(client).await?);
    // Another kubelet has no trash.
    let is_kept = |volume: &Volume| cluster.nodes.get(&volume.home.node).is_none_or(|node| has_volumes(node));
    let Some(volume) = state_of(stored).filter(is_kept) else {
        return Ok(if is_removed { Data::Gone } else { Data::Reserved }.into());
    };
    let reports = Question::new([&volume], [volume.name.as_str()]).ask_all(client, cluster.working_nodes()).await;
    let facts = Facts::of(&volume, &reports);
    let resolution = facts.resolve(&volume);
    let node = &resolution.current.node;
    let roots = reports.get(node).and_then(|report| report.as_deref().ok()).unwrap_or_default();
    let has_disk = roots.iter().any(|root| root.has_been_used && root.path.join(&volume.name) == volume.directory);
    let has_other_data = !resolution.rivals.is_empty() || resolution.may_have_newer(&volume.origin);
    let not_found = |absence: String| Data::NotFound(resolution.explain(&volume.argument(), &absence));
    let mut fallback: Option<Backup> = None;
    let data = match facts.answers.get(node) {
        Some(Err(Silence::OldNode)) => {
            if is_removed {
                Data::Trashed
            } else {
                Data::Reserved
            }
        }
        None | Some(Err(_)) => not_found(format!("node {node} does not answer. The data comes back when it does")),
        _ if resolution.usable().is_some() || !volume.has_directory => Data::Reserved,
        _ if has_other_data || !has_disk => not_found(resolution.missing(&volume.directory)),
        _ => match choose_copy(past, &volume).await? {
            Some(copy) => {
                fallback = Some(copy.backup_of(&volume.name));
                Data::FromCopy(schema::time::format(Time::from_unix_timestamp(copy.time)?))
            }
            None if is_removed => Data::Gone,
            None => not_found(format!("it is gone from node {node}, and has no backup")),
        },
    };
    Ok(Found { data, check: Some(Check { id: token(), fallback, grace: Grace::Forever, ..Check::default() }) })
}

/// Has the servers bring back what [`find`] has found.
pub async fn request(client: &Client, name: &str, found: &Found) -> anyhow::Result<()> {
    let Some(check) = &found.check else { return Ok(()) };
    let ask = |volume: &mut Volume| {
        if volume.transfer.is_none() {
            volume.rewind(check.clone());
        }
        Ok(())
    };
    update(client, name, ask).await.map(drop)
}

/// Waits until this volume is gone, or has been replaced.
pub async fn wait_until_deleted(client: &Client, volume: &Object) -> anyhow::Result<()> {
    let name = volume.name();
    let deadline = Instant::now() + TIMEOUT;
    let volumes = Informer::start_metadata(
        client.clone(),
        PERSISTENT_VOLUMES,
        Selection::all().fields(format!("metadata.name={name}")),
    );
    let mut changes = volumes.subscribe();
    // A deletion before the informer's list has no event.
    let _ = timeout_at(deadline, volumes.synced()).await;
    while let Some(found) =
        apply::find(client, &PERSISTENT_VOLUMES, "", name).await?.filter(|one| one.uid() == volume.uid())
    {
        let obstacle = found.text("/status/message");
        ensure!(obstacle.is_empty(), "its volume {name} is still being deleted: {}", obstacle.escape_debug());
        ensure!(Instant::now() < deadline, "its volume {name} is still being deleted; its node does not answer");
        let _ = timeout_at(deadline, changes.recv()).await;
    }
    Ok(())
}

/// Waits until pods can start with the volume, or else says why they cannot. The servers keep trying.
pub async fn await_return(client: &Client, name: &str) -> anyhow::Result<()> {
    if !is_awaited(&client.get(&PERSISTENT_VOLUMES, "", name).await?) {
        return Ok(());
    }
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let volume = poll(client, name).await?;
        let obstacle = match &volume.transfer {
            Some(transfer) => {
                transfer.error.clone().or(transfer.note.clone().filter(|_| transfer.phase <= Phase::Prepared))
            }
            None if volume.generations.problem.is_some() => volume.generations.problem.clone(),
            None if volume.generations.check.is_none() => return Ok(()),
            None => volume.hold().filter(|_| Instant::now() >= deadline),
        };
        if let Some(obstacle) = obstacle {
            bail!(
                "its data is NOT restored, and its pods wait: {obstacle}. `rudder volume list` shows the state, and \
                 `rudder volume restore {}` can take another backup or node",
                volume.argument()
            );
        }
    }
}

/// The copy that fits the other claims of the volume's pods, or else `newest`.
async fn fit_partners(copies: &Copies, volume: &Volume, newest: Chosen) -> Chosen {
    let partners: Vec<String> = volume.partners().cloned().collect();
    let name = &volume.name;
    if partners.is_empty() {
        return newest;
    }
    match copies.recently_together(name, &partners, i64::MAX).await {
        Ok(shared) => {
            if shared.snapshot != newest.snapshot {
                let time = offline::backup::Time { unix_ms: newest.time.saturating_mul(1000) };
                eprintln!(
                    "WARNING: {name} does not get its backup of {time}, since the other claims of its pod have none of \
                     that moment: `rudder volume restore CLAIM --to {time}` takes it"
                );
            }
            shared
        }
        Err(error) => {
            eprintln!("WARNING: the backup of {name} may not fit the other claims of its pod: {error:#}");
            newest
        }
    }
}

/// The copy that takes the place of a volume's lost data. It prints what the user should know about that.
async fn choose_copy(past: &Past, volume: &Volume) -> anyhow::Result<Option<Chosen>> {
    let copies = Copies::for_volume(&past.source, &volume.name).await?;
    copies.keep_to_line(volume);
    // The servers restore from their own target, which the command need not be given, and which `--from` need not be.
    let copy = if copies.has_target() && past.source.from.is_empty() {
        match choice::choose(&copies.candidates(&volume.name, i64::MAX).await?, choice::recorded(volume), i64::MAX) {
            Some(newest) => Some(fit_partners(&copies, volume, newest).await),
            None => None,
        }
    } else {
        choice::recorded(volume)
    };
    let Some(copy) = copy else { return Ok(None) };
    if let Some(warning) = copies.warning(&volume.name, &copy, i64::MAX) {
        eprintln!("{}: {warning}", volume.name);
    }
    Ok(Some(copy))
}
