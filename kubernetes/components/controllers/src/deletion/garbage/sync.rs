//! Checks one object against the API server, and deletes or patches it (upstream's `attemptToDeleteItem` and
//! `attemptToOrphan`). The graph only says which objects to check.

use std::time::Duration;

use api_client::{DeleteOptions, Error, Kind, Patch, Resource, Selection};
use api_types::{
    ApiObject, Json, Str,
    core::ObjectReference,
    meta::{OwnerReference, PartialObjectMetadata, Status},
};
use futures::{StreamExt, stream};
use http::Method;
use serde_json::Value;

use super::{
    Collector,
    decide::{Decision, Dependents, OwnerState, decide, keep_owners, remove_finalizer},
    graph::{FOREGROUND_FINALIZER, Identity, ORPHAN_FINALIZER},
};

/// How many dependents of one owner are orphaned concurrently.
const ORPHAN_CONCURRENCY: usize = 16;
/// How often an object is checked while the API server has an owner of it that no informer has shown.
const UNOBSERVED_OWNER_PERIOD: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error(transparent)]
    Api(#[from] Error),
    #[error("its owner's kind {kind:?} is not served in {api_version:?}")]
    OwnerNotServed { api_version: Str, kind: Str },
    #[error("its owner's name {name:?} contains a slash")]
    InvalidOwnerName { name: Str },
}

impl SyncError {
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Api(error) if error.is_conflict())
    }
}

impl Collector {
    pub(super) async fn sync(&self, uid: &Str) -> Result<(), SyncError> {
        let Some(identity) = self.graph.lock().needs_check(uid).cloned() else { return Ok(()) };
        let Some(object) = self.get(&identity).await?.filter(|live| live.metadata.uid == *uid) else {
            // The object's watch may be broken, and an owner may be waiting for the deletion.
            let affected = self.graph.lock().remove(uid);
            self.enqueue(affected);
            return Ok(());
        };
        if !object.is_deleted() {
            return self.attempt_to_delete(&identity, &object).await;
        }
        if self.defer(uid) {
            return Ok(());
        }
        if object.has_finalizer(ORPHAN_FINALIZER) {
            self.orphan_dependents(&identity, &object).await?;
        } else if object.has_finalizer(FOREGROUND_FINALIZER) {
            self.wait_for_dependents(&identity, &object).await?;
        }
        Ok(())
    }

    async fn attempt_to_delete(&self, identity: &Identity, object: &PartialObjectMetadata) -> Result<(), SyncError> {
        let mut owners = Vec::new();
        for owner in &object.metadata.owner_references {
            let Some(state) = self.classify_owner(&identity.resource, object, owner).await? else { return Ok(()) };
            owners.push(state);
        }
        let dependents = {
            let graph = self.graph.lock();
            if graph.dependents(object.uid()).next().is_none() {
                Dependents::None
            } else if graph.dependents(object.uid()).any(|dependent| graph.is_deleting_dependents(dependent)) {
                Dependents::SomeWaiting
            } else {
                Dependents::NoneWaiting
            }
        };
        match decide(object, &owners, dependents) {
            Decision::Keep => {
                // An owner that is deleted before its informer lists it causes no event at all.
                let graph = self.graph.lock();
                if object.metadata.owner_references.iter().any(|owner| graph.identity(&owner.uid).is_none()) {
                    self.queue.add_after(object.metadata.uid.clone(), UNOBSERVED_OWNER_PERIOD);
                }
            }
            Decision::Patch(patch) => self.patch(identity, patch).await?,
            Decision::Delete(propagation) => {
                let options = DeleteOptions {
                    propagation: Some(propagation.as_str()),
                    uid: Some(object.uid().to_owned()),
                    resource_version: Some(object.resource_version().to_owned()),
                    ..DeleteOptions::default()
                };
                let Identity { resource, namespace, name } = identity;
                let result = self.client.delete(resource, namespace, name, &options).await.map(drop);
                self.ignore_if_absent(identity, result).await?;
            }
        }
        Ok(())
    }

    /// Returns `None` for a namespaced owner of a cluster-scoped object. Such a reference can never be resolved.
    async fn classify_owner(
        &self,
        resource: &Resource,
        object: &PartialObjectMetadata,
        owner: &OwnerReference,
    ) -> Result<Option<OwnerState>, SyncError> {
        // The 404 for such a name names no object, so `get` would list the owner's whole kind.
        if owner.name.contains('/') {
            return Err(SyncError::InvalidOwnerName { name: owner.name.clone() });
        }
        let owner_resource = self.mapper.lock().resource_of(owner);
        let Some(owner_resource) = owner_resource else { return self.classify_unserved_owner(object, owner).map(Some) };
        let mut namespace = Str::default();
        if owner_resource.namespaced {
            if !resource.namespaced {
                return Ok(None);
            }
            namespace = object.metadata.namespace.clone();
            if self.graph.lock().identity(&owner.uid).is_some_and(|observed| observed.namespace != namespace) {
                self.report_invalid_namespace(resource, object, owner);
            }
        }
        let state = match self.get(&Identity { resource: owner_resource, namespace, name: owner.name.clone() }).await {
            Ok(Some(live)) if live.metadata.uid != owner.uid => OwnerState::Dangling,
            Ok(Some(live)) if live.is_deleted() && live.has_finalizer(FOREGROUND_FINALIZER) => OwnerState::Waiting,
            Ok(Some(_)) => OwnerState::Solid,
            Ok(None) => OwnerState::Dangling,
            Err(error) if error.is_not_found() => self.classify_unserved_owner(object, owner)?,
            Err(error) => return Err(error.into()),
        };
        Ok(Some(state))
    }

