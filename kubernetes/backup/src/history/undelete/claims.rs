//! Reconnects an undeleted claim to its volume, if that still exists and no other claim has it.

use anyhow::ensure;
use api_client::{Client, Patch, resource::PERSISTENT_VOLUMES};
use schema::{Object, ObjectExt as _};
use serde_json::json;

use super::{apply::find, plan::remove};

const BINDING: [&str; 2] = ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];
const PROVISIONING: [&str; 3] = [
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
];

/// Prepares the claim that is to be created, and its volume. Returns what becomes of the data.
pub async fn prepare(
    client: &Client,
    claim: &mut Object,
    former_uid: &str,
    dry_run: bool,
) -> anyhow::Result<Option<String>> {
    let is_provisioned = PROVISIONING.iter().any(|name| claim.annotation(name).is_some());
    remove(claim, "/metadata/annotations", &BINDING);
    remove(claim, "/metadata/annotations", &PROVISIONING);
    let name = claim.text("/spec/volumeName").to_owned();
    if name.is_empty() {
        return Ok(None);
    }
    let is_doomed = |volume: &Object| {
        volume.is_deleted()
            || (volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
                && volume["spec"]["claimRef"]["uid"] == former_uid)
    };
    let Some(volume) = find(client, &PERSISTENT_VOLUMES, "", &name).await?.filter(|volume| !is_doomed(volume)) else {
        if !is_provisioned {
            return Ok(Some(format!("it waits for its volume: `rudder undelete pv/{name}`")));
        }
        remove(claim, "/spec", &["volumeName"]);
        return Ok(Some(format!("its volume {name} is deleted, so it gets a new, EMPTY one")));
    };
    let holder = &volume["spec"]["claimRef"];
    let is_reserved = holder["namespace"] == claim.namespace() && holder["name"] == claim.name();
    ensure!(
        holder.is_null() || (is_reserved && ["", former_uid].contains(&holder.text("/uid"))),
        "its volume {name} has been given to another claim, {}/{}",
        holder.text("/namespace"),
        holder.text("/name")
    );
    if !dry_run {
        // Without a uid the volume is available again, but only to a claim of this name.
        let holder =
            json!({"namespace": claim.namespace(), "name": claim.name(), "uid": null, "resourceVersion": null});
        let patch = json!({"metadata": {"resourceVersion": volume.resource_version()}, "spec": {"claimRef": holder}});
        client.patch(&PERSISTENT_VOLUMES, "", &name, &Patch::Merge(patch)).await?;
    }
    Ok(Some(format!("with its volume {name}")))
}
