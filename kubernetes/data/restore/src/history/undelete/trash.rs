//! Waits for the controller and the node to bring a local-path volume's data back from the node's trash.

use std::time::Duration;

use anyhow::{bail, ensure};
use api_client::{
    Client, DeleteOptions, Informer, Selection,
    resource::{NODES, PERSISTENT_VOLUMES},
};
use schema::{Object, ObjectExt as _, time::Time};
use tokio::time::{Instant, timeout_at};
use volume_backup::{
    commands::{poll, update},
    copies::{
        Copies,
        choice::{self, Chosen},
    },
    on_nodes::Inventory,
    state::{self, Kind, Transfer, Volume, token},
};

use super::{apply::find, claims::Data};
use crate::history::{
    past::Past,
    volumes::{REMOVERS, REQUESTED, RESTORE, has_delete_policy, is_local_path},
};

/// The value of [`RESTORE`] if the node has neither the directory nor an entry for it in its trash.
pub const GONE: &str = "gone";
/// The annotation of a remover that moves the directory to the trash.
const TRASH_ROOT: &str = "rudder.io/trash-root";
/// How long a remover or a restorer may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Whether the node may still have the data of this last version of a volume.
pub async fn may_have(past: &Past, volume: &Object) -> anyhow::Result<bool> {
    let key = format!("{REMOVERS}{}", volume.name());
    let versions = past.versions(&key).await?;
    let is_erased = match versions.iter().rev().find_map(|version| version.value.as_ref()) {
        Some(remover) => past.decode(&key, remover).await?.annotation(TRASH_ROOT).is_none(),
        None => false,
    };
    Ok(!is_erased)
}

/// The last copy that this version of a volume knows of.
pub fn recorded_copy(volume: &Object) -> Option<Chosen> {
    state::edit(&mut volume.clone(), |volume| choice::recorded(volume)).flatten()
}

/// Whether the volume was made for data that turned out to be gone, and no claim has it.
fn is_useless(volume: &Object) -> bool {
    volume.annotation(RESTORE) == Some(GONE)
        && has_delete_policy(volume)
        && volume.text("/spec/claimRef/uid").is_empty()
}

fn named(name: &str) -> Selection {
    Selection::all().fields(format!("metadata.name={name}"))
}

/// Waits until this volume is gone, or has been replaced.
pub async fn wait_until_deleted(client: &Client, volume: &Object) -> anyhow::Result<()> {
    let name = volume.name();
    let deadline = Instant::now() + TIMEOUT;
    let volumes = Informer::start_metadata(client.clone(), PERSISTENT_VOLUMES, named(name));
    let mut changes = volumes.subscribe();
    // A deletion before the informer's list has no event.
    let _ = timeout_at(deadline, volumes.synced()).await;
    while let Some(found) = find(client, &PERSISTENT_VOLUMES, "", name).await?.filter(|one| one.uid() == volume.uid()) {
        let obstacle = found.text("/status/message");
        ensure!(obstacle.is_empty(), "its volume {name} is still being deleted: {}", obstacle.escape_debug());
        ensure!(Instant::now() < deadline, "its volume {name} is still being deleted; its node does not answer");
        let _ = timeout_at(deadline, changes.recv()).await;
    }
    Ok(())
}

/// Waits for the answer to a volume's [`RESTORE`] request, if it has one. A request that the node does not answer stays.
pub async fn outcome(client: &Client, past: &Past, mut volume: Object) -> anyhow::Result<Data> {
    let node = volume.annotation("rudder.io/node").unwrap_or_default().to_owned();
    let deadline = Instant::now() + TIMEOUT;
    let [mut volume_changes, mut node_changes] = [(PERSISTENT_VOLUMES, volume.name()), (NODES, node.as_str())]
        .map(|(resource, name)| Informer::start_metadata(client.clone(), resource, named(name)).subscribe());
    while volume.annotation(RESTORE) == Some(REQUESTED) {
        if !is_ready(client, &node).await? || Instant::now() >= deadline {
            return Ok(unanswered(&volume));
        }
        let changed = async {
            tokio::select! { _ = volume_changes.recv() => {}, _ = node_changes.recv() => {} }
        };
        let _ = timeout_at(deadline, changed).await;
        volume = client.get(&PERSISTENT_VOLUMES, "", volume.name()).await?;
    }
    if volume.annotation(RESTORE) == Some(GONE)
        && let Some(data) = restore_copy(client, past, &volume).await?
    {
        return Ok(data);
    }
    if is_useless(&volume) {
        client.delete(&PERSISTENT_VOLUMES, "", volume.name(), &DeleteOptions::default()).await?;
        // It is reserved for the claim, which may get a new one.
        wait_until_deleted(client, &volume).await?;
        return Ok(Data::Gone);
    }
    Ok(match volume.annotation(RESTORE) {
        None => Data::Reserved,
        Some(GONE) => gone_from(&node),
        Some(error) => Data::NotFound(format!(
            "{} (node {node}); if it is lost, `rudder volume restore` uses its copy",
            error.escape_debug()
        )),
    })
}

async fn is_ready(client: &Client, node: &str) -> anyhow::Result<bool> {
    Ok(find(client, &NODES, "", node).await?.is_some_and(|node| node.is_condition_true("Ready")))
}

