//! Corrupt objects (`AllowUnsafeMalformedObjectDeletion`): the errors that name them, and their unsafe deletion.
//!
//! An object is corrupt if its value cannot be decrypted or decoded now. As upstream, the reason does not matter, so
//! that includes a KMS plugin that is down. An unsafe delete skips admission, finalizers and the grace period. It never
//! removes a value that this server can read, or one that it has not seen.

use bytes::Bytes;
use schema::Object;
use serde_json::json;
use tracing::warn;

use super::{Registry, WriteContext};
use crate::{
    api::{Cause, Status, qualified},
    authorization::Action,
    budget,
    catalog::Resource,
    storage::{Raw, after, next_key},
};

pub const GATE: &str = "AllowUnsafeMalformedObjectDeletion";
/// The field of `DeleteOptions` that asks for an unsafe delete.
pub const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const VERB: &str = "unsafe-delete-ignore-read-errors";
const AUDIT_ANNOTATION: &str = "apiserver.k8s.io/unsafe-delete-ignore-read-error";
/// The most objects that the error of a list names.
const NAMED_MAX: usize = 100;

/// Refuses `DeleteOptions` that ask for an unsafe delete and for something that it skips.
pub fn check_options(options: &Object, is_for_collection: bool) -> Result<(), Status> {
    if options[OPTION] != true {
        return Ok(());
    }
    let skipped = ["propagationPolicy", "orphanDependents", "gracePeriodSeconds", "preconditions"];
    let given = skipped.into_iter().filter(|field| !options[field].is_null());
    let mut causes: Vec<Cause> =
        given.map(|field| Cause::invalid(OPTION, true, &format!("cannot be set together with .{field}"))).collect();
    if causes.is_empty() && is_for_collection {
        let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
        causes.push(Cause::invalid(OPTION, true, why));
    }
    if causes.is_empty() { Ok(()) } else { Err(Status::invalid("meta.k8s.io", "DeleteOptions", "", &causes)) }
}

/// Removes an object from the store, if it is corrupt.
pub async fn delete(call: &WriteContext<'_>) -> Result<(), Status> {
    call.notes.annotations.lock().insert(AUDIT_ANNOTATION.to_owned(), String::new());
    // Its contents would stay, and would appear in a new namespace of the same name.
    if call.resource.is("", "namespaces") {
        return Err(Status::internal(&format!("no unsafe deleter provided, can not honor {OPTION}")));
    }
    authorize(call).await?;
    let storage = call.registry.storage_for(call.resource);
    let key = call.resource.key(call.namespace, call.name);
    loop {
        let raw = storage.get_raw(&key).await?.ok_or_else(|| call.not_found())?;
        let Some(why) = corruption(call.resource, &raw).await else {
            let why = "unsafe deletion is not allowed because the object is decodable from storage";
            return Err(call.conflict(&storage_error("invalid object, Code: 4", &key, why)));
        };
        if call.options.dry_run {
            return Ok(());
        }
        if storage.remove_raw(&raw).await? {
            call.release_size(raw.bytes);
            warn!(key, revision = raw.revision, user = call.user.name, why, "deleted a corrupt object");
            return Ok(());
        }
    }
}

async fn authorize(call: &WriteContext<'_>) -> Result<(), Status> {
    let Some(guard) = call.guard else { return Ok(()) };
    let Resource { group, version, plural, .. } = &**call.resource;
    let action = Action {
        verb: VERB,
        group,
        version,
        resource: plural,
        namespace: call.namespace,
        name: call.name,
        ..Action::default()
    };
    let decision = guard.authorizer.authorize(call.user, &action).await;
    if decision.allowed {
        return Ok(());
    }
    let why = format!("not permitted to do {VERB:?}, reason: {}", decision.reason);
    Err(Status::forbidden(group, plural, call.name, &why))
}

/// Why a key is corrupt, in upstream's words. `None` if it is not.
async fn corruption(resource: &Resource, raw: &Raw) -> Option<String> {
    let why = match &raw.value {
        Err(why) => format!("data from the storage is not transformable revision=0: {why}"),
        Ok(value) => {
            budget::offload_for(value.len()).await;
            // Upstream reads deeper objects than this server does, and drops a custom resource's invalid metadata.
            let decoded = resource.decode_or_cut(value, raw.revision);
            let status = decoded
                .and_then(|object| if resource.custom.is_some() { Ok(object) } else { resource.checked(object) });
            let message = status.err()?.message;
            let why = message.trim_start_matches("Internal error occurred: ");
            format!("object not decodable revision={}: {why}", raw.revision)
        }
    };
    Some(storage_error("corrupt object, Code: 7", &String::from_utf8_lossy(&raw.key), &why))
}

fn storage_error(what: &str, key: &str, why: &str) -> String {
    format!("StorageError: {what}, Key: {key}, ResourceVersion: 0, AdditionalErrorMsg: {why}")
}

/// Whether a corrupt object can have caused this error. Those of the store and of conversion webhooks have other
/// reasons.
fn is_suspect(registry: &Registry, status: &Status) -> bool {
    status.reason == "InternalError" && registry.config.has_feature(GATE)
}

/// Replaces the error of a get with one that says why the object is corrupt, if it is.
pub async fn explain_get(registry: &Registry, resource: &Resource, key: &str, status: Status) -> Status {
    if is_suspect(registry, &status)
        && let Ok(Some(raw)) = registry.storage_for(resource).get_raw(key).await
        && let Some(why) = corruption(resource, &raw).await
    {
        return Status::internal(&why);
    }
    status
}

/// Replaces the error of a list with one that names the corrupt objects under `prefix`, if there are any. A list of one
/// `name` must not reveal the others.
pub async fn explain_list(
    registry: &Registry,
    resource: &Resource,
    prefix: &str,
    name: Option<&str>,
    status: Status,
) -> Status {
    if !is_suspect(registry, &status) {
        return status;
    }
    let start = Bytes::from([prefix, name.unwrap_or("")].concat());
    let end = if name.is_some() { next_key(&start) } else { after(prefix).into() };
    let found = find(registry, resource, start, end).await.unwrap_or_default();
    let Some((_, first)) = found.first() else { return status };
    let more = if found.len() > 1 { format!(" (and {} more)", found.len() - 1) } else { String::new() };
    let plural = qualified(&resource.group, &resource.plural);
    let message = format!("failed to read one or more {plural} from the storage: {first}{more}");
    let mut status = Status::new(500, "StorageReadError", message);
    status.details = json!({"name": "list", "kind": resource.plural});
    if !resource.group.is_empty() {
        status.details["group"] = resource.group.as_ref().into();
    }
    for (key, why) in &found {
        status = status.cause("UnexpectedServerResponse", key, why);
    }
    if found.len() == NAMED_MAX {
        status = status.cause("FieldValueTooMany", "", "too many errors, the list is truncated");
    }
    status
}

/// The first corrupt keys from `start` up to `end`, each with its error.
async fn find(
    registry: &Registry,
    resource: &Resource,
    mut start: Bytes,
    end: Bytes,
) -> Result<Vec<(String, String)>, Status> {
    budget::offload().await;
    let storage = registry.storage_for(resource);
    let mut found = Vec::new();
    while found.len() < NAMED_MAX && start < end {
        let page = storage.page_raw(start, end.clone()).await?;
        let Some(last) = page.last() else { break };
        start = next_key(&last.key);
        for raw in &page {
            let why = corruption(resource, raw).await;
            found.extend(why.map(|why| (String::from_utf8_lossy(&raw.key).into_owned(), why)));
        }
    }
    found.truncate(NAMED_MAX);
    Ok(found)
}
