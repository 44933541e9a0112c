//! The ControllerRef manager (`pkg/controller/controller_ref_manager.go`). An owner adopts the orphans that its
//! selector matches, and releases its own objects that the selector no longer matches.

use std::sync::Arc;

use api_client::{Delta, Key, Patch};
use api_types::{
    BuiltIn, Json, Labels, Str,
    apps::{DaemonSet, Deployment, ReplicaSet, StatefulSet},
    batch::Job,
    core::ReplicationController,
};
use schema::LabelSelector;
use serde_json::json;

use super::{
    label_index::{self, Selecting},
    selectors,
};
use crate::runner::{Plan, Read, Step, Stop, View, Watch, Write, controller_keys};

/// Up to this many orphans in a namespace are scanned, which saves small clusters an index by label.
const SCANNED_ORPHANS_MAX: usize = 64;

/// A kind that claims objects with a selector.
pub trait Owner: Selecting {
    fn selects(&self, labels: &Labels) -> bool;

    fn selects_everything(&self) -> bool;

    /// Like [`Owner::selects`], with the selector parsed once for many objects.
    fn matcher(&self) -> impl Fn(&Labels) -> bool;
}

macro_rules! owners_with_label_selector {
    ($($kind:ty),*) => {$(
        impl Selecting for $kind {
            fn selector(&self) -> LabelSelector {
                selectors::parse(self.spec.selector.as_deref())
            }
        }

        impl Owner for $kind {
            fn selects(&self, labels: &Labels) -> bool {
                selectors::matches(self.spec.selector.as_deref(), labels)
            }

            fn selects_everything(&self) -> bool {
                let selector = self.spec.selector.as_deref();
                selector.is_some_and(|own| own.match_labels.is_empty() && own.match_expressions.is_empty())
            }

            fn matcher(&self) -> impl Fn(&Labels) -> bool {
                selectors::matcher(self.spec.selector.as_deref())
            }
        }
    )*};
}

owners_with_label_selector!(DaemonSet, Deployment, Job, ReplicaSet, StatefulSet);

/// The API server requires a selector, so an empty one is treated as absent.
impl Selecting for ReplicationController {
    fn selector(&self) -> LabelSelector {
        if self.spec.selector.is_empty() { LabelSelector::nothing() } else { self.spec.selector.to_selector() }
    }
}

impl Owner for ReplicationController {
    fn selects(&self, labels: &Labels) -> bool {
        !self.spec.selector.is_empty() && labels.contains_all(&self.spec.selector)
    }

    fn selects_everything(&self) -> bool {
        false
    }

    fn matcher(&self) -> impl Fn(&Labels) -> bool {
        |labels| self.selects(labels)
    }
}

#[derive(Debug, thiserror::Error)]
enum AdoptionError {
    #[error("original {kind} {key} is gone: got uid {got}, wanted {wanted}")]
    Replaced { kind: &'static str, key: Key, got: Str, wanted: Str },
    #[error("{kind} {key} has just been deleted")]
    Deleted { kind: &'static str, key: Key },
}

pub struct ControllerRefManager<'a, O> {
    owner: &'a O,
    finalizer: Option<&'static str>,
}

pub enum Claimed<K> {
    /// The owner's objects.
    Objects(Vec<Arc<K>>),
    /// Adoptions and releases that must be written first. Their events queue the owner again.
    Pending(Plan),
}

impl<'a, O: Owner> ControllerRefManager<'a, O> {
    pub fn new(owner: &'a O) -> Self {
        Self { owner, finalizer: None }
    }

    /// Adds this finalizer on adoption, and removes it on release.
    pub fn with_finalizer(self, finalizer: &'static str) -> Self {
        Self { finalizer: Some(finalizer), ..self }
    }

    /// Claims the objects that the owner's selector matches. Objects that fail `include` are ignored.
    pub fn claim<K: BuiltIn>(&self, view: &View, include: impl Fn(&K) -> bool) -> Result<Claimed<K>, Stop> {
        self.claim_matching(view, include, |_| true)
    }

    /// Like [`Self::claim`], where an object must also satisfy `matches` or is released.
    pub fn claim_matching<K: BuiltIn>(
        &self,
        view: &View,
        include: impl Fn(&K) -> bool,
        matches: impl Fn(&K) -> bool,
    ) -> Result<Claimed<K>, Stop> {
        let selects = self.owner.matcher();
        let matches = |object: &K| selects(object.labels()) && matches(object);
        let mut owned = view.controlled_by::<K>(self.owner.namespace(), self.owner.uid());
        owned.retain(|object| include(object));
        let unmatched: Vec<_> = owned.extract_if(.., |object| !matches(object)).collect();
        if self.owner.is_deleted() {
            return Ok(Claimed::Objects(owned));
        }
        let mut orphans = self.orphans::<K>(view);
        orphans.retain(|orphan| include(orphan) && !orphan.is_deleted() && matches(orphan));
        if !orphans.is_empty() {
            self.check_can_adopt(view)?;
        }
        let releases = unmatched.iter().map(|object| self.release(&**object));
        let writes: Vec<_> = releases.chain(orphans.iter().map(|orphan| self.adopt(&**orphan))).collect();
        Ok(if writes.is_empty() { Claimed::Objects(owned) } else { Claimed::Pending(Step::Parallel(writes).into()) })
    }

