//! The graph of owners and dependents (`garbagecollector/graph_builder.go`).
//!
//! It has a node for every object in the cluster. Nodes share their strings and lists with the informers' objects.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    sync::Arc,
};

use api_client::{Delta, Resource};
use api_types::{ApiObject, List, Str, meta::OwnerReference};

pub const FOREGROUND_FINALIZER: &str = "foregroundDeletion";
pub const ORPHAN_FINALIZER: &str = "orphan";

#[derive(Default)]
pub struct Graph {
    /// The key is the object's uid.
    nodes: HashMap<Str, Node>,
}

/// Where the API serves an object.
#[derive(Clone)]
pub struct Identity {
    pub resource: Arc<Resource>,
    pub namespace: Str,
    pub name: Str,
}

impl Identity {
    /// Whether the reference of a dependent in `namespace` leads to this object. The right uid is not enough.
    fn matches(&self, reference: &OwnerReference, namespace: &Str) -> bool {
        let is_in_reach = self.namespace.is_empty() || self.namespace == *namespace;
        is_in_reach && self.name == reference.name && *self.resource.kind == *reference.kind.as_str()
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{separator}{}", self.resource.plural, self.namespace, self.name)
    }
}

#[derive(Default)]
struct Node {
    /// `None` for a virtual node, which is known only from the references of its dependents.
    identity: Option<Identity>,
    owners: List<OwnerReference>,
    dependents: Dependents,
    is_being_deleted: bool,
    /// The object is being deleted, and waits until its blocking dependents are gone.
    is_deleting_dependents: bool,
    /// The object is being deleted, and waits until no dependent refers to it.
    is_orphaning_dependents: bool,
    /// The object's deletion was observed. This is the only evidence left once its kind is no longer served.
    was_deleted: bool,
}

/// It is boxed because most objects have none.
#[derive(Default)]
struct Dependents(Option<Box<Edges>>);

#[derive(Default)]
struct Edges {
    /// Whether each uid [blocks](blocks_owner) its owner.
    all: BTreeMap<Str, bool>,
    blocking: usize,
}

impl Dependents {
    fn insert(&mut self, uid: &Str, blocks: bool) {
        let edges = self.0.get_or_insert_default();
        let blocked = edges.all.insert(uid.clone(), blocks) == Some(true);
        edges.blocking = edges.blocking + usize::from(blocks) - usize::from(blocked);
    }

    fn remove(&mut self, uid: &str) {
        let Some(edges) = &mut self.0 else { return };
        edges.blocking -= usize::from(edges.all.remove(uid) == Some(true));
        self.0.take_if(|edges| edges.all.is_empty());
    }

    fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn any_blocks(&self) -> bool {
        self.0.as_ref().is_some_and(|edges| edges.blocking > 0)
    }

    fn iter(&self) -> impl Iterator<Item = (&Str, &bool)> {
        self.0.iter().flat_map(|edges| &edges.all)
    }

    fn uids(&self) -> impl Iterator<Item = &Str> {
        self.iter().map(|(uid, _)| uid)
    }
}

/// Whether a foreground deletion of the owner waits for the object that has this reference.
pub fn blocks_owner(reference: &OwnerReference) -> bool {
    reference.block_owner_deletion == Some(true)
}

impl Graph {
    /// Applies a change. Like the other updates, it returns the uids of the objects that need a check now.
    pub fn apply(&mut self, resource: &Arc<Resource>, delta: &Delta<dyn ApiObject>) -> Vec<Str> {
        match &delta.new {
            Some(new) => self.insert(resource, &**new),
            None => self.remove(&delta.object().metadata().uid),
        }
    }

    /// Removes an object that was deleted.
    pub fn remove(&mut self, uid: &str) -> Vec<Str> {
        self.remove_node(uid, true)
    }

    /// Removes the objects of resources that are no longer watched. These objects may still exist.
    pub fn forget(&mut self, is_dropped: impl Fn(&Resource) -> bool) -> Vec<Str> {
        let is_dropped = |node: &Node| node.identity.as_ref().is_some_and(|identity| is_dropped(&identity.resource));
        let uids: Vec<Str> =
            self.nodes.iter().filter(|(_, node)| is_dropped(node)).map(|(uid, _)| uid.clone()).collect();
        uids.iter().flat_map(|uid| self.remove_node(uid, false)).collect()
    }

