//! How a [`Volume`] is kept in its PersistentVolume.

use std::path::Path;

use api_types::{
    ApiObject, Json as _,
    core::{
        NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
        PersistentVolumeMode, PersistentVolumePhase, PersistentVolumeReclaimPolicy, VolumeNodeAffinity,
    },
};
use schema::Object;
use serde::{Serialize, de::DeserializeOwned};

use super::{Backup, Check, Generations, Grace, Place, Volume};
use crate::{
    image::{self, Image, Kind},
    layout,
    replicas::Replicas,
    resolve::Pointer,
};

pub const PROVISIONER: &str = Kind::Directory.provisioner();
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The annotation with the name of the node that has the current generation.
pub const NODE: &str = "rudder.io/node";
/// The annotation with the provisioned path, which distinguishes a volume from an edited copy. Older volumes lack it.
pub const PROVISIONED_PATH: &str = "rudder.io/provisioned-path";
/// The annotation that says whether the directory is [`PENDING`] or [`CREATED`]. Older volumes lack it.
pub const DIRECTORY: &str = "rudder.io/directory";
pub const PENDING: &str = "pending";
pub const CREATED: &str = "created";
/// The annotation with the uid of the claim, if that was a pod's ephemeral volume.
pub const EPHEMERAL_CLAIM: &str = "rudder.io/ephemeral-claim";
/// The annotation with [`Volume::hold`].
pub const HOLD: &str = "rudder.io/hold";
/// The annotation with the node that has the only current copy of a replicated volume. A drain waits for that.
pub const LAST_COPY: &str = "rudder.io/last-copy";
/// The API server lets the node affinity change together with one of these three annotations.
pub const GENERATIONS: &str = "rudder.io/generations";
pub const TRANSFER: &str = "rudder.io/transfer";
pub const REPLICAS: &str = "rudder.io/replicas";
const TRANSFER_FAILURE: &str = "rudder.io/transfer-failure";
const ORIGIN: &str = "rudder.io/origin";
const BACKUPS: &str = "rudder.io/backups";
/// The annotations and the finalizer in which release 0.4 kept work that now follows from the nodes' disks.
const FORMER_ANNOTATIONS: [&str; 2] = ["rudder.io/leftovers", "rudder.io/restore-from-trash"];
const FORMER_FINALIZER: &str = "rudder.io/transfer-cleanup";
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// Why a PersistentVolume has no [`Volume`]. Neither says that its repository is unused.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("it is ephemeral, or was not provisioned by Rudder")]
    Foreign,
    #[error("its annotation {0} cannot be read: {1}")]
    Unreadable(&'static str, serde_json::Error),
}

/// `None` unless one of Rudder's provisioners has made the volume.
pub fn kind(volume: &PersistentVolume) -> Option<Kind> {
    Kind::of_provisioner(volume.annotation(PROVISIONED_BY)?)
}

pub fn image(volume: &PersistentVolume) -> Option<Image> {
    kind(volume).filter(|kind| kind.is_image()).map(|kind| Image {
        bytes: image::bytes_for(volume.spec.capacity.amount("storage").value()),
        is_block: volume.spec.volume_mode == Some(PersistentVolumeMode::Block),
        is_replicated: kind == Kind::Replicated,
        mount_options: volume.spec.mount_options.iter().map(ToString::to_string).collect(),
    })
}

/// The [`path`] of a volume with this directory.
pub fn path_for(kind: Kind, directory: &str) -> String {
    if kind.is_image() { format!("{directory}/{}", image::FILE) } else { directory.to_owned() }
}

/// The volume's [`path`], without the name of its image.
pub fn directory(volume: &PersistentVolume) -> &str {
    let path = path(volume);
    let parent = path.strip_suffix(image::FILE).and_then(|rest| rest.strip_suffix('/'));
    parent.filter(|_| kind(volume).is_some_and(Kind::is_image)).unwrap_or(path)
}

/// The path on the node of a `local` or hostPath volume. Empty for a volume of another type.
pub fn path(volume: &PersistentVolume) -> &str {
    let host_path = volume.spec.host_path.as_ref().map_or("", |source| &source.path);
    volume.spec.local.as_ref().map_or(host_path, |source| &source.path)
}

/// The parent of the volume's directory. `None` unless the provisioner has created this very volume: an edited copy
/// may point anywhere.
pub fn root(volume: &PersistentVolume) -> Option<&str> {
    let name = volume.name();
    let is_unchanged = match volume.annotation(PROVISIONED_PATH) {
        Some(provisioned) => provisioned == path(volume),
        // A retained volume may have been bound to another claim since.
        None => layout::is_generated(name) || name.strip_prefix("pvc-") == Some(claim_uid(volume)),
    };
    let is_own = kind(volume).is_some() && is_unchanged && volume.annotation(NODE).is_some_and(|node| !node.is_empty());
    layout::root_of(name, Path::new(directory(volume))).filter(|_| is_own)?.to_str()
}

