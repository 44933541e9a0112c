//! PersistentVolumes: the free ones by class, node label and size, and the reserved ones by claim.

use std::{collections::HashMap, sync::Arc};

use api_client::Delta;
use api_types::{
    ApiObject, Str,
    core::{
        Node, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, PersistentVolumeClaim,
        PersistentVolumePhase,
    },
    rules::ParsedNodeSelector,
};
use schema::Quantity;

use super::node_label_index::{NodeLabelIndex, RequiredLabel};
use crate::framework::{HOSTNAME_LABEL, ObjectKey};

pub(super) const BETA_STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// The size and the name of a volume.
pub type VolumeKey = (Quantity, Str);
pub type FreeVolumes = NodeLabelIndex<VolumeKey, Arc<VolumeInfo>>;

#[derive(Default)]
pub struct Volumes {
    reported: HashMap<Str, Arc<VolumeInfo>>,
    /// Volumes with a `claimRef` that is about to be written. In the indexes they replace the reported ones.
    assumed: HashMap<Str, Arc<VolumeInfo>>,
    /// The available volumes without a claim, by class.
    free: HashMap<Str, FreeVolumes>,
    reserved: HashMap<ObjectKey, Vec<Arc<VolumeInfo>>>,
}

/// A PersistentVolume with its parsed node affinity.
pub struct VolumeInfo {
    pub object: Arc<PersistentVolume>,
    node_affinity: Option<ParsedNodeSelector>,
}

impl VolumeInfo {
    pub fn new(object: Arc<PersistentVolume>) -> Self {
        let required = object.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_deref());
        Self { node_affinity: required.map(ParsedNodeSelector::lazy), object }
    }

    pub(crate) fn is_accessible_from(&self, node: &Node) -> bool {
        self.node_affinity.as_ref().is_none_or(|affinity| affinity.matches(node))
    }

    pub fn size(&self) -> Quantity {
        self.object.spec.capacity.amount("storage")
    }

    pub fn class(&self) -> &str {
        self.object.annotation(BETA_STORAGE_CLASS).unwrap_or(&self.object.spec.storage_class_name)
    }

    /// A label that every term of the node affinity restricts to a list of values, preferably the host name.
    pub(crate) fn required_label(&self) -> Option<RequiredLabel<'_>> {
        fn lists(term: &NodeSelectorTerm) -> impl Iterator<Item = &NodeSelectorRequirement> {
            term.match_expressions.iter().filter(|own| own.operator == NodeSelectorOperator::In)
        }
        let terms = self.terms();
        let labels = lists(terms.first()?).filter_map(|first| {
            let mut values = Vec::new();
            for term in terms {
                values.extend(lists(term).find(|own| own.key == first.key)?.values.iter().map(Str::as_str));
            }
            Some(RequiredLabel { key: &first.key, values })
        });
        labels.min_by_key(|label| label.key != HOSTNAME_LABEL)
    }

    /// Whether every node with the [`Self::required_label`] can reach the volume, or every node if there is none.
    pub(crate) fn requires_only_label(&self) -> bool {
        let is_single = |term: &NodeSelectorTerm| term.match_expressions.len() == 1 && term.match_fields.is_empty();
        self.node_affinity.is_none() || (self.required_label().is_some() && self.terms().iter().all(is_single))
    }

    fn terms(&self) -> &[NodeSelectorTerm] {
        let required = self.object.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_deref());
        required.map_or(&[], |selector| &selector.node_selector_terms)
    }

    fn key(&self) -> VolumeKey {
        (self.size(), self.object.metadata.name.clone())
    }

    fn claim(&self) -> Option<ObjectKey> {
        let reference = self.object.spec.claim_ref.as_ref()?;
        Some(ObjectKey { namespace: reference.namespace.clone(), name: reference.name.clone() })
    }
}

impl Volumes {
    pub fn update(&mut self, delta: &Delta<PersistentVolume>) {
        let name = &delta.object().metadata.name;
        self.change(name, |volumes| {
            if delta.new.as_ref().is_none_or(|volume| volume.spec.claim_ref.is_some()) {
                volumes.assumed.remove(name);
            }
            match &delta.new {
                Some(new) => volumes.reported.insert(name.clone(), VolumeInfo::new(new.clone()).into()),
                None => volumes.reported.remove(name),
            };
        });
    }

    /// Reserves a volume for the claim in its `claimRef`, before the informer reports that.
    pub(crate) fn assume(&mut self, volume: &PersistentVolume) {
        let name = &volume.metadata.name;
        if self.get(name).is_some_and(|reported| reported.object.spec.claim_ref.is_none()) {
            let info = VolumeInfo::new(volume.clone().into());
            self.change(name, |volumes| drop(volumes.assumed.insert(name.clone(), info.into())));
        }
    }

    pub fn forget(&mut self, name: &str) {
        self.change(name, |volumes| drop(volumes.assumed.remove(name)));
    }

    pub fn get(&self, name: &str) -> Option<&VolumeInfo> {
        self.reported.get(name).map(|volume| &**volume)
    }

    pub fn free(&self, class: &str) -> Option<&FreeVolumes> {
        self.free.get(class)
    }

    /// A released volume still has the UID of its claim, so it is not reserved for a later claim of the same name.
    pub(crate) fn reserved_for<'a>(&'a self, claim: &PersistentVolumeClaim) -> impl Iterator<Item = &'a VolumeInfo> {
        let volumes = self.reserved.get(&ObjectKey::of(claim)).into_iter().flatten().map(|volume| &**volume);
        volumes.filter(|volume| {
            volume.object.spec.claim_ref.as_ref().is_some_and(|own| own.uid.is_empty() || own.uid == claim.uid())
        })
    }

    /// Takes the volume out of the indexes, applies the change, and files it again.
    fn change(&mut self, name: &str, apply: impl FnOnce(&mut Self)) {
        let current = |volumes: &Self| volumes.assumed.get(name).or_else(|| volumes.reported.get(name)).cloned();
        if let Some(old) = current(self) {
            self.unindex(&old);
        }
        apply(self);
        let Some(new) = current(self).filter(|volume| !volume.object.is_deleted()) else { return };
        if let Some(claim) = new.claim() {
            self.reserved.entry(claim).or_insert_with(|| Vec::with_capacity(1)).push(new);
        } else if new.object.status.phase == PersistentVolumePhase::Available {
            self.free.entry(new.class().into()).or_default().insert(new.required_label(), new.key(), new.clone());
        }
    }

    fn unindex(&mut self, volume: &Arc<VolumeInfo>) {
        if let Some(claim) = volume.claim() {
            let Some(reserved) = self.reserved.get_mut(&claim) else { return };
            reserved.retain(|other| !Arc::ptr_eq(other, volume));
            if reserved.is_empty() {
                self.reserved.remove(&claim);
            }
        } else if let Some(free) = self.free.get_mut(volume.class()) {
            free.remove(volume.required_label(), &volume.key());
            if free.is_empty() {
                self.free.remove(volume.class());
            }
        }
    }
}
