//! `rudder volume restore --into`: creates a claim and a volume beside those whose backup it gets.

use std::path::Path;

use anyhow::{Context as _, ensure};
use api_client::Client;
use api_types::{
    ApiObject as _,
    core::{LocalVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec},
    meta::ObjectMeta,
};
use local_volume::{
    generation::Id,
    state::{self, Backup, Place, Source, Transfer, Volume},
};

use super::update;

/// The annotation of the new claim with the snapshot's id. It lets a command that was interrupted go on.
const RESTORED_FROM: &str = "rudder.io/restored-from";

/// Returns the new volume, with its transfer unless an earlier command has finished that.
pub async fn begin(
    client: &Client,
    original: &Volume,
    name: &str,
    to: Place,
    backup: Backup,
    allows_incomplete: bool,
) -> anyhow::Result<Volume> {
    ensure!(name != original.claim, "--into names a new claim: omit it to restore {name} in place");
    let model = client.api::<PersistentVolume>().get("", &original.name).await?;
    let claims = || client.api::<PersistentVolumeClaim>();
    let claim = match claims().create(&claim_like(&model, &original.namespace, name, &backup)).await {
        Err(error) if error.is_already_exists() => claims().get(&original.namespace, name).await?,
        created => created.with_context(|| format!("cannot create the claim {name}"))?,
    };
    let is_ours = claim.annotation(RESTORED_FROM) == Some(&backup.snapshot) && !claim.is_deleted();
    ensure!(is_ours, "the claim {name} exists already: delete it, or give --into another name");

    let begin = |volume: &mut Volume| {
        if volume.transfer.is_none() && !volume.has_directory {
            let transfer = Transfer::new(volume, Id::random(), Source::Backup(backup.clone()), to.clone());
            // Pods may wait for the new claim already, and can stay.
            volume.begin(Transfer { allows_incomplete, stops_pods: to != volume.home, ..transfer });
            // Until the commit there is no directory to reclaim, and with a recorded generation no kubelet creates one.
            volume.has_directory = false;
            volume.generations.current = Some(volume.pointer().to.generation);
        }
        Ok(())
    };
    let mut stored = volume_like(&model, &claim, &to);
    let mut volume = Volume::read(&stored)?;
    volume.origin = original.origin.clone();
    begin(&mut volume)?;
    volume.write(&mut stored);
    match client.api::<PersistentVolume>().create(&stored).await {
        Err(error) if error.is_already_exists() => update(client, stored.name(), begin).await,
        created => Ok(created.map(|_| volume)?),
    }
}

/// It names its volume, so the provisioner makes none.
fn claim_like(model: &PersistentVolume, namespace: &str, name: &str, backup: &Backup) -> PersistentVolumeClaim {
    let uid = format!("{:032x}", rand::random::<u128>());
    let volume = ["pvc", &uid[..8], &uid[8..12], &uid[12..16], &uid[16..20], &uid[20..]].join("-");
    let mut metadata = ObjectMeta::named(namespace, name);
    metadata.annotations.insert(RESTORED_FROM, backup.snapshot.as_str());
    let mut spec = PersistentVolumeClaimSpec {
        access_modes: model.spec.access_modes.clone(),
        storage_class_name: Some(model.spec.storage_class_name.clone()),
        volume_name: volume.into(),
        ..PersistentVolumeClaimSpec::default()
    };
    spec.resources.requests = model.spec.capacity.clone();
    PersistentVolumeClaim { metadata, spec, ..PersistentVolumeClaim::default() }
}

fn volume_like(model: &PersistentVolume, claim: &PersistentVolumeClaim, to: &Place) -> PersistentVolume {
    let name = claim.spec.volume_name.as_str();
    let path = Path::new(state::path(model)).with_file_name(name).display().to_string();
    let mut metadata = ObjectMeta::named("", name);
    metadata.annotations.extend([
        (state::PROVISIONED_BY, state::PROVISIONER),
        (state::NODE, to.node.as_str()),
        (state::PROVISIONED_PATH, path.as_str()),
        (state::DIRECTORY, state::PENDING),
    ]);
    let mut spec = model.spec.clone();
    spec.claim_ref = Some(claim.object_reference().into());
    spec.node_affinity = Some(state::affinity_to(&to.hostname, false).into());
    spec.host_path = None;
    spec.local = Some(LocalVolumeSource { path: path.into(), ..Default::default() }.into());
    PersistentVolume { metadata, spec, ..PersistentVolume::default() }
}
