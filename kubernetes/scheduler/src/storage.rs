//! Claims, volumes and classes, as the scheduler knows them.

use std::{collections::HashMap, sync::Arc};

use api_client::{Change, Key};
use schema::{Object, ObjectExt, Quantity};
use serde_json::Value;

use crate::pod_volumes::{Bindings, SELECTED_NODE, is_bound};

#[derive(Default)]
pub struct Storage {
    claims: HashMap<Key, Arc<Object>>,
    volumes: HashMap<String, Arc<Object>>,
    classes: HashMap<String, Arc<Object>>,
    drivers: HashMap<String, Arc<Object>>,
    /// What drivers say of each node.
    nodes: HashMap<String, Arc<Object>>,
    capacities: HashMap<Key, Arc<Object>>,
    /// VolumeAttachments by node and name.
    attachments: HashMap<String, HashMap<String, Arc<Object>>>,
    /// Volumes that are about to be bound, with the uid of the claim.
    assumed_volumes: HashMap<String, String>,
    /// The nodes that are about to be selected for claims, by the claim's uid.
    assumed_nodes: HashMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Claim,
    Volume,
    Class,
    Driver,
    Node,
    Capacity,
    Attachment,
}

impl Storage {
    pub fn change(&mut self, kind: Kind, change: &Change) {
        let key = change.key();
        let by_name = match kind {
            Kind::Claim => {
                let is_open = |claim: &Arc<Object>| claim.annotation(SELECTED_NODE).is_none() && !is_bound(claim);
                if !change.new.as_ref().is_some_and(is_open) {
                    self.assumed_nodes.remove(change.object().uid());
                }
                return set(&mut self.claims, key, change);
            }
            Kind::Attachment => {
                if let Some(old) = &change.old
                    && let Some(of_node) = self.attachments.get_mut(old.text("/spec/nodeName"))
                {
                    of_node.remove(&key.name);
                }
                let Some(new) = &change.new else { return self.attachments.retain(|_, of_node| !of_node.is_empty()) };
                self.attachments.entry(new.text("/spec/nodeName").to_owned()).or_default()
            }
            Kind::Capacity => return set(&mut self.capacities, key, change),
            Kind::Volume => {
                // The API says now what was only decided before.
                if change.new.as_ref().is_none_or(|volume| volume["spec"]["claimRef"].is_object()) {
                    self.assumed_volumes.remove(&key.name);
                }
                &mut self.volumes
            }
            Kind::Class => &mut self.classes,
            Kind::Driver => &mut self.drivers,
            Kind::Node => &mut self.nodes,
        };
        set(by_name, key.name, change);
    }

    pub fn claim(&self, key: &Key) -> Option<&Arc<Object>> {
        self.claims.get(key)
    }

    pub fn volume(&self, name: &str) -> Option<&Arc<Object>> {
        self.volumes.get(name)
    }

    pub fn class(&self, name: &str) -> Option<&Arc<Object>> {
        self.classes.get(name)
    }

    pub fn volumes(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.volumes.values()
    }

    /// Whether the volume is reserved for this claim or for another one; `None` if it is free. A released volume still
    /// has the uid of its claim, so it never counts as reserved for a later claim of the same name.
    pub fn is_reserved_for(&self, volume: &Object, claim: &Object) -> Option<bool> {
        let reference = &volume["spec"]["claimRef"];
        if reference.is_null() {
            return self.assumed_volumes.get(volume.name()).map(|uid| uid == claim.uid());
        }
        let uid = reference.text("/uid");
        let is_named = reference["name"] == claim.name() && reference["namespace"] == claim.namespace();
        Some(is_named && (uid.is_empty() || uid == claim.uid()))
    }

    /// The node on which the claim's volume is being provisioned.
    pub fn selected_node<'a>(&'a self, claim: &'a Object) -> Option<&'a str> {
        claim.annotation(SELECTED_NODE).or_else(|| self.assumed_nodes.get(claim.uid()).map(String::as_str))
    }

    /// The bindings count for the next decisions, before the API shows them.
    pub fn assume(&mut self, bindings: &Bindings) {
        for volume in &bindings.volumes {
            if self.volume(volume.name()).is_some_and(|known| known["spec"]["claimRef"].is_null()) {
                self.assumed_volumes.insert(volume.name().to_owned(), volume.text("/spec/claimRef/uid").to_owned());
            }
        }
        for claim in &bindings.claims {
            if self.claim(&Key::of(claim)).is_some_and(|known| known.annotation(SELECTED_NODE).is_none()) {
                let node = claim.annotation(SELECTED_NODE).unwrap_or_default();
                self.assumed_nodes.insert(claim.uid().to_owned(), node.to_owned());
            }
        }
    }

    pub fn forget(&mut self, bindings: &Bindings) {
        for volume in &bindings.volumes {
            self.assumed_volumes.remove(volume.name());
        }
        for claim in &bindings.claims {
            self.assumed_nodes.remove(claim.uid());
        }
    }

    /// How many volumes of a driver may be on a node at a time, if it says so.
    pub fn limit(&self, node: &str, driver: &str) -> Option<i64> {
        let drivers = self.nodes.get(node)?.items("/spec/drivers");
        drivers.iter().find(|own| own["name"] == driver)?.int("/allocatable/count")
    }

    /// Driver and handle of the volume behind a claim.
    pub fn handle(&self, claim: &Key) -> Option<(&str, &str)> {
        let claim = self.claim(claim)?;
        if let Some(volume) = self.volume(claim.text("/spec/volumeName")) {
            let source = &volume["spec"]["csi"];
            return source.is_object().then(|| (source.text("/driver"), source.text("/volumeHandle")));
        }
        // It will be made by the class's driver; the claim stands for it until then.
        let class = self.class(class_of(claim))?;
        Some((class.text("/provisioner"), claim.uid()))
    }

    /// Driver and handle of the volumes that have an attachment to the node, whether a pod uses them or not.
    pub fn attached(&self, node: &str) -> impl Iterator<Item = (&str, &str)> {
        self.attachments.get(node).into_iter().flat_map(HashMap::values).filter_map(|attachment| {
            let source = &self.volume(attachment.text("/spec/source/persistentVolumeName"))?["spec"]["csi"];
            source.is_object().then(|| (attachment.text("/spec/attacher"), source.text("/volumeHandle")))
        })
    }

    /// Whether there is room for a new volume on the node, where the driver keeps count.
    pub fn has_room(&self, class: &Object, size: Quantity, node: &Object) -> bool {
        let driver = self.drivers.get(class.text("/provisioner"));
        if !driver.is_some_and(|driver| driver.flag("/spec/storageCapacity")) {
            return true;
        }
        self.capacities.values().any(|capacity| {
            let largest =
                [&capacity["maximumVolumeSize"], &capacity["capacity"]].into_iter().find(|size| !size.is_null());
            capacity["storageClassName"] == class.name()
                && largest.is_some_and(|largest| quantity(largest) >= size)
                && crate::selector::LabelSelector::read(&capacity["nodeTopology"])
                    .matches(&crate::selector::Labels::of(node))
        })
    }
}

fn set<K: std::hash::Hash + Eq>(all: &mut HashMap<K, Arc<Object>>, key: K, change: &Change) {
    match &change.new {
        Some(object) => all.insert(key, object.clone()),
        None => all.remove(&key),
    };
}

pub fn quantity(value: &Value) -> Quantity {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// The class that a claim or volume names.
pub fn class_of(object: &Object) -> &str {
    object
        .annotation("volume.beta.kubernetes.io/storage-class")
        .unwrap_or_else(|| object.text("/spec/storageClassName"))
}