/// Whether the data belongs to an ephemeral volume, and so ends with its pod like that of an emptyDir.
pub fn is_ephemeral(volume: &PersistentVolume) -> bool {
    volume.annotation(EPHEMERAL_CLAIM) == Some(claim_uid(volume))
}

/// What a local-path volume points to, for the kubelet of `node`.
pub fn read_pointer(volume: &PersistentVolume, node: &str) -> Result<Pointer, Unusable> {
    let home = volume.annotation(NODE).unwrap_or(node);
    let mut pointer = super::pointer(volume.name(), home, &parse(volume, GENERATIONS)?, &parse(volume, ORIGIN)?);
    if pointer.is_recorded && parse::<Replicas>(volume, REPLICAS)?.on(node).is_some() {
        node.clone_into(&mut pointer.to.node);
    }
    Ok(pointer)
}

fn claim_uid(volume: &PersistentVolume) -> &str {
    volume.spec.claim_ref.as_ref().map_or("", |claim| &claim.uid)
}

impl Volume {
    pub fn read(volume: &PersistentVolume) -> Result<Self, Unusable> {
        if root(volume).is_none() || is_ephemeral(volume) {
            return Err(Unusable::Foreign);
        }
        let node = volume.annotation(NODE).unwrap_or_default();
        let claim = volume.spec.claim_ref.as_ref();
        let phase = &volume.status.phase;
        let is_released = matches!(phase, PersistentVolumePhase::Released | PersistentVolumePhase::Failed)
            && !claim_uid(volume).is_empty();
        let mut read = Self {
            name: volume.name().to_owned(),
            directory: directory(volume).to_owned(),
            namespace: claim.map(|claim| claim.namespace.to_string()).unwrap_or_default(),
            claim: claim.map(|claim| claim.name.to_string()).unwrap_or_default(),
            class: volume.spec.storage_class_name.to_string(),
            is_bound: *phase == PersistentVolumePhase::Bound,
            is_released,
            is_reclaimed: is_released
                && volume.spec.persistent_volume_reclaim_policy == PersistentVolumeReclaimPolicy::Delete,
            has_directory: volume.annotation(DIRECTORY) != Some(PENDING),
            home: Place { node: node.to_owned(), hostname: affinity(volume).0.first().unwrap_or(&node).to_string() },
            image: image(volume),
            replicas: parse(volume, REPLICAS)?,
            origin: parse(volume, ORIGIN)?,
            generations: parse::<Generations>(volume, GENERATIONS)?,
            backups: parse(volume, BACKUPS)?,
            transfer: None,
            failure: volume.annotation(TRANSFER_FAILURE).map(str::to_owned),
        };
        let transfer: Object = parse(volume, TRANSFER)?;
        if transfer.get("kind").is_some() {
            read.end_former_transfer(&transfer);
        } else {
            read.transfer = parse(volume, TRANSFER)?;
        }
        Ok(read)
    }

    /// A move or restore of release 0.4 is abandoned. Its recovery after `rudder restore` goes on as a check.
    fn end_former_transfer(&mut self, transfer: &Object) {
        let Some(recovery) = transfer["kind"].get("recovery") else {
            self.failure = Some("it was begun by release 0.4: repeat the command once all nodes are upgraded".into());
            return;
        };
        let backup = self.backups.repository.clone().zip(transfer["snapshot"].as_str().map(str::to_owned));
        let fallback = backup.map(|(repository, snapshot)| Backup { volume: self.name.clone(), repository, snapshot });
        let grace = recovery["graceSeconds"].as_u64().map_or(Grace::UntilDeleted, Grace::Seconds);
        let grace =
            if grace == Grace::UntilDeleted && transfer["leavesDeletedNode"] != true { Grace::Forever } else { grace };
        self.generations.check =
            Some(Check { id: String::new(), fallback, grace, nodes: [self.home.node.clone()].into() });
    }

