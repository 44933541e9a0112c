//! Chooses what happens to an object, given the states of its owners.

use std::collections::HashSet;

use api_types::{
    ApiObject, Json, List,
    meta::{OwnerReference, PartialObjectMetadata},
};
use serde_json::{Value, json};

use super::graph::{FOREGROUND_FINALIZER, ORPHAN_FINALIZER, blocks_owner};

/// The classes of upstream's `classifyReferences`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnerState {
    /// The owner exists and does not wait for its dependents.
    Solid,
    /// The owner does not exist.
    Dangling,
    /// The owner is being deleted in the foreground, and waits for its dependents.
    Waiting,
}

/// Whether the object has dependents, and whether any of them waits for its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependents {
    None,
    NoneWaiting,
    SomeWaiting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    Orphan,
    Background,
    Foreground,
}

impl Propagation {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Orphan => "Orphan",
            Self::Background => "Background",
            Self::Foreground => "Foreground",
        }
    }
}

#[derive(Debug, PartialEq)]
pub enum Decision {
    Keep,
    /// A merge patch of the object.
    Patch(Value),
    Delete(Propagation),
}

/// `states` has one entry for each of the object's owner references, in their order.
pub fn decide(object: &PartialObjectMetadata, states: &[OwnerState], dependents: Dependents) -> Decision {
    let owners = &object.metadata.owner_references;
    if states.iter().all(|state| *state == OwnerState::Solid) {
        return Decision::Keep;
    }
    if states.contains(&OwnerState::Solid) {
        let solid = owners.iter().zip(states).filter(|(_, state)| **state == OwnerState::Solid);
        let solid: HashSet<_> = solid.map(|(owner, _)| &owner.uid).collect();
        return Decision::Patch(keep_owners(object, |owner| solid.contains(&owner.uid)));
    }
    if states.contains(&OwnerState::Waiting) && dependents != Dependents::None {
        // The waiting owner and the waiting dependent may form a cycle, which would never finish.
        if dependents == Dependents::SomeWaiting && owners.iter().any(blocks_owner) {
            let unblock =
                |owner: &OwnerReference| OwnerReference { block_owner_deletion: Some(false), ..owner.clone() };
            let unblocked: List<_> = owners.iter().map(unblock).collect();
            return Decision::Patch(replace_list(object, "ownerReferences", &unblocked));
        }
        return Decision::Delete(Propagation::Foreground);
    }
    Decision::Delete(if object.has_finalizer(ORPHAN_FINALIZER) {
        Propagation::Orphan
    } else if object.has_finalizer(FOREGROUND_FINALIZER) {
        Propagation::Foreground
    } else {
        Propagation::Background
    })
}

/// A merge patch that removes all other owner references.
pub fn keep_owners(object: &PartialObjectMetadata, is_kept: impl Fn(&OwnerReference) -> bool) -> Value {
    let mut owners = object.metadata.owner_references.clone();
    owners.retain(is_kept);
    replace_list(object, "ownerReferences", &owners)
}

/// A merge patch that removes a finalizer.
pub fn remove_finalizer(object: &PartialObjectMetadata, finalizer: &str) -> Value {
    let mut finalizers = object.metadata.finalizers.clone();
    finalizers.retain(|other| other != finalizer);
    replace_list(object, "finalizers", &finalizers)
}

/// A merge patch replaces the whole list, so it applies only to the version of the object that was read.
fn replace_list<T: 'static>(object: &PartialObjectMetadata, field: &str, list: &List<T>) -> Value
where
    List<T>: Json,
{
    let list = if list.is_empty() { Value::Null } else { list.to_json() };
    json!({"metadata": {"uid": object.uid(), "resourceVersion": object.resource_version(), field: list}})
}

#[cfg(test)]
mod tests {
    use super::{OwnerState::*, *};

    #[test]
    fn an_object_lives_as_long_as_one_of_its_owners() {
        let owner = |uid: &str| json!({"apiVersion": "v1", "kind": "Pod", "name": uid, "uid": uid});
        let mut references = json!([owner("a"), owner("b")]);
        references[0]["blockOwnerDeletion"] = true.into();
        let object = json!({"metadata": {"uid": "x", "resourceVersion": "7", "ownerReferences": references}});
        let object = PartialObjectMetadata::from_json(&object).unwrap();
        let decide = |states: [OwnerState; 2], dependents| decide(&object, &states, dependents);

        assert_eq!(decide([Solid, Solid], Dependents::NoneWaiting), Decision::Keep);
        let Decision::Patch(patch) = decide([Dangling, Solid], Dependents::NoneWaiting) else { panic!() };
        assert_eq!(patch["metadata"]["ownerReferences"], json!([owner("b")]));
        assert_eq!(decide([Dangling, Dangling], Dependents::NoneWaiting), Decision::Delete(Propagation::Background));
        assert_eq!(decide([Dangling, Waiting], Dependents::None), Decision::Delete(Propagation::Background));
        assert_eq!(decide([Dangling, Waiting], Dependents::NoneWaiting), Decision::Delete(Propagation::Foreground));
        assert!(matches!(decide([Waiting, Waiting], Dependents::SomeWaiting), Decision::Patch(_)));
    }

    #[test]
    fn an_object_without_owners_is_kept() {
        assert_eq!(decide(&PartialObjectMetadata::default(), &[], Dependents::None), Decision::Keep);
    }
}