    fn insert(&mut self, resource: &Arc<Resource>, object: &dyn ApiObject) -> Vec<Str> {
        let metadata = object.metadata();
        let uid = &metadata.uid;
        let owners = &metadata.owner_references;
        let mut affected = Vec::new();
        let node = self.nodes.entry(uid.clone()).or_default();
        let old_owners = std::mem::replace(&mut node.owners, owners.clone());
        let was_deleting = node.is_deleting_dependents;
        let was_orphaning = node.is_orphaning_dependents;
        let namespace = metadata.namespace.clone();
        let name = metadata.name.clone();
        node.identity = Some(Identity { resource: resource.clone(), namespace, name });
        node.was_deleted = false;
        node.is_being_deleted = object.is_deleted();
        node.is_deleting_dependents = node.is_being_deleted && object.has_finalizer(FOREGROUND_FINALIZER);
        node.is_orphaning_dependents = node.is_being_deleted && object.has_finalizer(ORPHAN_FINALIZER);
        let starts_deleting = node.is_deleting_dependents && !was_deleting;
        if starts_deleting {
            affected.extend(node.dependents.uids().cloned());
        }
        if starts_deleting || (node.is_orphaning_dependents && !was_orphaning) {
            affected.push(uid.clone());
        }
        if old_owners == *owners {
            return affected;
        }
        // Several references may name one owner.
        let mut blocked = HashMap::<&Str, bool>::new();
        owners.iter().for_each(|owner| *blocked.entry(&owner.uid).or_default() |= blocks_owner(owner));
        for old in &old_owners {
            if !blocked.contains_key(&old.uid) {
                self.remove_edge(&old.uid, uid);
            }
        }
        for reference in owners {
            let owner = self.nodes.entry(reference.uid.clone()).or_default();
            owner.dependents.insert(uid, blocked[&reference.uid]);
            let is_observed =
                owner.identity.as_ref().is_some_and(|found| found.matches(reference, &metadata.namespace));
            if !is_observed || owner.is_being_deleted {
                affected.push(uid.clone());
            }
        }
        affected.extend(self.released(&old_owners));
        affected
    }

    /// Those of the owners that have no more dependents to wait for. A check of an owner reads all its dependents, so
    /// it must not follow the removal of each.
    fn released(&self, owners: &[OwnerReference]) -> Vec<Str> {
        let is_released = |node: &Node| {
            node.is_deleting_dependents && !node.dependents.any_blocks()
                || node.is_orphaning_dependents && node.dependents.is_empty()
        };
        let uids = owners.iter().map(|owner| &owner.uid);
        uids.filter(|uid| self.nodes.get(*uid).is_some_and(is_released)).cloned().collect()
    }

    /// A node with dependents stays as a virtual node.
    fn remove_node(&mut self, uid: &str, was_deleted: bool) -> Vec<Str> {
        let Some((key, Node { owners, dependents, .. })) = self.nodes.remove_entry(uid) else { return Vec::new() };
        let mut affected: Vec<Str> = dependents.uids().cloned().collect();
        if !affected.is_empty() {
            self.nodes.insert(key, Node { dependents, was_deleted, ..Node::default() });
        }
        for owner in &owners {
            self.remove_edge(&owner.uid, uid);
        }
        affected.extend(self.released(&owners));
        affected
    }

    fn remove_edge(&mut self, owner: &str, dependent: &str) {
        if let Some(node) = self.nodes.get_mut(owner) {
            node.dependents.remove(dependent);
            if node.dependents.is_empty() && node.identity.is_none() {
                self.nodes.remove(owner);
            }
        }
    }

    pub fn identity(&self, uid: &str) -> Option<&Identity> {
        self.nodes.get(uid)?.identity.as_ref()
    }

    pub fn owner_count(&self, uid: &str) -> usize {
        self.nodes.get(uid).map_or(0, |node| node.owners.len())
    }