    /// The orphans of the namespace, or only those that the selector matches if that is cheaper.
    fn orphans<K: BuiltIn>(&self, view: &View) -> Vec<Arc<K>> {
        let namespace = self.owner.namespace();
        let count = view.count_orphans::<K>(namespace);
        if count > SCANNED_ORPHANS_MAX {
            let selector = self.owner.selector();
            if label_index::count_candidates::<K>(view, namespace, &selector) < count {
                let mut selected = label_index::select::<K>(view, namespace, &selector);
                selected.retain(|object| object.controller().is_none());
                return selected;
            }
        }
        view.orphans(namespace)
    }

    /// The informer may not show yet that the owner is being deleted, so this reads it live.
    fn check_can_adopt(&self, view: &View) -> Result<(), Stop> {
        let kind = O::KIND;
        let key = Key::from_object(self.owner);
        let live = view.read(Read::<O>::object(&key.namespace, &key.name))??;
        if live.uid() != self.owner.uid() {
            let got = live.uid().into();
            let wanted = self.owner.uid().into();
            return Err(Stop::retry(AdoptionError::Replaced { kind, key, got, wanted }));
        }
        if live.is_deleted() { Err(Stop::retry(AdoptionError::Deleted { kind, key })) } else { Ok(()) }
    }

    fn adopt<K: BuiltIn>(&self, object: &K) -> Write {
        let references = [self.owner.controller_reference().to_json()];
        let metadata = match self.finalizer {
            Some(finalizer) => json!({"ownerReferences": references, "finalizers": [finalizer]}),
            None => json!({"ownerReferences": references}),
        };
        Write::patch(object, Patch::Strategic(json!({"metadata": metadata})))
    }

    fn release<K: BuiltIn>(&self, object: &K) -> Write {
        let references = json!([{"$patch": "delete", "uid": self.owner.uid()}]);
        let metadata = match self.finalizer {
            Some(finalizer) => {
                json!({"ownerReferences": references, "$deleteFromPrimitiveList/finalizers": [finalizer]})
            }
            None => json!({"ownerReferences": references}),
        };
        Write::patch(object, Patch::Strategic(json!({"metadata": metadata})))
    }
}

/// Watches the objects that owners of kind `O` claim.
pub fn watch<K: BuiltIn, O: Owner>() -> Watch {
    Watch::new(affected_owners::<K, O>)
}

/// The object's controller, or for a new or relabelled orphan all owners that would adopt it.
pub fn affected_owners<K: BuiltIn, O: Owner>(delta: &Delta<K>, view: &View) -> Vec<Key> {
    let mut keys = controller_keys(delta, O::KIND);
    if let Some(orphan) = adoptable(delta) {
        let owners = label_index::selecting::<O>(view, orphan.namespace(), orphan.labels());
        keys.extend(
            owners.into_iter().filter(|key| view.by_key::<O>(key).is_some_and(|one| !one.selects_everything())),
        );
    }
    keys
}

/// The object, if it is an orphan that is new, was just released, or has new labels.
fn adoptable<K: BuiltIn>(delta: &Delta<K>) -> Option<&K> {
    let new = delta.new.as_deref().filter(|new| new.controller().is_none() && !new.is_deleted())?;
    delta.old.as_deref().is_none_or(|old| old.controller().is_some() || old.labels() != new.labels()).then_some(new)
}

#[cfg(test)]
mod tests {
    use api_types::core::Pod;

    use super::*;

    #[test]
    fn neither_an_owner_nor_an_orphan_is_compared_with_the_whole_namespace() {
        let metadata = |name: &str| json!({"namespace": "a", "name": name, "uid": name, "labels": {"app": name}});
        let set = |name: &str| {
            let spec = json!({"selector": {"matchLabels": {"app": name}}});
            ReplicaSet::from_json(&json!({"metadata": metadata(name), "spec": spec})).unwrap()
        };
        let pod = |name: &str| Pod::from_json(&json!({"metadata": metadata(name)})).unwrap();
        let names = (0..=SCANNED_ORPHANS_MAX).map(|number| number.to_string());
        let view = names.fold(View::fixed(), |view, name| view.with(set(&name)).with(pod(&name)));

        let added = Delta { old: None, new: Some(Arc::new(pod("7"))) };
        assert_eq!(affected_owners::<Pod, ReplicaSet>(&added, &view), [Key::new("a", "7")]);
        assert_eq!(ControllerRefManager::new(&set("7")).orphans::<Pod>(&view), [Arc::new(pod("7"))]);
        assert_eq!(view.cost(), 2);
    }

    #[test]
    fn an_owner_reference_from_another_namespace_is_ignored() {
        let set = json!({"metadata": {"namespace": "a", "name": "web", "uid": "1"}, "spec": {"selector": {}}});
        let set = ReplicaSet::from_json(&set).unwrap();
        let pod = |namespace: &str| {
            let owner = json!({"kind": "ReplicaSet", "name": "web", "uid": "1", "controller": true});
            Pod::from_json(&json!({"metadata": {"namespace": namespace, "ownerReferences": [owner]}})).unwrap()
        };
        let view = View::fixed().with(pod("a")).with(pod("b"));
        let claimed = ControllerRefManager::new(&set).claim::<Pod>(&view, |_| true);
        assert!(matches!(claimed, Ok(Claimed::Objects(pods)) if pods == [Arc::new(pod("a"))]));
    }
}
