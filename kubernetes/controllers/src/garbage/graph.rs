//! Who owns whom.

use std::collections::{HashMap, HashSet};

use api_client::{Change, Key, Resource};
use schema::{Object, ObjectExt};

#[derive(Default)]
pub struct Graph {
    nodes: HashMap<String, Node>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
    /// Whether the owner's foreground deletion waits for the object.
    pub blocks: bool,
}

#[derive(Default)]
pub struct Node {
    /// `None` while only dependents speak of it.
    pub place: Option<(Resource, Key)>,
    pub owners: Vec<Owner>,
    pub is_ending: bool,
    /// It ends when its dependents are gone.
    pub waits: bool,
    /// It ends when its dependents do not name it any more.
    pub orphans: bool,
    /// Its deletion was observed. This is all there is to go by once its kind is no longer served.
    pub is_gone: bool,
    pub dependents: HashSet<String>,
}

pub const FOREGROUND: &str = "foregroundDeletion";
pub const ORPHAN: &str = "orphan";

pub fn owners(object: &Object) -> Vec<Owner> {
    let references = object.items("/metadata/ownerReferences").iter();
    let owner = |reference: &Object| Owner {
        api_version: reference.text("/apiVersion").to_owned(),
        kind: reference.text("/kind").to_owned(),
        name: reference.text("/name").to_owned(),
        uid: reference.text("/uid").to_owned(),
        blocks: reference.flag("/blockOwnerDeletion"),
    };
    references.map(owner).collect()
}

pub fn has_finalizer(object: &Object, name: &str) -> bool {
    object.items("/metadata/finalizers").iter().any(|finalizer| finalizer == name)
}

impl Graph {
    pub fn get(&self, uid: &str) -> Option<&Node> {
        self.nodes.get(uid)
    }

    /// Takes a change over. Gives the objects that may have to go now, or have less to wait for.
    pub fn apply(&mut self, resource: &Resource, change: &Change) -> Vec<String> {
        match (&change.old, &change.new) {
            (Some(old), Some(new)) if old.uid() != new.uid() => {
                let mut concerned = self.remove(old.uid());
                concerned.extend(self.put(resource, new));
                concerned
            }
            (_, Some(new)) => self.put(resource, new),
            (Some(old), None) => self.remove(old.uid()),
            (None, None) => Vec::new(),
        }
    }

    fn put(&mut self, resource: &Resource, object: &Object) -> Vec<String> {
        let uid = object.uid().to_owned();
        let owners = owners(object);
        let mut concerned = Vec::new();
        let node = self.nodes.entry(uid.clone()).or_default();
        let before = std::mem::replace(&mut node.owners, owners.clone());
        let (waited, orphaned) = (node.waits, node.orphans);
        node.place = Some((resource.clone(), Key::of(object)));
        node.is_gone = false;
        node.is_ending = object.is_deleted();
        node.waits = node.is_ending && has_finalizer(object, FOREGROUND);
        node.orphans = node.is_ending && has_finalizer(object, ORPHAN);
        if node.waits && !waited {
            concerned.extend(node.dependents.iter().cloned());
        }
        if (node.waits && !waited) || (node.orphans && !orphaned) {
            concerned.push(uid.clone());
        }
        if before == owners {
            return concerned;
        }
        for owner in before.iter().filter(|owner| owners.iter().all(|now| now.uid != owner.uid || !now.blocks)) {
            // It may have waited for this object alone.
            concerned.push(owner.uid.clone());
        }
        for owner in before.iter().filter(|owner| owners.iter().all(|now| now.uid != owner.uid)) {
            self.part(&owner.uid, &uid);
        }
        for owner in &owners {
            let node = self.nodes.entry(owner.uid.clone()).or_default();
            node.dependents.insert(uid.clone());
            // An owner that is not there, or ends, may take it along.
            if node.place.is_none() || node.is_ending {
                concerned.push(uid.clone());
            }
        }
        concerned
    }

    /// Takes out an object that was deleted.
    pub fn remove(&mut self, uid: &str) -> Vec<String> {
        self.take_out(uid, true)
    }

