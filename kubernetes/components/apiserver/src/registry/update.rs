//! Updates and patches, including those that create a missing object.

use std::sync::Arc;

use schema::{Object, ObjectExt, codec::footprint};

use super::{
    Item, Patch, WriteContext, Written,
    create::put,
    metadata,
    strategies::{self, custom_resource_definition::TERMINATING_MESSAGE},
    unreadable::check_depth,
};
use crate::{
    api::{Operation, Status, paths},
    authorization::Action,
    budget,
    catalog::Resource,
    storage::{Outcome, Stored, value},
};

/// How to compute the new object from the current one.
pub enum Change<'a> {
    /// Replaces it with this object, which is defaulted and in the resource's version.
    Replace(Object),
    Patch(Patch),
    /// Applies this function to it.
    Edit(&'a (dyn Fn(&Object) -> Result<Object, Status> + Send + Sync)),
}

/// Updates the object that `call` names, retrying if a concurrent write wins.
pub async fn update(call: &WriteContext<'_>, change: &Change<'_>, may_create: bool) -> Result<Written, Status> {
    if let Change::Replace(object) = change {
        check_name(call, object)?;
    }
    let storage = call.registry.storage_for(call.resource);
    let namespace = if call.resource.namespaced { call.namespace } else { "" };
    let key = call.resource.key(namespace, call.name);
    let guess = storage.guess(&key);
    let mut is_cached = guess.is_some();
    let mut current = if is_cached { guess } else { call.read_current(&storage, &key).await? };
    loop {
        let Some(stored) = current else {
            if !may_create && !call.resource.creates_on_update || !call.subresource.is_empty() {
                return Err(call.not_found());
            }
            match create_on_update(call, change, namespace).await {
                // A concurrent request has created the object.
                Err(status) if status.is_already_exists() && !call.options.dry_run => {
                    current = call.read_current(&storage, &key).await?;
                    if current.is_none() {
                        return Err(status);
                    }
                    continue;
                }
                result => return result,
            }
        };
        let step = replace(call, change, namespace, &stored).await;
        if std::mem::take(&mut is_cached) && has_written_nothing(&step, &stored) {
            // The cached value may be stale, and no transaction has checked it.
            current = call.read_current(&storage, &key).await?;
            if current.as_ref().is_none_or(|current| current.revision != stored.revision || current.is_stale) {
                continue;
            }
        }
        match step? {
            Step::Done(item) => return Ok(Written { item, created: false }),
            Step::Retry(found) => current = found,
        }
    }
}

/// Whether the attempt certainly wrote nothing. After a server error, the write may have been committed.
fn has_written_nothing(step: &Result<Step, Status>, stored: &Stored) -> bool {
    match step {
        Ok(Step::Done(item)) => item.revision == stored.revision,
        Ok(Step::Retry(_)) => false,
        Err(status) => status.code < 500,
    }
}

async fn create_on_update(call: &WriteContext<'_>, change: &Change<'_>, namespace: &str) -> Result<Written, Status> {
    let mut object = match change {
        Change::Replace(object) => completed(call, object.clone()),
        Change::Patch(patch) => completed(call, call.patched(patch, None)?),
        Change::Edit(_) => return Err(call.not_found()),
    };
    if call.resource.custom.as_ref().is_some_and(|custom| custom.is_terminating) {
        let Resource { group, plural, .. } = &**call.resource;
        return Err(Status::forbidden(group, plural, call.name, TERMINATING_MESSAGE));
    }
    if !object.uid().is_empty() {
        let uid = object.uid();
        let why = match change {
            Change::Replace(_) => format!("Precondition failed: UID in precondition: {uid}, UID in object meta: "),
            _ => {
                format!("uid mismatch: the provided object specified uid {uid}, and no existing object was found")
            }
        };
        return Err(call.conflict(&why));
    }
    metadata::wipe(&mut object);
    metadata::place(&mut object, namespace)?;
    check_name(call, &object)?;
    let action = Action {
        verb: "create",
        group: &call.resource.group,
        version: &call.resource.version,
        resource: &call.resource.plural,
        namespace: call.namespace,
        name: call.name,
        ..Action::default()
    };
    call.authorize(&action).await?;
    metadata::of(&mut object).remove("resourceVersion");
    if matches!(change, Change::Replace(_)) {
        call.record(None, &mut object);
    }
    let object = call.mutate(Operation::Create, object, None).await?;
    put(call, object).await
}

