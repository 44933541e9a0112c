//! Claims, volumes, classes and CSI objects, plus the volume bindings that are assumed but not reported yet.

use std::{collections::HashMap, hash::Hash, sync::Arc};

use api_client::Delta;
use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolume, PersistentVolumeClaim},
    rules::ParsedNodeSelector,
    storage::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};
use schema::{LabelSelector, Quantity};

use crate::framework::{ObjectKey, parse_selector};

pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const BETA_STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

#[derive(Default)]
pub struct Storage {
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    volumes: HashMap<Str, VolumeInfo>,
    classes: HashMap<Str, Arc<StorageClass>>,
    csi_drivers: HashMap<Str, Arc<CSIDriver>>,
    csi_nodes: HashMap<Str, Arc<CSINode>>,
    /// Each capacity with its parsed `nodeTopology`.
    capacities: HashMap<ObjectKey, (Arc<CSIStorageCapacity>, LabelSelector)>,
    /// VolumeAttachments by node name and name.
    attachments: HashMap<Str, HashMap<Str, Arc<VolumeAttachment>>>,
    /// The UID of the claim that each volume is about to be bound to.
    assumed_volumes: HashMap<Str, Str>,
    /// The node that is about to be selected for each claim, by the claim's UID.
    assumed_nodes: HashMap<Str, Str>,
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

    pub fn is_accessible_from(&self, node: &Node) -> bool {
        self.node_affinity.as_ref().is_none_or(|affinity| affinity.matches(node))
    }
}

/// What must be written before a pod can be bound to its node.
#[derive(Clone, Debug, Default)]
pub struct VolumeBindings {
    /// Existing volumes, with `claimRef` set to their claims.
    pub static_bindings: Vec<PersistentVolume>,
    /// Claims whose volumes are to be provisioned for the node.
    pub dynamic_provisions: Vec<Arc<PersistentVolumeClaim>>,
}

impl VolumeBindings {
    pub fn is_empty(&self) -> bool {
        self.static_bindings.is_empty() && self.dynamic_provisions.is_empty()
    }
}

impl Storage {
    pub fn update_claim(&mut self, delta: &Delta<PersistentVolumeClaim>) {
        if delta.new.as_ref().is_none_or(|claim| claim.annotation(SELECTED_NODE).is_some() || is_bound(claim)) {
            self.assumed_nodes.remove(delta.object().uid());
        }
        set(&mut self.claims, ObjectKey::of(&**delta.object()), delta.new.clone());
    }

    pub fn update_volume(&mut self, delta: &Delta<PersistentVolume>) {
        if delta.new.as_ref().is_none_or(|volume| volume.spec.claim_ref.is_some()) {
            self.assumed_volumes.remove(delta.object().name());
        }
        set(&mut self.volumes, name(delta), delta.new.clone().map(VolumeInfo::new));
    }

    pub fn update_class(&mut self, delta: &Delta<StorageClass>) {
        set(&mut self.classes, name(delta), delta.new.clone());
    }

    pub fn update_csi_driver(&mut self, delta: &Delta<CSIDriver>) {
        set(&mut self.csi_drivers, name(delta), delta.new.clone());
    }

    pub fn update_csi_node(&mut self, delta: &Delta<CSINode>) {
        set(&mut self.csi_nodes, name(delta), delta.new.clone());
    }

    pub fn update_capacity(&mut self, delta: &Delta<CSIStorageCapacity>) {
        let parsed = delta.new.as_ref().map(|new| (new.clone(), parse_selector(new.node_topology.as_ref())));
        set(&mut self.capacities, ObjectKey::of(&**delta.object()), parsed);
    }

    pub fn update_attachment(&mut self, delta: &Delta<VolumeAttachment>) {
        if let Some(old) = &delta.old
            && let Some(of_node) = self.attachments.get_mut(&old.spec.node_name)
        {
            of_node.remove(old.name());
            if of_node.is_empty() {
                self.attachments.remove(&old.spec.node_name);
            }
        }
        if let Some(new) = &delta.new {
            self.attachments.entry(new.spec.node_name.clone()).or_default().insert(name(delta), new.clone());
        }
    }

