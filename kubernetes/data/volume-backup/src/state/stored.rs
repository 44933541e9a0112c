//! How a [`Volume`] is kept in its PersistentVolume.

use std::path::{Component, Path};

use api_types::{
    ApiObject, Json as _,
    core::{
        NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
        PersistentVolumePhase, VolumeNodeAffinity,
    },
};
use node_agent::volumes::protocol::{HOLD_ANNOTATION, ORIGIN_ANNOTATION};
use schema::Object;
use serde::{Serialize, de::DeserializeOwned};

use super::{Kind, Place, Volume};

const BACKUPS: &str = "rudder.io/backups";
/// The API server lets the node affinity of a volume with this annotation change.
const TRANSFER: &str = "rudder.io/transfer";
const TRANSFER_FAILURE: &str = "rudder.io/transfer-failure";
const LEFTOVERS: &str = "rudder.io/leftovers";
/// Keeps a deleted volume until no other node has a directory of it.
const FINALIZER: &str = "rudder.io/transfer-cleanup";
/// The provisioner's annotations.
const NODE: &str = "rudder.io/node";
const DIRECTORY: &str = "rudder.io/directory";
const RESTORE_FROM_TRASH: &str = "rudder.io/restore-from-trash";
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// Why a PersistentVolume has no [`Volume`]. Neither says that its repository is unused.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("it is ephemeral, or was not provisioned by rudder.io/local-path")]
    Foreign,
    #[error("its annotation {0} cannot be read: {1}")]
    Unreadable(&'static str, serde_json::Error),
}

impl Volume {
    pub fn read(volume: &PersistentVolume) -> Result<Self, Unusable> {
        let host_path = volume.spec.host_path.as_ref().map_or("", |source| source.path.as_str());
        let directory = volume.spec.local.as_ref().map_or(host_path, |source| source.path.as_str());
        let path = Path::new(directory);
        let node = volume.annotation(NODE).unwrap_or_default();
        // An edited copy of a PersistentVolume may point anywhere.
        let is_own = volume.annotation("pv.kubernetes.io/provisioned-by") == Some("rudder.io/local-path")
            && volume.annotation("rudder.io/provisioned-path").is_none_or(|provisioned| provisioned == directory)
            && volume.name().starts_with("pvc-")
            && path.is_absolute()
            && path.ends_with(volume.name())
            && path.components().all(|part| part != Component::ParentDir)
            && !node.is_empty();
        let claim = volume.spec.claim_ref.as_ref();
        // The data of an ephemeral volume ends with its pod, like that of an emptyDir.
        let is_ephemeral =
            claim.is_some_and(|claim| volume.annotation("rudder.io/ephemeral-claim") == Some(claim.uid.as_str()));
        if !is_own || is_ephemeral {
            return Err(Unusable::Foreign);
        }
        Ok(Self {
            name: volume.name().to_owned(),
            directory: directory.to_owned(),
            namespace: claim.map(|claim| claim.namespace.to_string()).unwrap_or_default(),
            claim: claim.map(|claim| claim.name.to_string()).unwrap_or_default(),
            is_bound: volume.status.phase == PersistentVolumePhase::Bound,
            has_directory: volume.annotation(DIRECTORY) != Some("pending"),
            home: Place { node: node.to_owned(), hostname: affinity(volume).0.unwrap_or(node).to_owned() },
            trash_request: volume.annotation(RESTORE_FROM_TRASH).map(str::to_owned),
            origin: parse(volume, ORIGIN_ANNOTATION)?,
            backups: parse(volume, BACKUPS)?,
            transfer: parse(volume, TRANSFER)?,
            failure: volume.annotation(TRANSFER_FAILURE).map(str::to_owned),
            leftovers: parse(volume, LEFTOVERS)?,
        })
    }

    /// Puts the state into the PersistentVolume that it was read from.
    pub fn write(&self, volume: &mut PersistentVolume) {
        let held = self.transfer.as_ref().filter(|transfer| transfer.is_held());
        let hold = held.map(|transfer| match transfer.kind {
            Kind::Move { .. } => format!("the volume is being moved to node {}", transfer.to.node),
            _ => format!("the volume is being restored on node {}", transfer.to.node),
        });
        let is_leaving = held.is_some_and(|transfer| transfer.to.node != self.home.node);
        let (hostname, was_leaving) = affinity(volume);
        if (hostname.unwrap_or(&self.home.hostname), was_leaving) != (self.home.hostname.as_str(), is_leaving) {
            volume.spec.node_affinity = Some(affinity_to(&self.home.hostname, is_leaving).into());
        }
        let is_created = self.has_directory && volume.annotation(DIRECTORY).is_some();
        let annotations = [
            (NODE, Some(self.home.node.clone())),
            (RESTORE_FROM_TRASH, self.trash_request.clone()),
            (ORIGIN_ANNOTATION, render(&self.origin)),
            (BACKUPS, render(&self.backups)),
            (TRANSFER, render(&self.transfer)),
            (TRANSFER_FAILURE, self.failure.clone()),
            (LEFTOVERS, render(&self.leftovers)),
            (HOLD_ANNOTATION, hold),
        ];
        for (name, value) in annotations {
            match value {
                Some(value) => drop(volume.metadata.annotations.insert(name, value.as_str())),
                None => drop(volume.metadata.annotations.remove(name)),
            }
        }
        if is_created {
            volume.metadata.annotations.insert(DIRECTORY, "created");
        }
        if !is_leaving && self.leftovers.is_empty() {
            volume.metadata.finalizers.retain(|finalizer| *finalizer != FINALIZER);
        } else if !volume.has_finalizer(FINALIZER) && !volume.is_deleted() {
            volume.metadata.finalizers.push(FINALIZER.into());
        }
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

/// The hostname in the volume's node affinity, and whether that is the form of [`affinity_to`] which matches no node.
fn affinity(volume: &PersistentVolume) -> (Option<&str>, bool) {
    let required = volume.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
    let terms = required.into_iter().flat_map(|required| required.node_selector_terms.iter());
    let all: Vec<_> =
        terms.flat_map(|term| term.match_expressions.iter()).filter(|one| one.key == HOSTNAME_LABEL).collect();
    let hostname = all.iter().copied().find_map(|one| one.values.first()).map(|value| value.as_str());
    (hostname, all.iter().any(|one| one.operator == NodeSelectorOperator::DoesNotExist))
}

/// While the volume is leaving its node the affinity contradicts itself, so that new pods stay unscheduled.
fn affinity_to(hostname: &str, is_leaving: bool) -> VolumeNodeAffinity {
    let on = |operator| NodeSelectorRequirement { key: HOSTNAME_LABEL.into(), operator, ..Default::default() };
    let at_home = NodeSelectorRequirement { values: [hostname.into()].into(), ..on(NodeSelectorOperator::In) };
    let nowhere = is_leaving.then(|| on(NodeSelectorOperator::DoesNotExist));
    let match_expressions = [at_home].into_iter().chain(nowhere).collect();
    let term = NodeSelectorTerm { match_expressions, ..NodeSelectorTerm::default() };
    let required = NodeSelector { node_selector_terms: [term].into(), ..NodeSelector::default() };
    VolumeNodeAffinity { required: Some(required.into()), ..VolumeNodeAffinity::default() }
}