enum Step {
    Done(Item),
    /// A concurrent write won. This is the key's current state.
    Retry(Option<Stored>),
}

async fn replace(
    call: &WriteContext<'_>,
    change: &Change<'_>,
    namespace: &str,
    stored: &Stored,
) -> Result<Step, Status> {
    let resource = call.resource;
    let _memory = match change {
        Change::Patch(patch) if patch.copies() => budget::reserve_decoded(footprint::MAX).await,
        _ => call.reserve_for(&stored.value).await,
    };
    let mut old = resource.decode_for_update(stored)?;
    // A default that the stored object lacks is not a change by this client.
    call.set_gated_defaults(&mut old);
    if resource.is("scheduling.k8s.io", "podgroups") {
        // It is stored as `v1alpha2`, which has no default for the immutable `disruptionMode`.
        resource.complete(&mut old);
    }
    let old = Arc::new(old);
    let changed = || match change {
        Change::Replace(object) => {
            if !object.uid().is_empty() && object.uid() != old.uid() {
                let given = object.uid();
                let found = old.uid();
                let key = String::from_utf8_lossy(&stored.key);
                let why = format!(
                    "StorageError: invalid object, Code: 4, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: \
                     Precondition failed: UID in precondition: {given}, UID in object meta: {found}"
                );
                return Err(call.conflict(&why));
            }
            let mut object = completed(call, object.clone());
            call.record(Some(&old), &mut object);
            Ok(object)
        }
        Change::Patch(patch) => call.patched(patch, Some(&old)),
        Change::Edit(edit) => edit(&old),
    };
    let mut new = call.with_conversions(changed).await?;
    metadata::place(&mut new, namespace)?;
    check_name(call, &new)?;
    let mut new = call.mutate(Operation::Update, new, Some(&old)).await?;
    metadata::place(&mut new, namespace)?;

    let given = new.resource_version();
    if given.is_empty() || given == "0" {
        if !resource.unconditional_update {
            let field = "metadata.resourceVersion";
            let cause = crate::api::Cause::invalid(field, 0, "must be specified for an update");
            return Err(Status::invalid(&resource.group, &resource.plural, call.name, &[cause]));
        }
    } else if given != old.resource_version() {
        return Err(call.modified());
    }
    strategies::drop_disabled(call, &old, &mut new);
    restore_protected_fields(call, &old, &mut new);
    let allocation = strategies::update(call, &old, &mut new).await?;
    let step = store(call, stored, old, new, &allocation).await;
    allocation.finish().await;
    step
}

