//! Reconnects an undeleted claim to its volume. The volume is reserved before any object is created, so no pod can get
//! an empty one first.

use anyhow::{bail, ensure};
use api_client::{
    Client, Patch,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;

use super::{
    apply::{find, retry_throttled},
    data,
    plan::{self, FORMER_UID, remove},
};
use crate::history::{
    past::Past,
    volumes::{self, has_delete_policy, is_local_path},
};

const BINDING: [&str; 2] = ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];
const PROVISIONING: [&str; 3] = [
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
];
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// How often a volume is read again because a controller has changed it.
const ATTEMPTS: usize = 10;

/// What becomes of a claim's data.
#[derive(Debug, PartialEq, Eq)]
pub enum Data {
    /// The claim had no volume, or there is nothing to say about it.
    Unchanged,
    /// The volume waits for the claim.
    Reserved,
    /// The claim is still being deleted, and its volume outlasts it.
    Retained,
    /// The node is too old to say whether its trash still has the data.
    Trashed,
    /// The data has left the trash, and the node restores the copy of this time.
    FromCopy(String),
    /// The claim has its volume, but for this reason the node has not shown the data.
    NotFound(String),
    /// A claim of that name exists with another volume.
    Displaced(Former),
    /// The PersistentVolume was deleted without its data.
    Unlisted,
    Gone,
}

/// What has become of the volume of a claim whose name is in use again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Former {
    Exists,
    Trashed,
    Gone,
}

enum Volume {
    Present(Object),
    /// The last version of a volume that a restore has removed. Its data stayed.
    Forgotten(Object),
    /// The last version of a volume whose data may be in the trash, or have a copy.
    Trashed(Object),
    /// The last version of any other volume that was deleted.
    Deleted(Object),
    Unknown,
}

enum Write {
    Patch(Object),
    Create(Object),
}

impl Data {
    /// Whether pods would start without the data. Only `--allow-empty` goes on then.
    pub fn needs_consent(&self) -> bool {
        matches!(self, Self::Gone | Self::Displaced(_))
    }

    /// Whether the data is not back, and pods wait for it by themselves.
    pub fn is_awaited(&self) -> bool {
        matches!(self, Self::NotFound(_) | Self::Unlisted)
    }

    /// What to say if this [needs consent](Self::needs_consent) and has none.
    pub fn refusal(&self, object: &Object, moment: &str) -> String {
        let name = volume_name(object);
        match self {
            Self::Displaced(_) => {
                format!(
                    "{}; --allow-empty goes on with the present claim",
                    self.note(object, moment).unwrap_or_default()
                )
            }
            _ => format!(
                "the data of volume {name} is gone, and Rudder has no backup of it. --allow-empty goes on with an \
                 EMPTY volume, or with a claim that you have restored from a backup of your own"
            ),
        }
    }

    /// `object` is a claim or a volume, and `moment` is the value of `--at` that has it.
    pub fn note(&self, object: &Object, moment: &str) -> Option<String> {
        let name = volume_name(object);
        Some(match self {
            Self::Unchanged => return None,
            Self::Reserved => format!("with its volume {name}"),
            Self::Retained => format!("its volume {name} keeps its data, with the reclaim policy Retain"),
            Self::Trashed => format!("with its volume {name}, if that is still in the trash"),
            Self::FromCopy(time) => format!("its volume {name} has left the trash, and gets its BACKUP of {time}"),
            Self::NotFound(reason) => format!("the data of its volume {name} was NOT found: {reason}"),
            Self::Displaced(Former::Gone) => format!("it does NOT have its former volume {name}, which is gone"),
            Self::Displaced(former) => format!(
                "it does NOT have its former volume {name}, which {}: to get that back, stop the claim's pods, delete \
                 the claim, and repeat this command with --at {moment}",
                if *former == Former::Trashed { "may still be in the trash or have a backup" } else { "still exists" }
            ),
            Self::Unlisted => format!("it waits for its volume: `rudder undelete pv/{name}`"),
            Self::Gone => format!("its volume {name} is deleted, so it gets a new, EMPTY one"),
        })
    }
}

/// The name of a volume, or of a claim's volume.
pub fn volume_name(object: &Object) -> &str {
    if plan::kind(object) == "PersistentVolume" { object.name() } else { object.text("/spec/volumeName") }
}

/// Prepares the manifest of a claim for binding anew.
pub fn unbind(claim: &mut Object, data: &Data) {
    remove(claim, "/metadata/annotations", &BINDING);
    remove(claim, "/metadata/annotations", &PROVISIONING);
    if *data == Data::Gone {
        remove(claim, "/spec", &["volumeName"]);
    }
}

