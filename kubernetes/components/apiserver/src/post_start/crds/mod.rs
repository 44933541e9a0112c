//! The CRD controller: serves the kinds that CustomResourceDefinitions (CRDs) add at run time.
//!
//! One task watches all CRDs. It accepts their names, publishes established CRDs to the catalog, and deletes the custom
//! resources of terminating CRDs.

mod conditions;
mod names;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::StreamExt;
use host::task::SpawnTracked as _;
use schema::{Object, ObjectExt};
use tokio::sync::oneshot;
use tracing::warn;

use crate::{
    api::Status,
    catalog::{
        Resource,
        custom::{Definition, resource},
    },
    loopback::{Change, View},
    registry::{Registry, loopback::LoopbackClient, strategies::custom_resource_definition::FINALIZER},
    storage::{At, Cursor, detach_leases, is_leader_change},
};

const GROUP: &str = "apiextensions.k8s.io";
const PLURAL: &str = "customresourcedefinitions";
/// The poll interval while waiting for the finalizers of custom resources.
const CLEANUP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Watches CRDs until shutdown. Returns once all CRDs of the initial list are served.
pub async fn start(registry: &Arc<Registry>, tasks: &tokio_util::task::TaskTracker) {
    let (sender, ready) = oneshot::channel();
    tasks.spawn_boxed(run_controller(LoopbackClient(registry.clone()), sender));
    // An error means that the server is already shutting down.
    let _ = ready.await;
}

async fn run_controller(loopback: LoopbackClient, ready: oneshot::Sender<()>) {
    let view: Arc<dyn View> = Arc::new(loopback.clone());
    let mut known: BTreeMap<String, Arc<Definition>> = BTreeMap::new();
    let mut ready = Some(ready);
    let mut is_synced = false;
    let mut changes = loopback.watch(GROUP, PLURAL);
    while let Some(change) = changes.next().await {
        match change {
            Change::Reset => {
                known.clear();
                is_synced = false;
                continue;
            }
            Change::Applied(definition) => {
                let name = definition.name().to_owned();
                let definition = Definition::new(&definition);
                if definition.outline.is_deleted() {
                    let is_new = known.get(&name).is_none_or(|before| !before.outline.is_deleted());
                    if is_new {
                        host::task::spawn(finalize(loopback.clone(), definition.clone()));
                    }
                }
                if definition.outline.text("/spec/names/plural") == "events" && !known.contains_key(&name) {
                    let repair = stop_expiry(loopback.0.clone(), definition.clone());
                    host::task::spawn(loopback.0.stopping.clone().run_until_cancelled_owned(repair));
                }
                known.insert(name.clone(), definition);
                // With a partial list, names that another CRD holds would appear to be free.
                if is_synced {
                    sync_status(&loopback, &name, &mut known).await;
                }
            }
            Change::Deleted(definition) => {
                known.remove(definition.name());
                // The deleted CRD's names may resolve conflicts.
                let waiting =
                    known.iter().filter(|(_, other)| is_synced && !other.outline.is_condition_true("NamesAccepted"));
                for name in waiting.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
                    sync_status(&loopback, &name, &mut known).await;
                }
            }
            Change::Synced => {
                is_synced = true;
                for name in known.keys().cloned().collect::<Vec<_>>() {
                    sync_status(&loopback, &name, &mut known).await;
                }
                publish(&loopback.0, &known, &view);
                if let Some(ready) = ready.take() {
                    let _ = ready.send(());
                }
                continue;
            }
        }
        // Publishing a partial list would stop serving the other CRDs.
        if is_synced {
            publish(&loopback.0, &known, &view);
        }
    }
}

/// Publishes the established CRDs to the catalog.
fn publish(registry: &Registry, known: &BTreeMap<String, Arc<Definition>>, view: &Arc<dyn View>) {
    let prefix = format!("/{}", registry.config.store_prefix.trim_matches('/'));
    let established = known.values().filter(|definition| definition.outline.is_condition_true("Established"));
    let before = registry.catalog();
    let before = || before.resources().iter().filter_map(|resource| Some((resource, resource.custom.as_ref()?)));
    let resources = established.flat_map(|definition| {
        // Compiling a schema and its CEL rules is slow, so reuse the resources of unchanged CRDs.
        let same = before().filter(|(_, custom)| Arc::ptr_eq(&custom.definition, definition));
        let same: Vec<Arc<Resource>> = same.map(|(resource, _)| resource.clone()).collect();
        if !same.is_empty() {
            return same;
        }
        let equivalent = before().find(|(_, custom)| custom.definition.is_served_like(definition));
        resource::resources(
            definition,
            &prefix,
            view,
            &equivalent.map(|(_, custom)| custom.retired.clone()).unwrap_or_default(),
        )
    });
    registry.serve_custom(resources.collect());
    for (_, custom) in before() {
        if !known.get(custom.definition.outline.name()).is_some_and(|now| custom.definition.is_served_like(now)) {
            custom.retired.cancel();
        }
    }
}