    /// An owner that cannot be read is absent only if its deletion was observed, as when its definition is deleted.
    fn classify_unserved_owner(
        &self,
        object: &PartialObjectMetadata,
        owner: &OwnerReference,
    ) -> Result<OwnerState, SyncError> {
        if self.graph.lock().was_deleted(&owner.uid) {
            return Ok(OwnerState::Dangling);
        }
        self.unresolved.lock().insert(object.metadata.uid.clone());
        Err(SyncError::OwnerNotServed { api_version: owner.api_version.clone(), kind: owner.kind.clone() })
    }

    fn report_invalid_namespace(&self, resource: &Resource, object: &PartialObjectMetadata, owner: &OwnerReference) {
        let OwnerReference { api_version, kind, name, uid, .. } = owner;
        let namespace = object.namespace();
        let message = format!(
            "ownerRef [{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}] does not exist in \
             namespace {namespace:?}"
        );
        let regarding = ObjectReference {
            api_version: (*resource.api_version()).into(),
            kind: (*resource.kind).into(),
            ..object.object_reference()
        };
        self.events.record_for(regarding, Kind::Warning, "OwnerRefInvalidNamespace", message);
    }

    async fn wait_for_dependents(&self, identity: &Identity, owner: &PartialObjectMetadata) -> Result<(), Error> {
        let blocking = self.graph.lock().blocking_dependents(owner.uid());
        if blocking.is_empty() {
            return self.patch(identity, remove_finalizer(owner, FOREGROUND_FINALIZER)).await;
        }
        self.enqueue(blocking);
        Ok(())
    }

    async fn orphan_dependents(&self, identity: &Identity, owner: &PartialObjectMetadata) -> Result<(), Error> {
        let dependents: Vec<Identity> = {
            let graph = self.graph.lock();
            graph.dependents(owner.uid()).filter_map(|dependent| graph.identity(dependent).cloned()).collect()
        };
        let patches = stream::iter(0..dependents.len()).map(|at| self.remove_owner(&dependents[at], owner.uid()));
        // All patches run before an error is returned, so that one rejected patch does not hold up the others.
        let first_error = |first: Result<(), Error>, result| std::future::ready(first.and(result));
        patches.buffer_unordered(ORPHAN_CONCURRENCY).fold(Ok(()), first_error).await?;
        self.patch(identity, remove_finalizer(owner, ORPHAN_FINALIZER)).await
    }

    async fn remove_owner(&self, dependent: &Identity, owner_uid: &str) -> Result<(), Error> {
        match self.get(dependent).await? {
            Some(live) if live.metadata.owner_references.iter().any(|owner| owner.uid == owner_uid) => {
                self.patch(dependent, keep_owners(&live, |owner| owner.uid != owner_uid)).await
            }
            _ => Ok(()),
        }
    }

    /// The object's metadata from the API server, or `None` if it certainly does not exist.
    async fn get(&self, identity: &Identity) -> Result<Option<PartialObjectMetadata>, Error> {
        let Identity { resource, namespace, name } = identity;
        let _work = self.progress.begin(format!("reading {identity}"));
        match self.client.request_bytes(Method::GET, &resource.path(namespace, name), None).await {
            Ok(object) => Ok(Some(PartialObjectMetadata::from_slice(&object)?)),
            Err(error) if !error.is_not_found() => Err(error),
            Err(error) if names_object(&error, name) => Ok(None),
            // A 404 that names no object may mean that the version is no longer served. Then a list fails too.
            Err(_) => {
                for item in self.client.list(resource, &Selection::all().namespace(namespace)).await?.items {
                    let object = PartialObjectMetadata::from_json(&item)?;
                    if object.metadata.name == *name {
                        return Ok(Some(object));
                    }
                }
                Ok(None)
            }
        }
    }

    async fn patch(&self, identity: &Identity, patch: Value) -> Result<(), Error> {
        let path = identity.resource.path(&identity.namespace, &identity.name);
        let result = self.client.patch_bytes(path, &Patch::Merge(patch)).await.map(drop);
        self.ignore_if_absent(identity, result).await
    }

    /// A write to an object that no longer exists counts as done. A write to a path that is no longer served fails.
    async fn ignore_if_absent(&self, identity: &Identity, result: Result<(), Error>) -> Result<(), Error> {
        match result {
            Err(error) if error.is_not_found() => self.get(identity).await?.map_or(Ok(()), |_| Err(error)),
            result => result,
        }
    }
}

/// Whether the error's `Status` is about the object with this name.
fn names_object(error: &Error, name: &str) -> bool {
    let Error::Status { status, .. } = error else { return false };
    Status::from_json(status).is_ok_and(|status| status.details.is_some_and(|details| details.name == name))
}
