//! The stored objects, decoded once for each write. Scenes and invariants read these, and so see no lag.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use client::mvccpb::KeyValue;
use schema::{Object, ObjectExt};

/// The objects by plural, then by store key.
#[derive(Clone, Default)]
pub struct Objects(BTreeMap<String, BTreeMap<Bytes, Arc<Object>>>);

/// One object before and after a write.
pub struct Change {
    pub resource: String,
    pub old: Option<Arc<Object>>,
    pub new: Option<Arc<Object>>,
}

impl Change {
    /// The new state, or the last state of a removed object.
    pub fn object(&self) -> &Object {
        self.new.as_ref().or(self.old.as_ref()).expect("a change has a state")
    }

    pub fn begins_deletion(&self) -> bool {
        self.old.as_ref().is_some_and(|old| !old.is_deleted()) && self.new.as_ref().is_none_or(|new| new.is_deleted())
    }

    /// Whether the object remains and the value at `pointer` is new.
    pub fn sets(&self, pointer: &str) -> bool {
        let old = self.old.as_ref().and_then(|old| old.pointer(pointer));
        self.new.as_ref().is_some_and(|new| new.pointer(pointer) != old)
    }
}

impl Objects {
    /// `None` for a key that holds no object.
    pub fn apply(&mut self, kv: &KeyValue) -> Option<Change> {
        let path = std::str::from_utf8(&kv.key).ok()?.strip_prefix("/registry/")?;
        let (_, resource) = apiserver::storage::resource_at(path);
        let objects = self.0.entry(resource.to_owned()).or_default();
        if kv.version == 0 {
            return Some(Change { resource: resource.to_owned(), old: Some(objects.remove(&kv.key)?), new: None });
        }
        let mut object = apiserver::storage::value::decode(&kv.value, kv.mod_revision)?;
        object["metadata"].as_object_mut()?.remove("managedFields");
        let new = Arc::new(object);
        Some(Change { resource: resource.to_owned(), old: objects.insert(kv.key.clone(), new.clone()), new: Some(new) })
    }

    pub fn resources(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn all<'a>(&'a self, resource: &str) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
        self.0.get(resource).into_iter().flat_map(BTreeMap::values)
    }

    pub fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.0.get(resource)?.get(self.key(resource, namespace, name)?)
    }

    pub fn key(&self, resource: &str, namespace: &str, name: &str) -> Option<&Bytes> {
        let mut objects = self.0.get(resource)?.iter();
        let is_it = |key: &Bytes, object: &Object| {
            key.ends_with(name.as_bytes()) && object.name() == name && object.namespace() == namespace
        };
        objects.find(|(key, object)| is_it(key, object)).map(|(key, _)| key)
    }

    /// The object that an owner reference of `dependent` names.
    pub fn owner(&self, dependent: &Object, reference: &Object) -> Option<&Arc<Object>> {
        let is_kind = |objects: &&BTreeMap<Bytes, Arc<Object>>| {
            objects.values().next().is_some_and(|object| object["kind"] == reference["kind"])
        };
        let mut candidates = self.0.values().filter(is_kind).flat_map(BTreeMap::values);
        candidates.find(|owner| {
            owner.uid() == reference.text("/uid") && ["", dependent.namespace()].contains(&owner.namespace())
        })
    }

    pub fn controller_of(&self, dependent: &Object) -> Option<&Arc<Object>> {
        self.owner(dependent, dependent.controller()?)
    }

    pub fn controlled_by(&self, resource: &str, owner: &Object) -> Vec<&Arc<Object>> {
        let is_controlled = |object: &&Arc<Object>| object.controller().is_some_and(|by| by["uid"] == owner.uid());
        self.all(resource).filter(is_controlled).collect()
    }
}

pub fn is_terminal(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), "Succeeded" | "Failed")
}

pub fn is_active(pod: &Object) -> bool {
    !is_terminal(pod) && !pod.is_deleted()
}

pub fn is_healthy(pod: &Object) -> bool {
    is_active(pod) && pod.is_condition_true("Ready")
}

/// The PersistentVolumes that the pod's claims are bound to.
pub fn volumes_of<'a>(pod: &Object, objects: &'a Objects) -> Vec<&'a Arc<Object>> {
    let volume = |source: &Object| {
        let claim = source.pointer("/persistentVolumeClaim/claimName")?.as_str()?;
        let claim = objects.get("persistentvolumeclaims", pod.namespace(), claim)?;
        objects.get("persistentvolumes", "", claim.text("/spec/volumeName"))
    };
    pod.items("/spec/volumes").iter().filter_map(volume).collect()
}