/// Keeps the volume of a stored claim for it. `is_deleting` says that the claim's namespace or owner is being deleted.
pub async fn secure(
    client: &Client,
    past: &Past,
    stored: &Object,
    is_deleting: bool,
    dry_run: bool,
) -> anyhow::Result<Data> {
    let Some(name) = bound_volume(stored) else { return Ok(Data::Unchanged) };
    for _ in 0..ATTEMPTS {
        // The volume is read first: its resourceVersion guards the write against a claim that binds it meanwhile.
        let volume = find(client, &PERSISTENT_VOLUMES, "", name).await?;
        let claim = find(client, &PERSISTENT_VOLUME_CLAIMS, stored.namespace(), stored.name()).await?;
        let (data, write) = match (claim, volume) {
            (Some(claim), volume) if claim.text("/spec/volumeName") != name => {
                let former = match volume {
                    Some(volume) => Volume::Present(volume),
                    None => last_known(past, name).await?,
                };
                (displaced(stored, &claim, &former), None)
            }
            (Some(claim), Some(volume)) => beside_claim(&claim, &volume, is_deleting),
            (Some(_), None) => (Data::Unlisted, None),
            (None, Some(volume)) if is_local_path(&volume) && is_being_erased(&volume) => {
                // A remover that is cancelled may leave half of the data.
                if !dry_run {
                    data::wait_until_deleted(client, &volume).await?;
                }
                without_claim(stored, &after_removal(volume))?
            }
            (None, Some(volume)) => without_claim(stored, &Volume::Present(volume))?,
            (None, None) => without_claim(stored, &last_known(past, name).await?)?,
        };
        let found = match (&write, &data) {
            (Some(Write::Create(volume)), _) => data::find(client, past, volume, data == Data::Trashed).await?,
            (Some(Write::Patch(_)), Data::Reserved) => {
                data::find(client, past, &client.get(&PERSISTENT_VOLUMES, "", name).await?, false).await?
            }
            _ => data::Found::from(data),
        };
        let resource = &PERSISTENT_VOLUMES;
        let written = match write.filter(|_| !dry_run && found.data != Data::Gone) {
            None => return Ok(found.data),
            Some(Write::Create(volume)) => retry_throttled(|| client.create(resource, &volume)).await,
            Some(Write::Patch(patch)) => {
                let patch = Patch::Merge(patch);
                retry_throttled(|| client.patch(resource, "", name, &patch)).await
            }
        };
        match written {
            Err(error) if error.is_conflict() || error.is_already_exists() || error.is_not_found() => {}
            written => {
                written?;
                data::request(client, name, &found).await?;
                return Ok(found.data);
            }
        }
    }
    bail!("its volume {name} keeps changing")
}

/// Whether an undeleted PersistentVolume can have its data.
pub async fn check_volume(client: &Client, past: &Past, stored: &Object) -> anyhow::Result<Data> {
    let is_erased =
        is_erased_on_release(stored) && find(client, &PERSISTENT_VOLUMES, "", stored.name()).await?.is_none();
    let is_gone =
        is_erased && (!is_local_path(stored) || data::find(client, past, stored, true).await?.data == Data::Gone);
    Ok(if is_gone { Data::Gone } else { Data::Unchanged })
}

/// A claim's author may name any volume. Only the status says that the claim was given it.
fn bound_volume(claim: &Object) -> Option<&str> {
    (claim["status"]["phase"] == "Bound").then(|| claim.text("/spec/volumeName"))
}

async fn last_known(past: &Past, name: &str) -> anyhow::Result<Volume> {
    let key = format!("{}{name}", volumes::PREFIX);
    let versions = past.versions(&key).await?;
    let Some(value) = versions.iter().rev().find_map(|version| version.value.as_ref()) else {
        return Ok(Volume::Unknown);
    };
    let volume = past.decode(&key, value).await?;
    let is_forgotten = versions.last().is_some_and(|last| last.is_restored && last.value.is_none());
    if is_forgotten && !volume.is_deleted() && !is_being_erased(&volume) {
        return Ok(Volume::Forgotten(volume));
    }
    Ok(after_removal(volume))
}

fn after_removal(last: Object) -> Volume {
    if is_local_path(&last) && has_delete_policy(&last) { Volume::Trashed(last) } else { Volume::Deleted(last) }
}

