//! `rudder volume restore --into`: creates a claim and a volume beside those whose backup it gets.

use std::path::Path;

use anyhow::{Context as _, ensure};
use api_client::Client;
use api_types::{
    ApiObject as _,
    core::{LocalVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec},
    meta::ObjectMeta,
    storage::StorageClass,
};
use local_volume::{
    generation::Id,
    image::Kind,
    state::{self, Backup, Place, Source, Transfer, Volume},
};
use schema::Quantity;

use super::update;
use crate::{
    placement::Cluster,
    survey::{Question, RoomQuestion},
};

/// The annotation of the new claim with the snapshot's id. It lets a command that was interrupted go on.
const RESTORED_FROM: &str = "rudder.io/restored-from";

/// A volume like the new one, but for its name and its claim.
pub async fn model(
    client: &Client,
    original: &Volume,
    node: &Node,
    class: Option<&str>,
    size: Option<Quantity>,
) -> anyhow::Result<PersistentVolume> {
    let mut model = client.api::<PersistentVolume>().get("", &original.name).await?;
    if let Some(size) = size {
        ensure!(size.value() > 0, "--size must be more than 0");
        model.spec.capacity.insert("storage", size);
    }
    let Some(name) = class else { return Ok(model) };
    let class = client.api::<StorageClass>().get("", name).await.context("--class")?;
    ensure!(Kind::of_provisioner(&class.provisioner).is_some(), "the class {name} is not one of Rudder's provisioners");
    model.spec.storage_class_name = name.into();
    let mut claim = claim_like(&model, &original.namespace, "", &Backup::default());
    claim.metadata.uid = "0".into();
    controllers::provision_volume(&claim, &class, node)
        .with_context(|| format!("the class {name} cannot take the claim"))
}

/// Fails if a backup whose files have so many `bytes` cannot fit the new image.
pub fn check_size(original: &Volume, model: &PersistentVolume, bytes: u64) -> anyhow::Result<()> {
    let Some(new) = state::image(model) else { return Ok(()) };
    // Sparse files may add up to more than the image that had them.
    let needed = original.image.as_ref().map_or(bytes, |former| former.bytes.min(bytes));
    let [needed, size] = [needed, new.bytes].map(|bytes| bytes.div_ceil(1 << 20));
    ensure!(needed <= size, "the backup has {needed} MiB, and the new claim only {size} MiB: give a larger --size");
    Ok(())
}

/// Fails if the node cannot take the image of the claim `name`. One that exists may have its image already.
pub async fn check_room(
    client: &Client,
    cluster: &Cluster,
    model: &PersistentVolume,
    name: &str,
    node: &str,
) -> anyhow::Result<()> {
    let namespace = model.spec.claim_ref.as_ref().map_or("", |claim| &claim.namespace);
    let exists = cluster.volumes.values().any(|volume| volume.namespace == namespace && volume.claim == name);
    let Some((image, root)) = state::image(model).zip(state::root(model)).filter(|_| !exists) else { return Ok(()) };
    let wanted = RoomQuestion { roots: [root.to_owned()].into(), has_replicas: image.is_replicated };
    let mut asked = Cluster { nodes: cluster.nodes.clone(), ..Cluster::default() };
    asked.rooms.reports = Question::new([], []).with_room(&wanted).ask_all(client, vec![node.to_owned()]).await;
    asked.check_room(node, root, image.is_replicated, image.bytes).with_context(|| format!("node {node}")).map(drop)
}

/// Returns the new volume, with its transfer unless an earlier command has finished that.
pub async fn begin(
    client: &Client,
    original: &Volume,
    model: &PersistentVolume,
    name: &str,
    to: Place,
    backup: Backup,
    allows_incomplete: bool,
) -> anyhow::Result<Volume> {
    ensure!(name != original.claim, "--into names a new claim: omit it to restore {name} in place");
    let claims = || client.api::<PersistentVolumeClaim>();
    let claim = match claims().create(&claim_like(model, &original.namespace, name, &backup)).await {
        Err(error) if error.is_already_exists() => claims().get(&original.namespace, name).await?,
        created => created.with_context(|| format!("cannot create the claim {name}"))?,
    };
    let is_ours = claim.annotation(RESTORED_FROM) == Some(&backup.snapshot) && !claim.is_deleted();
    ensure!(is_ours, "the claim {name} exists already: delete it, or give --into another name");
    let class = claim.spec.storage_class_name.as_deref().unwrap_or_default();
    let size = claim.spec.resources.requests.amount("storage");
    ensure!(
        class == model.spec.storage_class_name.as_str() && size == model.spec.capacity.amount("storage"),
        "an earlier restore has created the claim {name} with the class {class} and the size {size}: delete it to change them"
    );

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
    let mut stored = volume_like(model, &claim, &to);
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
        volume_mode: model.spec.volume_mode.clone(),
        ..PersistentVolumeClaimSpec::default()
    };
    spec.resources.requests = model.spec.capacity.clone();
    PersistentVolumeClaim { metadata, spec, ..PersistentVolumeClaim::default() }
}

fn volume_like(model: &PersistentVolume, claim: &PersistentVolumeClaim, to: &Place) -> PersistentVolume {
    let name = claim.spec.volume_name.as_str();
    let kind = state::kind(model).unwrap_or(Kind::Directory);
    let path = state::path_for(kind, &Path::new(state::directory(model)).with_file_name(name).to_string_lossy());
    let mut metadata = ObjectMeta::named("", name);
    metadata.annotations.extend([
        (state::PROVISIONED_BY, kind.provisioner()),
        (state::NODE, to.node.as_str()),
        (state::PROVISIONED_PATH, path.as_str()),
        (state::DIRECTORY, state::PENDING),
    ]);
    let mut spec = model.spec.clone();
    spec.claim_ref = Some(claim.object_reference().into());
    spec.node_affinity = Some(state::affinity_to(&[&to.hostname], false).into());
    spec.host_path = None;
    spec.local = Some(LocalVolumeSource { path: path.into(), ..Default::default() }.into());
    PersistentVolume { metadata, spec, ..PersistentVolume::default() }
}
