//! Waits for the controller and the node to bring a local-path volume's data back from the node's trash.

use std::time::Duration;

use anyhow::ensure;
use api_client::{
    Client, DeleteOptions,
    resource::{NODES, PERSISTENT_VOLUMES},
};
use schema::{Object, ObjectExt as _};
use tokio::time::{Instant, sleep};

use super::{apply::find, claims::Data};
use crate::history::{
    past::Past,
    volumes::{REMOVERS, REQUESTED, RESTORE, has_delete_policy},
};

/// The value of [`RESTORE`] if the node has neither the directory nor an entry for it in its trash.
const GONE: &str = "gone";
/// The annotation of a remover that moves the directory to the trash.
const TRASH_ROOT: &str = "rudder.io/trash-root";
/// How long a remover or a restorer may take.
const TIMEOUT: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(200);

/// Whether the node may still have the data of this last version of a volume.
pub async fn may_have(past: &Past, volume: &Object) -> anyhow::Result<bool> {
    let key = format!("{REMOVERS}{}", volume.name());
    let versions = past.versions(&key).await?;
    let is_erased = match versions.iter().rev().find_map(|version| version.value.as_ref()) {
        Some(remover) => past.decode(&key, remover).await?.annotation(TRASH_ROOT).is_none(),
        None => false,
    };
    Ok(!is_erased && !is_useless(volume))
}

/// Whether the volume was made for data that turned out to be gone, and no claim has it.
fn is_useless(volume: &Object) -> bool {
    volume.annotation(RESTORE) == Some(GONE)
        && has_delete_policy(volume)
        && volume.text("/spec/claimRef/uid").is_empty()
}

/// Waits until this volume is gone, or has been replaced.
pub async fn wait_until_deleted(client: &Client, volume: &Object) -> anyhow::Result<()> {
    let (name, deadline) = (volume.name(), Instant::now() + TIMEOUT);
    while let Some(found) = find(client, &PERSISTENT_VOLUMES, "", name).await?.filter(|one| one.uid() == volume.uid()) {
        let obstacle = found.text("/status/message");
        ensure!(obstacle.is_empty(), "its volume {name} is still being deleted: {}", obstacle.escape_debug());
        ensure!(Instant::now() < deadline, "its volume {name} is still being deleted; its node does not answer");
        // Poll: a short wait of a command, for which a read is simpler than a watch that must be resumed.
        sleep(INTERVAL).await;
    }
    Ok(())
}

/// Waits for the answer to a volume's [`RESTORE`] request, if it has one. A request that the node does not answer stays.
pub async fn outcome(client: &Client, mut volume: Object) -> anyhow::Result<Data> {
    let (node, deadline) =
        (volume.annotation("rudder.io/node").unwrap_or_default().to_owned(), Instant::now() + TIMEOUT);
    while volume.annotation(RESTORE) == Some(REQUESTED) {
        let is_ready = find(client, &NODES, "", &node).await?.is_some_and(|node| node.is_condition_true("Ready"));
        if !is_ready || Instant::now() >= deadline {
            return Ok(Data::NotFound(format!("node {node} does not answer; the data comes back if it has it then")));
        }
        // Poll: a short wait of a command, for which a read is simpler than a watch that must be resumed.
        sleep(INTERVAL).await;
        volume = client.get(&PERSISTENT_VOLUMES, "", volume.name()).await?;
    }
    if is_useless(&volume) {
        client.delete(&PERSISTENT_VOLUMES, "", volume.name(), &DeleteOptions::default()).await?;
        // It is reserved for the claim, which is to get a new one.
        wait_until_deleted(client, &volume).await?;
        return Ok(Data::Gone);
    }
    Ok(match volume.annotation(RESTORE) {
        None => Data::Reserved,
        Some(GONE) => Data::NotFound(format!("it is gone from node {node}")),
        Some(error) => Data::NotFound(format!("{} (node {node}); the same command looks again", error.escape_debug())),
    })
}
