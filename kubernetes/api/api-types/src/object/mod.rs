//! The kinds, and the traits for what they have in common: metadata and conditions.

pub(crate) mod generated;

use std::{any::Any, fmt::Debug};

use crate::{
    DecodeError, Json, Labels, List, RawJson,
    core::ObjectReference,
    meta::{ConditionStatus, ObjectMeta, OwnerReference},
    value::json::Reader,
};

/// The unknown field of the metadata that marks a [salvaged](salvage) object.
const UNREADABLE: &str = "(unreadable)";

/// Decodes an object that does not fit its type, and marks it as [unreadable](ApiObject::is_unreadable). A field of the
/// wrong type has its default, and is written back as it came, so the API server refuses a write that contains it.
pub fn salvage<K: ApiObject + Default>(json: &[u8]) -> Result<K, DecodeError> {
    let mut object = K::default();
    Reader::lenient_document(json, &mut object)?;
    if object.name().is_empty() {
        return Err(DecodeError::invalid("object with a name"));
    }
    object.metadata_mut().unknown_fields.insert(UNREADABLE, RawJson::from_text("true".into()));
    Ok(object)
}

/// A typed object with metadata.
pub trait ApiObject: Json + Any + Debug + Send + Sync {
    fn api_version(&self) -> &'static str;
    fn kind(&self) -> &'static str;
    fn metadata(&self) -> &ObjectMeta;
    fn metadata_mut(&mut self) -> &mut ObjectMeta;

    fn name(&self) -> &str {
        &self.metadata().name
    }

    fn namespace(&self) -> &str {
        &self.metadata().namespace
    }

    fn uid(&self) -> &str {
        &self.metadata().uid
    }

    fn resource_version(&self) -> &str {
        &self.metadata().resource_version
    }

    /// Whether the object has a deletion timestamp.
    fn is_deleted(&self) -> bool {
        self.metadata().deletion_timestamp.is_some()
    }

    /// Whether some fields could not be decoded. The object exists, but nothing may be done as its fields say.
    fn is_unreadable(&self) -> bool {
        self.metadata().unknown_fields.contains_key(UNREADABLE)
    }

    fn labels(&self) -> &Labels {
        &self.metadata().labels
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.metadata().labels.get_str(key)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata().annotations.get_str(key)
    }

    fn has_finalizer(&self, finalizer: &str) -> bool {
        self.metadata().finalizers.iter().any(|own| own == finalizer)
    }

    /// The owner that manages this object.
    fn controller(&self) -> Option<&OwnerReference> {
        self.metadata().owner_references.iter().find(|owner| owner.controller == Some(true))
    }

    /// A reference to this object for `metadata.ownerReferences`.
    fn owner_reference(&self) -> OwnerReference {
        OwnerReference {
            api_version: self.api_version().into(),
            kind: self.kind().into(),
            name: self.metadata().name.clone(),
            uid: self.metadata().uid.clone(),
            ..OwnerReference::default()
        }
    }

    /// Like [`ApiObject::owner_reference`], for the objects that this one manages.
    fn controller_reference(&self) -> OwnerReference {
        OwnerReference { controller: Some(true), block_owner_deletion: Some(true), ..self.owner_reference() }
    }

    /// A reference to this object for events and `claimRef`.
    fn object_reference(&self) -> ObjectReference {
        let metadata = self.metadata();
        ObjectReference {
            api_version: self.api_version().into(),
            kind: self.kind().into(),
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            uid: metadata.uid.clone(),
            resource_version: metadata.resource_version.clone(),
            ..ObjectReference::default()
        }
    }
}

/// A kind that the API serves as a resource of its own.
pub trait BuiltIn: ApiObject + Clone + Default + PartialEq {
    /// Empty for the core group.
    const GROUP: &'static str;
    const VERSION: &'static str;
    const PLURAL: &'static str;
    const KIND: &'static str;
    const NAMESPACED: bool;
}

impl ObjectMeta {
    /// The namespace is empty for a cluster-scoped object.
    pub fn named(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.into(), name: name.into(), ..Self::default() }
    }
}

impl OwnerReference {
    /// Whether the owner is a `K`, in any version. A custom resource may have the same kind in another group.
    pub fn is<K: BuiltIn>(&self) -> bool {
        let group = self.api_version.split_once('/').map_or("", |(group, _)| group);
        // Old references name the group in which the kinds of `apps` began.
        self.kind == K::KIND && (group == K::GROUP || (group, K::GROUP) == ("extensions", "apps"))
    }
}

/// An entry of `status.conditions`.
pub trait Condition: Clone + 'static {
    fn type_(&self) -> &str;
    fn status(&self) -> &ConditionStatus;

    fn is_true(&self) -> bool {
        *self.status() == ConditionStatus::True
    }
}

impl From<bool> for ConditionStatus {
    fn from(holds: bool) -> Self {
        if holds { Self::True } else { Self::False }
    }
}

impl<C: Condition> List<C> {
    /// The condition of this type.
    pub fn find(&self, type_: impl AsRef<str>) -> Option<&C> {
        self.iter().find(|condition| condition.type_() == type_.as_ref())
    }

    /// Whether the condition of this type exists and is `True`.
    pub fn is_true(&self, type_: impl AsRef<str>) -> bool {
        self.find(type_).is_some_and(Condition::is_true)
    }

    /// Replaces the condition of the same type in place, or appends the new one.
    pub fn set(&mut self, condition: C) {
        match self.iter().position(|own| own.type_() == condition.type_()) {
            Some(at) => self[at] = condition,
            None => self.push(condition),
        }
    }

    /// Removes the condition of this type.
    pub fn unset(&mut self, type_: impl AsRef<str>) {
        if self.find(&type_).is_some() {
            self.retain(|condition| condition.type_() != type_.as_ref());
        }
    }
}