    /// Puts the state into the PersistentVolume that it was read from.
    pub fn write(&self, volume: &mut PersistentVolume) {
        let is_leaving = self.transfer.as_ref().is_some_and(|one| one.is_held() && one.to.node != self.home.node);
        let other = self.replicas.beside(&self.home.node).filter(|other| other.is_current);
        let other = other.map(|other| other.member.hostname.as_str());
        let hostnames: Vec<&str> = [self.home.hostname.as_str()].into_iter().chain(other).collect();
        let (before, was_leaving) = affinity(volume);
        // A person may have added further names to the affinity of another kind of volume.
        let is_same = if self.is_replicated() {
            before == hostnames
        } else {
            before.first().is_none_or(|first| *first == hostnames[0])
        };
        if !is_same || was_leaving != is_leaving {
            volume.spec.node_affinity = Some(affinity_to(&hostnames, is_leaving).into());
        }
        let last_copy = self.replicas.copies.iter().find(|copy| copy.is_current && self.is_degraded());
        let directory = volume.annotation(DIRECTORY).map(|_| if self.has_directory { CREATED } else { PENDING });
        let annotations = [
            (NODE, Some(self.home.node.clone())),
            (DIRECTORY, directory.map(str::to_owned)),
            (ORIGIN, render(&self.origin)),
            (GENERATIONS, render(&self.generations)),
            (REPLICAS, render(&self.replicas)),
            (LAST_COPY, last_copy.map(|copy| copy.node().to_owned())),
            (BACKUPS, render(&self.backups)),
            (TRANSFER, render(&self.transfer)),
            (TRANSFER_FAILURE, self.failure.clone()),
            (HOLD, self.hold()),
        ];
        for (name, value) in annotations.into_iter().chain(FORMER_ANNOTATIONS.map(|name| (name, None))) {
            match value {
                Some(value) => drop(volume.metadata.annotations.insert(name, value.as_str())),
                None => drop(volume.metadata.annotations.remove(name)),
            }
        }
        volume.metadata.finalizers.retain(|finalizer| *finalizer != FORMER_FINALIZER);
    }
}

/// Changes a PersistentVolume as the store has it. One that is [`Unusable`] is left alone, and gives `None`.
pub fn edit<T>(stored: &mut Object, change: impl FnOnce(&mut Volume) -> T) -> Option<T> {
    let mut typed = PersistentVolume::from_json(stored).ok()?;
    let mut volume = Volume::read(&typed).ok()?;
    let result = change(&mut volume);
    let before = typed.to_json();
    volume.write(&mut typed);
    let after = typed.to_json();
    for (part, field) in [("metadata", "annotations"), ("metadata", "finalizers"), ("spec", "nodeAffinity")] {
        match (after[part].get(field), stored[part].as_object_mut()) {
            (value, _) if value == before[part].get(field) => {}
            (Some(value), Some(fields)) => drop(fields.insert(field.to_owned(), value.clone())),
            (None, Some(fields)) => drop(fields.remove(field)),
            (_, None) => {}
        }
    }
    Some(result)
}

fn parse<T: DeserializeOwned + Default>(volume: &PersistentVolume, name: &'static str) -> Result<T, Unusable> {
    let parsed = volume.annotation(name).map(serde_json::from_str).transpose();
    Ok(parsed.map_err(|error| Unusable::Unreadable(name, error))?.unwrap_or_default())
}

fn render<T: Serialize + Default + PartialEq>(value: &T) -> Option<String> {
    (*value != T::default()).then(|| serde_json::to_string(value).expect("the state has only strings as keys"))
}

/// The hostnames in the volume's node affinity, the home's first, and whether that is the form of [`affinity_to`] which matches no node.
fn affinity(volume: &PersistentVolume) -> (Vec<&str>, bool) {
    let required = volume.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
    let terms = required.into_iter().flat_map(|required| required.node_selector_terms.iter());
    let all: Vec<_> =
        terms.flat_map(|term| term.match_expressions.iter()).filter(|one| one.key == HOSTNAME_LABEL).collect();
    let hostnames = all.iter().copied().flat_map(|one| one.values.iter()).map(|value| value.as_str()).collect();
    (hostnames, all.iter().any(|one| one.operator == NodeSelectorOperator::DoesNotExist))
}

/// While the volume is leaving its node the affinity contradicts itself, so that new pods stay unscheduled.
pub fn affinity_to(hostnames: &[&str], is_leaving: bool) -> VolumeNodeAffinity {
    let on = |operator| NodeSelectorRequirement { key: HOSTNAME_LABEL.into(), operator, ..Default::default() };
    let values = hostnames.iter().map(|hostname| (*hostname).into()).collect();
    let at_home = NodeSelectorRequirement { values, ..on(NodeSelectorOperator::In) };
    let nowhere = is_leaving.then(|| on(NodeSelectorOperator::DoesNotExist));
    let match_expressions = [at_home].into_iter().chain(nowhere).collect();
    let term = NodeSelectorTerm { match_expressions, ..NodeSelectorTerm::default() };
    let required = NodeSelector { node_selector_terms: [term].into(), ..NodeSelector::default() };
    VolumeNodeAffinity { required: Some(required.into()), ..VolumeNodeAffinity::default() }
}