    pub fn claim(&self, key: &ObjectKey) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(key)
    }

    pub fn volume(&self, name: &str) -> Option<&VolumeInfo> {
        self.volumes.get(name)
    }

    pub fn volumes(&self) -> impl Iterator<Item = &VolumeInfo> {
        self.volumes.values()
    }

    pub fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<&StorageClass> {
        self.classes.get(claim_class(claim)).map(|class| &**class)
    }

    /// Whether the volume is reserved for this claim or for another one; `None` if it is free. A released volume still
    /// has the UID of its claim, so it never counts as reserved for a later claim of the same name.
    pub fn is_reserved_for(&self, volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<bool> {
        let Some(reference) = &volume.spec.claim_ref else {
            return self.assumed_volumes.get(volume.name()).map(|uid| uid == claim.uid());
        };
        let has_name = reference.name == claim.name() && reference.namespace == claim.namespace();
        Some(has_name && (reference.uid.is_empty() || reference.uid == claim.uid()))
    }

    /// The node for which the claim's volume is being provisioned.
    pub fn selected_node<'a>(&'a self, claim: &'a PersistentVolumeClaim) -> Option<&'a str> {
        claim.annotation(SELECTED_NODE).or_else(|| self.assumed_nodes.get(claim.uid()).map(Str::as_str))
    }

    /// Makes the bindings count for the next scheduling cycles, before the informers report them.
    pub fn assume(&mut self, bindings: &VolumeBindings, node_name: &Str) {
        for volume in &bindings.static_bindings {
            if let Some(claim) = &volume.spec.claim_ref
                && self.volume(volume.name()).is_some_and(|cached| cached.object.spec.claim_ref.is_none())
            {
                self.assumed_volumes.insert(volume.metadata.name.clone(), claim.uid.clone());
            }
        }
        for claim in &bindings.dynamic_provisions {
            if self.claim(&ObjectKey::of(&**claim)).is_some_and(|cached| cached.annotation(SELECTED_NODE).is_none()) {
                self.assumed_nodes.insert(claim.metadata.uid.clone(), node_name.clone());
            }
        }
    }

    /// Reverts [`Storage::assume`].
    pub fn forget(&mut self, bindings: &VolumeBindings) {
        for volume in &bindings.static_bindings {
            self.assumed_volumes.remove(volume.name());
        }
        for claim in &bindings.dynamic_provisions {
            self.assumed_nodes.remove(claim.uid());
        }
    }

    /// The maximum number of a driver's volumes on a node, if its CSINode has one.
    pub fn volume_limit(&self, node_name: &str, driver: &str) -> Option<i32> {
        let drivers = &self.csi_nodes.get(node_name)?.spec.drivers;
        drivers.iter().find(|own| own.name == driver)?.allocatable.as_ref()?.count
    }

    /// The CSI driver and the volume handle of a claim's volume.
    pub fn volume_handle(&self, claim: &ObjectKey) -> Option<(&str, &str)> {
        let claim = self.claim(claim)?;
        if let Some(volume) = self.volume(&claim.spec.volume_name) {
            let csi = volume.object.spec.csi.as_ref()?;
            return Some((&csi.driver, &csi.volume_handle));
        }
        // The class's driver will provision the volume. Until then, the claim's UID stands in for the handle.
        Some((&self.class_of(claim)?.provisioner, claim.uid()))
    }

    /// The drivers and handles of the volumes that are attached to a node, whether or not a pod uses them.
    pub fn attached_volumes(&self, node_name: &str) -> impl Iterator<Item = (&str, &str)> {
        self.attachments.get(node_name).into_iter().flat_map(HashMap::values).filter_map(|attachment| {
            let volume = self.volume(attachment.spec.source.persistent_volume_name.as_ref()?)?;
            Some((attachment.spec.attacher.as_str(), volume.object.spec.csi.as_ref()?.volume_handle.as_str()))
        })
    }

    /// Whether a volume of this size can be provisioned for the node. True if the driver does not report capacity.
    pub fn has_enough_capacity(&self, class: &StorageClass, size: Quantity, node: &Node) -> bool {
        if self.csi_drivers.get(&class.provisioner).is_none_or(|driver| driver.spec.storage_capacity != Some(true)) {
            return true;
        }
        self.capacities.values().any(|(capacity, node_topology)| {
            let limit = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref());
            capacity.storage_class_name == class.name()
                && limit.is_some_and(|limit| **limit >= size)
                && node.labels().matches(node_topology)
        })
    }
}

fn name<K: ApiObject>(delta: &Delta<K>) -> Str {
    delta.object().metadata().name.clone()
}

fn set<K: Hash + Eq, V>(map: &mut HashMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
}

/// Whether the PersistentVolume controller has finished binding the claim.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    !claim.spec.volume_name.is_empty() && claim.annotation(BIND_COMPLETED).is_some()
}

pub fn claim_class(claim: &PersistentVolumeClaim) -> &str {
    claim.annotation(BETA_STORAGE_CLASS).or(claim.spec.storage_class_name.as_deref()).unwrap_or_default()
}

pub fn volume_class(volume: &PersistentVolume) -> &str {
    volume.annotation(BETA_STORAGE_CLASS).unwrap_or(&volume.spec.storage_class_name)
}