fn unanswered(volume: &Object) -> Data {
    let node = volume.annotation("rudder.io/node").unwrap_or_default();
    let claim = &volume["spec"]["claimRef"];
    Data::NotFound(format!(
        "node {node} does not answer. The data comes back when it does; if it is lost, `rudder volume restore -n {} {} \
         --node NODE` uses the last copy",
        claim.text("/namespace"),
        claim.text("/name")
    ))
}

fn gone_from(node: &str) -> Data {
    Data::NotFound(format!("it is gone from node {node}, and has no copy; its pods' events say how to start empty"))
}

/// For a dry run: what [`outcome`] would give if the volume's data were asked for.
pub async fn predict(client: &Client, past: &Past, stored: &Object) -> anyhow::Result<Data> {
    let volume = state::edit(&mut stored.clone(), |volume| volume.clone()).filter(|_| is_local_path(stored));
    let Some(volume) = volume else { return Ok(Data::Reserved) };
    let node = &volume.home.node;
    if !is_ready(client, node).await? {
        return Ok(unanswered(stored));
    }
    // A node that cannot be asked in this way may still run a restorer.
    let inventory = Inventory::read(client, node).await.unwrap_or(None);
    Ok(match inventory.and_then(|inventory| inventory.has_data(&volume)) {
        None => Data::Trashed,
        Some(true) => Data::Reserved,
        Some(false) => match choose_copy(past, stored).await? {
            Some(copy) => from_copy(&copy)?,
            None if has_delete_policy(stored) => Data::Gone,
            None => gone_from(node),
        },
    })
}

/// Waits until the copy that [`outcome`] has asked for is restored, or else says why it is not. The servers keep trying.
pub async fn await_copy(client: &Client, name: &str) -> anyhow::Result<()> {
    loop {
        let volume = poll(client, name).await?;
        let obstacle = match &volume.transfer {
            Some(transfer) => transfer.error.as_ref().or(transfer.note.as_ref()),
            None if volume.failure.is_none() => return Ok(()),
            None => volume.failure.as_ref(),
        };
        if let Some(obstacle) = obstacle {
            bail!(
                "its copy is NOT restored, and its pods wait: {obstacle}. `rudder volume list` shows the state, and \
                 `rudder volume restore -n {} {}` can take another copy or node",
                volume.namespace,
                volume.claim
            );
        }
    }
}

/// The copy that fits the other claims of the volume's pods, or else `newest`.
async fn fit_partners(copies: &Copies, stored: &Object, newest: Chosen) -> Chosen {
    let partners = state::edit(&mut stored.clone(), |volume| volume.partners().cloned().collect::<Vec<_>>());
    let name = stored.name();
    let partners = partners.unwrap_or_default();
    if partners.is_empty() {
        return newest;
    }
    match copies.recently_together(name, &partners, i64::MAX).await {
        Ok(shared) => {
            if shared.snapshot != newest.snapshot {
                let time = offline::backup::Time { unix_ms: newest.time.saturating_mul(1000) };
                eprintln!(
                    "WARNING: {name} does not get its copy of {time}, since the other claims of its pod have none of \
                     that moment: `rudder volume restore CLAIM --to {time}` takes it"
                );
            }
            shared
        }
        Err(error) => {
            eprintln!("WARNING: the copy of {name} may not fit the other claims of its pod: {error:#}");
            newest
        }
    }
}

/// The copy that takes the place of a volume's lost data. It prints what the user should know about that.
async fn choose_copy(past: &Past, stored: &Object) -> anyhow::Result<Option<Chosen>> {
    let copies = Copies::for_volume(&past.source, stored.name()).await?;
    // The servers restore from their own target, which the command need not be given, and which `--from` need not be.
    let copy = if copies.has_target() && past.source.from.is_empty() {
        match choice::choose(&copies.candidates(stored.name(), i64::MAX).await?, recorded_copy(stored), i64::MAX) {
            Some(newest) => Some(fit_partners(&copies, stored, newest).await),
            None => None,
        }
    } else {
        recorded_copy(stored)
    };
    let Some(copy) = copy else { return Ok(None) };
    if let Some(warning) = copies.warning(stored.name(), &copy, i64::MAX) {
        eprintln!("{}: {warning}", stored.name());
    }
    Ok(Some(copy))
}

fn from_copy(copy: &Chosen) -> anyhow::Result<Data> {
    Ok(Data::FromCopy(schema::time::format(Time::from_unix_timestamp(copy.time)?)))
}

/// Has the volume's node restore the newest copy, if there is one. Its pods wait for the directory meanwhile.
async fn restore_copy(client: &Client, past: &Past, stored: &Object) -> anyhow::Result<Option<Data>> {
    let Some(copy) = choose_copy(past, stored).await? else { return Ok(None) };
    let begin = |volume: &mut Volume| {
        if volume.transfer.is_none() {
            let kind = Kind::Recovery { revision: 0, grace_seconds: None };
            volume.set_repository(Some(copy.repository.clone()));
            volume.begin(Transfer::new(token(), kind, volume.home.clone(), Some(copy.snapshot.clone())));
        }
        Ok(())
    };
    update(client, stored.name(), begin).await?;
    from_copy(&copy).map(Some)
}