/// The steps after `PrepareForUpdate`: validation, validating admission and the transaction.
async fn store(
    call: &WriteContext<'_>,
    stored: &Stored,
    owned: Arc<Object>,
    mut new: Object,
    allocation: &strategies::Allocations,
) -> Result<Step, Status> {
    let old = &owned;
    let resource = call.resource;
    let storage = call.registry.storage_for(resource);
    strategies::validate(call, &new, Some(old)).await?;
    schema::apply::keep_times(old, &mut new);
    let mut new = call.validate(Operation::Update, new, Some(old)).await?;

    let value = resource.encode(&mut new);
    check_depth(&value, &stored.value)?;
    if should_delete_during_update(old, &new) && strategies::may_remove(call, &new) {
        // The last finalizer is gone, so this update deletes the object.
        if !call.options.dry_run
            && let Outcome::Lost(Some(found)) = strategies::remove(call, &storage, stored, old).await?
        {
            return Ok(Step::Retry(Some(found)));
        }
        return Ok(Step::Done(Item { value, revision: stored.revision }));
    }
    // A no-op update migrates an object to a new storage version. With a conversion webhook, `is_stale` covers that.
    let is_same_stored_form = || match &resource.custom {
        Some(custom) if custom.conversion.is_some() => true,
        // It also persists defaults that were so far applied only on reads.
        Some(_) => value::decode(&value, 0) == value::decode(&stored.value, 0),
        None => value::api_version(&value) == value::api_version(&stored.value),
    };
    let is_same = !stored.is_stale && (value == stored.value || new == **old && is_same_stored_form());
    if is_same || call.options.dry_run {
        let value = if new == **old { stored.value.clone() } else { value };
        return Ok(Step::Done(Item { value, revision: stored.revision }));
    }
    let is_terminating = new.is_deleted();
    // Free the objects while they are in the CPU cache, so that the next request can reuse the memory.
    drop((owned, new));
    let charged = call.admit_size(Some(stored.value.len()), value.len()).await?;
    let written = call
        .store_within_size_limit(value, |value| allocation.replace(&storage, stored, value, call.ttl_seconds()))
        .await;
    call.refund_size(charged, &written);
    let (outcome, value) = written?;
    match outcome {
        Outcome::Done(revision) => {
            // The next update of a terminating object may delete it. That returns no new revision, so it would look
            // like a no-op.
            if !is_terminating {
                storage.remember(&Stored::new(stored.key.clone(), value.clone(), revision));
            }
            Ok(Step::Done(Item { value, revision }))
        }
        Outcome::Lost(None) => Err(call.not_found()),
        Outcome::Lost(found) => Ok(Step::Retry(found)),
    }
}

/// Fills in what a client may omit.
fn completed(call: &WriteContext<'_>, mut object: Object) -> Object {
    call.complete(&mut object);
    object
}

pub fn check_name(call: &WriteContext<'_>, object: &Object) -> Result<(), Status> {
    let given = object.name();
    let name = call.name;
    if given == name {
        return Ok(());
    }
    Err(Status::bad_request(if given.is_empty() {
        format!("the name of the object ({name} based on URL) was undeterminable: name must be provided")
    } else {
        format!("the name of the object ({given}) does not match the name on the URL ({name})")
    }))
}

/// Restores the system fields and reset fields, which this write may not change.
fn restore_protected_fields(call: &WriteContext<'_>, old: &Object, new: &mut Object) {
    let resource = call.resource;
    for field in ["kind", "apiVersion", "metadata.creationTimestamp", "metadata.resourceVersion"] {
        paths::copy(old, new, field);
    }
    // A different UID is kept so that validation rejects it: in a patch, the UID acts as a precondition.
    if new.uid().is_empty() {
        paths::copy(old, new, "metadata.uid");
    }
    if old.is_deleted() {
        paths::copy(old, new, "metadata.deletionTimestamp");
    }
    paths::remove(new, "metadata.selfLink");
    if new.int("/metadata/deletionGracePeriodSeconds").is_none() {
        paths::copy(old, new, "metadata.deletionGracePeriodSeconds");
    }
    let kept = match resource.subresource(call.subresource) {
        Some(subresource) => &subresource.keeps,
        None => &resource.resets,
    };
    let managers = new["metadata"]["managedFields"].take();
    // A CertificateSigningRequest's conditions are reset fields only for field management. `/status` may change them.
    let kept = kept.iter().filter(|path| *path != "status.conditions");
    kept.for_each(|path| paths::copy(old, new, path));
    if managers.is_null() {
        paths::remove(new, "metadata.managedFields");
    } else {
        paths::put(new, "metadata.managedFields", managers);
    }
    if call.subresource.is_empty() {
        metadata::next_generation(resource, old, new);
    } else {
        paths::copy(old, new, "metadata.generation");
    }
}

/// Whether this update completes a deletion (upstream's `ShouldDeleteDuringUpdate`).
fn should_delete_during_update(old: &Object, new: &Object) -> bool {
    let grace = old.int("/metadata/deletionGracePeriodSeconds").unwrap_or(0);
    old.is_deleted() && grace == 0 && new.items("/metadata/finalizers").is_empty()
}