/// Updates a CRD's accepted names and conditions.
async fn sync_status(loopback: &LoopbackClient, name: &str, known: &mut BTreeMap<String, Arc<Definition>>) {
    let Some(definition) = known.get(name).filter(|definition| !definition.outline.is_deleted()) else { return };
    let definition = definition.object();
    let mut status = names::status(&definition, known.values().map(|other| &other.outline));
    conditions::update(&definition, &mut status);
    if status == definition["status"] {
        return;
    }
    let mut changed = definition;
    changed["status"] = status;
    let mut written = loopback.update(GROUP, PLURAL, "status", changed.clone()).await;
    // No event follows a write that an election has discarded, so the CRD would never be established.
    while written.as_ref().is_err_and(is_leader_change) && !loopback.0.stopping.is_cancelled() {
        written = loopback.update(GROUP, PLURAL, "status", changed.clone()).await;
    }
    match written {
        // A watch event for the newer state will follow.
        Err(status) if status.is_conflict() || status.is_not_found() => {}
        Err(status) => warn!(%status, definition = name, "failed to update the CRD's status"),
        // The next CRD may be synced before this write's event arrives.
        Ok(updated) => drop(known.insert(name.to_owned(), Definition::new(&updated))),
    }
}

/// Earlier releases stored the objects of a custom resource named `events` with the TTL of the built-in Events.
async fn stop_expiry(registry: Arc<Registry>, definition: Arc<Definition>) {
    let definition = &definition.outline;
    let prefix = registry.storage.key(&format!("{}/events/", definition.text("/spec/group")));
    while let Err(error) = detach_leases(registry.storage.client(), &prefix).await {
        warn!(%error, definition = definition.name(), "failed to remove the TTL of custom resources; retrying");
        // There is no event for the store's recovery, so retry after a delay.
        tokio::time::sleep(CLEANUP_POLL_INTERVAL).await;
    }
}

/// Deletes all custom resources of a CRD, then removes its finalizer.
async fn finalize(loopback: LoopbackClient, definition: Arc<Definition>) {
    let view: Arc<dyn View> = Arc::new(loopback.clone());
    let prefix = format!("/{}", loopback.0.config.store_prefix.trim_matches('/'));
    let resource = resource::stored(&definition, &prefix, &view);
    let definition = &definition.outline;
    loop {
        match try_finalize(&loopback, definition, resource.as_ref()).await {
            Ok(true) => return,
            Ok(false) => {}
            Err(status) => {
                warn!(%status, definition = definition.name(), "failed to delete the CRD's custom resources; retrying")
            }
        }
        tokio::select! {
            () = loopback.0.stopping.cancelled() => return,
            // Other controllers remove the objects' finalizers, so poll.
            () = tokio::time::sleep(CLEANUP_POLL_INTERVAL) => {}
        }
    }
}

/// Makes one cleanup attempt. Returns true once the CRD's finalizer is removed or the CRD is gone.
async fn try_finalize(
    loopback: &LoopbackClient,
    definition: &Object,
    resource: Option<&Arc<Resource>>,
) -> Result<bool, Status> {
    // All objects together may not fit into memory.
    let mut cursor = resource.map(|it| Cursor::below(loopback.0.storage_for(it), it.prefix(""), At::Newest));
    let mut page = match &mut cursor {
        Some(cursor) => cursor.next().await?,
        None => Vec::new(),
    };
    // A user or another server may have removed the finalizer, and the CRD may have been created again. It is read after
    // the first page, which fixes the list's revision, so that none of the listed objects belongs to a successor.
    let newest = match loopback.get(GROUP, PLURAL, "", definition.name()).await {
        Err(status) if status.is_not_found() => return Ok(true),
        newest => newest?,
    };
    if newest.uid() != definition.uid() || !newest.items("/metadata/finalizers").iter().any(|it| it == FINALIZER) {
        return Ok(true);
    }
    if let Some((resource, mut cursor)) = resource.zip(cursor) {
        loop {
            for item in page {
                let (object, _) = resource.salvage(&item)?;
                if !object.is_deleted() {
                    loopback.delete(resource, &object).await?;
                }
            }
            if cursor.is_over() {
                break;
            }
            page = cursor.next().await?;
        }
        if loopback.0.storage.count(&resource.prefix("")).await? > 0 {
            return Ok(false);
        }
    }
    let mut last = Object::clone(&newest);
    let finalizers = newest.items("/metadata/finalizers").iter().filter(|finalizer| *finalizer != FINALIZER);
    last["metadata"]["finalizers"] = finalizers.cloned().collect::<Vec<_>>().into();
    // An update of the whole object would be refused if `status.storedVersions` names a version that it lacks.
    match loopback.update(GROUP, PLURAL, "status", last).await {
        Err(status) if status.is_conflict() => Ok(false),
        Err(status) if status.is_not_found() => Ok(true),
        done => done.map(|_| true),
    }
}