/// For a name that a claim with another volume has now.
fn displaced(stored: &Object, claim: &Object, former: &Volume) -> Data {
    // An earlier command has created it with `--allow-empty`.
    if claim.annotation(FORMER_UID) == Some(stored.uid()) {
        return Data::Unchanged;
    }
    let (volume, former) = match former {
        Volume::Present(volume) if !is_being_erased(volume) => (volume, Former::Exists),
        Volume::Forgotten(volume) => (volume, Former::Exists),
        Volume::Deleted(volume) if !is_erased_on_release(volume) => (volume, Former::Exists),
        Volume::Present(volume) if is_local_path(volume) => (volume, Former::Trashed),
        Volume::Trashed(volume) => (volume, Former::Trashed),
        Volume::Present(_) | Volume::Deleted(_) | Volume::Unknown => return Data::Displaced(Former::Gone),
    };
    Data::Displaced(if is_free_for(volume, stored) { former } else { Former::Gone })
}

/// For a claim that exists with its volume. A deletion cannot be cancelled, but the volume can outlast it.
fn beside_claim(claim: &Object, volume: &Object, is_deleting: bool) -> (Data, Option<Write>) {
    if !is_deleting && !claim.is_deleted() {
        if !data::is_awaited(volume) {
            return (Data::Unchanged, None);
        }
        // The data was not found the last time.
        let patch = json!({"metadata": {"resourceVersion": volume.resource_version()}});
        return (Data::Reserved, Some(Write::Patch(patch)));
    }
    let patch = json!({"metadata": {"uid": volume.uid()}, "spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    (Data::Retained, has_delete_policy(volume).then_some(Write::Patch(patch)))
}

fn without_claim(stored: &Object, volume: &Volume) -> anyhow::Result<(Data, Option<Write>)> {
    let is_provisioned = PROVISIONING.iter().any(|name| stored.annotation(name).is_some());
    let (found, exists, data) = match volume {
        Volume::Present(found) if is_being_erased(found) => return Ok((Data::Gone, None)),
        Volume::Present(found) => (found, true, Data::Reserved),
        Volume::Forgotten(found) => (found, false, Data::Reserved),
        Volume::Trashed(found) => (found, false, Data::Trashed),
        Volume::Deleted(last) if is_erased_on_release(last) => return Ok((Data::Gone, None)),
        Volume::Unknown if is_provisioned => return Ok((Data::Gone, None)),
        Volume::Deleted(_) | Volume::Unknown => return Ok((Data::Unlisted, None)),
    };
    let name = found.name();
    let holder = &found["spec"]["claimRef"];
    ensure!(!exists || !found.is_deleted(), "its volume {name} is still being deleted");
    ensure!(
        is_free_for(found, stored),
        "its volume {name} has been given to another claim, {}/{}",
        holder.text("/namespace"),
        holder.text("/name")
    );
    // Without a uid the volume is available again, but only to a claim of this name.
    let write = if exists {
        Write::Patch(json!({
            "metadata": {"resourceVersion": found.resource_version()},
            "spec": {"claimRef": {
                "namespace": stored.namespace(), "name": stored.name(), "uid": null, "resourceVersion": null,
            }},
        }))
    } else {
        let mut manifest = plan::manifest(found);
        manifest["spec"]["claimRef"] = json!({"namespace": stored.namespace(), "name": stored.name()});
        Write::Create(manifest)
    };
    Ok((data, Some(write)))
}

/// The claim's uid does not count: it is another one after each undelete.
fn is_free_for(volume: &Object, claim: &Object) -> bool {
    let holder = &volume["spec"]["claimRef"];
    holder.is_null() || (holder["namespace"] == claim.namespace() && holder["name"] == claim.name())
}

fn is_erased_on_release(volume: &Object) -> bool {
    has_delete_policy(volume) && (volume.annotation(PROVISIONED_BY).is_some() || volume["spec"]["csi"].is_object())
}

/// A provisioner begins as soon as the volume is released. The local-path one starts no remover while the status of a
/// released volume names an obstacle, such as a node that is down.
fn is_being_erased(volume: &Object) -> bool {
    let phase = volume.text("/status/phase");
    let is_released = ["Released", "Failed"].contains(&phase) && !volume.text("/spec/claimRef/uid").is_empty();
    let is_held = is_local_path(volume) && phase == "Released" && !volume.text("/status/message").is_empty();
    is_erased_on_release(volume) && (volume.is_deleted() || (is_released && !is_held))
}

#[cfg(test)]
mod tests {
    use schema::patch::apply_merge_patch;

    use super::*;

    fn claim(volume: &str) -> Object {
        let metadata = json!({"namespace": "shop", "name": "data", "uid": "1", "annotations": {PROVISIONING[2]: "n"}});
        json!({"metadata": metadata, "spec": {"volumeName": volume}})
    }

    /// A local-path volume whose claim is gone but which is not released yet, with these changes.
    fn volume(changes: Object) -> Object {
        let annotations = json!({PROVISIONED_BY: "rudder.io/local-path"});
        let mut volume = json!({
            "apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": "v", "uid": "2", "resourceVersion": "7", "annotations": annotations},
            "spec": {
                "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": {"namespace": "shop", "name": "data", "uid": "3", "resourceVersion": "4"},
            },
            "status": {"phase": "Bound"},
        });
        apply_merge_patch(&mut volume, changes).unwrap();
        volume
    }

    #[test]
    fn a_claim_that_only_asked_for_a_volume_has_no_right_to_it() {
        for (phase, expected) in [("Pending", None), ("Lost", None), ("Bound", Some("v"))] {
            let mut claim = claim("v");
            claim["status"] = json!({"phase": phase});
            assert_eq!(bound_volume(&claim), expected, "{phase}");
        }
    }

    #[test]
    fn a_reserved_volume_names_no_deleted_claim() {
        let (_, Some(Write::Patch(patch))) = without_claim(&claim("v"), &Volume::Present(volume(json!({})))).unwrap()
        else {
            panic!("the volume is not patched");
        };
        assert_eq!(patch.resource_version(), "7");
        let (_, Some(Write::Create(created))) =
            without_claim(&claim("v"), &Volume::Trashed(volume(json!({})))).unwrap()
        else {
            panic!("the volume is not created");
        };
        for reserved in [volume(patch), created] {
            assert_eq!(reserved["spec"]["claimRef"], json!({"namespace": "shop", "name": "data"}));
            let (repeated, _) = without_claim(&claim("v"), &Volume::Present(reserved)).unwrap();
            assert_eq!(repeated, Data::Reserved);
        }
    }

    #[test]
    fn data_is_gone_only_if_a_provisioner_has_begun_to_erase_it() {
        let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let released = json!({"status": {"phase": "Released"}});
        let held = json!({"status": {"phase": "Released", "message": "waiting for node n to become ready"}});
        let failed = json!({"status": {"phase": "Failed", "message": "could not remove"}});
        let retained = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        let by_hand = json!({"metadata": {"annotations": null}});
        let cases = [
            (Volume::Present(volume(deleted.clone())), Data::Gone),
            (Volume::Trashed(volume(deleted)), Data::Trashed),
            (Volume::Present(volume(released)), Data::Gone),
            (Volume::Present(volume(held)), Data::Reserved),
            (Volume::Present(volume(failed)), Data::Gone),
            (Volume::Present(volume(by_hand.clone())), Data::Reserved),
            (Volume::Forgotten(volume(json!({}))), Data::Reserved),
            (Volume::Deleted(volume(json!({}))), Data::Gone),
            (Volume::Deleted(volume(retained)), Data::Unlisted),
            (Volume::Deleted(volume(by_hand)), Data::Unlisted),
            (Volume::Unknown, Data::Gone),
        ];
        for (index, (volume, expected)) in cases.into_iter().enumerate() {
            let (data, write) = without_claim(&claim("v"), &volume).unwrap();
            assert_eq!(
                (write.is_some(), &data),
                (matches!(expected, Data::Reserved | Data::Trashed), &expected),
                "case {index}"
            );
        }
        let taken = Volume::Present(volume(json!({"spec": {"claimRef": {"name": "other"}}})));
        assert!(without_claim(&claim("v"), &taken).is_err_and(|error| error.to_string().contains("shop/other")));
    }

    #[test]
    fn the_volume_of_an_existing_claim_changes_only_during_a_deletion() {
        let plan = |is_deleting| {
            let (data, write) = beside_claim(&claim("v"), &volume(json!({})), is_deleting);
            (data, write.is_some())
        };
        assert_eq!(plan(false), (Data::Unchanged, false));
        assert_eq!(plan(true), (Data::Retained, true));
    }

    #[test]
    fn another_claim_of_the_same_name_needs_consent_unless_an_undelete_has_created_it() {
        let mut undeleted = claim("empty");
        undeleted["metadata"]["annotations"][FORMER_UID] = "1".into();
        for (volume, former) in [
            (Volume::Present(volume(json!({}))), Former::Exists),
            (Volume::Forgotten(volume(json!({}))), Former::Exists),
            (Volume::Present(volume(json!({"status": {"phase": "Released"}}))), Former::Trashed),
            (Volume::Trashed(volume(json!({}))), Former::Trashed),
            (Volume::Present(volume(json!({"spec": {"claimRef": {"name": "other"}}}))), Former::Gone),
            (Volume::Deleted(volume(json!({}))), Former::Gone),
            (Volume::Unknown, Former::Gone),
        ] {
            let data = displaced(&claim("v"), &claim("empty"), &volume);
            assert!(data.needs_consent());
            assert_eq!(data, Data::Displaced(former));
            assert_eq!(displaced(&claim("v"), &undeleted, &volume), Data::Unchanged);
        }
    }
}
