//! Creates objects.

use schema::{Object, ObjectExt};

use super::{Item, WriteContext, Written, metadata, strategies, unreadable::check_depth};
use crate::{
    api::{Operation, Status, paths},
    catalog::Resource,
    storage::{At, Outcome, Stored},
};

/// The number of attempts to find a free name for `generateName`.
const NAME_ATTEMPTS_MAX: usize = 8;

/// Creates `object`, which must be defaulted and in the resource's version.
pub async fn create(call: &WriteContext<'_>, mut object: Object) -> Result<Written, Status> {
    metadata::wipe(&mut object);
    call.complete(&mut object);
    let namespace = if call.resource.namespaced { call.namespace } else { "" };
    metadata::place(&mut object, namespace)?;
    call.record(None, &mut object);
    let mut object = call.mutate(Operation::Create, object, None).await?;
    let is_generated = object.name().is_empty() && !object.text("/metadata/generateName").is_empty();
    if !is_generated {
        return put(call, object).await;
    }
    // A second attempt is rare, and text is a much cheaper copy than a clone.
    let copy = serde_json::to_vec(&object).expect("a JSON value can be written to memory");
    let mut attempts = 0;
    loop {
        attempts += 1;
        match put(call, object).await {
            Err(status) if status.is_already_exists() && attempts < NAME_ATTEMPTS_MAX => {
                object = serde_json::from_slice(&copy).map_err(|_| status)?;
            }
            done => return done,
        }
    }
}

/// The steps after mutating admission.
pub(super) async fn put(call: &WriteContext<'_>, mut object: Object) -> Result<Written, Status> {
    let resource = call.resource;
    // Admission may have changed the namespace, but the request is authorized only for its own.
    metadata::place(&mut object, if resource.namespaced { call.namespace } else { "" })?;
    metadata::fill(&mut object);
    let base = object.text("/metadata/generateName");
    if object.name().is_empty() && !base.is_empty() {
        let name = metadata::generate_name(base);
        paths::put(&mut object, "metadata.name", name.into());
    }
    // A LimitRange without a name gets a UUID.
    if object.name().is_empty() && resource.is("", "limitranges") {
        paths::put(&mut object, "metadata.name", metadata::new_uid().into());
    }
    let clears = resource.resets.iter().filter(|path| !is_kept_on_create(resource, path));
    clears.for_each(|path| paths::remove(&mut object, path));
    strategies::drop_disabled(call, &Object::Null, &mut object);
    metadata::first_generation(resource, &mut object);
    let name = object.name().to_owned();
    let call = &WriteContext { name: &name, ..*call };
    loop {
        // Another Service may take the chosen IP or port first. Keep a copy to allocate again.
        let again = resource.is("", "services").then(|| object.clone());
        let allocation = strategies::create(call, &mut object).await?;
        let stored = store(call, object, &allocation).await;
        allocation.finish().await;
        match stored? {
            Some(written) => return Ok(written),
            None => object = again.ok_or_else(|| call.modified())?,
        }
    }
}

/// Exceptions to the reset fields: a Node registers with its status, a Pod's strategy replaces the status itself, and a
/// CertificateSigningRequest needs its spec.
fn is_kept_on_create(resource: &Resource, path: &str) -> bool {
    resource.is("", "nodes") || resource.is("", "pods") || path == "spec"
}

/// Validates and stores the object. `None` if the name is free but another write took an allocated IP or port.
async fn store(
    call: &WriteContext<'_>,
    object: Object,
    allocation: &strategies::Allocations,
) -> Result<Option<Written>, Status> {
    let resource = call.resource;
    strategies::validate(call, &object, None).await?;
    let mut object = call.validate(Operation::Create, object, None).await?;
    if !call.options.dry_run && object.resource_version().parse().is_ok_and(|version: u64| version != 0) {
        return Err(Status::new(500, "", "resourceVersion should not be set on objects to be created"));
    }
    let key = resource.key(object.namespace(), call.name);
    let value = resource.encode(&mut object);
    check_depth(&value, &[])?;
    // Free the object while it is in the CPU cache, so that the next request can reuse the memory.
    drop(object);
    let storage = call.registry.storage_for(resource);
    let found = if call.options.dry_run {
        match storage.get(&key, At::Newest).await?.0 {
            None => return Ok(Some(Written { item: Item { value, revision: 0 }, created: true })),
            found => found,
        }
    } else {
        let charged = call.admit_size(None, value.len()).await?;
        let written = call
            .store_within_size_limit(value, |value| allocation.create(&storage, &key, value, call.ttl_seconds()))
            .await;
        call.refund_size(charged, &written);
        match written? {
            (Outcome::Done(revision), value) => {
                return Ok(Some(Written { item: Item { value, revision }, created: true }));
            }
            (Outcome::Lost(None), _) => return Ok(None),
            (Outcome::Lost(found), _) => found,
        }
    };
    let mut status = Status::already_exists(&resource.group, &resource.plural, call.name);
    let is_terminating =
        |found: &Stored| resource.decode(&found.value, found.revision).is_ok_and(|object| object.is_deleted());
    if found.as_ref().is_some_and(is_terminating) {
        status.message = format!("object is being deleted: {}", status.message);
    }
    Err(status)
}
