//! Claims, volumes, classes and CSI objects, plus the volume bindings that are assumed but not reported yet.

use std::{
    collections::{BTreeMap, HashMap},
    hash::Hash,
    sync::Arc,
};

use api_client::Delta;
use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolume, PersistentVolumeClaim},
    storage::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment},
};
use local_volume::image::Kind;
use schema::{LabelSelector, Quantity};

use super::{
    node_label_index::{NodeLabelIndex, RequiredLabel},
    selector_index::required_labels,
    volumes::{BETA_STORAGE_CLASS, Volumes},
};
use crate::framework::{HOSTNAME_LABEL, ObjectKey, parse_selector};

pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";

#[derive(Default)]
pub struct Storage {
    pub volumes: Volumes,
    claims: HashMap<ObjectKey, Arc<PersistentVolumeClaim>>,
    classes: HashMap<Str, Arc<StorageClass>>,
    csi_drivers: HashMap<Str, Arc<CSIDriver>>,
    csi_nodes: HashMap<Str, Arc<CSINode>>,
    /// CSIStorageCapacities by class.
    capacities: HashMap<Str, CapacityIndex>,
    /// VolumeAttachments by node name and name.
    attachments: HashMap<Str, HashMap<Str, Arc<VolumeAttachment>>>,
    /// The node that is about to be selected for each claim, by the claim's UID.
    assumed_nodes: HashMap<Str, Str>,
}

type CapacityIndex = NodeLabelIndex<ObjectKey, Capacity>;

#[derive(Clone)]
struct Capacity {
    /// The size of the largest volume that can be provisioned.
    limit: Quantity,
    /// The space for all volumes together.
    total: Quantity,
    nodes: LabelSelector,
}

/// What the driver of a class reports about its capacity.
#[derive(Clone, Copy)]
pub struct Capacities<'a>(Option<&'a CapacityIndex>);

impl<'a> Capacities<'a> {
    pub fn is_empty(self) -> bool {
        self.0.is_none()
    }

    pub fn have_room(self, size: Quantity, node: &Node) -> bool {
        self.with_room(size, node).next().is_some()
    }

    /// The largest capacity from which the node can get a volume of this size.
    pub fn largest(self, size: Quantity, node: &Node) -> Option<Quantity> {
        self.with_room(size, node).map(|capacity| capacity.total).max()
    }

    fn with_room(self, size: Quantity, node: &Node) -> impl Iterator<Item = &'a Capacity> {
        let capacities = self.0.into_iter().flat_map(|index| index.buckets(node)).flat_map(BTreeMap::values);
        capacities.filter(move |capacity| capacity.limit >= size && node.labels().matches(&capacity.nodes))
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
    pub(super) fn update_claim(&mut self, delta: &Delta<PersistentVolumeClaim>) {
        if delta.new.as_ref().is_none_or(|claim| claim.annotation(SELECTED_NODE).is_some() || is_bound(claim)) {
            self.assumed_nodes.remove(delta.object().uid());
        }
        set(&mut self.claims, ObjectKey::of(&**delta.object()), delta.new.clone());
    }

    pub(crate) fn update_class(&mut self, delta: &Delta<StorageClass>) {
        set(&mut self.classes, name(delta), delta.new.clone());
    }

    pub(crate) fn update_csi_driver(&mut self, delta: &Delta<CSIDriver>) {
        set(&mut self.csi_drivers, name(delta), delta.new.clone());
    }

    pub(super) fn update_csi_node(&mut self, delta: &Delta<CSINode>) {
        set(&mut self.csi_nodes, name(delta), delta.new.clone());
    }

    pub(crate) fn update_capacity(&mut self, delta: &Delta<CSIStorageCapacity>) {
        let key = ObjectKey::of(&**delta.object());
        if let Some(old) = &delta.old
            && let Some(index) = self.capacities.get_mut(&old.storage_class_name)
        {
            index.remove(required_label(&parse_selector(old.node_topology.as_ref())), &key);
            if index.is_empty() {
                self.capacities.remove(&old.storage_class_name);
            }
        }
        if let Some(new) = &delta.new
            && let Some(limit) = new.maximum_volume_size.as_ref().or(new.capacity.as_ref())
        {
            let nodes = parse_selector(new.node_topology.as_ref());
            let index = self.capacities.entry(new.storage_class_name.clone()).or_default();
            let total = new.capacity.as_ref().unwrap_or(limit);
            index.insert(
                required_label(&nodes),
                key,
                Capacity { limit: **limit, total: **total, nodes: nodes.clone() },
            );
        }
    }