    pub fn was_deleted(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|node| node.was_deleted)
    }

    pub fn is_deleting_dependents(&self, uid: &str) -> bool {
        self.nodes.get(uid).is_some_and(|node| node.is_deleting_dependents)
    }

    /// The object's identity, unless the graph shows that there is nothing to do for it.
    pub fn needs_check(&self, uid: &str) -> Option<&Identity> {
        let node = self.nodes.get(uid)?;
        let identity = node.identity.as_ref()?;
        let may_be_garbage = || !node.owners.iter().all(|owner| self.is_solid(owner, &identity.namespace));
        let waits = node.is_deleting_dependents || node.is_orphaning_dependents;
        (waits || (!node.is_being_deleted && may_be_garbage())).then_some(identity)
    }

    /// Whether the owner was observed as the reference describes it, and is not being deleted.
    fn is_solid(&self, owner: &OwnerReference, dependent_namespace: &str) -> bool {
        let node = self.nodes.get(&owner.uid).filter(|node| !node.is_being_deleted);
        node.and_then(|node| node.identity.as_ref()).is_some_and(|Identity { resource, namespace, name }| {
            owner.kind == *resource.kind
                && owner.api_version == *resource.api_version()
                && owner.name == *name
                && (!resource.namespaced || namespace == dependent_namespace)
        })
    }

    pub fn dependents(&self, uid: &str) -> impl Iterator<Item = &Str> {
        self.nodes.get(uid).into_iter().flat_map(|node| node.dependents.uids())
    }

    /// The dependents that a foreground deletion of this owner waits for.
    pub fn blocking_dependents(&self, uid: &str) -> Vec<Str> {
        let all = self.nodes.get(uid).into_iter().flat_map(|node| node.dependents.iter());
        all.filter(|(_, blocks)| **blocks).map(|(dependent, _)| dependent.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use api_client::resource::PODS;
    use api_types::{Json, meta::PartialObjectMetadata};
    use serde_json::json;

    use super::*;

    fn object(uid: &str, owner: &str, is_deleted: bool) -> Option<Arc<dyn ApiObject>> {
        let mut object = json!({"metadata": {"name": uid, "uid": uid}});
        if !owner.is_empty() {
            object["metadata"]["ownerReferences"] = json!([{"uid": owner, "blockOwnerDeletion": true}]);
        }
        if is_deleted {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            object["metadata"]["finalizers"] = json!([FOREGROUND_FINALIZER]);
        }
        Some(Arc::new(PartialObjectMetadata::from_json(&object).unwrap()))
    }

    #[test]
    fn a_dependent_is_checked_if_only_the_uid_of_its_reference_is_right() {
        let pods = Arc::new(PODS);
        let pod = |metadata| PartialObjectMetadata::from_json(&json!({"metadata": metadata})).unwrap();
        for (namespace, kind, name, checks) in
            [("a", "Pod", "parent", 0), ("b", "Pod", "parent", 1), ("a", "Secret", "parent", 1), ("a", "Pod", "x", 1)]
        {
            let mut graph = Graph::default();
            graph.insert(&pods, &pod(json!({"namespace": "a", "name": "parent", "uid": "1"})));
            let owners = json!([{"uid": "1", "kind": kind, "name": name}]);
            let child = pod(json!({"namespace": namespace, "uid": "2", "ownerReferences": owners}));
            assert_eq!(graph.insert(&pods, &child).len(), checks, "{namespace} {kind} {name}");
        }
    }

    #[test]
    fn a_change_returns_the_objects_that_it_affects() {
        let mut graph = Graph::default();
        let pods = Arc::new(PODS);
        let add = |graph: &mut Graph, new| graph.apply(&pods, &Delta { old: None, new });
        let delete = |graph: &mut Graph, old| graph.apply(&pods, &Delta { old, new: None });
        // The owner has not been observed yet, and may not exist.
        assert_eq!(add(&mut graph, object("child", "parent", false)), ["child"]);
        assert!(add(&mut graph, object("parent", "", false)).is_empty());
        assert_eq!(add(&mut graph, object("parent", "", true)), ["child", "parent"]);
        assert_eq!(graph.blocking_dependents("parent"), ["child"]);
        assert_eq!(delete(&mut graph, object("child", "parent", false)), ["parent"]);
        assert!(graph.blocking_dependents("parent").is_empty());
        assert!(delete(&mut graph, object("parent", "", true)).is_empty() && graph.nodes.is_empty());
    }
}