    /// Takes out the objects of resources that are no longer followed. They may still exist.
    pub fn forget(&mut self, is_dropped: impl Fn(&Resource) -> bool) -> Vec<String> {
        let dropped = self.nodes.iter().filter(|(_, node)| node.place.as_ref().is_some_and(|(of, _)| is_dropped(of)));
        let uids: Vec<String> = dropped.map(|(uid, _)| uid.clone()).collect();
        uids.iter().flat_map(|uid| self.take_out(uid, false)).collect()
    }

    fn take_out(&mut self, uid: &str, is_gone: bool) -> Vec<String> {
        let Some(node) = self.nodes.get_mut(uid) else { return Vec::new() };
        node.is_gone = is_gone;
        let owners = std::mem::take(&mut node.owners);
        (node.place, node.is_ending, node.waits, node.orphans) = (None, false, false, false);
        let mut concerned: Vec<String> = node.dependents.iter().cloned().collect();
        if node.dependents.is_empty() {
            self.nodes.remove(uid);
        }
        for owner in owners {
            self.part(&owner.uid, uid);
            if self.nodes.get(&owner.uid).is_some_and(|owner| owner.waits || owner.orphans) {
                concerned.push(owner.uid);
            }
        }
        concerned
    }

    fn part(&mut self, owner: &str, dependent: &str) {
        if let Some(node) = self.nodes.get_mut(owner) {
            node.dependents.remove(dependent);
            if node.dependents.is_empty() && node.place.is_none() {
                self.nodes.remove(owner);
            }
        }
    }

    /// Whether every owner of the node was observed as its reference describes it, and none is being deleted.
    pub fn are_owners_alive(&self, node: &Node) -> bool {
        let namespace = node.place.as_ref().map_or("", |(_, key)| &key.namespace);
        node.owners.iter().all(|owner| {
            let found = self.nodes.get(&owner.uid).filter(|found| !found.is_ending);
            found.and_then(|found| found.place.as_ref()).is_some_and(|(resource, key)| {
                resource.kind == owner.kind
                    && resource.api_version() == owner.api_version
                    && key.name == owner.name
                    && (!resource.namespaced || key.namespace == namespace)
            })
        })
    }

    /// The dependents that keep an owner from ending.
    pub fn blocking(&self, uid: &str) -> Vec<String> {
        let Some(node) = self.nodes.get(uid) else { return Vec::new() };
        let blocks = |dependent: &&String| {
            let owners = self.nodes.get(*dependent).map_or(&[][..], |node| &node.owners);
            owners.iter().any(|owner| owner.uid == uid && owner.blocks)
        };
        node.dependents.iter().filter(blocks).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_client::resource::PODS;
    use serde_json::json;

    use super::*;

    fn object(uid: &str, owner: &str, deleted: bool) -> Arc<Object> {
        let mut object = json!({"metadata": {"name": uid, "uid": uid}});
        if !owner.is_empty() {
            object["metadata"]["ownerReferences"] = json!([{"uid": owner, "blockOwnerDeletion": true}]);
        }
        if deleted {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            object["metadata"]["finalizers"] = json!([FOREGROUND]);
        }
        Arc::new(object)
    }

    #[test]
    fn changes_bring_up_whom_they_concern() {
        let mut graph = Graph::default();
        let put = |graph: &mut Graph, new: Arc<Object>| graph.apply(&PODS, &Change { old: None, new: Some(new) });
        // Its owner is not known yet, and may never come.
        assert_eq!(put(&mut graph, object("child", "parent", false)), ["child"]);
        assert!(put(&mut graph, object("parent", "", false)).is_empty());
        assert_eq!(put(&mut graph, object("parent", "", true)), ["child", "parent"]);
        assert_eq!(graph.blocking("parent"), ["child"]);
        let gone = Change { old: Some(object("child", "parent", false)), new: None };
        assert_eq!(graph.apply(&PODS, &gone), ["parent"]);
        assert!(graph.blocking("parent").is_empty());
        let gone = Change { old: Some(object("parent", "", true)), new: None };
        assert!(graph.apply(&PODS, &gone).is_empty() && graph.nodes.is_empty());
    }
}