    pub(super) fn update_attachment(&mut self, delta: &Delta<VolumeAttachment>) {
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

    pub fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<&StorageClass> {
        self.classes.get(claim_class(claim)).map(|class| &**class)
    }

    /// The node for which the claim's volume is being provisioned.
    pub(crate) fn selected_node<'a>(&'a self, claim: &'a PersistentVolumeClaim) -> Option<&'a str> {
        claim.annotation(SELECTED_NODE).or_else(|| self.assumed_nodes.get(claim.uid()).map(Str::as_str))
    }

    /// Makes the bindings count for the next scheduling cycles, before the informers report them.
    pub(crate) fn assume(&mut self, bindings: &VolumeBindings, node_name: &Str) {
        bindings.static_bindings.iter().for_each(|volume| self.volumes.assume(volume));
        for claim in &bindings.dynamic_provisions {
            if self.claim(&ObjectKey::of(&**claim)).is_some_and(|cached| cached.annotation(SELECTED_NODE).is_none()) {
                self.assumed_nodes.insert(claim.metadata.uid.clone(), node_name.clone());
            }
        }
    }

    /// Reverts [`Storage::assume`].
    pub fn forget(&mut self, bindings: &VolumeBindings) {
        bindings.static_bindings.iter().for_each(|volume| self.volumes.forget(volume.name()));
        for claim in &bindings.dynamic_provisions {
            self.assumed_nodes.remove(claim.uid());
        }
    }

    /// The maximum number of a driver's volumes on a node, if its CSINode has one.
    pub(crate) fn volume_limit(&self, node_name: &str, driver: &str) -> Option<i32> {
        let drivers = &self.csi_nodes.get(node_name)?.spec.drivers;
        drivers.iter().find(|own| own.name == driver)?.allocatable.as_ref()?.count
    }

    /// Whether the driver's CSIDriver keeps pods off the nodes that do not have it.
    pub(crate) fn must_be_installed(&self, driver: &str) -> bool {
        self.csi_drivers.get(driver).is_some_and(|driver| driver.spec.prevent_pod_scheduling_if_missing == Some(true))
    }

    pub fn is_installed(&self, node_name: &str, driver: &str) -> bool {
        self.csi_nodes.get(node_name).is_some_and(|node| node.spec.drivers.iter().any(|own| own.name == driver))
    }

    /// The CSI driver and the volume handle of a claim's volume.
    pub(crate) fn volume_handle(&self, claim: &ObjectKey) -> Option<(&str, &str)> {
        let claim = self.claim(claim)?;
        if let Some(volume) = self.volumes.get(&claim.spec.volume_name) {
            let csi = volume.object.spec.csi.as_ref()?;
            return Some((&csi.driver, &csi.volume_handle));
        }
        // The class's driver will provision the volume. Until then, the claim's UID stands in for the handle.
        Some((&self.class_of(claim)?.provisioner, claim.uid()))
    }

    pub(crate) fn attachments(&self, node_name: &str) -> impl Iterator<Item = &Arc<VolumeAttachment>> {
        self.attachments.get(node_name).into_iter().flat_map(HashMap::values)
    }

    /// The drivers and handles of the volumes that are attached to a node, whether or not a pod uses them.
    pub(crate) fn attached_volumes(&self, node_name: &str) -> impl Iterator<Item = (&str, &str)> {
        self.attachments(node_name).filter_map(|attachment| {
            let volume = self.volumes.get(attachment.spec.source.persistent_volume_name.as_ref()?)?;
            Some((attachment.spec.attacher.as_str(), volume.object.spec.csi.as_ref()?.volume_handle.as_str()))
        })
    }

    /// Returns `None` if the class's driver does not report its capacity.
    pub(crate) fn capacities(&self, class: &StorageClass) -> Option<Capacities<'_>> {
        // Rudder's own provisioners are no CSI drivers.
        let is_image = Kind::of_provisioner(&class.provisioner).is_some_and(Kind::is_image);
        let is_reported = is_image || self.csi_drivers.get(&class.provisioner)?.spec.storage_capacity?;
        is_reported.then(|| Capacities(self.capacities.get(class.name())))
    }
}

fn required_label(nodes: &LabelSelector) -> Option<RequiredLabel<'_>> {
    let (key, value) = required_labels(nodes).min_by_key(|(key, _)| *key != HOSTNAME_LABEL)?;
    Some(RequiredLabel { key, values: vec![value] })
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

fn claim_class(claim: &PersistentVolumeClaim) -> &str {
    claim.annotation(BETA_STORAGE_CLASS).or(claim.spec.storage_class_name.as_deref()).unwrap_or_default()
}
